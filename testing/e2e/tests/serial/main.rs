//! End-to-end tests that measure time or put the machine under load.
//!
//! They run one at a time: each test that starts members holds [`quorate_cluster::exclusive`],
//! directly or through its fixture. Cargo runs no other test binary at the same time.

#![cfg(test)]

mod console;
mod containers;
mod coordination;
mod dashboard;
mod faults;
mod full_disk;
mod lost_disks;
mod openapi;
mod s3_backup;

/// Returns the number of faults in a test: `QUORATE_FAULT_ROUNDS` (10) divided by `share`, but at
/// least 1.
fn rounds(share: usize) -> usize {
    let setting = std::env::var("QUORATE_FAULT_ROUNDS").ok();
    let rounds = setting.map_or(10, |text| text.parse().expect("a number of rounds"));
    (rounds / share).max(1)
}
