//! The integration tests of the simulator.

mod determinism;
mod history;
mod membership;
mod own_machine;
mod profiles;
mod scripts;
mod shrink;
mod upgrades;

const SECOND: u64 = 1_000_000;
