//! Lets an older program skip the new fields that have their default values.
//!
//! The natural way to extend a command or a state is a field with `#[serde(default)]`. While that
//! field has its default, the value means the same without it. Only the new program knows that
//! default. During an upgrade, it therefore writes the names of such fields before each value.
//!
//! serde does not reveal defaults, so an experiment finds them: hide a field, decode the value, and
//! look whether that field has changed.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

use rmp_serde::encode::write_named;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::encoding::decode_leniently;
use super::fields::{Field, FieldVisitor, Visited};

/// The start of the list of names. MessagePack never uses the first byte.
const PREFIX: &[u8] = b"\xc1defaults";

/// The maximum size of an encoded default. A field with a larger value needs no experiment.
const DEFAULT_BYTES_MAX: usize = 256;

/// The name under which an experiment hides a field. No struct has it.
const HIDDEN_NAME: &str = "\0hidden";

/// The names of the fields that have their default throughout one value.
#[derive(Debug, Default)]
pub(super) struct DefaultFields(BTreeSet<String>);

impl DefaultFields {
    /// Finds these fields. Each candidate costs one encoding and one decoding of the value.
    pub(super) fn of<T: Serialize + DeserializeOwned>(value: &T) -> Self {
        let mut names = BTreeSet::new();

        for (field, constant) in Constants::of(value) {
            let Some(without_field) = round_trip_without(value, field) else { continue };
            if Constants::of(&without_field).get(&field) == Some(&constant) {
                names.insert(field.name.to_owned());
            }
        }
        Self(names)
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.0.contains(name)
    }

    /// Returns the bytes that precede the value. They are empty if no field is named.
    pub(super) fn encode(&self) -> Vec<u8> {
        if self.0.is_empty() {
            return Vec::new();
        }

        let mut bytes = PREFIX.to_vec();
        write_named(&mut bytes, &self.0).expect("a list of names can be encoded");
        bytes
    }

    /// Separates the output of [`Self::encode`] from the value that follows it.
    pub(super) fn split(bytes: &[u8]) -> Result<(Self, &[u8]), String> {
        let Some(mut rest) = bytes.strip_prefix(PREFIX) else {
            return Ok((Self::default(), bytes));
        };
        let names = rmp_serde::from_read(&mut rest).map_err(|error| error.to_string())?;
        Ok((Self(names), rest))
    }
}

/// Returns the value that a program would decode if `field` were missing.
fn round_trip_without<T: Serialize + DeserializeOwned>(value: &T, field: Field) -> Option<T> {
    let bytes = rmp_serde::to_vec_named(&Visited { value, visitor: &Hide(field) }).ok()?;
    decode_leniently(&bytes).ok()
}

/// The visitor that renames one field.
struct Hide(Field);

impl FieldVisitor for Hide {
    fn visit<T: Serialize + ?Sized>(&self, field: Field, _: &T) -> &'static str {
        if field == self.0 { HIDDEN_NAME } else { field.name }
    }
}

/// The visitor that collects each field's encoding, or `None` if that is large or varies.
#[derive(Default)]
struct Constants(RefCell<BTreeMap<Field, Option<Vec<u8>>>>);

impl Constants {
    /// Returns the fields that have the same small value in all their instances.
    fn of(value: &impl Serialize) -> BTreeMap<Field, Vec<u8>> {
        let visitor = Self::default();
        if write_named(&mut io::sink(), &Visited { value, visitor: &visitor }).is_err() {
            return BTreeMap::new();
        }

        let fields = visitor.0.into_inner().into_iter();
        fields.filter_map(|(field, constant)| Some((field, constant?))).collect()
    }
}

impl FieldVisitor for Constants {
    fn visit<T: Serialize + ?Sized>(&self, field: Field, value: &T) -> &'static str {
        let mut fields = self.0.borrow_mut();
        let constant = fields.entry(field).or_insert_with(|| encode_if_small(value));
        if constant.is_some() && *constant != encode_if_small(value) {
            *constant = None;
        }
        field.name
    }
}

