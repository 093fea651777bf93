//! The runner of the tasks whose decisions are in [`quorate_state::tasks`].

use std::sync::Arc;
use std::time::Duration;

use quorate_node::{MemberInfo, MemberKind};
use quorate_proto::etcdserverpb::CompactionRequest;
use quorate_state::Operation;
use quorate_state::tasks::{
    AutoCompaction, Compaction, Context, Event, LeaseExpiry, MemberHealth, QuotaCheck, Redelivery,
    Step, Task,
};
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::quota::voter_quotas;
use crate::common::Error;
use crate::member::LocalMember;

/// The time between two updates of the voters' quotas.
const QUOTAS_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the expiry of leases, the redelivery, the quota's check, the automatic compaction and the
/// comparison of the clocks.
pub(crate) async fn run_all(member: Arc<LocalMember>, compaction: Option<AutoCompaction>) {
    let (member, never) = (&*member, &Notify::new());
    let expiry = run(member, LeaseExpiry::default(), never);
    let redelivery = run(member, Redelivery::default(), &member.waiters.deliveries);
    let quota = async {
        member.caught_up.wait().await;
        let check = QuotaCheck::new(member.id, member.election_timeout, compaction);
        run(member, check, &member.quota.exceeded).await;
    };
    let compaction = async {
        let Some(mode) = compaction else { return };
        run(member, Compaction::new(mode), never).await;
    };
    tokio::join!(
        expiry,
        redelivery,
        quota,
        compaction,
        follow_quotas(member),
        member.follow_clocks()
    );
}

/// Updates the list of the voters' quotas.
async fn follow_quotas(member: &LocalMember) {
    while let Ok(members) = member.node.members().await {
        member.quota.published.send_replace(voter_quotas(member, &members).into());
        sleep(QUOTAS_INTERVAL).await;
    }
}

/// Runs a task until the member stops. The signal `wake` ends a sleep early.
async fn run(member: &LocalMember, mut task: impl Task, wake: &Notify) {
    let timers = &member.lease_timers;
    let mut leadership = member.node.leadership();
    let mut event = Event::Woken;
    loop {
        let leader_term = leadership.borrow_and_update().leader_term();
        let quotas = member.quota.published.borrow().clone();
        let step = task.step(
            event,
            &Context {
                clock: &|| timers.now(),
                leader_term,
                store: &member.reader,
                topics: &member.topics,
                lessor: &timers.lessor,
                alarms: &member.quota.alarms(),
                usage: member.quota.usage(),
                quotas: &quotas,
                is_learner: member.node.status().member_kind != MemberKind::Voter,
            },
        );
        let interrupted = if matches!(step, Step::Sleep(_)) { Event::Woken } else { Event::Failed };
        event = tokio::select! {
            // A step that needs no wait is never skipped.
            biased;
            result = execute(member, step, wake) => result.unwrap_or_else(|error| {
                tracing::debug!(%error, "a step of a background task failed and will be retried");
                Event::Failed
            }),
            changed = leadership.changed() => if changed.is_ok() { interrupted } else { return },
        };
    }
}

async fn execute(member: &LocalMember, step: Step, wake: &Notify) -> Result<Event, Error> {
    let timers = &member.lease_timers;
    match step {
        Step::Sleep(deadline) => {
            let pause = deadline.map_or(Duration::MAX, |at| at.saturating_sub(timers.now()));
            timeout(pause, wake.notified()).await.ok();
            Ok(Event::Woken)
        }
        Step::Linearize => member.linearize().await.map(|()| Event::Linearized),
        Step::Propose(operation) => propose(member, operation).await.map(|()| Event::Applied),
        // The batches are answered in order, so this query follows the earlier ones.
        Step::AnswerRenewals => timers.query(Vec::new()).await.map(|_| Event::RenewalsAnswered),
        Step::FreeTimers(term) => {
            let lessor = timers.lessor.clone();
            spawn_blocking(move || lessor.step_down(term));
            Ok(Event::Woken)
        }
        Step::CompactEarly(revision) => {
            member.propose_as_system(CompactionRequest { revision, physical: false }).await?;
            member.metrics.early_compactions.increment();
            Ok(Event::Applied)
        }
        Step::ListMembers => health(member).await.map(Event::Members),
        Step::TakeSnapshot => {
            member.node.take_snapshot();
            Ok(Event::Woken)
        }
    }
}

/// Proposes an operation, and logs the result of a compaction.
async fn propose(member: &LocalMember, operation: Operation) -> Result<(), Error> {
    let compacted = if let Operation::Compact(it) = &operation { Some(it.revision) } else { None };
    let result = member.propose_as_system(operation).await.map(drop);
    match (compacted, &result) {
        (Some(revision), Ok(())) => tracing::info!(revision, "compacted the history"),
        // A client or a former leader has already compacted this revision.
        (Some(_), Err(Error::Store(_))) | (None, _) => {}
        (Some(revision), Err(error)) => {
            tracing::warn!(revision, %error, "automatic compaction failed and will be retried");
        }
    }
    result
}

async fn health(leader: &LocalMember) -> Result<Vec<MemberHealth>, Error> {
    let (members, peers) = (leader.node.members().await?, leader.node.detail(0).await?.peers);
    let full = leader.node.members_without_space();
    let health = |MemberInfo { id, .. }| MemberHealth {
        id,
        silence: peers
            .iter()
            .find(|peer| peer.id.value() == id)
            .map_or(Duration::MAX, |it| it.silence),
        has_disk_space: full.iter().all(|full| full.value() != id),
    };
    Ok(members.into_iter().map(health).collect())
}
