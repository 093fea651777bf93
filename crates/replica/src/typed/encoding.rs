//! The encoding of commands, replies and states.
//!
//! All values are encoded as MessagePack, with the names of their fields and variants. A later
//! version can therefore add variants, reorder them, and add named fields with a default. It
//! must omit such a field while that has its default, or an older version stops at it.
//!
//! MessagePack writes `Some(None)` like `None`. A state with such a value is therefore saved in the
//! slower text format RON. Commands and replies must not contain one.
//!
//! **Invariant.** An unknown variant, a trailing byte or a visible unknown field stops a member,
//! because its state would otherwise diverge. serde hides the fields behind `flatten`, `tag` and
//! `untagged`, and those after a map with tuples as keys.
//!
//! **Invariant.** A command or snapshot is stored only after it was decoded once.

use std::borrow::Borrow;
use std::io::{self, Write};

use rmp_serde::encode::write_named;
use serde::de::DeserializeOwned;
use serde::{Deserializer, Serialize};
use serde_ignored::Path;

use super::validate::{DEPTH_MAX, Invalid, validate};

/// The start of a state in RON. MessagePack never uses the first byte.
const RON_PREFIX: &[u8] = b"\xc1quorate-ron\n";

/// The start of a list of field names, which commit 63f0e3ba put before each command and state
/// during an upgrade. Those fields have their defaults, so a program that lacks them may skip them.
const DEFAULTS_PREFIX: &[u8] = b"\xc1defaults";

const TRAILING_BYTES: &str = "unknown bytes follow the value";

/// Encodes a state as MessagePack, or as RON if MessagePack would change it.
pub(super) fn encode_state<T: Serialize + DeserializeOwned>(state: T) -> Result<Vec<u8>, String> {
    if !matches!(validate(&state), Err(Invalid::NestedNil)) {
        return encode_checked::<T>(state);
    }

    let text = ron_options().to_string(&state).map_err(|error| error.to_string())?;
    drop(state);

    let bytes = [RON_PREFIX, text.as_bytes()].concat();
    decode_state::<T>(&bytes)?;
    Ok(bytes)
}

pub(super) fn decode_state<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let (defaults, state) = split_defaults(bytes)?;
    let Some(text) = ron_text(state) else { return decode(bytes) };

    exactly_if_possible(&defaults, |check| {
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

/// Encodes a value that must not enter the log or replace it unless it can be decoded again.
pub(super) fn encode_checked<T: Serialize + DeserializeOwned>(
    value: impl Borrow<T>,
) -> Result<Vec<u8>, String> {
    let length = encoded_len(value.borrow())?;

    // A vector without spare capacity becomes `Bytes` without a second allocation.
    let mut bytes = Vec::with_capacity(length);
    write_named(&mut bytes, value.borrow()).map_err(|error| error.to_string())?;

    // Drop the value before decoding it again. It may be a copy of the whole state, and the memory
    // may not suffice for a third one.
    drop(value);
    decode::<T>(&bytes)?;
    Ok(bytes)
}

pub(super) fn encoded_len(value: &impl Serialize) -> Result<usize, String> {
    validate(value).map_err(|error| error.to_string())?;
    let mut length = Length(0);
    write_named(&mut length, value).map_err(|error| error.to_string())?;
    Ok(length.0)
}

/// Decodes a value from MessagePack.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let (defaults, value) = split_defaults(bytes)?;
    exactly_if_possible(&defaults, |check| check.decode(value))
}

/// Separates the names after a [`DEFAULTS_PREFIX`], if there is one, from the value.
fn split_defaults(bytes: &[u8]) -> Result<(Vec<String>, &[u8]), String> {
    let Some(mut rest) = bytes.strip_prefix(DEFAULTS_PREFIX) else {
        return Ok((Vec::new(), bytes));
    };
    let names = rmp_serde::from_read(&mut rest).map_err(|error| error.to_string())?;
    Ok((names, rest))
}

/// Decodes a value from MessagePack, and skips the fields that its type lacks.
pub(super) fn decode_leniently<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    UnknownFields::Ignored.decode(bytes)
}

/// The treatment of a field that the type does not have.
#[derive(Clone, Copy)]
enum UnknownFields<'a> {
    /// It is rejected, unless it has one of these names.
    Rejected(&'a [String]),
    /// This is serde's default.
    Ignored,
}

impl UnknownFields<'_> {
    fn decode<T: DeserializeOwned>(self, mut bytes: &[u8]) -> Result<T, String> {
        let value = self.deserialize(&mut rmp_serde::Deserializer::new(&mut bytes))?;
        if bytes.is_empty() { Ok(value) } else { Err(TRAILING_BYTES.to_owned()) }
    }

    fn deserialize<'de, T: DeserializeOwned>(
        self,
        from: impl Deserializer<'de>,
    ) -> Result<T, String> {
        let Self::Rejected(defaults) = self else {
            return T::deserialize(from).map_err(|error| error.to_string());
        };

        let mut unknown = None;
        let value = serde_ignored::deserialize(from, |path| {
            let has_default = matches!(&path, Path::Map { key, .. } if defaults.contains(key));
            if !has_default {
                unknown = Some(path.to_string());
            }
        });

        if let Some(field) = unknown {
            return Err(format!("unknown field `{field}`"));
        }
        value.map_err(|error| error.to_string())
    }
}

