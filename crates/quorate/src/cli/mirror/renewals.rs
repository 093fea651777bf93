//! The renewal of the target's leases.
//!
//! One task renews all leases in batches. A call for each lease would overload both the mirror and
//! the target if there are thousands.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_client::Client;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// The number of leases in one call. etcd renews them one after another.
const CALL_LEASES_MAX: usize = 64;

/// The number of leases in concurrent calls.
const ROUND_LEASES_MAX: usize = 16 * CALL_LEASES_MAX;

/// The pause after a round that has renewed all due leases.
const ROUND_INTERVAL: Duration = Duration::from_millis(100);

/// The pause after the target has denied a renewal.
const DENIAL_INTERVAL: Duration = Duration::from_secs(1);

/// The number of renewals within a time to live, so that a lease survives a late one.
const RENEWALS_PER_TTL: u32 = 3;

/// The leases that are being renewed. Dropping this value ends the renewals.
pub(super) struct Renewals {
    schedule: Arc<Mutex<Schedule>>,
    _task: JoinSet<()>,
}

/// The last renewal of each lease, if there was one.
type Schedule = BTreeMap<i64, Option<Renewal>>;

#[derive(Clone, Copy)]
struct Renewal {
    sent_at: Instant,
    /// The time until the next renewal.
    interval: Duration,
}

impl Renewal {
    fn is_due(self, now: Instant) -> bool {
        now - self.sent_at >= self.interval
    }
}

impl Renewals {
    /// Starts the task that renews leases through `client`. At first it has no leases.
    pub(super) fn start(client: Client) -> Self {
        let schedule = Arc::new(Mutex::new(Schedule::new()));
        let mut task = JoinSet::new();
        task.spawn(renew(client, Arc::clone(&schedule)));

        Self { schedule, _task: task }
    }

    pub(super) fn contains(&self, id: i64) -> bool {
        self.schedule.lock().contains_key(&id)
    }

    /// Adds a lease, which is due at once.
    pub(super) fn insert(&self, id: i64) {
        self.schedule.lock().insert(id, None);
    }

    /// Renews exactly these leases from now on. A known lease keeps its next renewal.
    pub(super) fn replace(&self, ids: &BTreeSet<i64>) {
        let mut schedule = self.schedule.lock();
        if schedule.keys().eq(ids) {
            return;
        }

        schedule.retain(|id, _| ids.contains(id));
        for &id in ids {
            schedule.entry(id).or_insert(None);
        }
    }
}

/// Renews the due leases in rounds, until the task is aborted.
async fn renew(client: Client, schedule: Arc<Mutex<Schedule>>) {
    loop {
        let sent_at = Instant::now();
        let ids = due(&schedule.lock(), sent_at);
        let calls: Vec<_> =
            ids.chunks(CALL_LEASES_MAX).map(|ids| client.lease_renew(ids)).collect();
        let results = join_all(calls).await;

        // The client retries all other errors, so an error here is a denial of access.
        if let Some(error) = results.iter().find_map(|result| result.as_ref().err()) {
            tracing::warn!(%error, "cannot renew leases in the target; check the --dest- flags");
            sleep(DENIAL_INTERVAL).await;
        }

        // The leases of a failed call are not recorded, so they are still due in the next round.
        for renewed in results.into_iter().flatten() {
            for (id, ttl) in renewed {
                record_renewal(&mut schedule.lock(), id, ttl, sent_at);
            }
        }

        // After a full round, more leases may be due.
        if ids.len() < ROUND_LEASES_MAX {
            sleep(ROUND_INTERVAL).await;
        }
    }
}

/// Records the renewal of a lease for `ttl` seconds, unless the lease was removed during the call.
fn record_renewal(schedule: &mut Schedule, id: i64, ttl: i64, sent_at: Instant) {
    let Some(last) = schedule.get_mut(&id) else { return };

    // A lease that does not exist reports 0, which would make it due in every round.
    let ttl = Duration::from_secs(ttl.max(1).cast_unsigned());
    *last = Some(Renewal { sent_at, interval: ttl / RENEWALS_PER_TTL });
}

/// Returns the leases for the next round. Those with an unknown or short time to live come first.
fn due(schedule: &Schedule, now: Instant) -> Vec<i64> {
    let mut leases = Vec::new();
    for (&id, &last) in schedule {
        if last.is_none_or(|renewal| renewal.is_due(now)) {
            let interval = last.map(|renewal| renewal.interval);
            leases.push((interval, id));
        }
    }

    leases.sort_by_key(|&(interval, _)| interval);
    leases.into_iter().take(ROUND_LEASES_MAX).map(|(_, id)| id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_long_leases_neither_enlarge_a_round_nor_delay_a_short_lease() {
        let sent_at = Instant::now();
        let every = |seconds| Some(Renewal { sent_at, interval: Duration::from_secs(seconds) });
        let mut schedule: Schedule = (1..5000).map(|id| (id, every(60))).collect();
        schedule.extend([(5000, every(1)), (5001, None)]);

        assert_eq!(due(&schedule, sent_at), [5001]);

        let ids = due(&schedule, sent_at + Duration::from_secs(60));
        assert_eq!((ids.len(), &ids[..3]), (ROUND_LEASES_MAX, &[5001, 5000, 1][..]));
    }
}
