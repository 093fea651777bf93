//! The conversion of a protobuf response to JSON, in one pass. The input may arrive in any pieces,
//! and neither the message nor its JSON is ever needed as a whole.
//!
//! The input comes from this server's encoders. They omit default values, and write the elements of
//! a repeated field consecutively.

use std::io::Write;

use base64::engine::general_purpose::STANDARD;
use prost::encoding::{decode_key, decode_varint};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use crate::common::json::{STEP_BYTES, push_base64, push_escaped};

/// The maximum size of a field's key and the number that follows it.
const HEADER_BYTES_MAX: usize = 15;

/// The number of varints in a field's header: the key, and the value or its length.
const HEADER_VARINTS: usize = 2;

/// The number of bytes that base64 encodes together. Only the last group may be shorter.
const BASE64_GROUP_BYTES: usize = 3;

/// The conversion of one message.
pub(crate) struct Converter {
    /// The unfinished messages, beginning with the outermost one.
    messages: Vec<Message>,
    /// The number of bytes consumed.
    position: usize,
    state: State,
    /// The bytes of an incomplete header, or of an incomplete group of base64.
    carry: Vec<u8>,
}

/// A message whose JSON object is open.
struct Message {
    descriptor: MessageDescriptor,
    /// The position in the input after the message's last byte.
    end: usize,
    previous: Option<PreviousField>,
}

/// The field that a message has written last.
#[derive(Clone, Copy)]
struct PreviousField {
    tag: u32,
    /// True if the field is repeated. Its array is then still open.
    is_list: bool,
}

impl Message {
    /// Writes the text between the previous value and a value of `field`.
    fn begin_field(&mut self, field: &FieldDescriptor, json: &mut Vec<u8>) {
        let tag = field.number();
        let is_list = field.is_list();
        let previous = self.previous.replace(PreviousField { tag, is_list });

        match previous {
            // The elements of a list are consecutive, so this one continues the open array.
            Some(previous) if previous.is_list && previous.tag == tag => {
                json.push(b',');
                return;
            }
            Some(previous) if previous.is_list => json.extend_from_slice(b"],"),
            Some(_) => json.push(b','),
            None => {}
        }

        json.push(b'"');
        json.extend_from_slice(field.name().as_bytes());
        json.extend_from_slice(b"\":");
        if is_list {
            json.push(b'[');
        }
    }
}

/// The meaning of the next bytes.
#[derive(Clone, Copy)]
enum State {
    /// A field's key, and a number that is either the value or its length.
    Header,
    /// The content of a string, up to the position `end`.
    Text { end: usize },
    /// The content of a field of bytes, up to the position `end`.
    Binary { end: usize },
}

impl Converter {
    /// Begins a message of `length` bytes.
    pub(crate) fn new(descriptor: MessageDescriptor, length: usize, json: &mut Vec<u8>) -> Self {
        let mut converter =
            Self { messages: Vec::new(), position: 0, state: State::Header, carry: Vec::new() };
        converter.open(descriptor, length, json);

        // An empty message is complete without any input.
        converter.close(json);
        converter
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.messages.is_empty()
    }

    /// Returns the number of bytes that the message still needs.
    pub(crate) fn left(&self) -> usize {
        self.messages.first().map_or(0, |message| message.end - self.position)
    }

    /// Consumes input until it ends, the message ends, or `json` has `bytes_max` bytes. Returns
    /// `None` if the message does not match its descriptor.
    pub(crate) fn convert(
        &mut self,
        input: &mut &[u8],
        json: &mut Vec<u8>,
        bytes_max: usize,
    ) -> Option<()> {
        while !input.is_empty() && !self.is_finished() && json.len() < bytes_max {
            match self.state {
                State::Header => self.read_header(input, json)?,
                State::Text { end } => push_escaped(json, self.take(input, end)),
                State::Binary { end } => self.read_binary(input, end, json),
            }
            self.close(json);
        }

        Some(())
    }

