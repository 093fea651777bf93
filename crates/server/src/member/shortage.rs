//! The texts with which a member reports that it lacks space, or has lost values.
//!
//! Every user may read them, so they name no key.

use bytesize::ByteSize;
use quorate_state::Cause;
use quorate_state::tasks::Resource;

use super::LocalMember;
use crate::limits::volume::{Volume, quota_for};

impl LocalMember {
    /// Names the resource that has caused this member's alarm. etcd's text of an alarm does not.
    pub(crate) fn describe_shortage(&self) -> Option<String> {
        match self.data.quota.alarms().of(self.identity.id)? {
            Cause::Quota(quota) => Some(format!(
                "memory is short: the keys and the small values need more than {quota} bytes"
            )),
            Cause::Disk(quota) => Some(format!(
                "disk space is short: the stored data exceeds the quota of {quota} bytes, which \
                 --quota-backend-bytes or else the volume's size sets"
            )),
            Cause::Operator => None,
        }
    }

    /// Warns if the stored data would exceed the quota that cluster version 0.3 introduces. The
    /// text continues a paragraph.
    pub(crate) fn describe_future_shortage(&self) -> Option<String> {
        Some(format!(
            " Afterwards, this member would reject new data, because its data needs a volume of \
             {}; enlarge the volumes or delete data first.",
            ByteSize(self.future_volume_bytes()?)
        ))
    }

    /// Returns the size that the volume needs from cluster version 0.3, if it is smaller now.
    pub(crate) fn future_volume_bytes(&self) -> Option<u64> {
        let quota = &self.data.quota;
        if quota.has_value_files() {
            return None;
        }

        // Until then, the memory has all data.
        let usage = quota.usage_of(Resource::Memory);
        let live_bytes = usage.used().saturating_sub(usage.history);
        let large_bytes = self.data.reader.status().large_live.bytes;
        let memory_bytes = live_bytes.saturating_sub(large_bytes);
        let future_quota = quota_for(quota.capacity().volume.bytes, memory_bytes);
        (future_quota < live_bytes).then(|| Volume::bytes_for(live_bytes, memory_bytes))
    }

    /// Reports the values that this member's disk has lost, and that no peer has replaced yet.
    pub(crate) fn describe_lost_values(&self) -> Option<String> {
        let count = self.data.reader.lost_values().len();
        let noun = if count == 1 { "value" } else { "values" };

        let text =
            format!("a damaged file has lost {count} {noun}; the member's log names the keys");
        (0 < count).then_some(text)
    }
}
