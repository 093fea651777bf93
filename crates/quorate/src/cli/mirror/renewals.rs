//! The renewal of the target's leases.
//!
//! One task renews all leases in batches. A call for each lease would overload both the mirror and
//! the target if there are thousands.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::join_all;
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

impl Renewals {
    pub(super) fn start(client: Client) -> Self {
        let (schedule, mut task) = (Arc::default(), JoinSet::new());
        task.spawn(renew(client, Arc::clone(&schedule)));
        Self { schedule, _task: task }
    }

    pub(super) fn contains(&self, id: i64) -> bool {
        lock(&self.schedule).contains_key(&id)
    }

    pub(super) fn insert(&self, id: i64) {
        lock(&self.schedule).insert(id, None);
    }

    /// Renews exactly these leases from now on.
    pub(super) fn replace(&self, ids: &BTreeSet<i64>) {
        let mut schedule = lock(&self.schedule);
        if !schedule.keys().eq(ids) {
            *schedule = ids.iter().map(|id| (*id, schedule.get(id).copied().flatten())).collect();
        }
    }
}

async fn renew(client: Client, schedule: Arc<Mutex<Schedule>>) {
    loop {
        let sent_at = Instant::now();
        let ids = due(&lock(&schedule), sent_at);
        let calls: Vec<_> =
            ids.chunks(CALL_LEASES_MAX).map(|ids| client.lease_renew(ids)).collect();
        let results = join_all(calls).await;
        if let Some(Err(error)) = results.iter().find(|result| result.is_err()) {
            tracing::warn!(%error, "cannot renew leases in the target; check the --dest- flags");
            sleep(DENIAL_INTERVAL).await;
        }
        for (id, ttl) in results.into_iter().flatten().flatten() {
            let interval = Duration::from_secs(ttl.max(1).cast_unsigned()) / RENEWALS_PER_TTL;
            lock(&schedule)
                .entry(id)
                .and_modify(|last| *last = Some(Renewal { sent_at, interval }));
        }
        if ids.len() < ROUND_LEASES_MAX {
            sleep(ROUND_INTERVAL).await;
        }
    }
}

/// Returns the leases for the next round. Those with an unknown or short time to live come first.
fn due(schedule: &Schedule, now: Instant) -> Vec<i64> {
    let mut due: Vec<_> = schedule
        .iter()
        .filter(|(_, last)| last.is_none_or(|last| last.interval <= now - last.sent_at))
        .map(|(&id, last)| (last.map(|last| last.interval), id))
        .collect();
    due.sort_by_key(|&(interval, _)| interval);
    due.into_iter().take(ROUND_LEASES_MAX).map(|(_, id)| id).collect()
}

fn lock(schedule: &Mutex<Schedule>) -> MutexGuard<'_, Schedule> {
    schedule.lock().expect("no holder of the lock panics")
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
