//! JSON that is encoded while it is sent. Until then, it shares its keys and values with the store.

use std::collections::VecDeque;
use std::mem::take;

use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::{Buf, Bytes};
use serde::Serialize;

use crate::common::json::{STEP_BYTES, escaped_len, push_base64, push_escaped};

/// A text that is written by its methods, and then read in pieces.
#[derive(Default)]
pub(crate) struct Json {
    /// The encoded start of the unread text.
    head: Vec<u8>,
    /// The parts that follow the head, in order.
    rest: VecDeque<Part>,
    /// True if the current object has a field.
    needs_comma: bool,
    /// True if each object must fit on one line.
    is_lines: bool,
}

/// A section of the text that has not reached the head yet.
enum Part {
    /// Text that only waits for an earlier part.
    Encoded(Vec<u8>),
    /// A value that is too long to encode in one step.
    Value(Value),
    /// The elements of a list that are not written yet.
    List(Elements),
}

impl Part {
    /// Returns the length of the part's JSON. That of a list is unknown until it is written.
    fn encoded_len(&self) -> Option<usize> {
        match self {
            Self::Encoded(text) => Some(text.len()),
            Self::Value(value) => value.encoded_len(),
            Self::List(_) => None,
        }
    }
}

/// A function that writes the next element of a list. It returns false at the end.
type Elements = Box<dyn FnMut(&mut Json) -> bool + Send>;

/// A key, a value or a message in a response.
#[derive(Clone, Debug)]
pub(crate) struct Value {
    form: Form,
    /// The bytes that are not encoded yet.
    bytes: Bytes,
}

/// The representation of bytes in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// The bytes are JSON, and are sent unchanged.
    Json,
    /// The bytes are JSON. Its line breaks are only whitespace, so spaces replace them.
    JsonLine,
    /// The bytes are UTF-8, and are sent as a string.
    Text,
    /// The bytes are sent as a string in base64, with padding.
    Base64,
    /// The bytes are sent as a string in the URL alphabet of base64, without padding.
    Base64Url,
}

impl Value {
    pub(crate) fn new(form: Form, bytes: Bytes) -> Self {
        Self { form, bytes }
    }

    /// Removes the next step from the value, and encodes it.
    fn encode_step(&mut self, json: &mut Vec<u8>) {
        let length = self.bytes.len().min(STEP_BYTES);
        let step = &self.bytes[..length];

        match self.form {
            Form::Json => json.extend_from_slice(step),
            Form::JsonLine => json.extend(step.iter().copied().map(line_break_to_space)),
            Form::Text => push_escaped(json, step),
            Form::Base64 => push_base64(json, &STANDARD, step),
            Form::Base64Url => push_base64(json, &URL_SAFE_NO_PAD, step),
        }

        self.bytes.advance(length);
    }

    /// Returns the length of the value's JSON without quotes, or `None` on overflow.
    fn encoded_len(&self) -> Option<usize> {
        match self.form {
            Form::Json | Form::JsonLine => Some(self.bytes.len()),
            Form::Text => Some(escaped_len(&self.bytes)),
            Form::Base64 | Form::Base64Url => {
                let has_padding = self.form == Form::Base64;
                base64::encoded_len(self.bytes.len(), has_padding)
            }
        }
    }
}

fn line_break_to_space(byte: u8) -> u8 {
    if matches!(byte, b'\n' | b'\r') { b' ' } else { byte }
}

impl Json {
    /// Returns an empty text whose values have no line breaks.
    pub(crate) fn lines() -> Self {
        Self { is_lines: true, ..Self::default() }
    }

    /// Writes text that needs no encoding.
    pub(crate) fn raw(&mut self, text: &str) -> &mut Self {
        self.tail().extend_from_slice(text.as_bytes());
        self
    }

    /// Writes an object with the fields that `fields` writes.
    pub(crate) fn object(&mut self, fields: impl FnOnce(&mut Self)) -> &mut Self {
        self.raw("{");
        self.needs_comma = false;
        fields(self);

        // The object may be the value of a field, so the enclosing object is no longer empty.
        self.needs_comma = true;
        self.raw("}")
    }

    /// Writes the name of a field. Its value must follow.
    pub(crate) fn name(&mut self, name: &str) -> &mut Self {
        let opening = if self.needs_comma { ",\"" } else { "\"" };
        self.needs_comma = true;
        self.raw(opening).raw(name).raw("\":")
    }

    /// Writes a short value at once.
    pub(crate) fn short(&mut self, value: impl Serialize) -> &mut Self {
        serde_json::to_writer(self.tail(), &value).expect("a response serializes to JSON");
        self
    }

    /// Writes a field with a short value.
    pub(crate) fn field(&mut self, name: &str, value: impl Serialize) -> &mut Self {
        self.name(name).short(value)
    }

    /// Writes a field with a short value, unless it is `None`.
    pub(crate) fn optional(&mut self, name: &str, value: Option<impl Serialize>) -> &mut Self {
        match value {
            Some(value) => self.field(name, value),
            None => self,
        }
    }

