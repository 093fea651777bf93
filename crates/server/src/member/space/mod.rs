//! A member's quotas, and the admission of writes under them (`docs/reference/quota.md`).

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use quorate_state::space::{Limits, stored_bytes_max};
use quorate_state::tasks::{PAUSE, Resource, Usage};
use quorate_state::throttle::{self, WriteSize};
use quorate_state::{Alarms, Entry, ServerState};
use quorate_store::{FlushBacklog, Status, ValueLimits};
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::{Instant, sleep};

use super::{Call, LocalMember};
use crate::common::Error;
use crate::limits::memory::Memory;
use crate::limits::volume::{Contents, Volume};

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
    host: parking_lot::Mutex<HostResources>,
    memory: Meter,
    disk: Meter,
    /// True from the discard of the state until a peer's snapshot is loaded.
    pub(crate) is_loading: watch::Sender<bool>,
    /// The ids of the voters, as of the last measurement.
    pub(super) voters: parking_lot::Mutex<Vec<u64>>,
    /// True if this member's vote counted at that time.
    pub(super) has_vote: AtomicBool,
    /// The topics' part of the data. It is written later and read earlier, so the deletion of a
    /// topic never makes its messages look like other data.
    topics_bytes: AtomicU64,
    /// [`Usage::freed`]. It is written last and read first, so the sizes are never older.
    freed: AtomicI64,
    delays: parking_lot::Mutex<Delays>,
    /// The turn to poll for all writes that wait.
    polling: Mutex<()>,
    /// The result of the last poll. A change wakes the other writes.
    polled_size_max: watch::Sender<WriteSize>,
    /// [`Usage::write_waits`].
    write_waits: AtomicU64,
    pub(crate) alarms: watch::Sender<Alarms>,
}

/// The facts, beside the usage, that decide which writes wait.
#[derive(Debug, Default)]
struct Delays {
    backlog: FlushBacklog,
    /// The memory of the tombstones in bytes, which the usage omits.
    tombstones: u64,
    /// The compacted revision.
    compacted: i64,
    /// The recent pauses. Several members may ask for one at the same time.
    pauses: Vec<Pause>,
}

/// A member's request to delay the writes that add more than `growth_max` bytes.
#[derive(Debug)]
struct Pause {
    growth_max: u64,
    until: Instant,
}

impl Delays {
    /// Adds the tombstones to the usage of the `memory`, which yields the room for the backlog.
    ///
    /// After a huge delete, the tombstones fill the memory that the usage has left, and they also
    /// slow down the eviction. Without them, the backlog could grow beyond the memory limit.
    fn with_tombstones(&self, memory: Usage) -> Usage {
        Usage { data: memory.data + self.tombstones, ..memory }
    }

    /// Returns whether a compaction or the backlog has used up the margin of the `memory`.
    fn is_memory_full(&self, memory: Usage) -> bool {
        // The tombstones count only against the backlog. A compaction may have to wait for a long
        // read, and a member within its quota must keep applying meanwhile.
        let crowded = self.with_tombstones(memory);
        let is_backlog_too_large = throttle::is_memory_full(self.backlog, crowded, memory.freed);

        is_backlog_too_large || throttle::is_memory_full(self.backlog, memory, self.compacted)
    }

    /// Forgets the pauses that have ended, and returns the limit of the strictest other one.
    fn growth_max(&mut self) -> u64 {
        self.pauses.retain(|pause| Instant::now() < pause.until);
        self.pauses.iter().map(|pause| pause.growth_max).min().unwrap_or(u64::MAX)
    }
}

/// The resources of a member's host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HostResources {
    pub(crate) memory: Memory,
    pub(crate) volume: Volume,
    /// The size of the member's files, or 0 if the volume has ample free space.
    pub(crate) own_bytes: u64,
}

/// The quota and the usage of one resource.
#[derive(Debug)]
pub(crate) struct Meter {
    /// The usage that the settings and the size of the host allow.
    limit: AtomicU64,
    /// The usage that the resident memory or the volume allows, which may be below `limit`.
    pub(crate) ceiling: AtomicU64,
    data_bytes: AtomicU64,
    session_bytes: AtomicU64,
    history_bytes: AtomicU64,
    /// The capacity that a majority of the voters has.
    pub(super) majority: AtomicU64,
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
            majority: AtomicU64::new(u64::MAX),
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
    pub(crate) fn new(configured: Option<u64>, host: HostResources) -> Self {
        let quota = Self {
            configured,
            host: parking_lot::Mutex::new(host),
            memory: Meter::unlimited(),
            disk: Meter::unlimited(),
            is_loading: watch::Sender::default(),
            voters: parking_lot::Mutex::default(),
            has_vote: AtomicBool::new(false),
            topics_bytes: AtomicU64::new(0),
            freed: AtomicI64::new(-1),
            delays: parking_lot::Mutex::default(),
            polling: Mutex::default(),
            polled_size_max: watch::Sender::default(),
            write_waits: AtomicU64::new(0),
            alarms: watch::Sender::default(),
        };

        quota.set_host(host);
        quota
    }

    pub(crate) fn host(&self) -> HostResources {
        *self.host.lock()
    }

