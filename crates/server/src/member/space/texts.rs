//! The texts with which a member reports that it lacks space, or has lost values.
//!
//! Every user may read them, so they name no key.

use bytesize::ByteSize;
use quorate_state::Cause;
use quorate_state::space::{Resource, Space, Volume};

use crate::member::LocalMember;

/// Formats a size in binary units, such as `1.5 MiB`.
pub fn size(bytes: u64) -> String {
    ByteSize(bytes).to_string()
}

impl LocalMember {
    /// Names the resource that has caused this member's alarm. etcd's text of an alarm does not.
    pub(crate) fn describe_alarm(&self) -> Option<String> {
        match self.data.space.alarms().of(self.identity.id)? {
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
        let space = self.data.space.current();
        Some(match space.lacking_resource()? {
            Resource::Memory => describe_memory_need(&space),
            Resource::Disk => describe_disk_need(&space),
        })
    }

    /// States the memory that this member uses, if it therefore refuses new data.
    pub(crate) fn describe_full_memory(&self) -> Option<String> {
        let space = self.data.space.current();
        space.is_memory_full().then(|| {
            format!(
                "it uses {} of its memory limit of {}, of which its data needs {}, and keeps {} \
                 for deletes",
                size(space.resident_bytes()),
                size(space.host().memory.bytes()),
                size(space.usage(Resource::Memory).used()),
                size(space.deletion_bytes()),
            )
        })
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

fn describe_memory_need(space: &Space) -> String {
    let limit = space.host().memory.bytes();
    let needed = space.memory_needed().bytes();
    format!("it has {} of memory, and needs {}", size(limit), size(needed))
}

fn describe_disk_need(space: &Space) -> String {
    let volume = space.host().volume;
    let contents = space.contents();

    if let Some(configured) = space.configured()
        && configured < contents.stored_bytes
    {
        let needed = size(contents.stored_bytes);
        return format!(
            "its --quota-backend-bytes is {}, and must exceed {needed}",
            size(configured)
        );
    }

    let need = match volume.free_bytes_for(contents) {
        Some(free_bytes) => format!("{} free", size(free_bytes)),
        None => {
            let bytes = Volume::bytes_for(contents.stored_bytes, contents.memory_bytes);
            format!("a size of {}", size(bytes))
        }
    };
    let Volume { bytes, free_bytes } = volume;
    format!("its volume of {} has {} free, and needs {need}", size(bytes), size(free_bytes))
}
