//! A member's quotas, and the admission of writes under them (`docs/reference/quota.md`).

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use quorate_state::tasks::{PAUSE, Resource, Usage};
use quorate_state::{Alarms, Entry, ServerState};
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::{Instant, sleep, timeout_at};

use super::{Call, LocalMember};
use crate::common::Error;
use crate::limits::memory::Memory;
use crate::limits::volume::Volume;

/// The time between two checks by the first of the writes that wait for memory.
const WAIT_STEP: Duration = Duration::from_millis(5);

/// The seconds within which a reader must finish once writes wait for it.
const FINISH_SECONDS: u64 = 30;

/// Both resources.
pub(crate) const RESOURCES: [Resource; 2] = [Resource::Memory, Resource::Disk];

/// The quotas of this member, with its latest usage and the cluster's alarms.
#[derive(Debug)]
pub(crate) struct Quota {
    /// The value of `--quota-backend-bytes`.
    configured: Option<u64>,
    /// The memory and the volume, which may change while the member runs.
    capacity: parking_lot::Mutex<Capacity>,
    memory: Meter,
    disk: Meter,
    /// True from the discard of the state until a peer's snapshot is loaded.
    pub(crate) is_loading: watch::Sender<bool>,
    /// True if this member may get a vote despite an exceeded quota, because a voter is as small.
    pub(crate) is_excess_harmless: AtomicBool,
    /// The topics' part of the data. It is written later and read earlier, so the deletion of a
    /// topic never makes its messages look like other data.
    topics_bytes: AtomicU64,
    /// [`Usage::freed`]. It is written last and read first, so the sizes are never older.
    freed: AtomicI64,
    /// The end of the last pause of the writes, in milliseconds since `started`.
    paused_until: AtomicU64,
    started: Instant,
    /// The queue of the writes that wait for memory.
    waiting: Mutex<()>,
    /// [`Usage::write_waits`].
    write_waits: AtomicU64,
    pub(crate) alarms: watch::Sender<Alarms>,
}

/// The resources of a member's host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Capacity {
    pub(crate) memory: Memory,
    pub(crate) volume: Volume,
}

/// The quota and the usage of one resource.
#[derive(Debug)]
pub(crate) struct Meter {
    limit: AtomicU64,
    /// The usage that the resident memory or the volume allows, which may be below the quota.
    pub(crate) ceiling: AtomicU64,
    data_bytes: AtomicU64,
    session_bytes: AtomicU64,
    history_bytes: AtomicU64,
    /// The published quotas of the current voters.
    pub(crate) published: watch::Sender<Arc<[u64]>>,
    /// The signal that an alarm or a trim of the sessions is due.
    pub(crate) exceeded: Notify,
}

impl Meter {
    fn unlimited() -> Self {
        Self {
            limit: AtomicU64::new(u64::MAX),
            ceiling: AtomicU64::new(u64::MAX),
            data_bytes: AtomicU64::new(0),
            session_bytes: AtomicU64::new(0),
            history_bytes: AtomicU64::new(0),
            published: watch::Sender::default(),
            exceeded: Notify::new(),
        }
    }

    fn record(&self, usage: Usage) {
        self.data_bytes.store(usage.data, Ordering::Relaxed);
        self.session_bytes.store(usage.sessions, Ordering::Relaxed);
        self.history_bytes.store(usage.history, Ordering::Relaxed);
    }
}

impl Quota {
    pub(crate) fn new(configured: Option<u64>, capacity: Capacity) -> Self {
        let quota = Self {
            configured,
            capacity: parking_lot::Mutex::new(capacity),
            memory: Meter::unlimited(),
            disk: Meter::unlimited(),
            is_loading: watch::Sender::default(),
            is_excess_harmless: AtomicBool::new(false),
            topics_bytes: AtomicU64::new(0),
            freed: AtomicI64::new(-1),
            paused_until: AtomicU64::new(0),
            started: Instant::now(),
            waiting: Mutex::default(),
            write_waits: AtomicU64::new(0),
            alarms: watch::Sender::default(),
        };

        quota.set_capacity(capacity);
        quota
    }

    pub(crate) fn capacity(&self) -> Capacity {
        *self.capacity.lock()
    }

