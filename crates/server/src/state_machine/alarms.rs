//! The replicated `NOSPACE` alarms, and the commands that enforce the quota
//! (`docs/operating/quota.md`).
//!
//! A command is a tag and two little-endian `u64`: a member id and a size. A snapshot stores the
//! commands that recreate the alarms.

use std::collections::BTreeMap;
use std::io::{self, Read};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_auth::Access;
use sha2::{Digest, Sha256};

use super::Encode;

/// The number of alarms above which clients cannot activate more. They may name any member id.
pub(crate) const ALARMS_MAX: usize = 256;

const COMMAND_BYTES: usize = 17;
const TAG_RAISE: u8 = 0x81;
const TAG_CLEAR: u8 = 0x82;
const TAG_ACTIVATE: u8 = 0x83;
const TAG_DEACTIVATE: u8 = 0x84;
const TAG_TRIM_SESSIONS: u8 = 0x85;

/// A command that changes the alarms or limits the sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QuotaCommand {
    /// Records that a member exceeds its quota.
    Raise { member: u64, quota: u64 },
    /// Removes an alarm, unless an operator activated it.
    Clear { member: u64 },
    /// Adds an operator's alarm.
    Activate { member: u64 },
    /// Removes an alarm of either cause.
    Deactivate { member: u64 },
    /// Evicts the oldest sessions and idempotency keys.
    TrimSessions { bytes_max: u64 },
}

impl QuotaCommand {
    pub(crate) fn encode(self) -> Bytes {
        let (tag, member, size) = match self {
            Self::Raise { member, quota } => (TAG_RAISE, member, quota),
            Self::Clear { member } => (TAG_CLEAR, member, 0),
            Self::Activate { member } => (TAG_ACTIVATE, member, 0),
            Self::Deactivate { member } => (TAG_DEACTIVATE, member, 0),
            Self::TrimSessions { bytes_max } => (TAG_TRIM_SESSIONS, 0, bytes_max),
        };
        let mut bytes = vec![tag];
        bytes.put_u64_le(member);
        bytes.put_u64_le(size);
        bytes.into()
    }

    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        if bytes.len() != COMMAND_BYTES {
            return None;
        }
        let (tag, member, size) = (bytes.get_u8(), bytes.get_u64_le(), bytes.get_u64_le());
        match tag {
            TAG_RAISE => Some(Self::Raise { member, quota: size }),
            TAG_CLEAR => Some(Self::Clear { member }),
            TAG_ACTIVATE => Some(Self::Activate { member }),
            TAG_DEACTIVATE => Some(Self::Deactivate { member }),
            TAG_TRIM_SESSIONS => Some(Self::TrimSessions { bytes_max: size }),
            _ => None,
        }
    }

    /// Returns a description for the list of log entries.
    pub(crate) fn describe(self) -> &'static str {
        match self {
            Self::Raise { .. } | Self::Activate { .. } => "raise the alarm NOSPACE",
            Self::Clear { .. } | Self::Deactivate { .. } => "clear the alarm NOSPACE",
            Self::TrimSessions { .. } => "evict old sessions",
        }
    }
}

impl Encode for QuotaCommand {
    fn access(&self) -> Access<'_> {
        match self {
            Self::Activate { .. } | Self::Deactivate { .. } => Access::Admin,
            Self::Raise { .. } | Self::Clear { .. } | Self::TrimSessions { .. } => Access::Public,
        }
    }

    fn growth(&self) -> usize {
        0
    }

    fn encoded_len(&self) -> usize {
        COMMAND_BYTES
    }

    fn encode_to(&self, bytes: &mut BytesMut) {
        bytes.put(self.encode());
    }
}

/// The reason for an alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The member exceeded this quota.
    Quota(u64),
    /// A client activated the alarm, so only a client removes it.
    Operator,
}

/// The active alarms by member id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Alarms(BTreeMap<u64, Cause>);

impl Alarms {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn of(&self, member: u64) -> Option<Cause> {
        self.0.get(&member).copied()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, Cause)> {
        self.0.iter().map(|(member, cause)| (*member, *cause))
    }

    pub(super) fn apply(&mut self, command: QuotaCommand) {
        match command {
            QuotaCommand::Raise { member, .. } | QuotaCommand::Clear { member }
                if self.of(member) == Some(Cause::Operator) => {}
            QuotaCommand::Raise { member, quota } => {
                self.0.insert(member, Cause::Quota(quota));
            }
            QuotaCommand::Activate { member } => {
                if self.iter().filter(|(_, cause)| *cause == Cause::Operator).count() < ALARMS_MAX {
                    self.0.insert(member, Cause::Operator);
                }
            }
            QuotaCommand::Clear { member } | QuotaCommand::Deactivate { member } => {
                self.0.remove(&member);
            }
            QuotaCommand::TrimSessions { .. } => {}
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let command = |(member, cause)| match cause {
            Cause::Quota(quota) => QuotaCommand::Raise { member, quota },
            Cause::Operator => QuotaCommand::Activate { member },
        };
        self.iter().map(command).flat_map(QuotaCommand::encode).collect()
    }

    pub(super) fn read(from: &mut dyn Read) -> io::Result<Self> {
        let (mut bytes, mut alarms) = (Vec::new(), Self::default());
        from.read_to_end(&mut bytes)?;
        let invalid = || io::Error::other("the section of the alarms is invalid");
        for command in bytes.chunks(COMMAND_BYTES) {
            alarms.apply(QuotaCommand::decode(command).ok_or_else(invalid)?);
        }
        Ok(alarms)
    }

    /// Returns a hash of the alarms. It is 0 without any, so the digests in older logs stay valid.
    pub(super) fn digest(&self) -> u64 {
        if self.is_empty() { 0 } else { (&Sha256::digest(self.encode())[..]).get_u64_le() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_client_removes_an_operators_alarm() {
        let mut alarms = Alarms::default();
        alarms.apply(QuotaCommand::Activate { member: 1 });
        alarms.apply(QuotaCommand::Raise { member: 1, quota: 5 });
        alarms.apply(QuotaCommand::Clear { member: 1 });
        assert_eq!(alarms.of(1), Some(Cause::Operator));
        alarms.apply(QuotaCommand::Deactivate { member: 1 });
        assert!(alarms.is_empty());
    }

    #[test]
    fn alarms_are_bounded_and_round_trip() {
        let mut alarms = Alarms::default();
        (1..1000).for_each(|member| alarms.apply(QuotaCommand::Activate { member }));
        alarms.apply(QuotaCommand::Raise { member: 0, quota: 5 });
        assert_eq!(alarms.iter().count(), ALARMS_MAX + 1);
        let bytes = alarms.encode();
        assert_eq!(Alarms::read(&mut &bytes[..]).unwrap(), alarms);
        Alarms::read(&mut &bytes[..bytes.len() - 1]).unwrap_err();
    }
}
