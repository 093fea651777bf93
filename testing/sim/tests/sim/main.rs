//! The integration tests of the simulator.

mod coordination;
mod determinism;
mod faults;
mod history;
mod leases;
mod membership;
mod own_machine;
mod priorities;
mod sessions;
mod shrink;
mod upgrades;
mod users;

const SECOND: u64 = 1_000_000;