    /// Derives both quotas from the resources of the host.
    pub(crate) fn set_capacity(&self, capacity: Capacity) {
        *self.capacity.lock() = capacity;

        let memory_quota = capacity.memory.quota(self.configured);
        let disk_quota = self.configured.unwrap_or(capacity.volume.default_quota());
        self.memory.limit.store(memory_quota, Ordering::Relaxed);
        self.disk.limit.store(disk_quota, Ordering::Relaxed);
    }

    pub(crate) fn meter(&self, resource: Resource) -> &Meter {
        match resource {
            Resource::Memory => &self.memory,
            Resource::Disk => &self.disk,
        }
    }

    /// Returns the last recorded usage. Its limit is the lower one of the quota and the ceiling.
    pub(crate) fn usage_of(&self, resource: Resource) -> Usage {
        let meter = self.meter(resource);
        Usage {
            resource,
            freed: self.freed.load(Ordering::Acquire),
            limit: self.limit_of(resource).min(meter.ceiling.load(Ordering::Relaxed)),
            data: meter.data_bytes.load(Ordering::Relaxed),
            sessions: meter.session_bytes.load(Ordering::Relaxed),
            history: meter.history_bytes.load(Ordering::Relaxed),
            write_waits: self.write_waits.load(Ordering::Relaxed),
        }
    }

    /// Returns the usage of both resources.
    pub(crate) fn usages(&self) -> [Usage; 2] {
        RESOURCES.map(|resource| self.usage_of(resource))
    }

    /// Returns the usage of the resource that is closer to its quota.
    pub(crate) fn fullest(&self) -> Usage {
        self.usage_of(Resource::Memory).fuller(self.usage_of(Resource::Disk))
    }

    /// Returns a quota in bytes, without its ceiling.
    pub(crate) fn limit_of(&self, resource: Resource) -> u64 {
        self.meter(resource).limit.load(Ordering::Relaxed)
    }

    /// Returns the usage and the quota that etcd's API reports as the size of its database.
    pub(crate) fn database(&self) -> Usage {
        Usage { limit: self.limit_of(Resource::Disk), ..self.usage_of(Resource::Disk) }
    }

    /// Returns whether either quota is exceeded.
    pub(crate) fn is_exceeded(&self) -> bool {
        self.usages().into_iter().any(Usage::is_exceeded)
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
        async move {
            receiver.wait_for(|current| *current == is_loading).await.ok();
        }
    }

    /// Records the size of the state, and signals [`Meter::exceeded`] if a check is due.
    pub(super) fn record(&self, state: &ServerState) {
        // Only the sizes are recorded, so the limits do not matter.
        let memory = Usage::of(state, u64::MAX);
        self.memory.record(memory);
        self.disk.record(Usage::of_disk(state, u64::MAX));
        self.topics_bytes.store(state.topics().usage(), Ordering::Release);
        self.freed.store(memory.freed, Ordering::Release);

        for usage in self.usages() {
            // Each check during a pause applies an entry, which must not start the next check.
            let is_alarm_due = usage.is_exceeded() && !self.has_alarm() && !self.is_paused();
            if is_alarm_due || usage.trim().is_some() {
                self.meter(usage.resource).exceeded.notify_one();
            }
        }
    }

    /// Delays new data for a moment, because some member is freeing memory.
    pub(super) fn pause(&self) {
        let until = self.started.elapsed() + PAUSE;
        let until_ms = u64::try_from(until.as_millis()).unwrap_or(u64::MAX);
        self.paused_until.store(until_ms, Ordering::Relaxed);
    }

    fn paused_until(&self) -> Instant {
        self.started + Duration::from_millis(self.paused_until.load(Ordering::Relaxed))
    }

    fn is_paused(&self) -> bool {
        Instant::now() < self.paused_until()
    }
}

impl LocalMember {
    /// Returns the usage that all topics together may reach.
    pub(crate) fn topics_usage_max(&self) -> u64 {
        let quota = &self.data.quota;
        let topics_usage = quota.topics_bytes.load(Ordering::Acquire);
        let usage_max = |usage: Usage| {
            let voter_quotas = quota.meter(usage.resource).published.borrow().clone();
            usage.topics_usage_max(topics_usage, &voter_quotas)
        };
        let [of_memory, of_disk] = quota.usages().map(usage_max);
        of_memory.min(of_disk)
    }
}

