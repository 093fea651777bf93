//! A deterministic simulator that tests a cluster under faults generated from a seed.
//!
//! To test your own state machine, call [`simulate`]. For a state machine of bytes, or for checks
//! of your own, implement [`Workload`] and call [`check()`].

#[doc(hidden)]
pub mod manual;
pub mod workload;

mod backups;
mod check;
mod checkers;
mod clients;
mod coordination;
mod faults;
mod histories;
mod runner;
mod schedule;
mod workloads;
mod world;

pub use check::typed::simulate;
pub use check::{Options, check};
pub use checkers::{Checker, history};
pub use faults::membership::ChangeKind;
pub use runner::batch::{Batch, Finished, SeedFailure, Summary};
pub use runner::marks::{Mark, Marks};
pub use runner::shrink::{Progress, SHRINK_BUDGET, Shrunk, shrink};
pub use runner::{Failure, Outcome, divergence, record, run, run_traced, run_workload};
pub use schedule::fault::{Action, Fault, Kind};
pub use schedule::profile::{Profile, UnknownProfile};
pub use schedule::random::Random;
pub use schedule::script::Script;
pub use schedule::{Limits, Rates, Recording, Schedule, ScheduleError, Settings};
pub use workload::{History, Request, Turn, Workload};
pub use workloads::server::ServerWorkload;