    /// Derives this member's capacities from a new measurement of its host.
    pub(crate) fn set_host(&self, host: HostResources) {
        *self.host.lock() = host;

        let memory_quota = host.memory.quota(self.configured);
        let disk_quota = self.configured.unwrap_or(host.volume.default_quota());
        self.memory.limit.store(memory_quota, Ordering::Relaxed);
        self.disk.limit.store(disk_quota, Ordering::Relaxed);

        let ceiling = host.volume.capacity(self.contents(host));
        self.disk.ceiling.store(ceiling, Ordering::Relaxed);
    }

    /// Returns the sizes of the data that this member keeps on its volume.
    pub(crate) fn contents(&self, host: HostResources) -> Contents {
        let [memory_bytes, stored_bytes] = self.usages().map(Usage::used);
        Contents { stored_bytes, memory_bytes, file_bytes: host.own_bytes }
    }

    pub(crate) fn meter(&self, resource: Resource) -> &Meter {
        match resource {
            Resource::Memory => &self.memory,
            Resource::Disk => &self.disk,
        }
    }

    /// Returns the figures from which the rule on space decides.
    pub(crate) fn limits(&self, resource: Resource) -> Limits {
        let meter = self.meter(resource);
        Limits {
            capacity: self.limit_of(resource).min(meter.ceiling.load(Ordering::Relaxed)),
            majority: meter.majority.load(Ordering::Relaxed),
            configured: self.configured.filter(|_| resource == Resource::Disk),
        }
    }

    /// Returns the resource of which this member has too little for its cluster's data.
    pub(crate) fn lacking_resource(&self) -> Option<Resource> {
        let has_vote = self.has_vote.load(Ordering::Relaxed);
        RESOURCES.into_iter().find(|&resource| {
            let limits = self.limits(resource);
            let used = self.usage_of(resource).used();
            if has_vote { limits.impairs_voter(used) } else { limits.impairs_newcomer(used) }
        })
    }

    /// Returns the last recorded usage, with this member's capacity as its limit. It must decide
    /// nothing that affects another member.
    pub(crate) fn own_usage(&self, resource: Resource) -> Usage {
        Usage { limit: self.limits(resource).capacity, ..self.usage_of(resource) }
    }