/// Returns whether new data must wait until memory is freed.
///
/// A compaction frees no value that a response holds. If the writes continued until such responses
/// are ended, they could fill the quota several times.
fn must_wait(member: &LocalMember) -> bool {
    let responses_hold_too_much =
        member.retained().is_exceeded() && !member.resources.deliveries.is_idle();
    responses_hold_too_much || member.data.quota.is_exceeded() || member.data.quota.is_paused()
}

/// Returns whether an alarm would reject an entry.
pub(super) async fn is_full(call: &Call, entry: &Entry) -> Result<bool, Error> {
    if entry.growth() == 0 {
        return Ok(false);
    }
    if !call.member.data.quota.has_alarm() && !must_wait(&call.member) {
        return Ok(false);
    }

    // The box keeps the future of every other write small.
    Box::pin(confirm_full(call)).await
}

/// Waits until new data fits, or until an alarm rejects it. Returns whether an alarm is active.
/// The task `QuotaCheck` either frees memory or raises the alarm.
async fn confirm_full(call: &Call) -> Result<bool, Error> {
    // A member that lags would act on an old usage or an old alarm.
    call.linearize().await?;

    // Only the first of the waiting writes polls. The others queue for this lock.
    let quota = &call.member.data.quota;
    let _first = quota.waiting.lock().await;

    // The alarm is read once for each decision, because it may be disarmed at any moment.
    while !quota.has_alarm() {
        if !must_wait(&call.member) {
            return Ok(false);
        }

        // With a full disk, the log takes neither a compaction nor the alarm.
        if call.member.node.status().rejects_writes {
            return Ok(true);
        }
        quota.write_waits.fetch_add(1, Ordering::Relaxed);
        sleep(WAIT_STEP).await;
    }
    Ok(true)
}

/// Waits for a write like [`LocalMember::in_time`], but a pause of the writes restarts the timeout.
pub(super) async fn in_time<F: Future>(member: &LocalMember, write: F) -> Result<F::Output, Error> {
    let mut write = pin!(write);
    let mut since = Instant::now();
    loop {
        if let Ok(output) = timeout_at(since + member.settings.request_timeout, &mut write).await {
            return Ok(output);
        }

        let paused_until = member.data.quota.paused_until();
        if paused_until <= since {
            return Err(Error::TimedOut);
        }
        since = paused_until;
    }
}

/// Completes once a reader must drop its view, because the writes of the cluster wait for it and
/// it is too slow to finish in time. `compacted` is the compacted revision of the view.
///
/// `left` returns the bytes that the client has yet to read, or `None` before the first byte.
pub(crate) async fn overdue(member: &LocalMember, compacted: i64, left: impl Fn() -> Option<u64>) {
    let mut countdown = Countdown::default();
    loop {
        sleep(Duration::from_secs(1)).await;

        if !delays_writes(member, compacted) {
            countdown = Countdown::default();
            continue;
        }

        let is_behind = left().is_some_and(|bytes_left| countdown.is_behind(bytes_left));
        if is_behind || countdown.seconds == FINISH_SECONDS {
            return;
        }
        countdown.seconds += 1;
    }
}

/// Completes once the writes wait for the view of a read, which cannot report its progress.
pub(super) async fn until_delaying_writes(member: &LocalMember, compacted: i64) {
    loop {
        sleep(Duration::from_secs(1)).await;
        if delays_writes(member, compacted) {
            return;
        }
    }
}

/// Returns whether the writes wait for the history that a view retains from `compacted` onward.
fn delays_writes(member: &LocalMember, compacted: i64) -> bool {
    member.data.quota.is_exceeded() && member.data.reader.compacted() > compacted
}

/// The progress of a reader since the writes began to wait for it.
#[derive(Default)]
struct Countdown {
    seconds: u64,
    /// The bytes that were left at the first measurement.
    bytes_total: Option<u64>,
}

impl Countdown {
    /// Returns whether the reader is behind a steady pace that ends at [`FINISH_SECONDS`]. The
    /// first call sets that pace.
    fn is_behind(&mut self, bytes_left: u64) -> bool {
        let bytes_total = *self.bytes_total.get_or_insert(bytes_left);
        let bytes_left_max = bytes_total / FINISH_SECONDS * (FINISH_SECONDS - self.seconds);

        // At second 0, the reader has had no time to show its pace.
        self.seconds > 0 && bytes_left > bytes_left_max
    }
}
