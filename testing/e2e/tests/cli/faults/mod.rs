//! Faults of real members, with assertions that `cargo xtask faults` does not make.

mod full_disk;
mod leaders;
mod leases;
mod lost_disks;

/// Returns the number of faults in a test: `QUORATE_FAULT_ROUNDS` (10) divided by `share`, but at
/// least 1.
fn rounds(share: usize) -> usize {
    let setting = std::env::var("QUORATE_FAULT_ROUNDS").ok();
    let rounds = setting.map_or(10, |text| text.parse().expect("a number of rounds"));
    (rounds / share).max(1)
}
