//! Follows the memory limit and the volume of a running member, and reports lost values.

use std::sync::Arc;
use std::time::Duration;

use bytesize::ByteSize;
use quorate_state::space::HostResources;
use quorate_store::LostValue;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::member::LocalMember;

/// The time between two measurements while the state changes. The writes in that time must not use
/// up the working space of a volume.
const BUSY_INTERVAL: Duration = Duration::from_millis(250);

/// The seconds between two measurements of an idle member.
const IDLE_INTERVAL_SECONDS: u32 = 2;

/// The divisor of a size that yields the change which is worth a line in the log.
const CHANGE_DIVISOR: u64 = 16;

/// The number of lost keys that one line of the log names.
const LOST_KEYS_MAX: usize = 100;

/// Runs until the node stops. `measure_host` receives the last resources and returns the present
/// ones, and may block. `reserve_descriptors` receives the number of value files, each of which
/// needs a file descriptor.
pub(crate) async fn run(
    member: Arc<LocalMember>,
    measure_host: impl Fn(HostResources) -> HostResources + Clone + Send + 'static,
    reserve_descriptors: impl Fn(u64),
) {
    let mut reported_losses = Vec::new();
    let mut has_reported_need = false;
    let mut has_reported_free_space = false;
    let mut applied_index = 0;

    loop {
        let Ok(members) = LocalMember::until_accepted(|| member.node.members()).await else {
            return;
        };

        // A file system may hang, which must not block a thread that serves clients.
        let earlier = member.data.space.with(|space| space.host());
        let measure_host = measure_host.clone();
        let Ok(host) = spawn_blocking(move || measure_host(earlier)).await else { return };

        member.data.space.with(|space| space.on_host(host));
        member.update_voters(&members);
        member.data.reader.set_value_limits(host.value_limits());
        reserve_descriptors(member.data.reader.files_status().files);

        report_resize(earlier, host);
        report_free_space(&member, host, &mut has_reported_free_space);
        report_need(&member, &mut has_reported_need);
        report_losses(&member, &mut reported_losses);

        let earlier_index = applied_index;
        applied_index = member.node.status().applied_index;
        until_next_measurement(&member, earlier_index).await;
    }
}

/// Waits for a short time if the member starts or has applied entries after `earlier_index`.
async fn until_next_measurement(member: &LocalMember, earlier_index: u64) {
    let has_applied = || member.node.status().applied_index != earlier_index;
    if has_applied() || !member.lifecycle.has_caught_up() {
        return sleep(BUSY_INTERVAL).await;
    }

    for _ in 0..IDLE_INTERVAL_SECONDS {
        member.lease_timers.until_idle_check().await;
        if has_applied() {
            return;
        }
    }
}

fn report_resize(earlier: HostResources, host: HostResources) {
    let HostResources { memory, volume, .. } = host;
    if earlier.memory != memory {
        tracing::info!(memory_limit = %ByteSize(memory.bytes()), "the memory limit has changed");
    }
    if earlier.volume.bytes / CHANGE_DIVISOR < earlier.volume.bytes.abs_diff(volume.bytes) {
        tracing::info!(volume = %ByteSize(volume.bytes), "the size of the volume has changed");
    }
}

/// Warns once whenever the volume becomes nearly full, at the same threshold as `doctor`.
fn report_free_space(member: &LocalMember, host: HostResources, has_reported: &mut bool) {
    let free_bytes = host.volume.free_bytes;
    let contents = member.data.space.with(|space| space.contents());
    let free_bytes_min = host.volume.free_bytes_min(contents);

    // Without this margin, a volume that stays near the threshold would flood the log.
    let has_recovered = free_bytes > free_bytes_min + free_bytes_min / CHANGE_DIVISOR;

    if free_bytes < free_bytes_min && !*has_reported {
        tracing::warn!(
            "this member has only {} free on its volume, and should have at least {}; remove other \
             files from the volume, or enlarge it",
            ByteSize(free_bytes),
            ByteSize(free_bytes_min),
        );
        *has_reported = true;
    } else if has_recovered && *has_reported {
        tracing::info!(free = %ByteSize(free_bytes), "the volume has enough free space again");
        *has_reported = false;
    }
}

/// Logs once what this member needs, whenever it becomes unable to hold the data.
fn report_need(member: &LocalMember, has_reported: &mut bool) {
    let need = member.describe_need();
    if let Some(need) = &need
        && !*has_reported
    {
        tracing::warn!(
            "this member cannot hold the cluster's data: {need}. It recovers by itself once it has \
             that. See docs/reference/limits.md#quota"
        );
    }
    *has_reported = need.is_some();
}

/// Logs the keys whose values are lost, unless they were `reported` before.
fn report_losses(member: &LocalMember, reported: &mut Vec<LostValue>) {
    let lost = member.data.reader.lost_values();
    if lost == *reported {
        return;
    }

    if lost.is_empty() {
        tracing::info!("no lost values remain");
    }
    for some in lost.chunks(LOST_KEYS_MAX) {
        let keys = some.iter().map(LostValue::to_string).collect::<Vec<_>>().join(" ");
        tracing::error!(
            keys,
            "a damaged file has lost the values of these keys at these revisions. The member \
             looks for copies in its log and at its peers. Act only if 'quorate doctor' still \
             reports the loss after a minute, and then follow \
             docs/recovering/repair.md#damaged-files"
        );
    }

    *reported = lost;
}