    /// Writes a value of any size.
    pub(crate) fn value(&mut self, value: Value) -> &mut Self {
        let quote = match value.form {
            Form::Json | Form::JsonLine => "",
            Form::Text | Form::Base64 | Form::Base64Url => "\"",
        };
        self.raw(quote).unquoted(value).raw(quote)
    }

    /// Writes a value, or a part of a string.
    pub(crate) fn unquoted(&mut self, mut value: Value) -> &mut Self {
        if self.is_lines && value.form == Form::Json {
            value.form = Form::JsonLine;
        }

        // A long value stays shared with the store until its piece is read.
        if value.bytes.len() <= STEP_BYTES {
            value.encode_step(self.tail());
        } else {
            self.rest.push_back(Part::Value(value));
        }

        self
    }

    /// Writes an array. Each element is written only when its piece is read.
    pub(crate) fn array<T: Send + 'static>(
        &mut self,
        elements: impl IntoIterator<Item = T, IntoIter: Send + 'static> + 'static,
        write: impl Fn(&mut Self, T) + Send + 'static,
    ) -> &mut Self {
        self.raw("[");
        self.each(elements.into_iter().enumerate(), move |json, (index, element)| {
            if index > 0 {
                json.raw(",");
            }
            write(json, element);
        });
        self.raw("]")
    }

    /// Writes elements like [`Self::array`], without brackets and commas.
    pub(crate) fn each<I: Iterator + Send + 'static>(
        &mut self,
        mut elements: I,
        write: impl Fn(&mut Self, I::Item) + Send + 'static,
    ) {
        let write_next = move |json: &mut Self| {
            let Some(element) = elements.next() else { return false };
            write(json, element);
            true
        };

        self.rest.push_back(Part::List(Box::new(write_next)));
    }

    /// Returns the next piece, which ends once it has `bytes_max` bytes. Returns `None` at the end
    /// of the text.
    pub(crate) fn next_piece(&mut self, bytes_max: usize) -> Option<Bytes> {
        self.fill(bytes_max);

        // A buffer that has doubled may be half empty, and its client may never read it.
        self.head.shrink_to_fit();
        if self.head.is_empty() {
            return None;
        }

        Some(take(&mut self.head).into())
    }

    /// Returns the length of the text, unless it has a list that ends after the first `bytes_max`.
    pub(crate) fn length(&mut self, bytes_max: usize) -> Option<usize> {
        // Only writing a list reveals its length.
        self.fill(bytes_max);

        let mut length = self.head.len();
        for part in &self.rest {
            length += part.encoded_len()?;
        }
        Some(length)
    }

    /// Returns the buffer at the end of the text.
    fn tail(&mut self) -> &mut Vec<u8> {
        // New text must not overtake a part that is not encoded yet.
        if matches!(self.rest.back(), Some(Part::Value(_) | Part::List(_))) {
            self.rest.push_back(Part::Encoded(Vec::new()));
        }

        match self.rest.back_mut() {
            Some(Part::Encoded(text)) => text,
            Some(Part::Value(_) | Part::List(_)) | None => &mut self.head,
        }
    }

    /// Encodes parts until the head has `bytes_max` bytes, or the text ends.
    fn fill(&mut self, bytes_max: usize) {
        while self.head.len() < bytes_max
            && let Some(part) = self.rest.pop_front()
        {
            match part {
                Part::Encoded(text) => self.head.extend(text),
                Part::Value(value) => self.fill_from_value(value, bytes_max),
                Part::List(elements) => self.fill_from_list(elements, bytes_max),
            }
        }
    }

    /// Encodes a value until the head has `bytes_max` bytes. Its remainder becomes the first part.
    fn fill_from_value(&mut self, mut value: Value, bytes_max: usize) {
        while self.head.len() < bytes_max && !value.bytes.is_empty() {
            value.encode_step(&mut self.head);
        }

        if !value.bytes.is_empty() {
            self.rest.push_front(Part::Value(value));
        }
    }

    /// Writes the elements of a list until the head has `bytes_max` bytes, or until an element
    /// adds parts of its own.
    fn fill_from_list(&mut self, mut write_next: Elements, bytes_max: usize) {
        // An element writes to the end of the text, so the parts after the list must be absent.
        let later_parts = take(&mut self.rest);

        let mut has_more = true;
        while has_more && self.rest.is_empty() && self.head.len() < bytes_max {
            has_more = write_next(self);
        }

        // The parts of the last element precede the remainder of the list.
        if has_more {
            self.rest.push_back(Part::List(write_next));
        }
        self.rest.extend(later_parts);
    }
}

#[cfg(test)]
impl Json {
    /// Returns the whole text that `write` writes.
    pub(crate) fn text_of(write: impl FnOnce(&mut Self) -> &mut Self) -> String {
        let mut json = Self::default();
        write(&mut json);

        let text = json.next_piece(usize::MAX).unwrap();
        String::from_utf8(text.into()).unwrap()
    }
}
