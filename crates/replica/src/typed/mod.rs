//! State machines with typed commands, replies and snapshots.
//!
//! All values are encoded as MessagePack, with the names of their fields and variants. A later
//! version can therefore add variants, reorder them, and add named fields with a default.
//!
//! MessagePack writes `Some(None)` like `None`. A state with such a value is therefore saved in the
//! slower text format RON. Commands and replies must not contain one.
//!
//! **Invariant.** A member never skips data that it does not understand. An unknown variant, an
//! unknown field or a trailing byte stops it, because its state would otherwise diverge.
//!
//! **Invariant.** A command or snapshot is stored only after it was decoded once.

mod audit;
mod fingerprint;
mod validate;

use std::borrow::Borrow;
use std::fmt::{self, Display};
use std::io::{self, Read, Write};

use bytes::Bytes;
use rmp_serde::encode::write_named;
use serde::de::DeserializeOwned;
use serde::{Deserializer, Serialize};

use self::audit::Audit;
pub use self::audit::Witness;
use self::validate::{DEPTH_MAX, Invalid, validate};
use crate::sessions::SavedReply;
use crate::state_machine::{Command, RawStateMachine, ReplyMode, WriteSnapshot};
use crate::version::Version;

/// The start of a state in RON. MessagePack never uses the first byte.
const RON_PREFIX: &[u8] = b"\xc1quorate-ron\n";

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

    /// Returns the function that decodes a snapshot, if serde encodes this state. Tests use it to
    /// compare a state with its restored copy.
    #[doc(hidden)]
    fn decoder() -> Option<Decoder<Self>>
    where
        Self: Sized,
    {
        None
    }
}

/// A function that creates a state from its snapshot.
#[doc(hidden)]
pub type Decoder<T> = fn(&[u8]) -> Result<T, String>;

impl<T: Clone + Serialize + DeserializeOwned + Send + 'static> Snapshot for T {
    fn snapshot(&self) -> WriteSnapshot {
        let state = self.clone();
        Box::new(move |out| out.write_all(&encode_state(state).map_err(invalid_data)?))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        *self = decode_state(&bytes).map_err(invalid_data)?;
        Ok(())
    }

    fn decoder() -> Option<Decoder<Self>> {
        Some(decode_state)
    }
}

/// Encodes a state as MessagePack, or as RON if MessagePack would change it.
fn encode_state<T: Serialize + DeserializeOwned>(state: T) -> Result<Vec<u8>, String> {
    if !matches!(validate(&state), Err(Invalid::NestedNil)) {
        return encode_checked::<T>(state);
    }

    let text = ron_options().to_string(&state).map_err(|error| error.to_string())?;
    drop(state);
    let bytes = [RON_PREFIX, text.as_bytes()].concat();
    decode_state::<T>(&bytes)?;
    Ok(bytes)
}

fn decode_state<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let Some(text) = ron_text(bytes) else { return decode(bytes) };
    exactly_if_possible(|check| {
        let from = ron::Deserializer::from_bytes_with_options(text, &ron_options());
        let mut from = from.map_err(|error| error.to_string())?;
        let state = check.deserialize(&mut from)?;
        from.end().map_err(|_| TRAILING_BYTES)?;
        Ok(state)
    })
}

/// Returns the text of a state, if its format is RON.
pub(super) fn ron_text(state: &[u8]) -> Option<&[u8]> {
    state.strip_prefix(RON_PREFIX)
}

fn ron_options() -> ron::Options {
    ron::Options::default().with_recursion_limit(DEPTH_MAX as usize)
}

fn invalid_data(reason: impl Display) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("cannot encode or decode the state: {reason}"),
    )
}

/// The adapter that runs a [`StateMachine`] as a [`RawStateMachine`].
pub struct Typed<M> {
    machine: M,
    version: Version,
    audit: Option<Audit<M>>,
}

impl<M: fmt::Debug> fmt::Debug for Typed<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Typed").field(&self.machine).finish()
    }
}

/// The reply of a [`Typed`] state machine, which sessions can cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply<R>(pub R);

impl<M: StateMachine> Typed<M> {
    /// Wraps a state machine in its initial state.
    pub const fn new(machine: M) -> Self {
        Self { machine, version: Version::FIRST, audit: None }
    }

    /// Like [`Self::new`], for tests. Each command also runs on a copy that was restored from a
    /// snapshot, and `witness` compares the replies with those of other members.
    ///
    /// Applying a command panics if a reply or the state differs. The order of elements is ignored,
    /// so equal hash maps never differ. A state with its own [`Snapshot`] gets no copy.
    pub fn audited(machine: M, witness: impl Witness) -> Self {
        Self { audit: Some(Audit::new(witness)), ..Self::new(machine) }
    }

    /// Returns the state machine.
    pub const fn machine(&self) -> &M {
        &self.machine
    }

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
            let command = || {
                decode(body).unwrap_or_else(|reason| {
                    panic!(
                        "cannot decode the command at index {index} ({reason}); run a version of \
                         the program that knows this command"
                    )
                })
            };

