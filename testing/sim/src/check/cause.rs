//! The search for the likely cause of a failed run, by an experiment without a cluster.
//!
//! Three state machines receive the same requests. The *twin* only repeats the original. The *copy*
//! is replaced by its own snapshot after each command. The first one that differs names the cause.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_raft::{Index, Term};
use quorate_replica::{Command, RawStateMachine, ReplyMode};

use crate::schedule::{Random, Schedule};
use crate::workload::{Request, Response, Turn, Workload};

/// The number of requests in the experiment.
const REQUESTS: u64 = 500;

/// The maximum number of quoted lines of a state.
const LINES_MAX: usize = 3;

/// Returns the likely cause, if the state machine misbehaves on its own.
pub(super) fn likely_cause<W: Workload>(workload: &W, schedule: &Schedule) -> Option<String> {
    // The report already shows a panic of the state machine.
    catch_unwind(AssertUnwindSafe(|| experiment(workload.clone(), schedule))).ok()?
}

fn experiment<W: Workload>(mut workload: W, schedule: &Schedule) -> Option<String> {
    let (settings, mut random) = (&schedule.settings, Random::new(schedule.seed, 0));
    workload.prepare(settings, schedule.seed);
    let mut machines = [(); 3].map(|()| workload.machine());
    let (mut lost, mut snapshot_cause) = (None, None);
    for operation in 0..REQUESTS {
        let request = workload.next(Turn { random: &mut random, client: 0, operation, settings });
        let [original, twin, copy] = machines.each_mut().map(|machine| {
            let response = match &request {
                Request::Command(command) => Response::Reply(apply(machine, operation, command)),
                Request::Query(query) | Request::LocalQuery(query) => {
                    Response::Answer(workload.query(machine, query))
                }
            };
            (response, machine.digest())
        });
        if twin != original {
            return Some(format!(
                "the state machine is not deterministic. After the same commands, two instances \
                 answer {request:?} differently. Look for a clock, randomness, or a loop over a \
                 HashMap or HashSet"
            ));
        }
        if copy != original && snapshot_cause.is_none() {
            // Continue, because a difference by chance also shows in the twin sooner or later.
            snapshot_cause = Some(format!(
                "the snapshot omits a part of the state, so a restored instance answers \
                 {request:?} differently{}",
                lost.take().unwrap_or_default()
            ));
        }
        let (mut bytes, mut restored) = (Vec::new(), workload.machine());
        let written = machines[2].snapshot()(&mut bytes);
        if let Err(error) = written.and_then(|()| restored.restore(&mut &bytes[..])) {
            return Some(format!("a snapshot cannot be written and restored: {error}"));
        }
        let [before, after] = [&machines[2], &restored].map(|it| workload.describe(it));
        lost = difference(&before, &after).or(lost);
        machines[2] = restored;
    }
    snapshot_cause
}

fn apply<M: RawStateMachine>(
    machine: &mut M,
    operation: u64,
    command: &(impl Clone + Into<bytes::Bytes>),
) -> Vec<M::Reply> {
    let (index, term, mut replies) = (Index::new(operation + 1), Term::new(1), Vec::new());
    let body = command.clone().into();
    machine.apply(&[Command { index, term, body, reply_mode: ReplyMode::Reply }], &mut replies);
    replies
}

/// Quotes the lines in which two descriptions differ, whatever their order.
fn difference(before: &str, after: &str) -> Option<String> {
    let [before, after]: [BTreeSet<_>; 2] = [before, after]
        .map(|text| text.lines().map(|line| line.trim().trim_end_matches(',')).collect());
    let only = |these: &BTreeSet<&str>, others| {
        Vec::from_iter(these.difference(others).copied().take(LINES_MAX)).join(", ")
    };
    let (before, after) = (only(&before, &after), only(&after, &before));
    (before != after).then(|| format!(". A restore turns `{before}` into `{after}`"))
}