/// Decodes a value, and fails at an unknown field.
///
/// `serde_ignored` gives up at a map whose keys are compound, such as tuples or vectors. Such a
/// value is decoded again without it, so the fields after that key are not checked.
fn exactly_if_possible<T>(
    defaults: &[String],
    decode: impl Fn(UnknownFields<'_>) -> Result<T, String>,
) -> Result<T, String> {
    match decode(UnknownFields::Rejected(defaults)) {
        // `serde_ignored` has no error type for this case, so match its text. The test
        // `the_keys_of_a_map_may_be_tuples` fails if that text changes.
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
    use std::collections::BTreeMap;

    use serde::Deserialize;

    use super::*;
    use crate::state_machine::RawStateMachine;
    use crate::typed::{Snapshot, StateMachine, Typed};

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
    fn a_stored_list_of_default_fields_is_obeyed() {
        let list = b"\xc1defaults\x91\xa5times";
        let command = [&list[..], &encoded(&New::Add { times: 0, amount: 7 })[..]].concat();
        let state = [&list[..], RON_PREFIX, b"Add(times:0,amount:7)"].concat();

        assert_eq!(decode(&command), Ok(New::Add { times: 0, amount: 7 }));
        assert_eq!(decode(&command), Ok(Old::Add { amount: 7 }));
        for bytes in [command, state] {
            assert_eq!(decode_state(&bytes), Ok(New::Add { times: 0, amount: 7 }));
            assert_eq!(decode_state(&bytes), Ok(Old::Add { amount: 7 }));
        }
    }

    #[test]
    fn an_old_version_skips_nothing() {
        let trailing = [encoded(&Old::Add { amount: 7 }), vec![0]].concat();

        // Each case is an encoding, and the reason for which the old version must reject it.
        for (bytes, reason) in [
            (encoded(&New::Reset), "unknown variant `Reset`"),
            (encoded(&New::Add { times: 2, amount: 7 }), "unknown field `times`"),
            (encoded(&New::Add { times: 0, amount: 7 }), "unknown field `times`"),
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
        let grid = BTreeMap::from([((1_u8, 2_u8), 3_u8)]);
        assert_eq!(decode(&encoded(&grid)), Ok(grid));
    }

    /// The guide recommends this attribute for the shapes that hide unknown fields.
    #[test]
    fn deny_unknown_fields_rejects_a_hidden_field() {
        #[derive(Debug, Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Strict {}

        #[derive(Debug, Deserialize)]
        #[serde(deny_unknown_fields, tag = "kind")]
        enum Tagged {
            Add {},
        }

        let grid = BTreeMap::from([((1_u8, 2_u8), BTreeMap::from([("times", 2)]))]);
        let error = decode::<BTreeMap<(u8, u8), Strict>>(&encoded(&grid)).unwrap_err();
        assert!(error.contains("unknown field `times`"), "{error}");

        let tagged = BTreeMap::from([("kind", "Add"), ("times", "2")]);
        let error = decode::<Tagged>(&encoded(&tagged)).unwrap_err();
        assert!(error.contains("unknown field `times`"), "{error}");
    }

    #[derive(Clone, Serialize, Deserialize)]
    struct Nested(Vec<Self>);

    /// Returns `depth` nested lists. Each adds two levels: the struct and its vector.
    fn nested(depth: u32) -> Nested {
        (0..depth).fold(Nested(Vec::new()), |inner, _| Nested(vec![inner]))
    }

    fn write_snapshot(state: &dyn Snapshot) -> io::Result<()> {
        state.snapshot()(&mut io::sink())
    }

    #[derive(Clone, Serialize, Deserialize)]
    struct NoDefault {
        #[serde(skip_serializing_if = "Vec::is_empty")]
        list: Vec<u8>,
    }

    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    struct Optional {
        by_key: BTreeMap<(u8, i128), Option<Option<String>>>,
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
        // `Some(())` selects RON, which has its own error for deep nesting.
        for (state, reason) in [
            (&NoDefault { list: Vec::new() } as &dyn Snapshot, "missing field `list`"),
            (&(Some(()), nested(129)), "recursion limit"),
            (&nested(129), "levels of nesting"),
        ] {
            let error = write_snapshot(state).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn a_state_just_within_the_limits_of_messagepack_has_a_snapshot() {
        // None of these options is written like another value of its type.
        let state = (nested(126), Some(Some(1)), None::<Option<u8>>, Some(Ok::<(), ()>(())));

        write_snapshot(&state).unwrap();
    }
}
