//! Measures the resident memory, and executes the decisions of [`MemoryCheck`].

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytesize::ByteSize;
use futures_util::FutureExt;
use futures_util::future::Fuse;
use quorate_state::tasks::{MemoryCheck, MemorySample, Resource};
use tokio::time::{Instant, sleep};

use crate::limits::memory::Memory;
use crate::member::LocalMember;
use crate::member::parts::LocalData;

/// The time between two measurements.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The change of the resident memory between two samples that even an idle member may have.
const IDLE_CHANGE_BYTES: u64 = 1 << 20;

/// The minimum time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// Samples the memory until the task is aborted. If memory is short, defragments the state, limits
/// large responses, lowers the capacity, and warns. `resident_bytes` measures the used memory.
pub(crate) async fn run(member: Arc<LocalMember>, resident_bytes: impl Fn() -> Option<u64>) {
    let start = Instant::now();
    let mut check = MemoryCheck::new(member.data.quota.host().memory.limit());
    let mut warn_at = start;
    let mut pace = Pace::default();
    let mut is_idle = false;

    // The defragmentation runs beside the measurements, which must continue meanwhile.
    let mut defragmentation = pin!(Fuse::terminated());
    let mut is_running = false;

    loop {
        // Even without a sample, no response may exceed the memory limit.
        limit_responses(&member, &check);

        tokio::select! {
            () = sleep(SAMPLE_INTERVAL), if !is_idle => {}
            () = member.lease_timers.until_idle_check(), if is_idle => {}
            () = &mut defragmentation => {
                check.on_defragmented(start.elapsed());
                is_running = false;
            }
        }

        let memory = member.data.quota.host().memory;
        check.set_limit(memory.limit());

        // The check skips a round in which the memory or the size of the state is unknown.
        let Some(resident) = resident_bytes() else { continue };
        let Some(sample) = take_sample(&member, resident) else { continue };

        check.on_sample(start.elapsed(), sample);
        is_idle = pace.is_idle(&check, sample);

        if check.is_defragmenting() && !is_running {
            is_running = true;
            defragmentation.set(defragment(&member).fuse());
        }

        limit_capacity(&member, &check);
        if warn_at <= Instant::now() && warn_if_short(&member, memory, sample) {
            warn_at = Instant::now() + WARNING_INTERVAL;
        }
    }
}

/// The choice between frequent samples, and those of an idle member.
#[derive(Default)]
struct Pace {
    last: MemorySample,
}

impl Pace {
    fn is_idle(&mut self, check: &MemoryCheck, sample: MemorySample) -> bool {
        let last = std::mem::replace(&mut self.last, sample);
        let has_moved = IDLE_CHANGE_BYTES < last.resident.abs_diff(sample.resident);

        check.is_calm() && last.used == sample.used && !has_moved
    }
}

/// Combines the `resident` bytes with the size of the state. Returns `None` while that is unknown.
fn take_sample(member: &LocalMember, resident: u64) -> Option<MemorySample> {
    // A state that is being loaded needs memory, but has no usage yet.
    let LocalData { quota, reader, .. } = &member.data;
    if *quota.is_loading.borrow() {
        return None;
    }

    // One client's large response must not stop the writes, so it gives way instead.
    let response_bytes = member.resources.budgets.responses.exempt() as u64;
    let store = reader.status();

    Some(MemorySample {
        resident: resident.saturating_sub(response_bytes),
        used: quota.usage_of(Resource::Memory).used(),
        tombstones: store.usage.tombstones,
        large_values: store.large.memory + reader.cached_bytes(),
        keys: store.keys.unsigned_abs(),
    })
}

/// Warns if the state nearly fills a lowered capacity, or exceeds the limit. Returns whether so.
fn warn_if_short(member: &LocalMember, memory: Memory, sample: MemorySample) -> bool {
    let capacity = member.data.quota.limits(Resource::Memory).capacity;
    let is_lowered = capacity < member.data.quota.limit_of(Resource::Memory);
    let is_nearly_full = capacity / 4 * 3 < sample.used;
    let needed = ByteSize(Memory::for_usage(sample.used).limit());

    if is_lowered && is_nearly_full {
        tracing::warn!(
            resident = sample.resident,
            memory_limit = memory.limit(),
            used = sample.used,
            capacity,
            "memory is short, so this member has lowered its capacity; give it {needed}, or \
             delete data"
        );
    } else if !memory.can_hold(sample.used) {
        tracing::warn!(
            memory_limit = memory.limit(),
            used = sample.used,
            "the data does not fit the memory limit, so the system may kill this member; give it \
             {needed}, or delete data"
        );
    } else {
        return false;
    }
    true
}

/// Defragments the store, and waits until the allocator has returned the free pages.
async fn defragment(member: &LocalMember) {
    member.defragment().await;
    sleep(MemoryCheck::PURGE_TIME).await;
}

/// Limits large responses as `check` demands.
fn limit_responses(member: &LocalMember, check: &MemoryCheck) {
    let response_max = usize::try_from(check.response_max()).unwrap_or(usize::MAX);
    member.resources.budgets.responses.limit_exemption(response_max);
}

/// Limits the capacity as `check` demands.
fn limit_capacity(member: &LocalMember, check: &MemoryCheck) {
    member.data.quota.meter(Resource::Memory).ceiling.store(check.ceiling(), Ordering::Relaxed);
    member.exchange_capacities(Resource::Memory);
}
