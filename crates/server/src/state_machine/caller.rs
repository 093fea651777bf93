//! The envelope that names the caller of a log entry (`docs/using/sessions.md`).
//!
//! It precedes the session header, so a retry after a new login is still the same request. An
//! entry without an envelope is anonymous.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_auth::Identity;

const TAG_ANONYMOUS: u8 = 0xb0;
const TAG_SYSTEM: u8 = 0xb1;
/// The tag before a revision (`u64`), a length (`u32`) and a name. Numbers are little-endian.
const TAG_USER: u8 = 0xb2;

/// The party on whose behalf a member proposes a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Principal {
    /// A client without credentials.
    Anonymous,
    /// The member itself, which may do everything.
    System,
    User(Identity),
}

impl Principal {
    pub(crate) fn encoded_len(&self) -> usize {
        match self {
            Self::Anonymous | Self::System => 1,
            Self::User(identity) => 1 + size_of::<u64>() + size_of::<u32>() + identity.user.len(),
        }
    }

    pub(crate) fn put(&self, out: &mut BytesMut) {
        match self {
            Self::Anonymous => out.put_u8(TAG_ANONYMOUS),
            Self::System => out.put_u8(TAG_SYSTEM),
            Self::User(Identity { user, revision }) => {
                out.put_u8(TAG_USER);
                out.put_u64_le(*revision);
                out.put_u32_le(user.len().try_into().expect("a name fits into a request"));
                out.put_slice(user.as_bytes());
            }
        }
    }
}

pub(crate) fn has_envelope(entry: &[u8]) -> bool {
    matches!(entry, [TAG_ANONYMOUS | TAG_SYSTEM | TAG_USER, ..])
}

/// Splits an entry into its principal and the rest. Returns `None` if the envelope is malformed.
pub(crate) fn open(entry: &Bytes) -> Option<(Principal, Bytes)> {
    let principal = match entry.as_ref() {
        [TAG_ANONYMOUS, ..] => Principal::Anonymous,
        [TAG_SYSTEM, ..] => Principal::System,
        [TAG_USER, rest @ ..] => {
            let (revision, rest) = rest.split_first_chunk()?;
            let (length, rest) = rest.split_first_chunk()?;
            let name = rest.get(..usize::try_from(u32::from_le_bytes(*length)).ok()?)?;
            let user = str::from_utf8(name).ok()?.into();
            Principal::User(Identity { user, revision: u64::from_le_bytes(*revision) })
        }
        _ => return Some((Principal::Anonymous, entry.clone())),
    };
    let rest = entry.slice(principal.encoded_len()..);
    Some((principal, rest))
}