fn encode_if_small<T: Serialize + ?Sized>(value: &T) -> Option<Vec<u8>> {
    let mut out = io::Cursor::new([0; DEFAULT_BYTES_MAX]);
    write_named(&mut out, value).ok()?;

    let length = usize::try_from(out.position()).ok()?;
    Some(out.get_ref()[..length].to_vec())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde::Deserialize;

    use super::*;
    use crate::typed::encoding::{Readers, decode_state, encode_state};

    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    struct OldLock {
        name: String,
        note: Option<u8>,
    }

    /// The next version of [`OldLock`], with a new field of each kind. A type for each kind would
    /// double the time to build these tests.
    #[derive(Clone, Debug, Default, Serialize, Deserialize)]
    struct NewLock {
        name: String,
        note: Option<u8>,
        #[serde(default)]
        text: String,
        #[serde(default)]
        flag: bool,
        #[serde(default)]
        option: Option<u64>,
        #[serde(default)]
        list: Vec<u8>,
        #[serde(default)]
        map: BTreeMap<u8, u8>,
        #[serde(default)]
        duration: Duration,
        #[serde(default)]
        priority: Priority,
        #[serde(default)]
        retries: Retries,
    }

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    enum Command<T> {
        Lock(T),
    }

    /// A state with several commands. The flag `Some(None)` makes its format RON.
    type State<T> = (BTreeMap<String, Command<T>>, Option<Option<u8>>);

    #[derive(Clone, Debug, Default, Serialize, Deserialize)]
    enum Priority {
        Low,
        #[default]
        Normal,
    }

    /// A number whose default is not 0.
    #[derive(Clone, Debug, Serialize, Deserialize)]
    struct Retries(u8);

    impl Default for Retries {
        fn default() -> Self {
            Self(3)
        }
    }

    /// Encodes two locks in both formats, and decodes each result as an old program does.
    fn read_as_old(locks: [NewLock; 2], readers: Readers) -> [Result<State<OldLock>, String>; 2] {
        let names = ["x", "y"].map(String::from);
        let by_name = BTreeMap::from_iter(names.into_iter().zip(locks.map(Command::Lock)));

        [None, Some(None)].map(|flag| {
            let state: State<NewLock> = (by_name.clone(), flag);
            decode_state(&encode_state(state, readers).unwrap())
        })
    }

    #[test]
    fn an_old_program_skips_new_fields_that_have_their_defaults() {
        let old = Command::Lock(OldLock::default());

        for state in read_as_old(Default::default(), Readers::Older) {
            let (by_name, _) = state.unwrap();
            assert_eq!(Vec::from_iter(by_name.values()), [&old, &old]);
        }
    }

    #[test]
    fn an_old_program_skips_no_field_after_the_upgrade() {
        for state in read_as_old(Default::default(), Readers::Current) {
            assert!(state.unwrap_err().contains("unknown field"));
        }
    }

    #[test]
    fn an_old_program_rejects_a_new_field_that_has_another_value() {
        let usual = NewLock::default;
        for (field, changed) in [
            ("text", NewLock { text: "text".to_owned(), ..usual() }),
            ("flag", NewLock { flag: true, ..usual() }),
            ("option", NewLock { option: Some(0), ..usual() }),
            ("list", NewLock { list: vec![0], ..usual() }),
            ("map", NewLock { map: BTreeMap::from([(1, 2)]), ..usual() }),
            ("duration", NewLock { duration: Duration::from_nanos(1), ..usual() }),
            ("priority", NewLock { priority: Priority::Low, ..usual() }),
            ("retries", NewLock { retries: Retries(0), ..usual() }),
        ] {
            let in_one = read_as_old([usual(), changed.clone()], Readers::Older);
            let in_both = read_as_old([changed.clone(), changed], Readers::Older);

            for state in in_one.into_iter().chain(in_both) {
                let error = state.unwrap_err();
                assert!(error.contains("unknown field"), "{error}");
                assert!(error.contains(field), "{error}");
            }
        }
    }

    #[test]
    fn a_default_for_the_whole_struct_keeps_the_old_fields() {
        #[derive(Debug, PartialEq, Deserialize)]
        struct Before {
            token: u64,
        }

        #[derive(Default, Serialize, Deserialize)]
        #[serde(default)]
        struct After {
            token: u64,
            notes: Vec<String>,
        }

        let bytes = encode_state(After::default(), Readers::Older).unwrap();
        assert_eq!(decode_state(&bytes), Ok(Before { token: 0 }));
    }
}
