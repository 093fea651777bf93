//! Starts real members of quorate or etcd, for the end-to-end tests, the fault tests and the
//! benchmarks.
//!
//! Members use free ports on the loopback interface. Dropping a handle kills only the processes
//! that it started. Most functions panic if they fail, as the test that calls them would.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

pub mod clients;
pub mod clock;
pub mod costly;
pub mod directory;
pub mod memory;
pub mod pki;
pub mod ports;
pub mod process;
pub mod programs;
pub mod quota;
pub mod tenants;

mod cluster;
mod member;
mod wait;

use std::io::{self, Write};

pub use self::cluster::Cluster;
pub use self::member::{Member, READY, Server, Timing};
pub use self::wait::{in_time, wait_for};

/// Prints a line that the test harness does not capture.
pub fn print_line(text: &str) {
    writeln!(io::stderr().lock(), "{text}").unwrap();
}
