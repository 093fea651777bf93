//! Each value comes back as it was, or is refused with its cause.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt::Debug;
use std::net::IpAddr;

use bytes::Bytes;
use proptest::collection::{btree_map, hash_map, hash_set, vec};
use proptest::option;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use serde::{Deserialize, Deserializer, Serializer};
use serde_json::Value;

use super::*;

const FORMATS: [Format; 2] = [Format::V0_5, Format::V0_6];

fn encoded<T: Serialize + DeserializeOwned>(value: &T, format: Format) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    encode(value, format, &mut bytes).map(|()| bytes)
}

fn decoded<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    decode(bytes, UnknownFields::Rejected)
}

/// Checks that 0.6 keeps a value, and that 0.5 keeps or refuses it, as a command and as a state.
#[track_caller]
fn assert_kept<T: Clone + Debug + PartialEq + Serialize + DeserializeOwned>(value: &T) {
    for format in FORMATS {
        let command = encoded(value, format).map(|bytes| decoded::<T>(&bytes));
        let state = encode_state(value.clone(), format).map(|bytes| decode_state::<T>(&bytes));

        for copy in [command, state] {
            if copy.is_ok() || format == Format::V0_6 {
                assert_eq!(&copy.unwrap().unwrap(), value, "{format:?}");
            }
        }
    }
}