            let reply = match &mut self.audit {
                None => self.machine.apply(command()),
                Some(audit) => audit.apply(&mut self.machine, self.version, *index, command),
            };
            if *reply_mode == ReplyMode::Reply {
                replies.push(Reply(reply));
            }
        }
    }

    fn snapshot(&self) -> WriteSnapshot {
        self.machine.snapshot()
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.audit.iter_mut().for_each(Audit::discard_copy);
        self.machine.restore(from)
    }

    fn digest(&self) -> u64 {
        self.machine.digest()
    }

    fn version(&self) -> u32 {
        M::VERSION
    }

    fn set_version(&mut self, version: Version) {
        self.audit.iter_mut().for_each(Audit::discard_copy);
        self.version = version;
        self.machine.set_version(version.machine);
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
    validate(value).map_err(|error| error.to_string())?;
    let mut length = Length(0);
    write_named(&mut length, value).map_err(|error| error.to_string())?;
    Ok(length.0)
}

/// Decodes a value from MessagePack.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    exactly_if_possible(|check| {
        let mut rest = bytes;
        let value = check.deserialize(&mut rmp_serde::Deserializer::new(&mut rest))?;
        if rest.is_empty() { Ok(value) } else { Err(TRAILING_BYTES.to_owned()) }
    })
}

/// The treatment of a field that the type does not have.
#[derive(Clone, Copy)]
enum UnknownFields {
    Rejected,
    /// This is serde's default.
    Ignored,
}

impl UnknownFields {
    fn deserialize<'de, T: DeserializeOwned>(
        self,
        from: impl Deserializer<'de>,
    ) -> Result<T, String> {
        let mut unknown = None;
        let value = match self {
            Self::Rejected => {
                serde_ignored::deserialize(from, |path| unknown = Some(path.to_string()))
            }
            Self::Ignored => T::deserialize(from),
        };

        if let Some(field) = unknown {
            return Err(format!("unknown field `{field}`"));
        }
        value.map_err(|error| error.to_string())
    }
}

/// Decodes a value, and fails at an unknown field.
///
/// `serde_ignored` gives up at a map whose keys are tuples or structs. Such a value is decoded
/// again without it, so the fields after that key are not checked.
fn exactly_if_possible<T>(
    decode: impl Fn(UnknownFields) -> Result<T, String>,
) -> Result<T, String> {
    match decode(UnknownFields::Rejected) {
        // The library reports this only in a text. `the_keys_of_a_map_may_be_tuples` checks it.
        Err(reason) if reason.ends_with("non-string key") => decode(UnknownFields::Ignored),
        result => result,
    }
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

    #[test]
    fn the_keys_of_a_map_may_be_tuples() {
        let grid = std::collections::BTreeMap::from([((1_u8, 2_u8), 3_u8)]);
        assert_eq!(decode(&encoded(&grid)), Ok(grid));
    }

    #[derive(Clone, Serialize, Deserialize)]
    struct Nested(Vec<Self>);

    #[derive(Clone, Serialize, Deserialize)]
    struct NoDefault {
        #[serde(skip_serializing_if = "Vec::is_empty")]
        list: Vec<u8>,
    }

    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    struct Optional {
        by_key: std::collections::BTreeMap<(u8, i128), Option<Option<String>>>,
        last_change: Option<New>,
        flag: Option<()>,
    }

    impl StateMachine for Optional {
        type Command = ();
        type Reply = ();

        fn apply(&mut self, (): ()) {}
    }

    #[test]
    fn a_state_with_some_none_gets_a_snapshot() {
        let by_key =
            [((1, i128::MIN), Some(None)), ((2, 0), None), ((3, 0), Some(Some("a".into())))];
        let last_change = Some(New::Add { times: 1, amount: u64::MAX });
        let state = Optional { by_key: by_key.into(), last_change, flag: Some(()) };
        let typed = Typed::new(state.clone());

        let mut bytes = Vec::new();
        let mut restored = Optional::default();
        RawStateMachine::snapshot(&typed)(&mut bytes).unwrap();
        restored.restore(&mut &bytes[..]).unwrap();
        assert_eq!(restored, state);
    }

    #[test]
    fn a_state_that_would_not_be_restored_as_it_is_has_no_snapshot() {
        let write = |state: &dyn Snapshot| state.snapshot()(&mut io::sink());
        let nested = |depth| (0..depth).fold(Nested(Vec::new()), |inner, _| Nested(vec![inner]));

        for (state, reason) in [
            (&NoDefault { list: Vec::new() } as &dyn Snapshot, "missing field `list`"),
            (&(Some(()), nested(129)), "recursion limit"),
            (&nested(129), "levels of nesting"),
        ] {
            let error = write(state).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }

        write(&(nested(126), Some(Some(1)), None::<Option<u8>>, Some(Ok::<(), ()>(())))).unwrap();
    }
}
