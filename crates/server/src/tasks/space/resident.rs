//! Measures the resident memory, and executes the decisions of [`Space`] that follow from it.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytesize::ByteSize;
use futures_util::FutureExt;
use futures_util::future::Fuse;
use quorate_state::space::{PURGE_TIME, Resource, Space};
use tokio::time::{Instant, sleep};

use crate::member::LocalMember;

/// The time between two measurements.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The minimum time between two warnings.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// Samples the memory until the task is aborted. If memory is short, defragments the state, limits
/// large responses, publishes the lower capacity, and warns. `resident_bytes` measures the memory.
pub(crate) async fn run(member: Arc<LocalMember>, resident_bytes: impl Fn() -> Option<u64>) {
    let shared = &member.data.space;
    let mut space = shared.current();
    let mut warn_at = Instant::now();
    let mut has_reported_full = false;

    // The defragmentation runs beside the measurements, which must continue meanwhile.
    let mut defragmentation = pin!(Fuse::terminated());
    let mut is_running = false;

    loop {
        // Even without a sample, no response may exceed the memory limit.
        let response_bytes_max = usize::try_from(space.response_bytes_max()).unwrap_or(usize::MAX);
        member.resources.budgets.responses.limit_exemption(response_bytes_max);

        tokio::select! {
            () = until_next_sample(&member, &space) => {}
            () = &mut defragmentation => {
                shared.with_time(Space::on_defragmented);
                is_running = false;
            }
        }

        if let Some(resident) = resident_bytes() {
            take_sample(&member, resident);
        }
        space = shared.current();

        if space.is_defragmenting() && !is_running {
            is_running = true;
            defragmentation.set(defragment(&member).fuse());
        }

        report_full_memory(&member, &mut has_reported_full);
        if warn_at <= Instant::now() && warn_if_short(&space) {
            warn_at = Instant::now() + WARNING_INTERVAL;
        }
    }
}

async fn until_next_sample(member: &LocalMember, space: &Space) {
    if space.is_resident_steady() {
        member.lease_timers.until_idle_check().await;
    } else {
        sleep(SAMPLE_INTERVAL).await;
    }
}

/// Records the `resident` bytes, and publishes the capacity that follows from them.
fn take_sample(member: &LocalMember, resident: u64) {
    // A state that is being loaded needs memory, but has no usage yet.
    if *member.data.is_loading.borrow() {
        return;
    }

    // One client's large response must not stop the writes, so it gives way instead.
    let response_bytes = member.resources.budgets.responses.exempt() as u64;
    let resident = resident.saturating_sub(response_bytes);
    let cached = member.data.reader.cached_bytes();

    member.data.space.with_time(|space, now| space.on_resident(now, resident, cached));
    member.exchange_capacities();
}

/// Defragments the state, and waits until the allocator has returned the free pages.
async fn defragment(member: &LocalMember) {
    member.defragment().await;
    sleep(PURGE_TIME).await;
}

/// Logs when this member begins to refuse new data for its memory, and when it stops.
fn report_full_memory(member: &LocalMember, has_reported: &mut bool) {
    let cause = member.describe_full_memory();
    match (&cause, *has_reported) {
        (Some(cause), false) => tracing::warn!(
            "this member refuses new data, because {cause}; give it more memory, or restart it"
        ),
        (None, true) => tracing::info!("this member no longer refuses new data for its memory"),
        (Some(_), true) | (None, false) => {}
    }
    *has_reported = cause.is_some();
}

/// Warns if the state nearly fills a lowered capacity, or exceeds the limit. Returns whether so.
fn warn_if_short(space: &Space) -> bool {
    let memory = space.host().memory;
    let used = space.usage(Resource::Memory).used();
    let needed = ByteSize(space.memory_needed().bytes());

    let capacity = space.capacity(Resource::Memory);
    let is_lowered = capacity < space.capacity_max(Resource::Memory);
    let is_nearly_full = capacity / 4 * 3 < used;

    if is_lowered && is_nearly_full {
        tracing::warn!(
            resident = space.resident_bytes(),
            memory_limit = memory.bytes(),
            used,
            capacity,
            "memory is short, so this member has lowered its capacity; give it {needed}, or \
             delete data"
        );
    } else if !memory.can_hold(used) {
        tracing::warn!(
            memory_limit = memory.bytes(),
            used,
            "the data does not fit the memory limit, so the system may kill this member; give it \
             {needed}, or delete data"
        );
    } else {
        return false;
    }
    true
}