#[track_caller]
fn assert_refused<T: Clone + Serialize + DeserializeOwned>(value: &T, cause: &str) {
    for format in FORMATS {
        for result in [encoded(value, format), encode_state(value.clone(), format)] {
            let error = result.unwrap_err().to_string();
            assert!(error.contains(cause), "{format:?}: {error}");
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Id(u64);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Cell {
    Number(i64),
    Text(String),
    Blob(Bytes),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Step {
    Idle,
    Wait(Option<()>),
    Move(i8, char),
    Stop { at: Id },
}

/// The common types, which each attribute of [`Shape`] wraps.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Fields {
    #[serde(rename = "@address")]
    address: IpAddr,
    json: Option<Value>,
    nested_option: Option<Option<Option<u8>>>,
    blob: Bytes,
    vector: Option<Vec<u8>>,
    arrays: Arrays,
    set: HashSet<u8>,
    by_tuple: BTreeMap<(u8, String), Step>,
    by_number: HashMap<i32, f32>,
    cells: Vec<Cell>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    note: String,
}

/// Arrays and tuples that are short, have only bytes, begin with bytes, or have none.
type Arrays = ([u8; 3], [u8; 16], (u8, u8, bool, u8, u8, u8, u8, u8), [u16; 8]);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Shape {
    Plain(Fields, u128, i128),
    Internal(Internal),
    Adjacent(Adjacent),
    Untagged(Untagged),
    Flattened {
        id: Id,
        #[serde(flatten)]
        fields: Fields,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Internal {
    Fields(Fields),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", content = "content")]
enum Adjacent {
    Fields(Fields),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Id(Id),
    Fields(Box<Fields>),
}

/// Returns lengths around those at which MessagePack changes its headers.
fn bytes() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![vec(any::<u8>(), 0..20), vec(b'a'..=b'z', 0..40), vec(any::<u8>(), 254..258)]
}

fn json() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<u64>().prop_map(Value::from),
        any::<i16>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        any::<String>().prop_map(Value::from),
    ];
    leaf.prop_recursive(2, 8, 3, |inner| {
        let object = vec(("[a-z]", inner.clone()), 0..3).prop_map(Value::from_iter);
        prop_oneof![vec(inner, 0..3).prop_map(Value::from), object]
    })
}

fn fields() -> impl Strategy<Value = Fields> {
    let step = prop_oneof![
        Just(Step::Idle),
        any::<Option<()>>().prop_map(Step::Wait),
        any::<(i8, char)>().prop_map(|(distance, axis)| Step::Move(distance, axis)),
        any::<u64>().prop_map(|id| Step::Stop { at: Id(id) }),
    ];
    let cell = prop_oneof![
        any::<i64>().prop_map(Cell::Number),
        any::<String>().prop_map(Cell::Text),
        bytes().prop_map(|bytes| Cell::Blob(bytes.into())),
    ];

    let scalars = any::<(IpAddr, Option<Option<Option<u8>>>, Arrays, String)>();
    let values = (option::of(json()), bytes(), option::of(bytes()), vec(cell, 0..3));
    let collections = (
        hash_set(any::<u8>(), 0..20),
        btree_map(any::<(u8, String)>(), step, 0..3),
        hash_map(any::<i32>(), -1e9_f32..1e9, 0..20),
    );

    (scalars, values, collections).prop_map(|(scalars, values, collections)| {
        let (address, nested_option, arrays, note) = scalars;
        let (json, blob, vector, cells) = values;
        let (set, by_tuple, by_number) = collections;
        let blob = blob.into();
        Fields {
            address,
            json,
            nested_option,
            blob,
            vector,
            arrays,
            set,
            by_tuple,
            by_number,
            cells,
            note,
        }
    })
}

proptest! {
    #![proptest_config(Config { cases: 128, rng_seed: RngSeed::Fixed(1), ..Config::default() })]

    #[test]
    fn common_types_come_back_behind_each_attribute(fields in fields(), wide: (u128, i128)) {
        for shape in [
            Shape::Plain(fields.clone(), wide.0, wide.1),
            Shape::Plain(fields.clone(), wide.0 >> 64, wide.1 >> 64),
            Shape::Internal(Internal::Fields(fields.clone())),
            Shape::Adjacent(Adjacent::Fields(fields.clone())),
            Shape::Untagged(Untagged::Fields(Box::new(fields.clone()))),
            Shape::Flattened { id: Id(1), fields },
        ] {
            assert_kept(&shape);
        }
    }

    #[test]
    fn a_truncated_value_is_an_error(fields in fields(), cut: prop::sample::Index) {
        let bytes = encoded(&fields, Format::V0_6).unwrap();

        prop_assert!(decoded::<Fields>(&bytes[..cut.index(bytes.len())]).is_err());
    }
}

#[test]
fn long_values_come_back() {
    for length in [65_535, 65_536] {
        let bytes = vec![b'x'; length];
        let text = String::from_utf8(bytes.clone()).unwrap();
        let map: BTreeMap<usize, ()> = (0..length).map(|key| (key, ())).collect();

        assert_kept(&(Bytes::from(bytes.clone()), bytes, text, vec![true; length], map));
    }
}

#[test]
fn the_format_of_0_6_is_stable() {
    let value =
        (Step::Stop { at: Id(7) }, Step::Idle, Some(None::<u8>), vec![200_u8; 3], u128::MAX);
    let expected = [
        &b"\xc1\x01\x95\x81\xa4Stop\x81\xa2at\x07\xa4Idle\xc1\xc0\xc7\x03\x00\xc8\xc8\xc8\xd8\x01"
            [..],
        &[0xff; 16],
    ];
    assert_eq!(encoded(&value, Format::V0_6).unwrap(), expected.concat());

    let blob = Cell::Blob(Bytes::from_static(b"abc"));
    assert_eq!(encoded(&blob, Format::V0_6).unwrap(), b"\xc1\x02\xc4\x03abc");
}

#[test]
fn a_vector_of_bytes_is_as_small_as_a_blob_and_either_reads_the_other() {
    let vector = Vec::from_iter((0..=255).cycle().take(1000));
    let blob = Bytes::from(vector.clone());
    let of_vector = encoded::<Vec<u8>>(&vector, Format::V0_6).unwrap();
    let of_blob = encoded(&blob, Format::V0_6).unwrap();

    assert_eq!(of_vector.len(), of_blob.len() + 1);
    assert_eq!(decoded(&of_vector), Ok(blob));
    assert_eq!(decoded(&of_blob), Ok(vector));
}

#[test]
fn an_array_of_bytes_has_the_encoding_of_a_vector() {
    let array = [200_u8; 16];

    assert_eq!(encoded(&array, Format::V0_6), encoded(&array.to_vec(), Format::V0_6));
}

#[test]
fn the_fingerprint_of_an_array_covers_each_byte_and_its_place() {
    let arrays = (0..16).flat_map(|place| {
        [1, 128]
            .map(|byte| std::array::from_fn::<u8, 16, _>(|at| if at == place { byte } else { 0 }))
    });
    let hashes = BTreeSet::from_iter(arrays.map(|array| Fingerprint::of(&array).unwrap().hash));

    assert_eq!(hashes.len(), 32);
}

#[test]
fn the_fast_path_for_bytes_does_not_skip_a_visitor_of_the_program() {
    #[derive(Clone, Debug, PartialEq)]
    struct Reversed(Vec<u8>);

    impl Serialize for Reversed {
        fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            Vec::from_iter(self.0.iter().rev().copied()).serialize(to)
        }
    }

    impl<'de> serde::de::Visitor<'de> for Reversed {
        type Value = Vec<u8>;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("bytes")
        }

        fn visit_seq<A>(mut self, mut bytes: A) -> Result<Vec<u8>, A::Error>
        where
            A: serde::de::SeqAccess<'de>,
        {
            while let Some(byte) = bytes.next_element()? {
                self.0.insert(0, byte);
            }
            Ok(self.0)
        }
    }

    impl<'de> Deserialize<'de> for Reversed {
        fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
            from.deserialize_seq(Self(Vec::new())).map(Self)
        }
    }

    assert_kept(&Reversed(vec![1, 2, 3]));
}

