//! The encoder of a watch stream's responses. It copies events only as fast as the client reads.

use std::collections::VecDeque;
use std::vec;

use bytes::BufMut;
use prost::Message;
use quorate_proto::etcdserverpb::WatchResponse;
use quorate_store::Event;

use super::CHUNK_BYTES;
use super::requests::PREFIX_BYTES;
use crate::api::watch::Outbox;

/// The unsent responses.
pub(super) struct Responses {
    fragment_bytes_max: usize,
    /// The responses that have not begun, with their events and their encoded length.
    queue: VecDeque<(WatchResponse, Vec<Event>, usize)>,
    /// The remaining events of the current response.
    events: vec::IntoIter<Event>,
}

impl Responses {
    pub(super) fn new(fragment_bytes_max: usize) -> Self {
        Self { fragment_bytes_max, queue: VecDeque::with_capacity(1), events: Default::default() }
    }

    fn push_fragments(&mut self, last: WatchResponse, events: Vec<Event>) -> bool {
        let fragment = WatchResponse { fragment: true, ..last.clone() };
        let (mut part, mut length) = (Vec::new(), fragment.encoded_len());
        for event in events {
            if !part.is_empty() && self.fragment_bytes_max <= length + event.encoded_len() {
                if !self.push_events(fragment.clone(), std::mem::take(&mut part), false) {
                    return false;
                }
                length = fragment.encoded_len();
            }
            length += event.encoded_len();
            part.push(event);
        }
        self.push_events(last, part, false)
    }

    /// Encodes responses until `chunk` is full. Returns whether all responses are encoded.
    pub(super) fn drain_into(&mut self, chunk: &mut Vec<u8>) -> bool {
        while chunk.len() < CHUNK_BYTES {
            if let Some(event) = self.events.next() {
                event.encode(chunk);
            } else if let Some((response, events, length)) = self.queue.pop_front() {
                chunk.reserve(PREFIX_BYTES + length.min(CHUNK_BYTES));
                chunk.put_u8(0);
                chunk.put_u32(length.try_into().expect("the length was checked"));
                response.encode(chunk).expect("the buffer grows as needed");
                self.events = events.into_iter();
            } else {
                break;
            }
        }
        let is_empty = self.events.len() == 0 && self.queue.is_empty();
        if is_empty {
            self.events = Default::default();
            self.queue.shrink_to(1);
        }
        is_empty
    }
}

impl Outbox for Responses {
    fn push_events(
        &mut self,
        response: WatchResponse,
        events: Vec<Event>,
        allows_fragments: bool,
    ) -> bool {
        let length = response.encoded_len() + events.iter().map(Event::encoded_len).sum::<usize>();
        if allows_fragments && self.fragment_bytes_max <= length {
            return self.push_fragments(response, events);
        }
        let fits = i32::try_from(length).is_ok();
        self.queue.extend(fits.then_some((response, events, length)));
        fits
    }
}
