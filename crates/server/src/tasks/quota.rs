//! The local work for the quota: freeing abandoned charges, stopping a learner that is too small,
//! and reporting the alarms and the real retention.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use quorate_node::{MemberInfo, MemberKind};
use quorate_proto::entry::Publish;
use quorate_state::tasks::{Resource, Usage};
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
    let reclaim = member.resources.admission.reclaim(|| async {
        member.node.flush().await;
        // The node forgets an abandoned proposal at its resend, although it may be committed.
        member.node.linearize().await.ok();
    });

    tokio::join!(
        check_setting(&member),
        log_alarms(&member),
        report_retention(&member),
        check_learner(&member),
        reclaim
    );
}

/// Warns if the quota is one of memory, and does not fit. The cluster version decides that.
async fn check_setting(member: &LocalMember) {
    member.lifecycle.caught_up.wait().await;

    let memory = member.data.quota.capacity().memory;
    let quota = member.data.quota.limit_of(Resource::Memory);
    if !memory.can_hold(quota) {
        tracing::warn!(
            quota,
            memory_limit = memory.limit(),
            "the quota does not fit the memory limit, so the system may kill this member; add \
             memory, or lower --quota-backend-bytes to {}",
            memory.default_quota()
        );
    }
}

/// Returns the quotas that the voters among `members` have published.
pub(super) fn voter_quotas(
    member: &LocalMember,
    members: &[MemberInfo],
    resource: Resource,
) -> Vec<u64> {
    let attributes = member.data.attributes.read().unwrap_or_else(PoisonError::into_inner);
    let voters = members.iter().filter(|info| info.is_voter);
    let quota_of = |published: &Publish| match resource {
        Resource::Memory => published.quota,
        Resource::Disk => published.disk_quota,
    };
    voters.filter_map(|voter| quota_of(attributes.get(&voter.id)?)).collect()
}

/// Stops this member if it cannot hold the data. Returns once it is a voter.
async fn check_learner(member: &LocalMember) {
    while !is_current_voter(member) {
        sleep(LEARNER_INTERVAL).await;
        if !member.data.quota.is_exceeded() {
            continue;
        }

        // A replay passes old states, so the judgement depends on whether the member has caught up.
        let read = timeout(LEARNER_READ_TIMEOUT, member.node.linearize()).await;
        let is_current = matches!(read, Ok(Ok(())));

        // The list is unavailable only if the node has stopped.
        let Ok(members) = member.node.members().await else { return };

        let fit = judge_learner(member, &members, is_current);
        member.data.quota.is_excess_harmless.store(fit == Fit::Harmless, Ordering::Relaxed);

        if fit == Fit::TooSmall {
            let Usage { resource, limit, .. } = member.data.quota.fullest();
            let resource = match resource {
                Resource::Memory => "memory",
                Resource::Disk => "disk space",
            };

            return member.node.fail(format!(
                "this learner cannot hold the cluster's data, which exceeds the {limit} bytes that \
                 its quota and its {resource} allow. The other members are not affected. Give it \
                 their {resource} and their --quota-backend-bytes, or run 'quorate member remove \
                 {:x}'",
                member.identity.id
            ));
        }
    }
}

/// Returns whether this member has caught up and is a voter.
fn is_current_voter(member: &LocalMember) -> bool {
    member.lifecycle.has_caught_up() && member.node.status().member_kind == MemberKind::Voter
}

/// The judgement on a member without a vote whose quota is exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fit {
    /// Its vote would not limit the cluster any further.
    Harmless,
    /// It gets no vote while the excess lasts, but may still fit.
    Unknown,
    /// It cannot hold the cluster's data, and must stop.
    TooSmall,
}

/// Judges whether a member without a vote can hold the cluster's data. `is_current` is true if a
/// read has just confirmed that it has caught up.
fn judge_learner(member: &LocalMember, members: &[MemberInfo], is_current: bool) -> Fit {
    // The cluster already respects the quota of a voter that only replaces its disk.
    if members.iter().any(|info| info.id == member.identity.id && info.is_voter) {
        return Fit::Harmless;
    }

    let quota = &member.data.quota;
    let mut usage = quota.fullest();
    if !usage.is_exceeded() {
        // The wait for the read has ended the excess. A later one needs a new judgement.
        return Fit::Unknown;
    }

    // A replay of the log passes old states, which may be larger than the present one. Such a state
    // matters only if it exhausts the memory.
    let has_unfreed_history = || usage.freed < member.data.reader.compacted();
    if !is_current || has_unfreed_history() {
        let limit = quota.meter(Resource::Memory).ceiling.load(Ordering::Relaxed);
        let in_memory = Usage { limit, ..quota.usage_of(Resource::Memory) };
        return if in_memory.is_far_exceeded() { Fit::TooSmall } else { Fit::Unknown };
    }

    // The voters publish only their configured quotas. During an alarm, they may be as short of
    // memory as this member.
    if quota.has_alarm() {
        usage.limit = quota.limit_of(usage.resource);
    }

    let quotas = voter_quotas(member, members, usage.resource);
    if usage.outgrows_learner(&quotas) { Fit::TooSmall } else { Fit::Harmless }
}

