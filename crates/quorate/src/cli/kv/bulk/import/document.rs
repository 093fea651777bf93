//! A file with one JSON value: an object of settings, the array of `export`, or a [`listing`].

use std::cell::Cell;
use std::fmt;
use std::io::{self, BufReader, Read};

use quorate_config::text_file;
use serde::Deserializer;
use serde::de::{DeserializeSeed, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::foreign::{Container, Outline};
use super::listing::{self, Listed};
use super::pair::{self, Decoded, Pair, Value, describe};
use super::puts::Puts;
use crate::cli::input::{BUFFER_BYTES, REQUEST_BYTES_MAX};

/// Adds the pairs of a file to `puts`.
pub(super) fn read(file: impl Read, puts: &mut Puts<'_>) -> Result<(), String> {
    let pair_bytes = Cell::new(0);
    let metered = Metered { file: text_file::decode(file), pair_bytes: &pair_bytes };
    let reader = BufReader::with_capacity(BUFFER_BYTES, metered);

    let mut json = serde_json::Deserializer::from_reader(reader);
    let mut document = Document { puts, pair_bytes: &pair_bytes, count: 0, refusal: None };
    if let Err(error) = json.deserialize_any(&mut document) {
        return Err(document.refusal.unwrap_or_else(|| describe(&error)));
    }

    json.end().map_err(|error| {
        if error.is_io() {
            error.to_string()
        } else {
            format!("{error}; for JSON Lines, add --lines")
        }
    })
}

/// A reader that fails once a single pair is too long, because the parser holds a whole string.
struct Metered<'a, R> {
    file: R,
    /// The number of bytes that were read since the end of the last pair.
    pair_bytes: &'a Cell<usize>,
}

impl<R: Read> Read for Metered<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.pair_bytes.get() > pair::TEXT_BYTES_MAX {
            return Err(io::Error::other(format!(
                "a pair exceeds the limit of {REQUEST_BYTES_MAX} bytes"
            )));
        }

        let length = self.file.read(buffer)?;
        self.pair_bytes.update(|bytes| bytes + length);
        Ok(length)
    }
}

/// The visitor of the file's object or array.
struct Document<'a, 'p> {
    puts: &'a mut Puts<'p>,
    pair_bytes: &'a Cell<usize>,
    /// The number of pairs so far.
    count: u64,
    /// An error about the whole file, to which the parser must not add its position.
    refusal: Option<String>,
}

/// A field of the file's object.
struct Field {
    name: String,
    value: Box<RawValue>,
}

impl<'de> Visitor<'de> for &mut Document<'_, '_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, r#"an object such as {{"colour": "blue"}}, or [{}]"#, pair::EXAMPLE)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        self.puts.expect_exact_values().map_err(|text| self.refuse(text))?;

        while let Some(pair) = elements.next_element::<Pair>()? {
            pair.check_fields(Container::Array).map_err(|text| self.refuse(text))?;
            self.add(pair.decode())?;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        // A listing begins with its header, or with its count if a tool has sorted the fields.
        let mut next = self.next_field(&mut fields)?;
        let count = next.take_if(|field| field.name == "count");
        if count.is_some() {
            next = self.next_field(&mut fields)?;
        }
        if next.as_ref().is_some_and(|field| listing::is_header(&field.name, &field.value)) {
            return self.read_listing(fields);
        }

        let mut outline = Outline::default();
        for field in count.into_iter().chain(next) {
            self.add_setting(field, &mut outline)?;
        }
        while let Some(field) = self.next_field(&mut fields)? {
            self.add_setting(field, &mut outline)?;
        }

        // A single line of JSON Lines is also an object, which would create the keys key and value.
        if self.count == 2 && pair::FIELDS.iter().filter(|name| outline.has(name)).count() == 2 {
            return Err(A::Error::custom("JSON Lines need --lines, and a line of them ends"));
        }
        outline.check().map_err(|text| self.refuse(text))
    }
}

impl Document<'_, '_> {
    fn next_field<'de, A: MapAccess<'de>>(
        &self,
        fields: &mut A,
    ) -> Result<Option<Field>, A::Error> {
        self.pair_bytes.set(0);
        Ok(fields.next_entry()?.map(|(name, value)| Field { name, value }))
    }

    fn add_setting<E: Error>(&mut self, field: Field, outline: &mut Outline) -> Result<(), E> {
        outline.add(&field.name, &field.value);

        let key = field.name.into();
        self.add(Value::of(&field.value).map(|value| Decoded { key, value }))
    }

    /// Reads the fields that follow the header of a listing.
    fn read_listing<'de, A: MapAccess<'de>>(&mut self, mut fields: A) -> Result<(), A::Error> {
        self.puts.expect_exact_values().map_err(|text| self.refuse(text))?;

        let mut has_value = false;
        while let Some(name) = fields.next_key::<String>()? {
            match name.as_str() {
                "kvs" => has_value |= fields.next_value_seed(ListedPairs(self))?,
                "more" => {
                    let has_more: bool = fields.next_value()?;
                    if has_more {
                        return Err(self.refuse(listing::INCOMPLETE));
                    }
                }
                "count" | "point" => {
                    fields.next_value::<IgnoredAny>()?;
                }
                _ => return Err(self.refuse(listing::OTHER_RESPONSE)),
            }
        }

        if has_value { Ok(()) } else { Err(self.refuse(listing::NO_VALUES)) }
    }

    fn add<E: Error>(&mut self, decoded: Result<Decoded, String>) -> Result<(), E> {
        self.count += 1;
        self.pair_bytes.set(0);
        self.puts.add(format_args!("pair {}", self.count), decoded).map_err(E::custom)
    }

    /// Returns an error that stops the parser, and keeps its text.
    fn refuse<E: Error>(&mut self, text: impl Into<String>) -> E {
        E::custom(self.refusal.insert(text.into()))
    }
}

/// The visitor of a listing's pairs. It returns whether any of them has a value.
struct ListedPairs<'d, 'a, 'p>(&'d mut Document<'a, 'p>);

impl<'de> DeserializeSeed<'de> for ListedPairs<'_, '_, '_> {
    type Value = bool;

    fn deserialize<D: Deserializer<'de>>(self, array: D) -> Result<bool, D::Error> {
        array.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for ListedPairs<'_, '_, '_> {
    type Value = bool;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("the array of a listing's pairs")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<bool, A::Error> {
        let Self(document) = self;

        let mut has_value = false;
        while let Some(pair) = elements.next_element::<Listed>()? {
            has_value |= pair.has_value();
            document.puts.findings.leased += u64::from(pair.has_lease());
            document.add(pair.decode())?;
        }
        Ok(has_value)
    }
}
