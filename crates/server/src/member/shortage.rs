//! The texts with which a member reports that it lacks space, or has lost values.
//!
//! Every user may read them, so they name no key.

use quorate_state::Cause;

use super::LocalMember;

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

    /// Reports the values that this member's disk has lost, and that no peer has replaced yet.
    pub(crate) fn describe_lost_values(&self) -> Option<String> {
        let count = self.data.reader.lost_values().len();
        let noun = if count == 1 { "value" } else { "values" };

        let text =
            format!("a damaged file has lost {count} {noun}; the member's log names the keys");
        (0 < count).then_some(text)
    }
}
