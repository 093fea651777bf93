//! The local work for the member's space: measuring it, waking the writes that wait, freeing
//! abandoned charges, and reporting the alarms and the real retention.

pub(crate) mod host;
pub(crate) mod resident;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use quorate_state::space::Resource;
use quorate_state::{Alarms, Cause};
use tokio::time::Instant;

use crate::member::LocalMember;
use crate::member::space::writes::wake_waiting;

/// The number of samples of the revision at which every second one is dropped.
const SAMPLES_MAX: usize = 8192;

/// The minimum time between two warnings about a shortened retention.
const WARNING_INTERVAL: Duration = Duration::from_mins(5);

/// Runs until the task is aborted.
pub(crate) async fn run(member: Arc<LocalMember>) {
    let reclaim = member.resources.admission.reclaim(|| async {
        member.node.flush().await;
        // The node forgets an abandoned proposal at its resend, although it may be committed.
        member.node.linearize().await.ok();
    });

    tokio::join!(wake_waiting(&member), log_alarms(&member), report_retention(&member), reclaim);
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

    let mut logged = Alarms::default();
    loop {
        let alarms = member.data.space.alarms();
        log_changes(member, &logged, &alarms);
        logged = alarms;

        member.data.space.alarms_changed.notified().await;
    }
}

/// Logs each alarm that is new or has a new cause, and the end of the last one.
fn log_changes(local: &LocalMember, before: &Alarms, now: &Alarms) {
    let used = |resource| local.data.space.usage(resource).used();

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
                 new data; if other files crowd the volumes, remove them, because a checkpoint \
                 needs free space; otherwise, delete data and compact the history, enlarge the \
                 volumes, or raise --quota-backend-bytes; 'quorate du' shows the keys and topics \
                 that use the quota"
            ),
            Cause::Explicit(quota) => tracing::warn!(
                %member,
                used = used(Resource::Disk),
                quota,
                "alarm NOSPACE: a member exceeds its own quota of disk space, so the cluster \
                 rejects new data; delete data and compact the history, or raise \
                 --quota-backend-bytes there; if that member is gone, run 'quorate alarm disarm'"
            ),
            Cause::Operator => tracing::warn!(
                %member,
                "alarm NOSPACE: a client activated it, so the cluster rejects new data; \
                 run 'etcdctl alarm disarm' to remove it"
            ),
        }
    }

    if now.is_empty() && !before.is_empty() {
        let used = used(Resource::Disk);
        tracing::info!(used, "the alarm NOSPACE is cleared; the cluster accepts new data again");
    }
}
