//! The conversion of a protobuf response to JSON, in one pass. The input may arrive in any pieces,
//! and neither the message nor its JSON is ever needed as a whole.
//!
//! The input comes from this server's encoders. They omit default values, and write the elements of
//! a repeated field consecutively.

use std::io::Write;

use base64::engine::general_purpose::STANDARD;
use prost::encoding::{decode_key, decode_varint};
use prost_reflect::{Kind, MessageDescriptor};

use crate::common::json::{STEP_BYTES, push_base64, push_escaped};

/// The maximum size of a field's key and the number that follows it.
const HEADER_BYTES_MAX: usize = 15;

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

struct Message {
    descriptor: MessageDescriptor,
    end: usize,
    /// The number of the previous field, and whether it is a list.
    previous: Option<(u32, bool)>,
}

/// The meaning of the next bytes.
#[derive(Clone, Copy)]
enum State {
    /// A field's key, and a number that is either the value or its length.
    Header,
    Text {
        end: usize,
    },
    Binary {
        end: usize,
    },
}

impl Converter {
    /// Begins a message of `length` bytes.
    pub(crate) fn new(descriptor: MessageDescriptor, length: usize, json: &mut Vec<u8>) -> Self {
        let mut converter =
            Self { messages: Vec::new(), position: 0, state: State::Header, carry: Vec::new() };
        converter.open(descriptor, length, json);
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
                State::Binary { end } => {
                    let part = self.take(input, end);
                    self.carry.extend_from_slice(part);
                    let length = self.carry.len();
                    let whole = if self.position == end { length } else { length - length % 3 };
                    push_base64(json, &STANDARD, self.carry.drain(..whole).as_slice());
                }
            }
            self.close(json);
        }
        Some(())
    }

    /// Consumes the next step of a value.
    fn take<'i>(&mut self, input: &mut &'i [u8], end: usize) -> &'i [u8] {
        let length = input.len().min(end - self.position).min(STEP_BYTES - self.carry.len());
        let (part, rest) = input.split_at(length);
        (*input, self.position) = (rest, self.position + length);
        part
    }

    /// Consumes a field's header. Once it is complete, begins the field.
    fn read_header(&mut self, input: &mut &[u8], json: &mut Vec<u8>) -> Option<()> {
        let message = self.messages.last_mut()?;
        // The last byte of each of the two varints is below 128.
        let mut ends = self.carry.iter().filter(|byte| **byte < 128).count();
        while ends < 2 {
            if self.position == message.end || self.carry.len() == HEADER_BYTES_MAX {
                return None;
            }
            let Some(&byte) = input.split_off_first() else { return Some(()) };
            self.carry.push(byte);
            self.position += 1;
            ends += usize::from(byte < 128);
        }
        let mut header = &self.carry[..];
        let (tag, wire_type) = decode_key(&mut header).ok()?;
        let number = decode_varint(&mut header).ok()?;
        self.carry.clear();
        let field = message.descriptor.get_field(tag)?;
        let kind = Some(field.kind()).filter(|kind| kind.wire_type() == wire_type)?;
        let (name, is_list) = (field.name(), field.is_list());
        let parts = match (message.previous.replace((tag, is_list)), if is_list { "[" } else { "" })
        {
            (Some(previous), _) if previous == (tag, true) => [",", "", "", ""],
            (Some((_, true)), open) => ["],\"", name, "\":", open],
            (Some((_, false)), open) => [",\"", name, "\":", open],
            (None, open) => ["\"", name, "\":", open],
        };
        for part in parts {
            json.extend_from_slice(part.as_bytes());
        }
        self.begin_value(kind, number, json)
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "a test checks that no other type is used")]
    fn begin_value(&mut self, kind: Kind, number: u64, json: &mut Vec<u8>) -> Option<()> {
        let end = usize::try_from(number).ok().and_then(|it| self.position.checked_add(it));
        let end = end.filter(|end| self.messages.last().is_some_and(|it| *end <= it.end));
        let written = match kind {
            Kind::Message(descriptor) => return end.map(|end| self.open(descriptor, end, json)),
            Kind::Bool => write!(json, "{}", number != 0),
            Kind::Uint32 => write!(json, "{number}"),
            Kind::Uint64 => write!(json, "\"{number}\""),
            Kind::Int64 => write!(json, "\"{}\"", number.cast_signed()),
            Kind::Enum(known) => match known.get_value(number.cast_signed().try_into().ok()?) {
                Some(value) => write!(json, "\"{}\"", value.name()),
                None => write!(json, "{}", number.cast_signed()),
            },
            Kind::String => {
                self.state = State::Text { end: end? };
                json.write_all(b"\"")
            }
            Kind::Bytes => {
                self.state = State::Binary { end: end? };
                json.write_all(b"\"")
            }
            _ => return None,
        };
        written.ok()
    }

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
        while let Some(message) = self.messages.pop_if(|it| it.end == self.position) {
            let is_in_list = message.previous.is_some_and(|(_, is_list)| is_list);
            json.extend_from_slice(if is_in_list { b"]}" } else { b"}" });
        }
    }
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
        let value = Vec::from_iter((0..=255).cycle().take(2000));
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
