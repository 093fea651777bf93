//! A member's quota, and the admission of writes under it (`docs/operating/quota.md`).

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use quorate_state::tasks::{PAUSE, Usage};
use quorate_state::{Alarms, Entry, ServerState};
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::{Instant, sleep, timeout_at};

use super::LocalMember;
use crate::common::Error;

/// The time between two checks by the first of the writes that wait for memory.
const WAIT_STEP: Duration = Duration::from_millis(5);

/// The seconds within which a reader must finish once writes wait for it.
const FINISH_SECONDS: u64 = 30;

/// The quota of this member, with its latest usage and the cluster's alarms.
#[derive(Debug)]
pub(crate) struct Quota {
    limit: u64,
    /// The usage that the resident memory allows, which may be below the quota.
    pub(crate) ceiling: AtomicU64,
    /// True from the discard of the state until a peer's snapshot is loaded.
    pub(crate) is_loading: watch::Sender<bool>,
    /// True if this member may get a vote despite an exceeded quota, because a voter is as small.
    pub(crate) is_excess_harmless: AtomicBool,
    data_bytes: AtomicU64,
    session_bytes: AtomicU64,
    history_bytes: AtomicU64,
    /// The field of [`Usage`]. It is written last and read first, so the sizes are never older.
    freed: AtomicI64,
    /// The end of the last pause of the writes, in milliseconds since `started`.
    paused_until: AtomicU64,
    started: Instant,
    /// The queue of the writes that wait for memory.
    waiting: Mutex<()>,
    /// The field of [`Usage`].
    write_waits: AtomicU64,
    pub(crate) alarms: watch::Sender<Alarms>,
    /// The published quotas of the current voters.
    pub(crate) published: watch::Sender<Arc<[u64]>>,
    /// The signal that an alarm or a trim of the sessions is due.
    pub(crate) exceeded: Notify,
}

impl Quota {
    pub(super) fn new(limit: u64) -> Self {
        Self {
            limit,
            ceiling: u64::MAX.into(),
            is_loading: watch::Sender::default(),
            is_excess_harmless: false.into(),
            data_bytes: 0.into(),
            session_bytes: 0.into(),
            history_bytes: 0.into(),
            freed: (-1).into(),
            paused_until: 0.into(),
            started: Instant::now(),
            waiting: Mutex::default(),
            write_waits: 0.into(),
            alarms: watch::Sender::default(),
            published: watch::Sender::default(),
            exceeded: Notify::new(),
        }
    }

    pub(crate) fn usage(&self) -> Usage {
        Usage {
            freed: self.freed.load(Ordering::Acquire),
            limit: self.limit.min(self.ceiling.load(Ordering::Relaxed)),
            data: self.data_bytes.load(Ordering::Relaxed),
            sessions: self.session_bytes.load(Ordering::Relaxed),
            history: self.history_bytes.load(Ordering::Relaxed),
            write_waits: self.write_waits.load(Ordering::Relaxed),
        }
    }

    /// Returns the quota in bytes.
    pub(crate) fn limit(&self) -> u64 {
        self.limit
    }

    /// Returns the estimated memory of the state in bytes.
    pub(crate) fn used(&self) -> u64 {
        self.usage().used()
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.usage().is_exceeded()
    }

    pub(crate) fn alarms(&self) -> Alarms {
        self.alarms.borrow().clone()
    }

    pub(crate) fn has_alarm(&self) -> bool {
        !self.alarms.borrow().is_empty()
    }

    /// Waits until [`Self::is_loading`] has this value.
    pub(crate) fn until_loading(&self, is_loading: bool) -> impl Future<Output = ()> + use<> {
        let mut receiver = self.is_loading.subscribe();
        async move { drop(receiver.wait_for(|now| *now == is_loading).await) }
    }

