//! Runs a schedule and reports its outcome.

pub(crate) mod batch;
pub(crate) mod marks;
#[cfg(feature = "server")]
pub(crate) mod server;
pub(crate) mod shrink;
pub(crate) mod trace;

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::io;
use std::panic::{AssertUnwindSafe, PanicHookInfo, catch_unwind};
use std::sync::Once;

use crate::checkers::{Checker, Violation};
use crate::schedule::{Recording, Schedule};
use crate::workload::Workload;
use crate::world::{Time, World};

pub(crate) use batch::{Batch, SeedFailure, Summary};
pub(crate) use marks::{Mark, Marks};
pub(crate) use shrink::shrink_workload;
pub(crate) use trace::{EventSummary, MemberSummary, MessageSummary, Trace, named};

/// The outcome of a run.
#[derive(Debug)]
pub struct Outcome {
    /// The failure, if the run failed.
    pub failure: Option<Failure>,
    /// A hash of all events, which identifies the run.
    pub hash: u64,
    /// The number of events.
    pub events: u64,
    /// The simulated time, in microseconds.
    pub simulated: Time,
    /// The number of client operations.
    pub operations: u64,
    /// The coverage marks that were hit.
    pub marks: Marks,
    /// The error that occurred while writing the trace, if any.
    pub trace_error: Option<io::Error>,
    /// The intermediate hashes, at the requested interval.
    pub hashes: Vec<u64>,
}

/// The failure of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The checker that detected the failure.
    pub checker: Checker,
    /// A description of the violation.
    pub message: String,
    /// The simulated time of the failure, in microseconds.
    pub at: Time,
    /// The number of the failing event.
    pub event: u64,
}

/// Runs a schedule with `workload`, and writes one line per event to `lines`. Unless `every` is 0,
/// records the hash at intervals of `every` events.
#[must_use]
pub fn run_workload<W: Workload>(
    workload: &W,
    schedule: &Schedule,
    lines: Option<Box<dyn io::Write>>,
    every: u64,
) -> Outcome {
    install_panic_hook();
    IS_RUNNING.set(true);
    // Creating the world runs no code under test, so it needs no `catch_unwind`.
    let mut world = World::new(workload.clone(), schedule.clone(), lines, every);
    let result = catch_unwind(AssertUnwindSafe(|| world.run()));
    IS_RUNNING.set(false);

    let failure = result.err().map(|payload| {
        let (checker, message) = classify_panic(payload.as_ref());
        Failure { checker, message, at: world.now, event: world.trace.events() }
    });
    if let Some(failure) = &failure {
        world.trace.append(format_args!(" FAILED {}: {}", failure.checker, failure.message));
        world.trace.end();
    }

    let outcome = Outcome {
        failure,
        hash: world.trace.hash(),
        events: world.trace.events(),
        simulated: world.now,
        operations: u64::try_from(world.clients.operations()).expect("operations are few"),
        marks: world.take_marks(),
        trace_error: world.trace.finish(),
        hashes: world.trace.recorded(),
    };

    // A failed assertion may poison a store's lock. Each watch stream would then panic in its
    // destructor, and the second panic would abort the process.
    #[cfg(feature = "server")]
    if outcome.failure.as_ref().is_some_and(|failure| failure.checker == Checker::Assertion) {
        std::mem::forget(world.coordination.take());
    }

    // After a failure, destructors may find inconsistent state and panic too.
    IS_RUNNING.set(true);
    drop(catch_unwind(AssertUnwindSafe(|| drop(world))));
    IS_RUNNING.set(false);

    outcome
}

/// The maximum number of hashes in a recording.
const RECORDED_MAX: u64 = 256;

/// Runs a schedule with `workload`, and returns it with a [`Recording`] of the run.
pub(crate) fn record_workload<W: Workload>(
    workload: &W,
    schedule: &Schedule,
) -> (Schedule, Outcome) {
    let events = run_workload(workload, schedule, None, 0).events;
    let every = events.div_ceil(RECORDED_MAX).next_power_of_two().max(1);
    let outcome = run_workload(workload, schedule, None, every);

    let recording = Recording {
        failure: outcome
            .failure
            .as_ref()
            .map(|failure| format!("{}: {}", failure.checker, failure.message))
            .unwrap_or_default(),
        events: outcome.events,
        every,
        hashes: outcome.hashes.iter().map(|hash| format!("{hash:016x}")).collect(),
    };
    (Schedule { recording: Some(recording), ..schedule.clone() }, outcome)
}

/// Returns the range of events in which a run diverged from its recording, or `None` if they match.
#[must_use]
pub fn divergence(recording: &Recording, hashes: &[u64], events: u64) -> Option<(u64, u64)> {
    let same = recording
        .hashes
        .iter()
        .zip(hashes)
        .take_while(|(known, hash)| u64::from_str_radix(known, 16) == Ok(**hash));
    let count = u64::try_from(same.count()).expect("hashes are few");
    let from = count * recording.every;

    let known = u64::try_from(recording.hashes.len()).expect("hashes are few");
    if count == known && events == recording.events {
        return None;
    }

    Some((from + 1, (from + recording.every).min(events.max(recording.events))))
}

thread_local! {
    /// True while this thread runs a simulation. A panic is then reported as the run's failure
    /// instead of being printed.
    static IS_RUNNING: Cell<bool> = const { Cell::new(false) };
    /// The source location of the last panic.
    static PANIC_LOCATION: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Installs a panic hook that silences panics inside runs.
fn install_panic_hook() {
    static INSTALLED: Once = Once::new();

    INSTALLED.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info: &PanicHookInfo<'_>| {
            if IS_RUNNING.get() {
                let location = info.location().map(ToString::to_string).unwrap_or_default();
                PANIC_LOCATION.set(location);
            } else {
                before(info);
            }
        }));
    });
}

/// Returns the checker that has caused a panic, and its message.
pub fn classify_panic(payload: &(dyn Any + Send)) -> (Checker, String) {
    if let Some(Violation { checker, message }) = payload.downcast_ref() {
        return (*checker, message.clone());
    }

    let text = payload.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| payload.downcast_ref::<&str>().copied());
    let location = PANIC_LOCATION.take();
    (Checker::Assertion, format!("{} ({location})", text.unwrap_or("a panic without a message")))
}
