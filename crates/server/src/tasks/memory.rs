//! Measures the resident memory, and executes the decisions of [`MemoryCheck`].

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::Fuse;
use quorate_state::tasks::{MemoryCheck, MemorySample};
use tokio::time::{Instant, sleep};

use crate::limits::memory::Memory;
use crate::member::LocalMember;

/// The time between two measurements.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The minimum time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// Samples the memory until the task is aborted. If memory is short, defragments the state, limits
/// large responses, lowers the quota, and warns. `resident_bytes` measures this member's memory.
pub(crate) async fn run(
    member: Arc<LocalMember>,
    memory: Memory,
    resident_bytes: impl Fn() -> Option<u64>,
) {
    let start = Instant::now();
    let mut check = MemoryCheck::new(memory.limit());
    let mut warn_at = start;

    // The defragmentation runs beside the measurements, which must continue meanwhile.
    let mut defragmentation = pin!(Fuse::terminated());
    let mut is_running = false;

    loop {
        tokio::select! {
            () = sleep(SAMPLE_INTERVAL) => {}
            () = &mut defragmentation => {
                check.on_defragmented(start.elapsed());
                is_running = false;
            }
        }

        // The check skips a round in which the memory or the size of the state is unknown.
        let Some(resident) = resident_bytes() else { continue };
        let Some(sample) = take_sample(&member, resident) else { continue };
        check.on_sample(start.elapsed(), sample);

        if check.is_defragmenting() && !is_running {
            is_running = true;
            defragmentation.set(defragment(&member).fuse());
        }

        let effective_quota = apply_limits(&member, &check);
        let is_lowered = effective_quota < member.data.quota.limit();
        let is_nearly_full = sample.used > effective_quota / 4 * 3;

        if is_lowered && is_nearly_full && Instant::now() >= warn_at {
            warn_at = Instant::now() + WARNING_INTERVAL;
            tracing::warn!(
                resident = sample.resident,
                memory_limit = memory.limit(),
                used = sample.used,
                quota = effective_quota,
                "memory is short, so this member has lowered its quota; add memory, or delete data"
            );
        }
    }
}

/// Combines the `resident` bytes with the size of the state. Returns `None` while that is unknown.
fn take_sample(member: &LocalMember, resident: u64) -> Option<MemorySample> {
    // A state that is being loaded needs memory, but has no usage yet.
    if *member.data.quota.is_loading.borrow() {
        return None;
    }

    // One client's large response must not stop the writes, so it gives way instead.
    let response_bytes = member.resources.budgets.responses.exempt() as u64;
    let used = member.data.quota.used();
    let store = member.data.reader.status();

    Some(MemorySample {
        resident: resident.saturating_sub(response_bytes),
        used,
        tombstones: store.usage.tombstones,
        keys: store.keys.unsigned_abs(),
    })
}

/// Defragments the store, and waits until the allocator has returned the free pages.
async fn defragment(member: &LocalMember) {
    member.defragment().await;
    sleep(MemoryCheck::PURGE_TIME).await;
}

/// Limits large responses and the quota as `check` demands. Returns the effective quota in bytes.
fn apply_limits(member: &LocalMember, check: &MemoryCheck) -> u64 {
    let response_max = usize::try_from(check.response_max()).unwrap_or(usize::MAX);
    member.resources.budgets.responses.limit_exemption(response_max);

    member.data.quota.ceiling.store(check.ceiling(), Ordering::Relaxed);
    let effective_quota = member.data.quota.usage().limit;
    member.telemetry.metrics.effective_quota.set(effective_quota);

    effective_quota
}
