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

/// Runs until the task is aborted. `resident_bytes` measures the memory of this member.
pub(crate) async fn run(
    member: Arc<LocalMember>,
    memory: Memory,
    resident_bytes: impl Fn() -> Option<u64>,
) {
    let (quota, start) = (&member.quota, Instant::now());
    let (mut check, mut warn_at) = (MemoryCheck::new(memory.limit()), start);
    let defragment = || member.defragment().then(|()| sleep(MemoryCheck::PURGE_TIME)).fuse();
    let (mut pass, mut is_running) = (pin!(Fuse::terminated()), false);
    loop {
        tokio::select! {
            () = sleep(SAMPLE_INTERVAL) => {}
            () = &mut pass => {
                check.on_defragmented(start.elapsed());
                is_running = false;
            }
        }
        // A state that is being loaded needs memory, but has no usage yet.
        let resident = resident_bytes().filter(|_| !*quota.is_loading.borrow());
        let Some(resident) = resident else { continue };
        // One client's large response must not stop the writes, so it gives way instead.
        let response = member.budgets.responses.exempt() as u64;
        let resident = resident.saturating_sub(response);
        let (used, store) = (quota.used(), member.reader.status());
        let (tombstones, keys) = (store.usage.tombstones, store.keys.unsigned_abs());
        check.on_sample(start.elapsed(), MemorySample { resident, used, tombstones, keys });
        let response_max = usize::try_from(check.response_max()).unwrap_or(usize::MAX);
        member.budgets.responses.limit_exemption(response_max);
        if check.is_defragmenting() && !std::mem::replace(&mut is_running, true) {
            pass.set(defragment());
        }
        quota.ceiling.store(check.ceiling(), Ordering::Relaxed);
        let lowered = quota.usage().limit;
        member.metrics.effective_quota.set(lowered);
        if lowered < quota.limit() && lowered / 4 * 3 < used && warn_at <= Instant::now() {
            warn_at = Instant::now() + WARNING_INTERVAL;
            tracing::warn!(
                resident,
                memory_limit = memory.limit(),
                used,
                quota = lowered,
                "memory is short, so this member has lowered its quota; add memory, or delete data"
            );
        }
    }
}
