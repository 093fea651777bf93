//! State machines with typed commands, replies and snapshots.
//!
//! All values are encoded as MessagePack, with the names of their fields and variants. A later
//! version can therefore add variants, reorder them, and add named fields with a default.
//!
//! **Invariant.** A member never skips data that it does not understand. An unknown variant, an
//! unknown field or a trailing byte stops it, because its state would otherwise diverge.
//!
//! **Invariant.** A command or snapshot is stored only after it was decoded once.

use std::borrow::Borrow;
use std::fmt::Display;
use std::io::{self, Read, Write};

use bytes::Bytes;
use rmp_serde::encode::write_named;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::validate::validate;
use super::{Command, RawStateMachine, ReplyMode, WriteSnapshot};
use crate::membership::version::Version;
use crate::sessions::SavedReply;

/// A deterministic state machine, of which each member has a copy (§2).
///
/// Derive `Clone`, `Serialize` and `Deserialize` for the state, or implement [`Snapshot`].
pub trait StateMachine: Snapshot + Send + 'static {
    /// A change of the state.
    type Command: Serialize + DeserializeOwned + Send;

    /// The result of a command. It is encoded only to answer a retry.
    type Reply: Serialize + DeserializeOwned + Send + 'static;

    /// True if every command needs only microseconds, and never blocks. Commands then run without
    /// a thread switch.
    const IS_SHORT: bool = false;

    /// The highest version that this program supports. Raise it with each change to the commands,
    /// their effects or the state. A new version takes effect once all members support it.
    const VERSION: u32 = 0;

    /// Applies a committed command.
    ///
    /// The same commands must produce the same state and replies on every member. Do not use
    /// clocks, randomness, hash map order or local settings. Return a refusal as a reply, because a
    /// panic stops every member that applies the command.
    fn apply(&mut self, command: Self::Command) -> Self::Reply;

    /// Returns a cheap hash of the state, as [`RawStateMachine::digest`] does. A member whose hash
    /// differs from the majority's stops. The default is 0, which disables this check.
    fn digest(&self) -> u64 {
        0
    }

    /// Returns the version that introduced a command. Before it, such a proposal fails.
    fn version_of(_command: &Self::Command) -> u32 {
        0
    }

    /// Receives the version for all following commands, if their effects depend on it. It is also
    /// called after each restore, so keep it in a field with `#[serde(skip)]`.
    fn set_version(&mut self, _version: u32) {}
}

/// A state that can be saved and restored (§7).
///
/// Every type with `Clone`, `Serialize` and `Deserialize` has this trait. Implement it yourself for
/// other states, such as a database.
pub trait Snapshot {
    /// Captures the state, and returns a function that writes it on another thread. No command is
    /// applied during this call.
    fn snapshot(&self) -> WriteSnapshot;

    /// Replaces the whole state with a snapshot. Read `from` to its end before any change.
    ///
    /// # Errors
    /// Fails if `from` fails or has an unknown format. The state must then be unchanged.
    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()>;
}

impl<T: Clone + Serialize + DeserializeOwned + Send + 'static> Snapshot for T {
    fn snapshot(&self) -> WriteSnapshot {
        let state = self.clone();
        Box::new(move |out| out.write_all(&encode_checked::<Self>(state).map_err(invalid_data)?))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        *self = decode(&bytes).map_err(invalid_data)?;
        Ok(())
    }
}

fn invalid_data(reason: impl Display) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("cannot encode or decode the state: {reason}"),
    )
}

/// The adapter that runs a [`StateMachine`] as a [`RawStateMachine`].
#[derive(Debug)]
pub struct Typed<M>(pub M);

/// The reply of a [`Typed`] state machine, which sessions can cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply<R>(pub R);

impl<M: StateMachine> Typed<M> {
    /// Encodes a command, and checks that it can be decoded.
    ///
    /// # Errors
    /// Returns serde's description of the problem.
    pub fn encode(command: &M::Command) -> Result<Bytes, String> {
        encode_checked::<M::Command>(command).map(Bytes::from)
    }
}

impl<M: StateMachine> RawStateMachine for Typed<M> {
    type Reply = Reply<M::Reply>;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<Self::Reply>) {
        for Command { index, body, reply_mode, .. } in commands {
            let command = decode(body).unwrap_or_else(|reason| {
                panic!(
                    "cannot decode the command at index {index} ({reason}); run a version of the \
                     program that knows this command"
                )
            });
            let reply = self.0.apply(command);
            if *reply_mode == ReplyMode::Reply {
                replies.push(Reply(reply));
            }
        }
    }

    fn snapshot(&self) -> WriteSnapshot {
        self.0.snapshot()
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.0.restore(from)
    }

    fn digest(&self) -> u64 {
        self.0.digest()
    }

    fn version(&self) -> u32 {
        M::VERSION
    }

    fn set_version(&mut self, version: Version) {
        self.0.set_version(version.machine);
    }

    fn is_short(&self, _: &Bytes) -> bool {
        M::IS_SHORT
    }
}

