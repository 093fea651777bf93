//! The texts with which a member reports that it lacks space, or has lost values.
//!
//! Every user may read them, so they name no key.

use bytesize::ByteSize;
use quorate_state::Cause;
use quorate_state::tasks::Resource;

use super::LocalMember;
use crate::limits::memory::Memory;
use crate::limits::volume::Volume;

/// Formats a size in binary units, such as `1.5 MiB`.
pub fn size(bytes: u64) -> String {
    ByteSize(bytes).to_string()
}

impl LocalMember {
    /// Names the resource that has caused this member's alarm. etcd's text of an alarm does not.
    pub(crate) fn describe_shortage(&self) -> Option<String> {
        match self.data.quota.alarms().of(self.identity.id)? {
            Cause::Quota(quota) => Some(format!(
                "memory is short: the keys and the small values need more than {quota} bytes"
            )),
            Cause::Disk(quota) | Cause::Explicit(quota) => Some(format!(
                "disk space is short: the stored data exceeds the quota of {quota} bytes, which \
                 --quota-backend-bytes or else the space on most volumes sets"
            )),
            Cause::Operator => None,
        }
    }

    /// States what this member has and what it needs, if it cannot hold its cluster's data.
    pub(crate) fn describe_need(&self) -> Option<String> {
        Some(match self.data.quota.lacking_resource()? {
            Resource::Memory => self.describe_memory_need(),
            Resource::Disk => self.describe_disk_need(),
        })
    }

    fn describe_memory_need(&self) -> String {
        let limit = self.data.quota.host().memory.limit();
        let usage = self.data.quota.own_usage(Resource::Memory);

        // If the resident memory has lowered the capacity, the usual limit is not enough.
        let excess = usage.used().saturating_sub(usage.limit);
        let needed = Memory::for_usage(usage.used()).limit().max(limit + 2 * excess);
        format!("it has {} of memory, and needs {}", size(limit), size(needed))
    }

    fn describe_disk_need(&self) -> String {
        let quota = &self.data.quota;
        let host = quota.host();
        let contents = quota.contents(host);

        if let Some(configured) = quota.limits(Resource::Disk).configured
            && configured < contents.stored_bytes
        {
            let needed = size(contents.stored_bytes);
            return format!(
                "its --quota-backend-bytes is {}, and must exceed {needed}",
                size(configured)
            );
        }

        let need = match host.volume.free_bytes_for(contents) {
            Some(free_bytes) => format!("{} free", size(free_bytes)),
            None => {
                let bytes = Volume::bytes_for(contents.stored_bytes, contents.memory_bytes);
                format!("a size of {}", size(bytes))
            }
        };
        let Volume { bytes, free_bytes } = host.volume;
        format!("its volume of {} has {} free, and needs {need}", size(bytes), size(free_bytes))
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
