//! The local work for the quota: freeing abandoned reservations, and logging the alarms.

use std::sync::Arc;

use quorate_state::{Alarms, Cause};

use crate::member::LocalMember;

/// Runs until the task is aborted.
pub(crate) async fn run(member: Arc<LocalMember>) {
    let (quota, flush) = (&member.quota, || member.node.flush());
    tokio::join!(
        log_alarms(&member),
        quota.growth.reclaim(flush),
        quota.reply_pairs.reclaim(flush)
    );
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
