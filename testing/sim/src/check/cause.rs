//! The search for the likely cause of a failed run, by an experiment without a cluster.
//!
//! All instances receive the same requests. The *copy* is replaced by its own snapshot after
//! each command. The *twin* repeats the original a second later, which reveals even a coarse clock.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use quorate_raft::{Index, Term};
use quorate_replica::{Command, RawStateMachine, Release, ReplyMode, Version};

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
    let settings = &schedule.settings;
    let mut random = Random::new(schedule.seed, 0);
    workload.prepare(settings, schedule.seed);

    let version = workload.machine().version();
    let release = Release::CURRENT;
    let next = |operation| {
        workload.next(Turn {
            random: &mut random,
            client: 0,
            operation,
            version,
            release,
            settings,
        })
    };
    let requests = Vec::from_iter((0..REQUESTS).map(next));

    let version = Version { release, machine: version };
    let run = |machine: &mut W::Machine, operation| {
        let response = match &requests[operation] {
            Request::Command(command) => Response::Reply(apply(machine, operation, command)),
            Request::Query(query) | Request::LocalQuery(query) => {
                Response::Answer(workload.query(machine, query))
            }
        };
        (response, machine.digest())
    };

    let [mut original, mut twin, mut copy] = [(); 3].map(|()| workload.machine());
    [&mut original, &mut twin, &mut copy].into_iter().for_each(|it| it.set_version(version));
    let expected = Vec::from_iter((0..requests.len()).map(|it| run(&mut original, it)));

    std::thread::sleep(Duration::from_secs(1));
    if let Some(operation) = (0..requests.len()).find(|it| run(&mut twin, *it) != expected[*it]) {
        return Some(format!(
            "the state machine is not deterministic. After the same commands, two instances \
             answer {:?} differently. Look for a clock, randomness, or a loop over a HashMap",
            requests[operation]
        ));
    }

    // Only a state on disk has transactions. The original has committed after each command.
    let mut batched = workload.machine();
    batched.set_version(version);
    for (operation, request) in requests.iter().enumerate() {
        let Request::Command(command) = request else { continue };
        let reply = Response::Reply(apply_without_commit(&mut batched, operation, command));
        if reply != expected[operation].0 {
            return Some(format!(
                "the reply to {command:?} depends on where a transaction ends. `apply` must see \
                 the earlier commands of its transaction"
            ));
        }
    }
    batched.commit(Index::ZERO);

    let mut lost = None;
    for (operation, request) in requests.iter().enumerate() {
        if run(&mut copy, operation) != expected[operation] {
            return Some(format!(
                "the snapshot omits a part of the state, so a restored instance answers \
                 {request:?} differently{}",
                lost.unwrap_or_default()
            ));
        }

        let mut bytes = Vec::new();
        let mut restored = workload.machine();
        let written = copy.snapshot()(&mut bytes);
        if let Err(error) = written.and_then(|()| restored.restore(&mut &bytes[..])) {
            return Some(format!("a snapshot cannot be written and restored: {error}"));
        }
        restored.set_version(version);

        lost = difference(&workload.describe(&copy), &workload.describe(&restored)).or(lost);
        copy = restored;
    }

    None
}

pub(super) fn apply<M: RawStateMachine>(
    machine: &mut M,
    operation: usize,
    command: &(impl Clone + Into<bytes::Bytes>),
) -> Vec<M::Reply> {
    let replies = apply_without_commit(machine, operation, command);
    machine.commit(Index::ZERO);
    replies
}

fn apply_without_commit<M: RawStateMachine>(
    machine: &mut M,
    operation: usize,
    command: &(impl Clone + Into<bytes::Bytes>),
) -> Vec<M::Reply> {
    let index = Index::new(operation as u64 + 1);
    let term = Term::new(1);
    let mut replies = Vec::new();
    let body = command.clone().into();

    machine.apply(
        &[Command { index, term, incarnation: 1, body, reply_mode: ReplyMode::Reply }],
        &mut replies,
    );

    replies
}

/// Quotes the lines in which two descriptions differ, whatever their order.
fn difference(before: &str, after: &str) -> Option<String> {
    let [before, after]: [BTreeSet<_>; 2] = [before, after]
        .map(|text| text.lines().map(|line| line.trim().trim_end_matches(',')).collect());
    let only = |these: &BTreeSet<&str>, others| {
        Vec::from_iter(these.difference(others).copied().take(LINES_MAX)).join(", ")
    };

    let removed = only(&before, &after);
    let added = only(&after, &before);
    (removed != added).then(|| format!(". A restore turns `{removed}` into `{added}`"))
}
