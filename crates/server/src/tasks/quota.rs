//! The local work for the quota: freeing abandoned charges, stopping a learner that is too small,
//! and reporting the alarms and the real retention.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use quorate_node::{MemberInfo, MemberKind};
use quorate_state::tasks::Usage;
use quorate_state::{Alarms, Cause};
use tokio::time::{Instant, sleep, timeout};

use crate::member::LocalMember;

/// The number of samples of the revision at which every second one is dropped.
const SAMPLES_MAX: usize = 8192;

/// The minimum time between two warnings about a shortened retention.
const WARNING_INTERVAL: Duration = Duration::from_mins(5);

/// The time between two checks of a learner's usage. A full learner gets no vote in between.
const LEARNER_INTERVAL: Duration = Duration::from_millis(20);

/// The longest wait of a full learner for a read, after which it checks its memory again.
const LEARNER_READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs until the task is aborted.
pub(crate) async fn run(member: Arc<LocalMember>) {
    let reclaim = member.admission.reclaim(|| async {
        member.node.flush().await;
        // The node forgets an abandoned proposal at its resend, although it may be committed.
        member.node.linearize().await.ok();
    });
    tokio::join!(log_alarms(&member), report_retention(&member), check_learner(&member), reclaim);
}

/// Returns the quotas that the voters among `members` have published.
pub(super) fn voter_quotas(member: &LocalMember, members: &[MemberInfo]) -> Vec<u64> {
    let attributes = member.attributes.read().unwrap_or_else(PoisonError::into_inner);
    let voters = members.iter().filter(|it| it.is_voter);
    voters.filter_map(|voter| attributes.get(&voter.id)?.quota).collect()
}

/// Stops this member if it cannot hold the data. Returns once it is a voter.
async fn check_learner(member: &LocalMember) {
    let is_voter = || member.node.status().member_kind == MemberKind::Voter;
    while !(member.caught_up.initialized() && is_voter()) {
        sleep(LEARNER_INTERVAL).await;
        if !member.quota.is_exceeded() {
            continue;
        }

        let read = timeout(LEARNER_READ_TIMEOUT, member.node.linearize()).await;
        let Ok(members) = member.node.members().await else { return };
        let fit = judge_learner(member, &members, matches!(read, Ok(Ok(()))));
        member.quota.is_excess_harmless.store(fit == Fit::Harmless, Ordering::Relaxed);

        if fit == Fit::TooSmall {
            return member.node.fail(format!(
                "this learner cannot hold the cluster's data, which exceeds the {} bytes that its \
                 quota and its memory allow. The other members are not affected. Give it their \
                 memory and their --quota-backend-bytes, or run 'quorate member remove {:x}'",
                member.quota.usage().limit,
                member.id
            ));
        }
    }
}

/// The judgement on a member without a vote whose quota is exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fit {
    /// Its vote would not limit the cluster any further.
    Harmless,
    /// It gets no vote while the excess lasts, but may still fit.
    Unknown,
    TooSmall,
}

/// Judges a member. `is_current` is true if a read has just confirmed that it has caught up.
fn judge_learner(member: &LocalMember, members: &[MemberInfo], is_current: bool) -> Fit {
    // The cluster already respects the quota of a voter that only replaces its disk.
    if members.iter().any(|it| it.id == member.id && it.is_voter) {
        return Fit::Harmless;
    }

    let mut usage = member.quota.usage();
    if !usage.is_exceeded() {
        // The wait for the read has ended the excess. A later one needs a new judgement.
        return Fit::Unknown;
    }

    // A replay of the log passes old states, which may be larger than the present one. Such a state
    // matters only if it exhausts the memory.
    if !is_current || usage.freed < member.reader.compacted() {
        let in_memory = Usage { limit: member.quota.ceiling.load(Ordering::Relaxed), ..usage };
        return if in_memory.is_far_exceeded() { Fit::TooSmall } else { Fit::Unknown };
    }

    // The voters publish only their configured quotas. During an alarm, they may be as short of
    // memory as this member.
    if member.quota.has_alarm() {
        usage.limit = member.quota.limit();
    }

    let quotas = voter_quotas(member, members);
    if usage.outgrows_learner(&quotas) { Fit::TooSmall } else { Fit::Harmless }
}

/// Measures the age of the oldest readable revision once a second.
async fn report_retention(member: &LocalMember) {
    // Each sample has a revision, and the time at which it was first seen.
    let mut samples = VecDeque::from([(0, Instant::now())]);
    let (mut reported, mut warn_at) = (0, Instant::now());
    loop {
        sleep(Duration::from_secs(1)).await;
        let (store, now) = (member.reader.status(), Instant::now());
        if samples.back().is_none_or(|(revision, _)| *revision < store.revision) {
            samples.push_back((store.revision, now));
        }
        while samples.pop_front_if(|(revision, _)| *revision < store.compacted).is_some() {}
        if SAMPLES_MAX <= samples.len() {
            samples = samples.into_iter().step_by(2).collect();
        }
        let retention_seconds = samples.front().map_or(0, |(_, seen)| (now - *seen).as_secs());
        member.metrics.retention.set(retention_seconds);
        let compactions = member.metrics.early_compactions.value();
        if warn_at <= now && std::mem::replace(&mut reported, compactions) < compactions {
            warn_at = now + WARNING_INTERVAL;
            tracing::warn!(
                retention_seconds,
                "compacted the history early, because it fills the quota; to retain more, add \
                 memory or raise --quota-backend-bytes"
            );
        }
    }
}

async fn log_alarms(member: &LocalMember) {
    member.caught_up.wait().await;
    let (mut changes, mut logged) = (member.quota.alarms.subscribe(), Alarms::default());
    changes.mark_changed();
    while changes.changed().await.is_ok() {
        let alarms = changes.borrow_and_update().clone();
        log_changes(member, &logged, &alarms);
        logged = alarms;
    }
}

fn log_changes(local: &LocalMember, before: &Alarms, now: &Alarms) {
    let used = local.quota.used();
    for (id, cause) in now.iter().filter(|(id, cause)| before.of(*id) != Some(*cause)) {
        let member = local.names.of(quorate_raft::NodeId::new(id));
        match cause {
            Cause::Quota(quota) => tracing::warn!(
                %member,
                used,
                quota,
                "alarm NOSPACE: a member exceeds its quota, so the cluster rejects new data; \
                 delete data and compact the history, or raise --quota-backend-bytes"
            ),
            Cause::Operator => tracing::warn!(
                %member,
                "alarm NOSPACE: a client activated it, so the cluster rejects new data; \
                 run 'etcdctl alarm disarm' to remove it"
            ),
        }
    }
    if now.is_empty() && !before.is_empty() {
        tracing::info!(used, "the alarm NOSPACE is cleared; the cluster accepts new data again");
    }
}
