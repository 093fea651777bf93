//! The runner of the tasks whose decisions are in [`quorate_state::tasks`].

use std::sync::Arc;
use std::time::Duration;

use quorate_node::MemberKind;
use quorate_proto::etcdserverpb::CompactionRequest;
use quorate_state::Operation;
use quorate_state::space::Resource;
use quorate_state::tasks::{
    AutoCompaction, Compaction, Context, Event, LeaseExpiry, QuotaCheck, Redelivery, Step, Task,
    Ticker,
};
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::common::Error;
use crate::member::LocalMember;

/// Runs the expiry of leases, the redelivery, the ticks, the checks of the quotas and the
/// automatic compaction. Also compares the clocks.
pub(crate) async fn run_all(member: Arc<LocalMember>, compaction_mode: Option<AutoCompaction>) {
    let member = &*member;

    let expiry = run(member, LeaseExpiry::default(), &member.lease_timers.changed);

    // Nothing notifies this signal. Its task wakes up only at a deadline or with a new leadership.
    let no_signal = &Notify::new();
    let compaction = async {
        let Some(mode) = compaction_mode else { return };
        run(member, Compaction::new(mode), no_signal).await;
    };

    let redelivery = async {
        // An expiry also ends the age of its message, so it must not rely on this host's clock.
        member.lifecycle.has_time_and_revision.wait().await;

        // Each delivery wakes this task, because it may bring an earlier deadline.
        run(member, Redelivery::default(), &member.data.waiters.deliveries).await;
    };
    let ticker = run(member, Ticker::default(), &member.data.waiters.schedule);

    let check_quota = async |resource| {
        // A replay of the log passes old states, whose size must not change an alarm.
        member.lifecycle.caught_up.wait().await;

        let check = QuotaCheck::new(member.identity.id, compaction_mode);
        run_for(member, resource, check, member.data.space.check_due(resource)).await;
    };

    tokio::join!(
        expiry,
        redelivery,
        ticker,
        check_quota(Resource::Memory),
        check_quota(Resource::Disk),
        compaction,
        member.follow_clocks()
    );
}

/// Runs a task until the member stops. The signal `wake` ends a sleep early.
async fn run(member: &LocalMember, task: impl Task, wake: &Notify) {
    run_for(member, Resource::Memory, task, wake).await;
}

/// Works like [`run`], for a task that sees the usage and the quota of this resource.
async fn run_for(member: &LocalMember, resource: Resource, mut task: impl Task, wake: &Notify) {
    let mut leadership = member.node.leadership();
    let mut event = Event::Woken;

    loop {
        // A member that has lagged would otherwise act on the old capacities of its peers.
        if event == Event::Linearized {
            member.exchange_capacities();
        }

        let leader_term = leadership.borrow_and_update().leader_term();
        let step = next_step(member, resource, &mut task, event, leader_term);

        // A change of the leadership ends a sleep, and makes any other step fail.
        let interrupted = if matches!(step, Step::Sleep(_)) { Event::Woken } else { Event::Failed };

        event = tokio::select! {
            // A step that needs no wait is never skipped.
            biased;
            result = execute(member, step, wake) => result.unwrap_or_else(|error| {
                tracing::debug!(%error, "a step of a background task failed and will be retried");
                Event::Failed
            }),
            changed = leadership.changed() => match changed {
                Ok(()) => interrupted,
                // The node has stopped.
                Err(_) => return,
            },
        };
    }
}

/// Passes `event` and the current state of the member to a task, and returns its next step.
fn next_step(
    member: &LocalMember,
    resource: Resource,
    task: &mut impl Task,
    event: Event,
    leader_term: Option<u64>,
) -> Step {
    let timers = &member.lease_timers;
    let clock = || timers.now();
    let status = member.node.status();
    let (alarms, usage, tombstones) = member.data.space.with_time(|space, now| {
        (space.alarms().clone(), space.usage(resource), space.tombstones(now))
    });

    let context = Context {
        clock: &clock,
        time: member.clock.estimate(),
        agreed_time: member.clock.now(),
        leader_term,
        store: &member.data.reader,
        topics: &member.data.topics,
        lessor: &timers.lessor,
        alarms: &alarms,
        usage,
        tombstones,
        is_learner: status.member_kind != MemberKind::Voter,
        has_replaced_files: status.has_replaced_files,
    };
    task.step(event, &context)
}

/// Executes one step, and returns the event that reports its completion.
async fn execute(member: &LocalMember, step: Step, wake: &Notify) -> Result<Event, Error> {
    let timers = &member.lease_timers;

    match step {
        Step::Sleep(deadline) => {
            let pause = match deadline {
                Some(deadline) => deadline.saturating_sub(timers.now()),
                None => Duration::MAX,
            };

            // The task is woken in the same way by the signal and by the deadline.
            timeout(pause, wake.notified()).await.ok();
            Ok(Event::Woken)
        }
        Step::Linearize => {
            member.linearize().await?;
            Ok(Event::Linearized)
        }
        Step::Propose(operation) => {
            propose(member, operation).await?;
            Ok(Event::Applied)
        }
        Step::FreeTimers(term) => {
            // The call is slow, and the task need not wait for it.
            let lessor = timers.lessor.clone();
            spawn_blocking(move || lessor.step_down(term));
            Ok(Event::Woken)
        }
        Step::CompactEarly(revision) => {
            member.propose_as_system(CompactionRequest { revision, physical: false }).await?;
            member.telemetry.metrics.early_compactions.increment();
            Ok(Event::Applied)
        }
        Step::TakeCheckpoint => {
            member.node.take_snapshot();
            Ok(Event::Woken)
        }
    }
}

/// Proposes an operation, and logs the result of a compaction.
async fn propose(member: &LocalMember, operation: Operation) -> Result<(), Error> {
    let compact_revision =
        if let Operation::Compact(request) = &operation { Some(request.revision) } else { None };

    let result = member.propose_as_system(operation).await.map(drop);
    if let Some(revision) = compact_revision {
        log_compaction(revision, &result);
    }
    result
}

fn log_compaction(revision: i64, result: &Result<(), Error>) {
    match result {
        Ok(()) => tracing::info!(revision, "compacted the history"),
        // A client or a former leader has already compacted this revision.
        Err(Error::Store(_)) => {}
        Err(error) => {
            tracing::warn!(revision, %error, "automatic compaction failed and will be retried");
        }
    }
}
