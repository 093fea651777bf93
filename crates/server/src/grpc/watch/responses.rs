//! The encoder of a watch stream's responses. It copies events only as fast as the client reads.

use std::collections::VecDeque;
use std::task::Context;

use prost::Message;
use quorate_proto::etcdserverpb::WatchResponse;
use quorate_store::Events;

use crate::api::watch::Outbox;
use crate::grpc::encode::parts::{self, Parts};
use crate::grpc::encode::{Content, Encoder};
use crate::limits::delivery::Delivery;

/// The unsent responses.
pub(super) struct Responses {
    pub(super) encoder: Encoder,
    fragment_bytes_max: usize,
    /// The responses that have not begun.
    queue: VecDeque<Queued>,
}

struct Queued {
    response: WatchResponse,
    events: Events,
    /// The number of `events` that belong to the message.
    count: usize,
    /// The encoded length of the message.
    length: usize,
    allows_fragments: bool,
}

impl Responses {
    pub(super) fn new(delivery: Delivery, fragment_bytes_max: usize) -> Self {
        let queue = VecDeque::with_capacity(1);
        Self { encoder: Encoder::new(delivery), fragment_bytes_max, queue }
    }

    /// Encodes responses until the piece is full. Returns true if all are encoded, and it is not.
    pub(super) fn fill(&mut self, context: &mut Context<'_>) -> bool {
        while self.encoder.fill(context) {
            let Some(mut next) = self.queue.pop_front() else {
                self.queue.shrink_to(1);
                return true;
            };
            let rest = next.split_fragment(self.fragment_bytes_max);
            self.encoder.push(next.length, next, rest.is_none());
            if let Some(rest) = rest {
                self.queue.push_front(rest);
            }
        }
        false
    }
}

impl Queued {
    /// Shortens a response that needs fragments to the first one, and returns the rest.
    fn split_fragment(&mut self, bytes_max: usize) -> Option<Self> {
        if !self.allows_fragments || self.length < bytes_max {
            return None;
        }
        let fragment = WatchResponse { fragment: true, ..self.response.clone() };
        let (mut events, mut count, mut bytes) = (self.events.clone(), 0, 0);
        for length in self.events.clone().map(|event| event.encoded_len()) {
            if 0 < count && bytes_max <= fragment.encoded_len() + bytes + length {
                let (response, length) = (self.response.clone(), self.length - bytes);
                let rest = Self { response, events, count: self.count - count, length, ..*self };
                (self.count, self.length) = (count, fragment.encoded_len() + bytes);
                self.response = fragment;
                return Some(rest);
            }
            events.next();
            (count, bytes) = (count + 1, bytes + length);
        }
        None
    }
}

impl Content for Queued {
    fn encode(self, out: &mut Vec<u8>) {
        self.response.encode(out).expect("the buffer grows as needed");
        self.events.take(self.count).for_each(|event| event.encode(out));
    }

    fn split(self, _: usize) -> (Parts, usize) {
        let bytes = self.events.bytes();
        let events = parts::events(self.events.take(self.count));
        (Box::new(parts::whole(&self.response).chain(events)), bytes)
    }
}

impl Outbox for Responses {
    fn push_events(
        &mut self,
        response: WatchResponse,
        events: Events,
        allows_fragments: bool,
    ) -> bool {
        let length = response.encoded_len() + events.encoded_len();
        let fits = allows_fragments || i32::try_from(length).is_ok();
        let count = events.len();
        self.queue.extend(fits.then_some(Queued {
            response,
            events,
            count,
            length,
            allows_fragments,
        }));
        fits
    }
}
