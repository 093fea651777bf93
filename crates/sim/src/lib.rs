//! A deterministic simulator that tests a cluster under faults generated from a seed.
//!
//! To test your own state machine, implement [`Workload`] and call [`check()`].

pub mod workload;

mod check;
mod checkers;
mod clients;
mod connections;
mod describe;
mod faults;
mod forge;
mod kind;
mod named;
mod queue;
mod rollcall;
mod runner;
mod schedule;
mod simpler;
mod transfers;
mod wish;
mod workloads;
mod world;

pub use check::{Options, check};
pub use checkers::{Checker, history};
pub use kind::Kind;
pub use runner::batch::{Batch, Finished, SeedFailure, Summary};
pub use runner::marks::{Mark, Marks};
pub use runner::shrink::{Progress, SHRINK_BUDGET, Shrunk, shrink};
pub use runner::{Failure, Outcome, divergence, record, run, run_traced, run_workload};
pub use schedule::fault::{Action, Fault};
pub use schedule::profile::{Profile, UnknownProfile};
pub use schedule::random::Random;
pub use schedule::{Rates, Recording, Schedule, ScheduleError, Settings};
pub use wish::ChangeKind;
pub use workload::{History, Request, Turn, Workload};
pub use workloads::server::ServerWorkload;
pub use workloads::store::StoreWorkload;

impl Schedule {
    /// Generates the schedule of a seed. `duration` overrides the length of the fault phase, in
    /// microseconds.
    #[must_use]
    pub fn generate(profile: &Profile, seed: u64, duration: Option<u64>) -> Self {
        schedule::generate::generate(profile, seed, duration)
    }
}
