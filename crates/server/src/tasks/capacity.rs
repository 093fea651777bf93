//! Follows the memory limit and the volume of a running member, and reports lost values.
//!
//! A volume limits the stored data in two ways. Its *size* limits the whole cluster, like a quota.
//! Its *free space* also depends on other programs, and one host's neighbours must not stop a
//! cluster. It shortens the history, but rejects new data only if most voters are short.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytesize::ByteSize;
use quorate_state::tasks::Resource;
use quorate_store::LostValue;
use tokio::task::spawn_blocking;

use super::quota::voter_quotas;
use crate::limits::volume::{directory_bytes, quota_for, quota_of_majority};
use crate::member::LocalMember;
use crate::member::quota::{Capacity, RESOURCES};

/// The seconds between two measurements. The member's own writes do not change their results.
const INTERVAL_SECONDS: u32 = 2;

/// The divisor of a published quota that yields the change which is worth a new entry.
const CHANGE_DIVISOR: u64 = 16;

/// The number of lost keys that one line of the log names.
const LOST_KEYS_MAX: usize = 100;

/// Runs until the node stops. `directory` has the member's files. `measure_host` receives the last
/// capacity and returns the present one, and may block. `reserve_descriptors` receives the number
/// of value files, each of which needs a file descriptor.
pub(crate) async fn run(
    member: Arc<LocalMember>,
    directory: PathBuf,
    measure_host: impl Fn(&Path, Capacity) -> Capacity + Clone + Send + 'static,
    reserve_descriptors: impl Fn(u64),
) {
    let mut reported_losses = Vec::new();

    loop {
        // A file system may hang, which must not block a thread that serves clients.
        let measure = {
            let member = member.clone();
            let directory = directory.clone();
            let measure_host = measure_host.clone();
            move || {
                let capacity = measure_host(&directory, member.data.quota.capacity());
                Measurement::of(&member, capacity, &directory)
            }
        };
        let Ok(measurement) = spawn_blocking(measure).await else { return };
        let Ok(members) = member.node.members().await else { return };

        follow_capacity(&member, measurement.capacity);
        update_own_quotas(&member, measurement.free_quota);
        reserve_descriptors(member.data.reader.files_status().files);

        for resource in RESOURCES {
            let quotas = voter_quotas(&member, &members, resource);
            member.data.quota.meter(resource).published.send_replace(quotas.into());
        }
        let voters = members.iter().filter(|info| info.is_voter).count();
        update_ceiling(&member, voters);

        report_losses(&member, &mut reported_losses);
        for _ in 0..INTERVAL_SECONDS {
            member.lease_timers.until_idle_check().await;
        }
    }
}

/// The present resources of the host.
struct Measurement {
    capacity: Capacity,
    /// The stored data that fits beside the files of other programs, if that limit is near.
    free_quota: Option<u64>,
}

impl Measurement {
    /// Adds the quota that the free space allows. This may list `directory`.
    fn of(member: &LocalMember, capacity: Capacity, directory: &Path) -> Self {
        let quota = &member.data.quota;
        let memory_bytes = quota.usage_of(Resource::Memory).used();
        let stored_bytes = quota.usage_of(Resource::Disk).used();
        let near_quota = |own_bytes: u64| {
            let quota = quota_for(capacity.volume.free_bytes + own_bytes, memory_bytes);
            (quota / 2 < stored_bytes).then_some(quota)
        };

        // With plenty of free space, the directory need not be listed.
        let free_quota = near_quota(0).and_then(|_| near_quota(directory_bytes(directory).ok()?));
        Self { capacity, free_quota }
    }
}

/// Derives the quotas and the limits of the store from the host's resources.
fn follow_capacity(member: &LocalMember, capacity: Capacity) {
    let Capacity { memory, volume } = capacity;
    let earlier = member.data.quota.capacity();

    if earlier.memory != memory {
        tracing::info!(memory_limit = %ByteSize(memory.limit()), "the memory limit has changed");
    }
    if differs(earlier.volume.bytes, volume.bytes) {
        tracing::info!(volume = %ByteSize(volume.bytes), "the size of the volume has changed");
    }

    member.data.quota.set_capacity(capacity);
    member.data.reader.set_value_limits(memory.value_limits(volume));
}

/// Updates the quotas that this member wants its cluster to know. `free_quota` further limits the
/// quota of stored data.
pub(crate) fn update_own_quotas(member: &LocalMember, free_quota: Option<u64>) {
    let quota = &member.data.quota;
    let memory_quota = Some(quota.limit_of(Resource::Memory));
    let disk_quota = quota.limit_of(Resource::Disk).min(free_quota.unwrap_or(u64::MAX));

    member.data.own_attributes.send_if_modified(|own| {
        let has_moved = own.disk_quota.is_none_or(|published| differs(published, disk_quota));
        let has_changed = has_moved || own.quota != memory_quota;
        if has_changed {
            own.quota = memory_quota;
            own.disk_quota = Some(disk_quota);
        }
        has_changed
    });
}

/// Limits the stored data to the size of this volume, and to the free space of a majority.
fn update_ceiling(member: &LocalMember, voters: usize) {
    let quota = &member.data.quota;

    // A voter that has published nothing yet is assumed to have enough space.
    let meter = quota.meter(Resource::Disk);
    let mut quotas = meter.published.borrow().to_vec();
    quotas.resize(voters, u64::MAX);
    let of_majority = quota_of_majority(quotas).unwrap_or(u64::MAX);

    let memory_bytes = quota.usage_of(Resource::Memory).used();
    let of_size = quota_for(quota.capacity().volume.bytes, memory_bytes);
    meter.ceiling.store(of_size.min(of_majority), Ordering::Relaxed);
}

fn differs(published: u64, current: u64) -> bool {
    published / CHANGE_DIVISOR < published.abs_diff(current)
}

/// Logs the keys whose values are lost, unless they were `reported` before.
fn report_losses(member: &LocalMember, reported: &mut Vec<LostValue>) {
    let lost = member.data.reader.lost_values();
    if lost == *reported {
        return;
    }

    if lost.is_empty() {
        tracing::info!("no value is lost any more");
    }
    for some in lost.chunks(LOST_KEYS_MAX) {
        let describe = |lost: &LostValue| format!("{}@{}", lost.key.escape_ascii(), lost.revision);
        let keys = some.iter().map(describe).collect::<Vec<_>>().join(" ");
        tracing::error!(
            keys,
            "a damaged file has lost the values of these keys at these revisions. A peer repairs \
             them. Without one, put or delete each key whose current value is lost, and then \
             run 'quorate compact --all'. See docs/recovering/lost-values.md"
        );
    }

    *reported = lost;
}