impl<R: Serialize + DeserializeOwned + Send + 'static> SavedReply for Reply<R> {
    /// Returns `usize::MAX` for a reply that cannot be encoded, so that it is not cached.
    fn saved_len(&self) -> usize {
        encoded_len(&self.0).unwrap_or(usize::MAX)
    }

    fn save(&self, out: &mut Vec<u8>) {
        write_named(out, &self.0).expect("the reply was encoded before");
    }

    fn load(bytes: &[u8]) -> Option<Self> {
        decode(bytes).ok().map(Self)
    }
}

const TRAILING_BYTES: &str = "unknown bytes follow the value";

/// Encodes a value that must not enter the log or replace it unless it can be decoded again.
fn encode_checked<T: Serialize + DeserializeOwned>(
    value: impl Borrow<T>,
) -> Result<Vec<u8>, String> {
    // A vector without spare capacity becomes `Bytes` without a second allocation.
    let mut bytes = Vec::with_capacity(encoded_len(value.borrow())?);
    write_named(&mut bytes, value.borrow()).map_err(|error| error.to_string())?;
    // The value may be a copy of the whole state.
    drop(value);
    decode::<T>(&bytes)?;
    Ok(bytes)
}

fn encoded_len(value: &impl Serialize) -> Result<usize, String> {
    validate(value)?;
    let mut length = Length(0);
    write_named(&mut length, value).map_err(|error| error.to_string())?;
    Ok(length.0)
}

/// Decodes a value. Unlike serde, it fails at an unknown field.
fn decode<T: DeserializeOwned>(mut bytes: &[u8]) -> Result<T, String> {
    let (mut from, mut unknown) = (rmp_serde::Deserializer::new(&mut bytes), None);
    let value = serde_ignored::deserialize(&mut from, |path| unknown = Some(path.to_string()));
    if let Some(field) = unknown {
        return Err(format!("unknown field `{field}`"));
    }
    let value = value.map_err(|error| error.to_string())?;
    if bytes.is_empty() { Ok(value) } else { Err(TRAILING_BYTES.to_owned()) }
}

/// A writer that keeps only the number of bytes.
struct Length(usize);

impl Write for Length {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    enum Old {
        Add { amount: u64 },
    }

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    enum New {
        Reset,
        Add {
            #[serde(default)]
            times: u64,
            amount: u64,
        },
    }

    fn encoded(value: &impl Serialize) -> Vec<u8> {
        rmp_serde::to_vec_named(value).unwrap()
    }

    #[test]
    fn a_new_version_decodes_old_commands() {
        let old = encoded(&Old::Add { amount: 7 });
        assert_eq!(old, b"\x81\xa3Add\x81\xa6amount\x07", "logs contain this format");
        assert_eq!(decode(&old), Ok(New::Add { times: 0, amount: 7 }));
    }

    #[test]
    fn an_old_version_skips_nothing() {
        let trailing = [encoded(&Old::Add { amount: 7 }), vec![0]].concat();
        for (bytes, reason) in [
            (encoded(&New::Reset), "unknown variant `Reset`"),
            (encoded(&New::Add { times: 2, amount: 7 }), "unknown field `times`"),
            (trailing, TRAILING_BYTES),
        ] {
            assert!(decode::<Old>(&bytes).unwrap_err().contains(reason), "{reason}");
            let mut state = Old::Add { amount: 1 };
            let error = state.restore(&mut &bytes[..]).unwrap_err();
            assert!(error.to_string().contains(reason), "{error}");
            assert_eq!(state, Old::Add { amount: 1 });
        }
    }

    #[derive(Clone, Serialize, Deserialize)]
    struct Nested(Vec<Self>);

    #[derive(Clone, Serialize, Deserialize)]
    struct NoDefault {
        #[serde(skip_serializing_if = "Vec::is_empty")]
        list: Vec<u8>,
    }

    #[test]
    fn a_state_that_would_not_be_restored_as_it_is_has_no_snapshot() {
        let write = |state: &dyn Snapshot| state.snapshot()(&mut io::sink());
        let nested = |depth| (0..depth).fold(Nested(Vec::new()), |inner, _| Nested(vec![inner]));
        for (state, reason) in [
            (&NoDefault { list: Vec::new() } as &dyn Snapshot, "missing field `list`"),
            (&vec![(1, Some(None::<u8>))], "Some(None)"),
            (&Ok::<_, ()>(Some(())), "Some(())"),
            (&nested(129), "levels of nesting"),
        ] {
            let error = write(state).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
        write(&(nested(126), Some(Some(1)), None::<Option<u8>>, Some(Ok::<(), ()>(())))).unwrap();
    }
}
