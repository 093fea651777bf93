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
    rest: VecDeque<Part>,
    /// True if the current object has a field.
    needs_comma: bool,
    /// True if each object must fit on one line.
    is_lines: bool,
}

enum Part {
    Encoded(Vec<u8>),
    Value(Value),
    List(Elements),
}

/// A function that writes the next element of a list. It returns false at the end.
type Elements = Box<dyn FnMut(&mut Json) -> bool + Send>;

/// A key, a value or a message in a response.
#[derive(Clone, Debug)]
pub(crate) struct Value(pub(crate) Form, pub(crate) Bytes);

/// The representation of bytes in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// The bytes are JSON, and are sent unchanged.
    Json,
    /// The bytes are JSON. Its line breaks are only whitespace, so spaces replace them.
    JsonLine,
    /// The bytes are UTF-8, and are sent as a string.
    Text,
    Base64,
    Base64Url,
}

impl Value {
    /// Removes the next step from the value, and encodes it.
    fn encode_step(&mut self, json: &mut Vec<u8>) {
        let step = &self.1[..self.1.len().min(STEP_BYTES)];
        match self.0 {
            Form::Json => json.extend_from_slice(step),
            Form::JsonLine => {
                json.extend(step.iter().map(|&it| if b"\n\r".contains(&it) { b' ' } else { it }));
            }
            Form::Text => push_escaped(json, step),
            Form::Base64 => push_base64(json, &STANDARD, step),
            Form::Base64Url => push_base64(json, &URL_SAFE_NO_PAD, step),
        }
        self.1.advance(step.len());
    }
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
        self.raw("{").needs_comma = false;
        fields(self);
        self.needs_comma = true;
        self.raw("}")
    }

    /// Writes the name of a field. Its value must follow.
    pub(crate) fn name(&mut self, name: &str) -> &mut Self {
        let open = if std::mem::replace(&mut self.needs_comma, true) { ",\"" } else { "\"" };
        self.raw(open).raw(name).raw("\":")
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
        let quote = if matches!(value.0, Form::Json | Form::JsonLine) { "" } else { "\"" };
        self.raw(quote).unquoted(value).raw(quote)
    }

    /// Writes a value, or a part of a string.
    pub(crate) fn unquoted(&mut self, mut value: Value) -> &mut Self {
        if self.is_lines && value.0 == Form::Json {
            value.0 = Form::JsonLine;
        }
        match value.1.len() <= STEP_BYTES {
            true => value.encode_step(self.tail()),
            false => self.rest.push_back(Part::Value(value)),
        }
        self
    }

    /// Writes an array. Each element is written only when its piece is read.
    pub(crate) fn array<T: Send + 'static>(
        &mut self,
        elements: Vec<T>,
        write: impl Fn(&mut Self, T) + Send + 'static,
    ) -> &mut Self {
        let elements = elements.into_iter().enumerate();
        self.raw("[").each(elements, move |json, (index, element)| {
            write(json.raw(if index == 0 { "" } else { "," }), element);
        });
        self.raw("]")
    }

    /// Writes elements like [`Self::array`], without brackets and commas.
    pub(crate) fn each<I: Iterator + Send + 'static>(
        &mut self,
        mut elements: I,
        write: impl Fn(&mut Self, I::Item) + Send + 'static,
    ) {
        let next = move |json: &mut Self| elements.next().map(|it| write(json, it)).is_some();
        self.rest.push_back(Part::List(Box::new(next)));
    }

    /// Returns the next piece, which ends once it has `bytes_max` bytes.
    pub(crate) fn next_piece(&mut self, bytes_max: usize) -> Option<Bytes> {
        self.fill(bytes_max);
        // A buffer that has doubled may be half empty, and its client may never read it.
        self.head.shrink_to_fit();
        (!self.head.is_empty()).then(|| take(&mut self.head).into())
    }

    /// Returns the length of the text, unless it has a list that ends after the first `bytes_max`.
    pub(crate) fn length(&mut self, bytes_max: usize) -> Option<usize> {
        self.fill(bytes_max);
        let length = |part: &Part| match part {
            Part::Encoded(text) => Some(text.len()),
            Part::Value(Value(Form::Json | Form::JsonLine, bytes)) => Some(bytes.len()),
            Part::Value(Value(Form::Text, bytes)) => Some(escaped_len(bytes)),
            Part::Value(Value(form @ (Form::Base64 | Form::Base64Url), bytes)) => {
                base64::encoded_len(bytes.len(), *form == Form::Base64)
            }
            Part::List(_) => None,
        };
        Some(self.head.len() + self.rest.iter().map(length).sum::<Option<usize>>()?)
    }

    /// Returns the buffer at the end of the text.
    fn tail(&mut self) -> &mut Vec<u8> {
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
                Part::Value(mut value) => {
                    while self.head.len() < bytes_max && !value.1.is_empty() {
                        value.encode_step(&mut self.head);
                    }
                    if !value.1.is_empty() {
                        self.rest.push_front(Part::Value(value));
                    }
                }
                Part::List(mut next) => {
                    let (later, mut has_more) = (take(&mut self.rest), true);
                    while has_more && self.rest.is_empty() && self.head.len() < bytes_max {
                        has_more = next(self);
                    }
                    self.rest.extend(has_more.then_some(Part::List(next)).into_iter().chain(later));
                }
            }
        }
    }
}

#[cfg(test)]
impl Json {
    /// Returns the whole text that `write` writes.
    pub(crate) fn text_of(write: impl FnOnce(&mut Self) -> &mut Self) -> String {
        let mut json = Self::default();
        write(&mut json);
        String::from_utf8(json.next_piece(usize::MAX).unwrap().into()).unwrap()
    }
}