/// Measures the age of the oldest readable revision, and warns if early compactions lower it.
async fn report_retention(member: &LocalMember) {
    let mut ages = RevisionAges::new(Instant::now());
    let mut reported_compactions = 0;
    let mut warn_at = Instant::now();

    loop {
        member.lease_timers.until_idle_check().await;

        let store = member.data.reader.status();
        let now = Instant::now();
        ages.record(now, store.revision, store.compacted);

        let retention_seconds = ages.oldest(now).as_secs();
        member.telemetry.metrics.retention.set(retention_seconds);

        let compactions = member.telemetry.metrics.early_compactions.value();
        if compactions > reported_compactions && now >= warn_at {
            reported_compactions = compactions;
            warn_at = now + WARNING_INTERVAL;
            tracing::warn!(
                retention_seconds,
                "compacted the history early, because it fills the quota; to retain more, add \
                 memory or disk space, or raise --quota-backend-bytes if it is set"
            );
        }
    }
}

/// The ages of the readable revisions, from samples in ascending order.
struct RevisionAges {
    samples: VecDeque<RevisionSample>,
}

struct RevisionSample {
    revision: i64,
    first_seen: Instant,
}

impl RevisionAges {
    /// Begins the samples. Revisions from before `now` are treated as written at `now`.
    fn new(now: Instant) -> Self {
        Self { samples: VecDeque::from([RevisionSample { revision: 0, first_seen: now }]) }
    }

    /// Records the current revision, and forgets those before `compacted`.
    fn record(&mut self, now: Instant, revision: i64, compacted: i64) {
        if self.samples.back().is_none_or(|latest| latest.revision < revision) {
            self.samples.push_back(RevisionSample { revision, first_seen: now });
        }

        while self.samples.front().is_some_and(|oldest| oldest.revision < compacted) {
            self.samples.pop_front();
        }

        // A long history loses precision, but keeps its oldest sample.
        if self.samples.len() >= SAMPLES_MAX {
            self.samples = self.samples.drain(..).step_by(2).collect();
        }
    }

    /// Returns the age of the oldest readable revision.
    fn oldest(&self, now: Instant) -> Duration {
        self.samples.front().map_or(Duration::ZERO, |oldest| now - oldest.first_seen)
    }
}

/// Logs the alarms that are active once the member has caught up, and all later changes.
async fn log_alarms(member: &LocalMember) {
    // The replay of the log passes alarms that have long been cleared.
    member.lifecycle.caught_up.wait().await;

    let mut changes = member.data.quota.alarms.subscribe();
    changes.mark_changed();

    let mut logged = Alarms::default();
    while changes.changed().await.is_ok() {
        let alarms = changes.borrow_and_update().clone();
        log_changes(member, &logged, &alarms);
        logged = alarms;
    }
}

/// Logs each alarm that is new or has a new cause, and the end of the last one.
fn log_changes(local: &LocalMember, before: &Alarms, now: &Alarms) {
    let used = |resource| local.data.quota.usage_of(resource).used();

    for (id, cause) in now.iter() {
        if before.of(id) == Some(cause) {
            continue;
        }

        let member = local.data.names.of(quorate_raft::NodeId::new(id));
        match cause {
            Cause::Quota(quota) => tracing::warn!(
                %member,
                used = used(Resource::Memory),
                quota,
                "alarm NOSPACE: a member exceeds its quota of memory, so the cluster rejects new \
                 data; delete data and compact the history, or add memory; 'quorate du' shows the \
                 keys and topics that use the quota"
            ),
            Cause::Disk(quota) => tracing::warn!(
                %member,
                used = used(Resource::Disk),
                quota,
                "alarm NOSPACE: a member exceeds its quota of disk space, so the cluster rejects \
                 new data; delete data and compact the history, enlarge the volume, or raise \
                 --quota-backend-bytes; 'quorate du' shows the keys and topics that use the quota"
            ),
            Cause::Operator => tracing::warn!(
                %member,
                "alarm NOSPACE: a client activated it, so the cluster rejects new data; \
                 run 'etcdctl alarm disarm' to remove it"
            ),
        }
    }

    if now.is_empty() && !before.is_empty() {
        let used = local.data.quota.database().used();
        tracing::info!(used, "the alarm NOSPACE is cleared; the cluster accepts new data again");
    }
}
