//! A deterministic simulator that tests a cluster under faults generated from a seed.
//!
//! To test your own state machine, call [`simulate`]. For a state machine of bytes, or for checks
//! of your own, implement [`Workload`] and call [`check()`].
//!
//! The feature `server` adds the workload of quorate's own server, and `cli` adds the program.
//! Your tests need neither, so set `default-features = false`.
#![cfg_attr(
    not(feature = "server"),
    expect(dead_code, unreachable_pub, reason = "the build with the feature checks both")
)]

#[cfg(feature = "server")]
#[doc(hidden)]
pub mod manual;
pub mod workload;

#[cfg(feature = "server")]
mod backups;
mod check;
mod checkers;
mod clients;
#[cfg(feature = "server")]
mod coordination;
mod faults;
#[cfg(feature = "server")]
mod histories;
#[cfg(feature = "server")]
mod operations;
mod runner;
mod schedule;
#[cfg(feature = "server")]
mod space;
mod workloads;
mod world;

pub use check::typed::simulate;
pub use check::{Options, check};
pub use checkers::{Checker, history};
pub use faults::membership::ChangeKind;
pub use runner::batch::{Batch, Finished, SeedFailure, Summary};
pub use runner::marks::{Mark, Marks};
pub use runner::shrink::{Progress, SHRINK_BUDGET, Shrunk};
pub use runner::{Failure, Outcome, divergence, run_workload};
pub use schedule::fault::{Action, Fault, Kind};
pub use schedule::profile::{Profile, UnknownProfile};
pub use schedule::random::Random;
pub use schedule::{Limits, Rates, Recording, Schedule, ScheduleError, Settings};
pub use workload::{History, Request, Turn, Workload};
#[cfg(feature = "server")]
pub use {
    runner::server::{record, run, run_traced, shrink},
    schedule::script::Script,
    workloads::server::ServerWorkload,
};
