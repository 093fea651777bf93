//! The encoder of a watch stream's responses. It copies events only as fast as the client reads.

use std::collections::VecDeque;
use std::task::Context;

use prost::Message;
use quorate_http::delivery::Delivery;
use quorate_proto::etcdserverpb::WatchResponse;
use quorate_store::Events;

use crate::api::watch::Outbox;
use crate::grpc::encode::parts::{self, Division};
use crate::grpc::encode::{Content, Encoder};

/// The unsent responses.
pub(super) struct Responses {
    pub(super) encoder: Encoder,
    fragment_bytes_max: usize,
    /// The responses that have not begun.
    queue: VecDeque<Queued>,
}

/// A response that waits for the encoder.
struct Queued {
    /// The response without its events.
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

    /// Encodes responses until the piece is full. Returns true if all are encoded, and the piece
    /// still has space.
    pub(super) fn fill(&mut self, context: &mut Context<'_>) -> bool {
        while self.encoder.fill(context) {
            let Some(mut next) = self.queue.pop_front() else {
                // An idle stream must not keep the capacity of a burst.
                self.queue.shrink_to(1);
                return true;
            };

            // The fragments share one list of events, whose charge lasts until the last of them.
            let rest = next.split_fragment(self.fragment_bytes_max);
            let is_last = rest.is_none();
            self.encoder.push(next.length, next, is_last);
            if let Some(rest) = rest {
                self.queue.push_front(rest);
            }
        }
        false
    }
}

impl Queued {
    /// Shortens a response that needs fragments to the first one, and returns the rest. Returns
    /// `None` if the response stays whole.
    fn split_fragment(&mut self, bytes_max: usize) -> Option<Self> {
        if !self.allows_fragments || self.length < bytes_max {
            return None;
        }

        let fragment = WatchResponse { fragment: true, ..self.response.clone() };
        let head_bytes = fragment.encoded_len();

        // A fragment has at least one event, however large. If it has all, no split is needed.
        let mut lengths = self.events.clone().map(|event| event.encoded_len());
        let mut later_events = self.events.clone();
        let mut count = 0;
        let mut event_bytes = 0;
        loop {
            let length = lengths.next()?;
            if count > 0 && head_bytes + event_bytes + length >= bytes_max {
                break;
            }

            later_events.next();
            count += 1;
            event_bytes += length;
        }

        let rest = Self {
            response: self.response.clone(),
            events: later_events,
            count: self.count - count,
            length: self.length - event_bytes,
            allows_fragments: self.allows_fragments,
        };

        self.response = fragment;
        self.count = count;
        self.length = head_bytes + event_bytes;
        Some(rest)
    }
}

impl Content for Queued {
    fn encode(self, out: &mut Vec<u8>) {
        self.response.encode(out).expect("the buffer grows as needed");
        self.events.take(self.count).for_each(|event| event.encode(out));
    }

    fn split(self, _length: usize) -> Division {
        let own_bytes = self.events.bytes();
        let head = parts::whole(&self.response);
        let events = parts::events(self.events.take(self.count));
        Division { parts: Box::new(head.chain(events)), own_bytes }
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
        if !allows_fragments && i32::try_from(length).is_err() {
            return false;
        }

        let count = events.len();
        self.queue.push_back(Queued { response, events, count, length, allows_fragments });
        true
    }
}
