//! The local work for the quota: freeing abandoned charges, stopping a learner that is too small,
//! and reporting the alarms and the real retention.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use quorate_node::{MemberInfo, MemberKind};
use quorate_state::{Alarms, Cause};
use tokio::time::{Instant, sleep};

use crate::member::LocalMember;

/// The number of samples of the revision at which every second one is dropped.
const SAMPLES_MAX: usize = 8192;

/// The minimum time between two warnings about a shortened retention.
const WARNING_INTERVAL: Duration = Duration::from_mins(5);

/// The time between two checks of a learner's usage. A full learner gets no vote in between.
const LEARNER_INTERVAL: Duration = Duration::from_millis(20);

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
        let (usage, quota) = (member.quota.usage(), member.quota.limit());
        if !usage.is_exceeded() {
            continue;
        }

        // The cluster already respects the quota of a voter that only replaces its disk.
        let Ok(members) = member.node.members().await else { return };
        let is_learner = !members.iter().any(|it| it.id == member.id && it.is_voter);
        let quotas = voter_quotas(member, &members);
        let is_harmless = !is_learner || quotas.iter().any(|voter| *voter <= quota);
        member.quota.is_excess_harmless.store(is_harmless, Ordering::Relaxed);

        if is_learner && usage.outgrows_learner(quota, &quotas) {
            return member.node.fail(format!(
                "this learner cannot hold the cluster's data, which exceeds its quota of {} bytes. \
                 The other members are not affected. Give it their memory and their \
                 --quota-backend-bytes, or run 'quorate member remove {:x}'",
                usage.limit, member.id
            ));
        }
    }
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
