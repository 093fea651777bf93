//! The replicated `NOSPACE` alarms (`docs/reference/limits.md#quota`).
//!
//! **Invariant:** each member computes the quota by itself, but apply rejects new data only because
//! of an alarm. Members with different limits therefore agree on the result of every entry. For the
//! same reason, an entry that appends messages carries the limit for all topics in
//! `topics_usage_max`, which its proposer computes from the quotas.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut};
use quorate_proto::entry::RaiseAlarm;
use sha2::{Digest, Sha256};

use crate::space::Resource;

/// The number of alarms above which clients cannot activate more. They may name any member id.
pub const ALARMS_MAX: usize = 256;

/// The encoded size of an alarm: the member id, the tag of its cause, and the quota. Numbers are
/// little-endian.
const ALARM_BYTES: usize = 17;

/// The tag of [`Cause::Quota`].
const QUOTA_TAG: u8 = 0;

/// The tag of [`Cause::Operator`], whose encoded quota is 0.
const OPERATOR_TAG: u8 = 1;

/// The tag of [`Cause::Disk`].
const DISK_TAG: u8 = 2;

/// The tag of [`Cause::Explicit`].
const EXPLICIT_TAG: u8 = 3;

/// The reason for an alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The member exceeded this quota of memory.
    Quota(u64),
    /// The member exceeded this quota of stored data.
    Disk(u64),
    /// The member exceeded this quota of stored data, which is its own setting. Its peers may have
    /// a higher one.
    Explicit(u64),
    /// A client activated the alarm, so only a client removes it.
    Operator,
}

impl Cause {
    /// Returns the cause that an entry names.
    #[must_use]
    pub fn of(alarm: RaiseAlarm) -> Self {
        match alarm {
            RaiseAlarm { is_disk: false, quota, .. } => Self::Quota(quota),
            RaiseAlarm { is_explicit: false, quota, .. } => Self::Disk(quota),
            RaiseAlarm { is_explicit: true, quota, .. } => Self::Explicit(quota),
        }
    }

    /// Returns the exceeded quota, if it is one of this resource.
    #[must_use]
    pub fn quota_of(self, resource: Resource) -> Option<u64> {
        match (self, resource) {
            (Self::Quota(quota), Resource::Memory)
            | (Self::Disk(quota) | Self::Explicit(quota), Resource::Disk) => Some(quota),
            (Self::Quota(_) | Self::Disk(_) | Self::Explicit(_) | Self::Operator, _) => None,
        }
    }
}

/// The active alarms by member id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Alarms(BTreeMap<u64, Cause>);

impl Alarms {
    /// Returns whether no alarm is active.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the cause of a member's alarm, if it has one.
    #[must_use]
    pub fn of(&self, member: u64) -> Option<Cause> {
        self.0.get(&member).copied()
    }

    /// Returns the alarms in the order of their member ids.
    pub fn iter(&self) -> impl Iterator<Item = (u64, Cause)> {
        self.0.iter().map(|(member, cause)| (*member, *cause))
    }

    /// Records that a member exceeds its quota, unless it has an operator's alarm.
    pub(crate) fn raise(&mut self, member: u64, cause: Cause) {
        if self.of(member) != Some(Cause::Operator) {
            self.0.insert(member, cause);
        }
    }

    /// Removes a member's alarm, unless it is an operator's.
    pub(crate) fn clear(&mut self, member: u64) {
        if self.of(member) != Some(Cause::Operator) {
            self.0.remove(&member);
        }
    }

    /// Sets an operator's alarm, unless there are already [`ALARMS_MAX`] of them.
    pub(crate) fn activate(&mut self, member: u64) {
        let operator_alarms = self.0.values().filter(|cause| **cause == Cause::Operator).count();
        if operator_alarms < ALARMS_MAX {
            self.0.insert(member, Cause::Operator);
        }
    }

    /// Removes a member's alarm, whatever its cause.
    pub(crate) fn deactivate(&mut self, member: u64) {
        self.0.remove(&member);
    }

    /// Returns [`ALARM_BYTES`] for each alarm, in the order of their member ids.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (member, cause) in self.iter() {
            bytes.put_u64_le(member);
            match cause {
                Cause::Quota(quota) => {
                    bytes.put_u8(QUOTA_TAG);
                    bytes.put_u64_le(quota);
                }
                Cause::Disk(quota) => {
                    bytes.put_u8(DISK_TAG);
                    bytes.put_u64_le(quota);
                }
                Cause::Explicit(quota) => {
                    bytes.put_u8(EXPLICIT_TAG);
                    bytes.put_u64_le(quota);
                }
                Cause::Operator => {
                    bytes.put_u8(OPERATOR_TAG);
                    bytes.put_u64_le(0);
                }
            }
        }
        bytes
    }

    /// Parses the output of [`Self::encode`]. Returns `None` if it is invalid.
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        if !bytes.len().is_multiple_of(ALARM_BYTES) {
            return None;
        }

        let mut alarms = BTreeMap::new();
        while !bytes.is_empty() {
            let member = bytes.get_u64_le();
            let tag = bytes.get_u8();
            let quota = bytes.get_u64_le();

            let cause = match tag {
                QUOTA_TAG => Cause::Quota(quota),
                DISK_TAG => Cause::Disk(quota),
                EXPLICIT_TAG => Cause::Explicit(quota),
                OPERATOR_TAG => Cause::Operator,
                _ => return None,
            };
            alarms.insert(member, cause);
        }
        Some(Self(alarms))
    }

    /// Returns a hash of the alarms, or 0 without any.
    pub(crate) fn digest(&self) -> u64 {
        if self.is_empty() {
            return 0;
        }

        let hash = Sha256::digest(self.encode());
        (&hash[..]).get_u64_le()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_client_removes_an_operators_alarm() {
        let mut alarms = Alarms::default();
        alarms.activate(1);
        alarms.raise(1, Cause::Quota(5));
        alarms.clear(1);
        assert_eq!(alarms.of(1), Some(Cause::Operator));

        alarms.deactivate(1);
        assert!(alarms.is_empty());
    }

    #[test]
    fn alarms_are_bounded_and_round_trip() {
        let mut alarms = Alarms::default();
        (1..1000).for_each(|member| alarms.activate(member));
        alarms.raise(0, Cause::Quota(5));
        alarms.raise(1000, Cause::Disk(6));
        alarms.raise(1001, Cause::Explicit(7));
        assert_eq!(alarms.iter().count(), ALARMS_MAX + 3);

        let bytes = alarms.encode();
        assert_eq!(Alarms::decode(&bytes), Some(alarms));
        assert_eq!(Alarms::decode(&bytes[1..]), None);
        assert_eq!(Alarms::decode(&[4; ALARM_BYTES]), None);
    }
}