    /// Consumes the next step of a value that ends at the position `end`.
    fn take<'i>(&mut self, input: &mut &'i [u8], end: usize) -> &'i [u8] {
        // The carried bytes are encoded in the same step.
        let step_bytes = STEP_BYTES - self.carry.len();
        let length = input.len().min(end - self.position).min(step_bytes);

        let (part, rest) = input.split_at(length);
        *input = rest;
        self.position += length;
        part
    }

    /// Consumes the next step of a binary value, and writes it in base64.
    fn read_binary(&mut self, input: &mut &[u8], end: usize, json: &mut Vec<u8>) {
        let part = self.take(input, end);
        self.carry.extend_from_slice(part);

        // An incomplete group would be padded, so it is carried over unless the value ends here.
        let mut length = self.carry.len();
        if self.position != end {
            length -= length % BASE64_GROUP_BYTES;
        }

        push_base64(json, &STANDARD, &self.carry[..length]);
        self.carry.drain(..length);
    }

    /// Consumes a field's header. Once it is complete, begins the field. Returns `None` if the
    /// header is malformed, or does not match the descriptor.
    fn read_header(&mut self, input: &mut &[u8], json: &mut Vec<u8>) -> Option<()> {
        let is_complete = self.collect_header(input)?;
        if !is_complete {
            return Some(());
        }

        let mut header = &self.carry[..];
        let (tag, wire_type) = decode_key(&mut header).ok()?;
        let number = decode_varint(&mut header).ok()?;
        self.carry.clear();

        let message = self.messages.last_mut()?;
        let field = message.descriptor.get_field(tag)?;
        let kind = field.kind();
        if kind.wire_type() != wire_type {
            return None;
        }

        message.begin_field(&field, json);
        self.begin_value(kind, number, json)
    }

    /// Moves the bytes of a header to `carry`, and returns whether it is complete. Returns `None`
    /// if the header is too long, or extends past its message.
    fn collect_header(&mut self, input: &mut &[u8]) -> Option<bool> {
        let message_end = self.messages.last()?.end;

        // An earlier piece of the input may have supplied a part of the header.
        let mut varints = self.carry.iter().filter(|&&byte| is_varint_end(byte)).count();
        while varints < HEADER_VARINTS {
            if self.position == message_end || self.carry.len() == HEADER_BYTES_MAX {
                return None;
            }

            let Some(&byte) = input.split_off_first() else { return Some(false) };
            self.carry.push(byte);
            self.position += 1;
            varints += usize::from(is_varint_end(byte));
        }

        Some(true)
    }

    /// Writes a value that consists of `number`, or begins one whose length is `number`. Returns
    /// `None` if the number is invalid for that kind, or the kind is unsupported.
    #[expect(clippy::wildcard_enum_match_arm, reason = "a test checks that no other type is used")]
    fn begin_value(&mut self, kind: Kind, number: u64, json: &mut Vec<u8>) -> Option<()> {
        match kind {
            Kind::Bool => write!(json, "{}", number != 0).ok()?,
            Kind::Uint32 => write!(json, "{number}").ok()?,
            // A 64-bit integer is a string, because many JSON parsers would round it.
            Kind::Uint64 => write!(json, "\"{number}\"").ok()?,
            Kind::Int64 => write!(json, "\"{}\"", number.cast_signed()).ok()?,
            Kind::Enum(descriptor) => {
                let number = i32::try_from(number.cast_signed()).ok()?;
                match descriptor.get_value(number) {
                    Some(value) => write!(json, "\"{}\"", value.name()).ok()?,
                    None => write!(json, "{number}").ok()?,
                }
            }

            Kind::String => {
                self.state = State::Text { end: self.value_end(number)? };
                json.push(b'"');
            }
            Kind::Bytes => {
                self.state = State::Binary { end: self.value_end(number)? };
                json.push(b'"');
            }
            Kind::Message(descriptor) => {
                let end = self.value_end(number)?;
                self.open(descriptor, end, json);
            }

            _ => return None,
        }

        Some(())
    }

    /// Returns the position after a value of `length` bytes, or `None` if it exceeds its message.
    fn value_end(&self, length: u64) -> Option<usize> {
        let length = usize::try_from(length).ok()?;
        let end = self.position.checked_add(length)?;

        let message = self.messages.last()?;
        if end <= message.end { Some(end) } else { None }
    }

    /// Begins a message that ends at the position `end`.
    fn open(&mut self, descriptor: MessageDescriptor, end: usize, json: &mut Vec<u8>) {
        json.push(b'{');
        self.messages.push(Message { descriptor, end, previous: None });
    }

    /// Ends the value and the messages that end at the current position.
    fn close(&mut self, json: &mut Vec<u8>) {
        if let State::Text { end } | State::Binary { end } = self.state
            && end == self.position
        {
            json.push(b'"');
            self.state = State::Header;
        }

        while let Some(message) = self.messages.pop_if(|message| message.end == self.position) {
            if message.previous.is_some_and(|field| field.is_list) {
                json.push(b']');
            }
            json.push(b'}');
        }
    }
}

/// Returns true for the last byte of a varint, which lacks the continuation bit.
fn is_varint_end(byte: u8) -> bool {
    byte < 0x80
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use prost::Message;
    use quorate_proto::etcdserverpb::WatchResponse;
    use quorate_proto::mvccpb::{Event, KeyValue};

    use super::super::Route;
    use super::*;

    #[test]
    fn the_json_does_not_depend_on_the_pieces() {
        let value: Vec<u8> = (0..=255).cycle().take(2000).collect();
        let pair = KeyValue { value: value.clone().into(), lease: -1, ..Default::default() };
        let put = Event { kv: Some(pair), ..Default::default() };
        let cancel_reason = String::from_iter('\0'..'\u{200}');

        let expected = format!(
            r#"{{"cancel_reason":{},"events":[{{}},{{"kv":{{"value":"{}","lease":"-1"}}}}]}}"#,
            serde_json::json!(cancel_reason),
            STANDARD.encode(value),
        );

        let events = vec![Event::default(), put];
        let message = WatchResponse { cancel_reason, events, ..Default::default() }.encode_to_vec();
        let descriptor = Route::find("/v3/watch").unwrap().descriptor.output();

        for size in [1, 2, 3, 7, STEP_BYTES + 1, message.len()] {
            let mut json = Vec::new();
            let mut converter = Converter::new(descriptor.clone(), message.len(), &mut json);
            for mut piece in message.chunks(size) {
                while !piece.is_empty() {
                    let bytes_max = json.len() + size;
                    converter.convert(&mut piece, &mut json, bytes_max).unwrap();
                }
            }

            assert!(converter.is_finished());
            assert_eq!(str::from_utf8(&json).unwrap(), expected);
        }
    }
}
