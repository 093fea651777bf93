//! The replicated `NOSPACE` alarms (`docs/operating/quota.md`).

use std::collections::BTreeMap;

use bytes::{Buf, BufMut};
use sha2::{Digest, Sha256};

/// The number of alarms above which clients cannot activate more. They may name any member id.
pub const ALARMS_MAX: usize = 256;

/// The encoded size of an alarm: the member id, 1 for an operator's alarm or else 0, and the quota.
/// Numbers are little-endian.
const ALARM_BYTES: usize = 17;

/// The reason for an alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The member exceeded this quota.
    Quota(u64),
    /// A client activated the alarm, so only a client removes it.
    Operator,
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

    pub(crate) fn raise(&mut self, member: u64, quota: u64) {
        if self.of(member) != Some(Cause::Operator) {
            self.0.insert(member, Cause::Quota(quota));
        }
    }

    pub(crate) fn clear(&mut self, member: u64) {
        if self.of(member) != Some(Cause::Operator) {
            self.0.remove(&member);
        }
    }

    pub(crate) fn activate(&mut self, member: u64) {
        if self.iter().filter(|(_, cause)| *cause == Cause::Operator).count() < ALARMS_MAX {
            self.0.insert(member, Cause::Operator);
        }
    }

    pub(crate) fn deactivate(&mut self, member: u64) {
        self.0.remove(&member);
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (member, cause) in self.iter() {
            bytes.put_u64_le(member);
            bytes.put_u8((cause == Cause::Operator).into());
            bytes.put_u64_le(if let Cause::Quota(quota) = cause { quota } else { 0 });
        }
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (alarms, []) = bytes.as_chunks::<ALARM_BYTES>() else { return None };
        let decode = |mut alarm: &[u8]| match (alarm.get_u64_le(), alarm.get_u8()) {
            (member, 0) => Some((member, Cause::Quota(alarm.get_u64_le()))),
            (member, 1) => Some((member, Cause::Operator)),
            _ => None,
        };
        alarms.iter().map(|alarm| decode(alarm)).collect::<Option<_>>().map(Self)
    }

    /// Returns a hash of the alarms, or 0 without any.
    pub(crate) fn digest(&self) -> u64 {
        if self.is_empty() { 0 } else { (&Sha256::digest(self.encode())[..]).get_u64_le() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_client_removes_an_operators_alarm() {
        let mut alarms = Alarms::default();
        alarms.activate(1);
        alarms.raise(1, 5);
        alarms.clear(1);
        assert_eq!(alarms.of(1), Some(Cause::Operator));
        alarms.deactivate(1);
        assert!(alarms.is_empty());
    }

    #[test]
    fn alarms_are_bounded_and_round_trip() {
        let mut alarms = Alarms::default();
        (1..1000).for_each(|member| alarms.activate(member));
        alarms.raise(0, 5);
        assert_eq!(alarms.iter().count(), ALARMS_MAX + 1);
        let bytes = alarms.encode();
        assert_eq!(Alarms::decode(&bytes), Some(alarms));
        assert_eq!(Alarms::decode(&bytes[1..]), None);
        assert_eq!(Alarms::decode(&[2; ALARM_BYTES]), None);
    }
}
