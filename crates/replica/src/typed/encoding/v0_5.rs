//! The formats of 0.4 and 0.5, which members write until an upgrade to 0.6 is finalized.
//!
//! A value is plain MessagePack, with compact forms. That writes `Some(None)` like `None`, so a
//! state with such a value is saved in the text format RON, and a command or a reply is refused.

use std::borrow::Borrow;

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserializer, Serialize};
use serde_ignored::Path;

use super::{Error, TRAILING_BYTES, UnknownFields, compare};
use crate::typed::fingerprint::{DEPTH_MAX, Fingerprint};

/// The start of a state in RON.
const RON_PREFIX: &[u8] = b"\xc1quorate-ron\n";

/// The start of a list of field names, which commit 63f0e3ba put before each command and state
/// during an upgrade. Those fields have their defaults, so a program that lacks them may skip them.
const DEFAULTS_PREFIX: &[u8] = b"\xc1defaults";

/// Appends a value in MessagePack. Fails unless it is decoded again as it was.
pub(super) fn encode<T: Serialize + DeserializeOwned>(
    value: impl Borrow<T>,
    out: &mut Vec<u8>,
) -> Result<(), Error> {
    let original = Fingerprint::of(value.borrow())?;
    if original.has_nested_nil {
        return Err(Error::custom(
            "0.5 stores Some(None) and Some(()) like None, so they need a finalized upgrade",
        ));
    }

    let start = out.len();
    rmp_serde::encode::write_named(out, value.borrow()).map_err(Error::custom)?;
    drop(value);
    compare(original, &decode::<T>(&out[start..], UnknownFields::Rejected)?)
}

/// Writes a state to the empty `out` in MessagePack, or in RON if MessagePack would change it.
pub(super) fn encode_state<T: Serialize + DeserializeOwned>(
    state: T,
    out: &mut Vec<u8>,
) -> Result<(), Error> {
    let original = Fingerprint::of(&state)?;
    if !original.has_nested_nil {
        return encode::<T>(state, out);
    }

    let text = ron_options().to_string(&state).map_err(Error::custom)?;
    drop(state);

    *out = [RON_PREFIX, text.as_bytes()].concat();
    compare(original, &decode_state::<T>(out)?)
}

/// Decodes a value from MessagePack.
pub(super) fn decode<T: DeserializeOwned>(
    bytes: &[u8],
    unknown_fields: UnknownFields,
) -> Result<T, Error> {
    let (defaults, value) = split_defaults(bytes)?;
    let decode = |check: Check<'_>| {
        let mut rest = value;
        let value = check.deserialize(&mut rmp_serde::Deserializer::new(&mut rest))?;
        if rest.is_empty() { Ok(value) } else { Err(Error::custom(TRAILING_BYTES)) }
    };

    match unknown_fields {
        UnknownFields::Rejected => exactly_if_possible(&defaults, decode),
        UnknownFields::Ignored => decode(Check::None),
    }
}

/// Decodes a state from MessagePack or RON.
pub(super) fn decode_state<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    let (defaults, state) = split_defaults(bytes)?;
    let Some(text) = state.strip_prefix(RON_PREFIX) else {
        return decode(bytes, UnknownFields::Rejected);
    };

    exactly_if_possible(&defaults, |check| {
        let from = ron::Deserializer::from_bytes_with_options(text, &ron_options());
        let mut from = from.map_err(Error::custom)?;
        let state = check.deserialize(&mut from)?;
        from.end().map_err(|_| Error::custom(TRAILING_BYTES))?;
        Ok(state)
    })
}

fn ron_options() -> ron::Options {
    ron::Options::default().with_recursion_limit(DEPTH_MAX as usize)
}

/// Separates the names after a [`DEFAULTS_PREFIX`], if there is one, from the value.
fn split_defaults(bytes: &[u8]) -> Result<(Vec<String>, &[u8]), Error> {
    let Some(mut rest) = bytes.strip_prefix(DEFAULTS_PREFIX) else {
        return Ok((Vec::new(), bytes));
    };
    let names = rmp_serde::from_read(&mut rest).map_err(Error::custom)?;
    Ok((names, rest))
}

/// The check for fields that the type does not have.
#[derive(Clone, Copy)]
enum Check<'a> {
    /// Such a field is rejected, unless it has one of these names.
    Except(&'a [String]),
    None,
}

impl Check<'_> {
    fn deserialize<'de, T: DeserializeOwned>(
        self,
        from: impl Deserializer<'de>,
    ) -> Result<T, Error> {
        let Self::Except(defaults) = self else {
            return T::deserialize(from).map_err(Error::custom);
        };

        let mut unknown = None;
        let value = serde_ignored::deserialize(from, |path| {
            let has_default = matches!(&path, Path::Map { key, .. } if defaults.contains(key));
            if !has_default {
                unknown = Some(path.to_string());
            }
        });

        if let Some(field) = unknown {
            return Err(Error::custom(format_args!("unknown field `{field}`")));
        }
        value.map_err(Error::custom)
    }
}

/// Decodes a value, and fails at an unknown field.
///
/// `serde_ignored` gives up at a map whose keys are compound, such as tuples or vectors. Such a
/// value is decoded again without it, so the fields after that key are not checked.
fn exactly_if_possible<T>(
    defaults: &[String],
    decode: impl Fn(Check<'_>) -> Result<T, Error>,
) -> Result<T, Error> {
    match decode(Check::Except(defaults)) {
        // `serde_ignored` has no error type for this case, so match its text. The test
        // `the_keys_of_a_map_may_be_tuples` fails if that text changes.
        Err(reason) if reason.to_string().ends_with("non-string key") => decode(Check::None),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Command {
        Add { amount: u64 },
    }

    const ADD: Command = Command::Add { amount: 7 };

    fn encoded_state<T: Serialize + DeserializeOwned>(state: T) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode_state(state, &mut bytes).unwrap();
        bytes
    }

    #[test]
    fn the_formats_are_those_that_0_5_reads() {
        assert_eq!(encoded_state(ADD), b"\x81\xa3Add\x81\xa6amount\x07");
        assert_eq!(encoded_state(vec![200_u8]), b"\x91\xcc\xc8");
        assert_eq!(encoded_state((ADD, Some(()))), b"\xc1quorate-ron\n(Add(amount:7),Some(()))");
    }

    #[test]
    fn a_stored_list_of_default_fields_is_obeyed() {
        let list = &b"\xc1defaults\x91\xa5times"[..];
        let command = [list, b"\x81\xa3Add\x82\xa5times\x00\xa6amount\x07"].concat();
        let state = [list, RON_PREFIX, b"Add(times:0,amount:7)"].concat();

        assert_eq!(decode(&command, UnknownFields::Rejected), Ok(ADD));
        for bytes in [command, state] {
            assert_eq!(decode_state(&bytes), Ok(ADD));
        }
    }

    #[test]
    fn the_keys_of_a_map_may_be_tuples() {
        let grid = BTreeMap::from([((1_u8, i128::MIN), Some(3_u8))]);
        assert_eq!(decode_state(&encoded_state(grid.clone())), Ok(grid));

        let grid = BTreeMap::from([((1_u8, i128::MIN), Some(None::<u8>))]);
        assert_eq!(decode_state(&encoded_state(grid.clone())), Ok(grid));
    }
}