#[test]
fn a_value_that_would_come_back_changed_is_refused() {
    #[derive(Clone, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Overlapping {
        Narrow(u32),
        Wide(u64),
        Id(Id),
        Set(BTreeSet<u32>),
        List(Vec<u32>),
        Names(Vec<String>),
        Counts(BTreeMap<String, u32>),
        Labels(BTreeMap<String, String>),
    }

    #[derive(Clone, Serialize, Deserialize)]
    struct OtherDefault {
        #[serde(default = "one", skip_serializing_if = "Option::is_none")]
        limit: Option<u8>,
    }

    fn one() -> Option<u8> {
        Some(1)
    }

    #[derive(Clone, Serialize, Deserialize)]
    struct NoDefault {
        #[serde(skip_serializing_if = "Vec::is_empty")]
        list: Vec<u8>,
    }

    assert_refused(&Overlapping::Wide(5), "`untagged` enum");
    assert_refused(&Overlapping::Id(Id(u64::MAX)), "`untagged` enum");
    assert_refused(&Overlapping::List(vec![3, 1, 2]), "`untagged` enum");
    assert_refused(&Overlapping::Names(Vec::new()), "`untagged` enum");
    assert_refused(&Overlapping::Labels(BTreeMap::new()), "`untagged` enum");
    assert_refused(&OtherDefault { limit: None }, "whose default is not the omitted value");
    assert_refused(&NoDefault { list: Vec::new() }, "missing field `list`");
}

#[test]
fn nesting_is_limited() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Nested(Vec<Self>);

    // Each list adds two levels: the struct and its vector.
    let nested = |depth| (0..depth).fold(Nested(Vec::new()), |inner, _| Nested(vec![inner]));

    assert_kept(&nested(127));
    assert_refused(&nested(129), "levels of nesting");
}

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

#[test]
fn a_new_version_decodes_old_commands() {
    for format in FORMATS {
        let old = encoded(&Old::Add { amount: 7 }, format).unwrap();

        assert_eq!(decoded(&old), Ok(New::Add { times: 0, amount: 7 }));
    }
}

#[test]
fn an_old_version_skips_nothing_except_in_a_reply() {
    for format in FORMATS {
        let old = encoded(&Old::Add { amount: 7 }, format).unwrap();
        let new = encoded(&New::Add { times: 0, amount: 7 }, format).unwrap();
        assert_eq!(decode(&new, UnknownFields::Ignored), Ok(Old::Add { amount: 7 }));

        // Each case is an encoding, and the reason for which the old version must reject it.
        for (bytes, reason) in [
            (encoded(&New::Reset, format).unwrap(), "unknown variant `Reset`"),
            (new, "unknown field `times`"),
            ([old, vec![0]].concat(), TRAILING_BYTES),
        ] {
            for error in [decoded::<Old>(&bytes), decode_state(&bytes)].map(Result::unwrap_err) {
                assert!(error.to_string().contains(reason), "{format:?}: {error}");
            }
        }
    }
}

#[test]
fn an_unknown_field_is_noticed_after_a_compound_key() {
    let grid = BTreeMap::from([((1_u8, 2_u8), New::Add { times: 2, amount: 7 })]);
    let bytes = encoded(&grid, Format::V0_6).unwrap();

    let error = decoded::<BTreeMap<(u8, u8), Old>>(&bytes).unwrap_err();
    assert_eq!(error.to_string(), "unknown field `times`");
}

/// The guide recommends this attribute for the shapes that hide unknown fields.
#[test]
fn deny_unknown_fields_rejects_a_hidden_field() {
    #[derive(Debug, Deserialize)]
    #[serde(deny_unknown_fields, tag = "kind")]
    enum Tagged {
        Add {},
    }

    let fields = [("kind", "Add"), ("times", "2")];
    let tagged = BTreeMap::from(fields.map(|(name, value)| (name.to_owned(), value.to_owned())));
    for format in FORMATS {
        let error = decoded::<Tagged>(&encoded(&tagged, format).unwrap()).unwrap_err();
        assert!(error.to_string().contains("unknown field `times`"), "{error}");
    }
}
