//! A deterministic simulator that tests a cluster under faults generated from a seed.
//!
//! To test your own state machine, implement [`Workload`] and call [`check()`].

pub mod history;
pub mod workload;

mod ambush;
mod campaign;
mod canon;
mod check;
mod clients;
mod clock;
mod connections;
mod describe;
mod draw;
#[cfg(test)]
mod false_alarms;
mod fault;
mod forge;
mod heal;
mod inflict;
mod inspect;
mod kind;
mod leases;
mod losses;
mod machine;
mod marks;
mod member;
mod named;
mod network;
mod operator;
#[cfg(test)]
mod partitions;
mod process;
mod profile;
mod queue;
mod random;
mod real_time;
mod replay;
mod roll;
mod rollcall;
mod run;
mod schedule;
mod serve;
mod server_workload;
mod sessions;
mod shelf;
mod shrink;
mod simpler;
mod step;
mod store_workload;
mod trace;
mod transfers;
mod violation;
mod watch;
mod wish;
mod world;

pub use campaign::{Batch, Finished, SeedFailure, Summary};
pub use check::{Options, check};
pub use fault::{Action, Fault};
pub use kind::Kind;
pub use marks::{Mark, Marks};
pub use profile::{Profile, UnknownProfile};
pub use random::Random;
pub use run::{Failure, Outcome, divergence, record, run, run_traced, run_workload};
pub use schedule::{Rates, Recording, Schedule, ScheduleError, Settings};
pub use server_workload::ServerWorkload;
pub use shrink::{Progress, SHRINK_BUDGET, Shrunk, shrink};
pub use store_workload::StoreWorkload;
pub use violation::Checker;
pub use wish::ChangeKind;
pub use workload::{History, Request, Turn, Workload};

impl Schedule {
    /// Generates the schedule of a seed. `duration` overrides the length of the fault phase, in
    /// microseconds.
    #[must_use]
    pub fn generate(profile: &Profile, seed: u64, duration: Option<u64>) -> Self {
        draw::generate(profile, seed, duration)
    }
}
