//! The task that raises and clears alarms (`docs/operating/quota.md`).
//!
//! Every decision follows a linearizable read. A member that lags or replays its log would
//! otherwise act on an old usage or an old alarm.

use std::sync::Arc;
use std::time::Duration;

use quorate_proto::entry::ClearAlarm;
use quorate_state::{Alarms, Cause};
use tokio::time::{Instant, timeout};

use crate::common::Error;
use crate::member::LocalMember;
use crate::member::quota::{free_backups, propose, raise};

/// The time between two checks of the usage.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The time after which a full member repeats its alarm. Only an applied entry resumes a compaction
/// that a reader has delayed, and a full cluster may have no other entries.
const REPEAT_INTERVAL: Duration = Duration::from_secs(2);

/// The number of election timeouts after which the leader manages a silent member's alarm.
const SILENCE_MAX: u32 = 3;

/// Enforces the quota until the task is aborted.
pub(crate) async fn run(member: Arc<LocalMember>) {
    let (quota, flush) = (&member.quota, || member.node.flush());
    tokio::join!(manage(&member), quota.growth.reclaim(flush), quota.reply_pairs.reclaim(flush));
}

/// Manages the alarms and the size of the sessions until the member stops.
async fn manage(member: &LocalMember) {
    member.caught_up.wait().await;
    let (mut logged, mut repeat_at) = (Alarms::default(), Instant::now());
    let mut compacted = member.reader.compacted();
    loop {
        match check(member, &mut repeat_at).await {
            Ok(()) => {}
            Err(Error::Stopped) => return,
            Err(error) => tracing::debug!(?error, "the quota check failed and will be retried"),
        }
        let alarms = member.quota.alarms();
        log_changes(member, &logged, &alarms);
        logged = alarms;
        // The usage omits tombstones, and only checkpoints release the compacted ones.
        let store = member.reader.status();
        if compacted < store.compacted && member.quota.limit() / 4 < store.usage.tombstones {
            member.node.take_snapshot();
        }
        compacted = store.compacted;
        timeout(CHECK_INTERVAL, member.quota.exceeded.notified()).await.ok();
    }
}

async fn check(member: &LocalMember, repeat_at: &mut Instant) -> Result<(), Error> {
    let quota = &member.quota;
    if !quota.has_alarm() && !quota.is_exceeded() && quota.usage().trim().is_none() {
        return Ok(());
    }
    member.linearize().await?;
    if let Some(trim) = quota.usage().trim() {
        propose(member, trim).await?;
    }
    if quota.is_exceeded() && free_backups(member).await? {
        return Ok(());
    }
    let must_raise = match quota.alarms().of(member.id) {
        None => quota.is_exceeded(),
        Some(Cause::Operator) => false,
        Some(Cause::Quota(_)) if can_clear(quota.used(), quota.limit()) => {
            return propose(member, ClearAlarm { member: member.id }).await;
        }
        Some(Cause::Quota(_)) => *repeat_at <= Instant::now(),
    };
    if must_raise {
        *repeat_at = Instant::now() + REPEAT_INTERVAL;
        propose(member, raise(member)).await?;
    }
    if member.node.leadership().borrow().is_leader {
        clear_for_absent(member).await?;
    }
    Ok(())
}

/// Clears the alarms of removed members, and those of silent members whose quota the state fits.
/// A member with a full disk is treated as silent, because it cannot propose.
async fn clear_for_absent(leader: &LocalMember) -> Result<(), Error> {
    for (member, cause) in leader.quota.alarms().iter().filter(|(id, _)| *id != leader.id) {
        let Cause::Quota(quota) = cause else { continue };
        let is_obsolete = if can_clear(leader.quota.used(), quota) {
            let peers = leader.node.detail(0).await?.peers;
            let silence_max = SILENCE_MAX * leader.election_timeout;
            leader.node.members_without_space().iter().any(|id| id.value() == member)
                || !peers.iter().any(|peer| peer.id.value() == member && peer.silence < silence_max)
        } else {
            let members = leader.node.members().await?;
            !members.iter().any(|known| known.id.value() == member)
        };
        if is_obsolete {
            propose(leader, ClearAlarm { member }).await?;
        }
    }
    Ok(())
}

/// Returns whether a tenth of the quota is free. The margin prevents a flapping alarm.
fn can_clear(used: u64, quota: u64) -> bool {
    used <= quota - quota / 10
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alarm_lasts_until_a_tenth_is_free() {
        assert_eq!([900, 901, 1001].map(|used| can_clear(used, 1000)), [true, false, false]);
        assert!(can_clear(1 << 60, u64::MAX));
    }
}