    /// Records the size of the state.
    pub(super) fn record(&self, state: &ServerState) {
        let usage = Usage::of(state, self.limit);
        self.data_bytes.store(usage.data, Ordering::Relaxed);
        self.session_bytes.store(usage.sessions, Ordering::Relaxed);
        self.history_bytes.store(usage.history, Ordering::Relaxed);
        self.freed.store(usage.freed, Ordering::Release);
        // Each check during a pause applies an entry, which must not start the next check.
        let is_new = || !self.has_alarm() && !self.is_paused();
        if (self.is_exceeded() && is_new()) || self.usage().trim().is_some() {
            self.exceeded.notify_one();
        }
    }

    /// Delays new data for a moment, because some member is freeing memory.
    pub(super) fn pause(&self) {
        let until = (self.started.elapsed() + PAUSE).as_millis();
        self.paused_until.store(until.try_into().unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    fn paused_until(&self) -> Instant {
        self.started + Duration::from_millis(self.paused_until.load(Ordering::Relaxed))
    }

    fn is_paused(&self) -> bool {
        Instant::now() < self.paused_until()
    }
}

/// Returns whether new data must wait until memory is freed.
///
/// A compaction frees no value that a response holds. If the writes continued until such responses
/// are ended, they could fill the quota several times.
fn must_wait(member: &LocalMember) -> bool {
    let is_held = member.retained().is_exceeded() && !member.deliveries.is_idle();
    is_held || member.quota.is_exceeded() || member.quota.is_paused()
}

/// Returns whether an alarm would reject an entry.
pub(super) async fn is_full(member: &LocalMember, entry: &Entry) -> Result<bool, Error> {
    if 0 < entry.growth() && (member.quota.has_alarm() || must_wait(member)) {
        // The box keeps the future of every other write small.
        return Box::pin(confirm_full(member)).await;
    }
    Ok(false)
}

/// Waits until new data fits, or until an alarm rejects it. Returns whether an alarm is active.
/// The task `QuotaCheck` either frees memory or raises the alarm.
pub(super) async fn confirm_full(member: &LocalMember) -> Result<bool, Error> {
    let quota = &member.quota;
    member.linearize().await?;
    let _first = quota.waiting.lock().await;
    // The alarm is read once for each decision, because it may be disarmed at any moment.
    while !quota.has_alarm() {
        if !must_wait(member) {
            return Ok(false);
        }
        quota.write_waits.fetch_add(1, Ordering::Relaxed);
        sleep(WAIT_STEP).await;
    }
    Ok(true)
}

/// Waits for a write like [`LocalMember::in_time`], but a pause of the writes restarts the timeout.
pub(super) async fn in_time<F: Future>(member: &LocalMember, write: F) -> Result<F::Output, Error> {
    let (mut write, mut since) = (pin!(write), Instant::now());
    loop {
        match timeout_at(since + member.request_timeout, &mut write).await {
            Ok(output) => return Ok(output),
            Err(_) if since < member.quota.paused_until() => since = member.quota.paused_until(),
            Err(_) => return Err(Error::TimedOut),
        }
    }
}

/// Completes once a reader must drop its view, because the writes of the cluster wait for it and
/// it is too slow to finish in time. `compacted` is the compacted revision of the view.
///
/// `left` returns the bytes that the client has yet to read, or `None` before the first byte.
pub(crate) async fn overdue(member: &LocalMember, compacted: i64, left: impl Fn() -> Option<u64>) {
    let (mut seconds, mut total) = (0, None);
    loop {
        sleep(Duration::from_secs(1)).await;
        if !member.quota.is_exceeded() || member.reader.compacted() <= compacted {
            (seconds, total) = (0, None);
            continue;
        }
        let is_behind = left().is_some_and(|left| {
            *total.get_or_insert(left) / FINISH_SECONDS * (FINISH_SECONDS - seconds) < left
        });
        if seconds == FINISH_SECONDS || (0 < seconds && is_behind) {
            return;
        }
        seconds += 1;
    }
}
