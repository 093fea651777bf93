//! State machines with typed commands, replies and snapshots.
//!
//! All values are encoded as MessagePack, with the names of their fields and variants. A later
//! version can therefore add variants, reorder them, and add fields with `#[serde(default)]`.
//!
//! **Invariant.** A member never skips data that it does not understand. An unknown variant, an
//! unknown field or a trailing byte stops it, because its state would otherwise diverge.

use std::io::{self, BufReader, BufWriter, Read, Write};

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserializer, Serialize};

use super::{Command, RawStateMachine, ReplyMode, WriteSnapshot};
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
        Box::new(move |out| {
            let mut out = FirstError::new(BufWriter::new(out));
            let written = rmp_serde::encode::write_named(&mut out, &state);
            out.explain(written.map_err(|error| error.to_string()))?;
            out.flush()
        })
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut from = FirstError::new(BufReader::new(from));
        let state = deserialize(&mut rmp_serde::Deserializer::new(&mut from));
        let state = from.explain(state)?;
        if from.read(&mut [0])? != 0 {
            return Err(io::Error::new(io::ErrorKind::InvalidData, TRAILING_BYTES));
        }
        *self = state;
        Ok(())
    }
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
        let bytes = rmp_serde::to_vec_named(command).map_err(|error| error.to_string())?;
        decode::<M::Command>(&bytes)?;
        Ok(bytes.into())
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

    fn is_short(&self, _: &Bytes) -> bool {
        M::IS_SHORT
    }
}

impl<R: Serialize + DeserializeOwned + Send + 'static> SavedReply for Reply<R> {
    /// Returns `usize::MAX` for a reply that cannot be encoded, so that it is not cached.
    fn saved_len(&self) -> usize {
        let mut length = Length(0);
        rmp_serde::encode::write_named(&mut length, &self.0).map_or(usize::MAX, |()| length.0)
    }

    fn save(&self, out: &mut Vec<u8>) {
        rmp_serde::encode::write_named(out, &self.0).expect("the reply was encoded before");
    }

    fn load(bytes: &[u8]) -> Option<Self> {
        decode(bytes).ok().map(Self)
    }
}

const TRAILING_BYTES: &str = "unknown bytes follow the value";

fn decode<T: DeserializeOwned>(mut bytes: &[u8]) -> Result<T, String> {
    let value = deserialize(&mut rmp_serde::Deserializer::new(&mut bytes))?;
    if bytes.is_empty() { Ok(value) } else { Err(TRAILING_BYTES.to_owned()) }
}

/// Deserializes a value. Unlike serde, it fails at an unknown field.
fn deserialize<'de, T: DeserializeOwned>(from: impl Deserializer<'de>) -> Result<T, String> {
    let mut unknown = None;
    let value = serde_ignored::deserialize(from, |path| unknown = Some(path.to_string()));
    match unknown {
        Some(field) => Err(format!("unknown field `{field}`")),
        None => value.map_err(|error| error.to_string()),
    }
}

/// A writer that only counts.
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

/// A reader or writer that keeps its error. The replica must distinguish a full or damaged disk
/// from an unknown format, but serde reports only a text.
struct FirstError<T> {
    io: T,
    error: Option<io::Error>,
}

impl<T> FirstError<T> {
    const fn new(io: T) -> Self {
        Self { io, error: None }
    }

    fn explain<V>(&mut self, result: Result<V, String>) -> io::Result<V> {
        let invalid = |reason| io::Error::new(io::ErrorKind::InvalidData, reason);
        result.map_err(|reason| self.error.take().unwrap_or_else(|| invalid(reason)))
    }

    fn record(&mut self, result: io::Result<usize>) -> io::Result<usize> {
        result.map_err(|error| {
            let copy = io::Error::new(error.kind(), error.to_string());
            self.error = Some(error);
            copy
        })
    }
}

impl<T: Read> Read for FirstError<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let result = self.io.read(buffer);
        self.record(result)
    }
}

impl<T: Write> Write for FirstError<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let result = self.io.write(bytes);
        self.record(result)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.io.flush()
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

    #[test]
    fn a_failed_write_keeps_its_kind() {
        let error = vec![7_u64; 100_000].snapshot()(&mut &mut [0; 8][..]).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::WriteZero);
    }
}
