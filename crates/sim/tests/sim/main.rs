//! The integration tests of the simulator.

mod determinism;
mod faults;
mod healing;
mod history;
mod leases;
mod membership;
mod own_machine;
mod sessions;
mod shrink;
mod slow_links;
mod wiped;