    /// Returns the last recorded usage, with the quota as its limit.
    pub(crate) fn usage_of(&self, resource: Resource) -> Usage {
        let meter = self.meter(resource);
        let limits = self.limits(resource);
        Usage {
            resource,
            freed: self.freed.load(Ordering::Acquire),
            limit: limits.quota(),
            is_limit_explicit: limits.is_quota_explicit(),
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

    /// Returns this member's capacity in bytes, without its ceiling.
    pub(crate) fn limit_of(&self, resource: Resource) -> u64 {
        self.meter(resource).limit.load(Ordering::Relaxed)
    }

    /// Returns the one quota that etcd's API reports: the stored data at which writes would fail.
    /// etcd's alert divides the stored data by it, so it must also follow the quota of memory.
    pub(crate) fn database_limit(&self) -> u64 {
        // The capacity of the majority is unknown until the voters have published theirs.
        let [memory_quota, disk_quota] = RESOURCES.map(|resource| {
            let limits = self.limits(resource);
            if limits.majority == u64::MAX { limits.capacity } else { limits.quota() }
        });

        let [memory_bytes, stored_bytes] = self.usages().map(Usage::used);
        disk_quota.min(stored_bytes_max(stored_bytes, memory_bytes, memory_quota))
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
        let before = self.usages();

        // Only the sizes are recorded, so the limits do not matter.
        let memory = Usage::of(state, u64::MAX);
        self.memory.record(memory);
        self.disk.record(Usage::of_disk(state, u64::MAX));
        self.topics_bytes.store(state.topics().usage(), Ordering::Release);
        self.freed.store(memory.freed, Ordering::Release);

        let backlog = state.store().flush_backlog();
        let Status { compacted, usage, .. } = state.store().status();
        let mut delays = self.delays.lock();
        delays.backlog = backlog;
        delays.tombstones = usage.tombstones;
        delays.compacted = compacted;
        drop(delays);

        for (before, usage) in before.into_iter().zip(self.usages()) {
            // Each check that awaits a compaction applies an entry, which must not start the next.
            let is_awaited = before.is_exceeded() && usage.freed < compacted;
            let is_alarm_due = usage.is_exceeded() && !is_awaited && !self.has_alarm();
            if is_alarm_due || usage.trim().is_some() {
                self.meter(usage.resource).exceeded.notify_one();
            }
        }
    }

    /// Delays the writes that add more than `growth_max` bytes for a moment.
    pub(super) fn pause(&self, growth_max: u64) {
        // The new pause outlasts the earlier ones, so only stricter ones still matter.
        let pauses = &mut self.delays.lock().pauses;
        pauses.retain(|pause| pause.growth_max < growth_max);
        pauses.push(Pause { growth_max, until: Instant::now() + PAUSE });
    }

    /// Returns whether this member must stop applying until its background work has freed memory.
    pub(super) fn is_memory_full(&self) -> bool {
        // The ceiling is left out, because it also falls for memory that no wait would free.
        let limit = self.limit_of(Resource::Memory);
        let memory = Usage { limit, ..self.usage_of(Resource::Memory) };

        let is_full = self.delays.lock().is_memory_full(memory);

        // During an alarm, no entry adds data, so the reads would wait for nothing.
        is_full && !self.has_alarm()
    }

    /// Returns the size of the largest write that the quotas and the checkpoints allow now.
    fn write_size_max(&self) -> WriteSize {
        let [memory, disk] = self.usages();
        let own_memory = self.own_usage(Resource::Memory);
        let mut delays = self.delays.lock();

        let crowded = delays.with_tombstones(own_memory);
        let of_memory = throttle::growth_max(memory, delays.compacted);
        let of_disk = throttle::growth_max(disk, delays.compacted);
        WriteSize {
            growth: delays.growth_max().min(of_memory).min(of_disk),
            large_values: throttle::large_values_max(delays.backlog, crowded),
        }
    }
}

impl LocalMember {
    /// Returns the usage that all topics together may reach.
    pub(crate) fn topics_usage_max(&self) -> u64 {
        let quota = &self.data.quota;
        let topics_usage = quota.topics_bytes.load(Ordering::Acquire);
        let [of_memory, of_disk] = quota.usages().map(|usage| usage.topics_usage_max(topics_usage));
        of_memory.min(of_disk)
    }
}

/// The verdict of the quota on one write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Space {
    Enough,
    /// The write must wait [`until_space`] is freed.
    Delayed,
    /// An alarm or a full disk rejects the write.
    Full,
}

/// Returns whether an entry has space now.
pub(super) async fn space_for(call: &Call, entry: &Entry) -> Result<Space, Error> {
    let size = size_of_write(entry);
    if size.growth == 0 || local_space(&call.member, size) == Space::Enough {
        return Ok(Space::Enough);
    }

    // A member that lags would act on an old usage or an old alarm. The box keeps the future of
    // every other write small.
    Box::pin(call.linearize()).await?;
    Ok(local_space(&call.member, size))
}

/// Waits until a delayed entry fits, or until an alarm rejects it. The task `QuotaCheck` and the
/// checkpoints bring about one of the two.
pub(super) async fn until_space(member: &LocalMember, entry: &Entry) {
    let quota = &member.data.quota;
    let size = size_of_write(entry);
    let mut polled = quota.polled_size_max.subscribe();
    let is_delayed = || local_space(member, size) == Space::Delayed;

    // Thousands of writes may wait, so only the first one polls.
    let poll = async {
        let _turn = quota.polling.lock().await;
        while is_delayed() {
            quota.write_waits.fetch_add(1, Ordering::Relaxed);
            publish_size_max(member);
            sleep(WAIT_STEP).await;
        }
    };

    // A small write must not queue behind a large one, which may wait much longer. It publishes the
    // limit that has stopped it, so that the next poll is certain to report a higher one.
    let listen = async {
        while !size.fits(publish_size_max(member)) {
            polled.changed().await.expect("the quota has the sender");
        }
    };

    tokio::select! {
        () = poll => {}
        () = listen => {}
    }
}

fn size_of_write(entry: &Entry) -> WriteSize {
    entry.write_size(ValueLimits::STANDARD.inline_bytes_max)
}

/// Returns the verdict of the local state on a write that adds data.
fn local_space(member: &LocalMember, size: WriteSize) -> Space {
    if member.data.quota.has_alarm() {
        Space::Full
    } else if size.fits(write_size_max(member)) {
        Space::Enough
    } else if member.node.status().rejects_writes {
        // With a full disk, the log takes neither a compaction nor the alarm.
        Space::Full
    } else {
        Space::Delayed
    }
}

/// Returns the size of the largest write that need not wait.
fn write_size_max(member: &LocalMember) -> WriteSize {
    // A compaction frees no value that a response holds. If the writes continued until such
    // responses are ended, they could fill the quota several times.
    if member.retained().is_exceeded() && !member.resources.deliveries.is_idle() {
        return WriteSize::default();
    }

    member.data.quota.write_size_max()
}

/// Works like [`write_size_max`], and wakes the waiting writes if the result has changed.
fn publish_size_max(member: &LocalMember) -> WriteSize {
    let size_max = write_size_max(member);
    let replace = |published: &mut WriteSize| std::mem::replace(published, size_max) != size_max;
    member.data.quota.polled_size_max.send_if_modified(replace);
    size_max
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

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn tombstones_stop_a_member_only_together_with_a_backlog() {
        let memory = Usage { limit: 160 * MIB, ..Usage::of(&ServerState::default(), 0) };
        let is_full = |tombstones, bytes| {
            let backlog = FlushBacklog { bytes, flush_bytes: 16 * MIB };
            let compacted = memory.freed + 1;
            Delays { backlog, tombstones, compacted, pauses: Vec::new() }.is_memory_full(memory)
        };

        assert!(!is_full(0, 48 * MIB));
        assert!(is_full(220 * MIB, 48 * MIB));
        assert!(!is_full(220 * MIB, 16 * MIB));
    }
}
