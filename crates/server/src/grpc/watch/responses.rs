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
    /// The events of this message, followed by those of any later fragments.
    events: Events,
    /// The number of `events` that belong to this message. Only a fragment has fewer than all.
    event_count: usize,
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

        let event_count = self.count_fitting_events(head_bytes, bytes_max);
        if event_count == self.event_count {
            return None;
        }

        // The rest begins after the fragment's events.
        let mut later_events = self.events.clone();
        let event_bytes: usize =
            later_events.by_ref().take(event_count).map(|event| event.encoded_len()).sum();
        let rest = Self {
            response: self.response.clone(),
            events: later_events,
            event_count: self.event_count - event_count,
            length: self.length - event_bytes,
            allows_fragments: self.allows_fragments,
        };

        // `Events` cannot be truncated, so the fragment keeps all, and encodes only `event_count`.
        self.response = fragment;
        self.event_count = event_count;
        self.length = head_bytes + event_bytes;
        Some(rest)
    }

    /// Returns the number of leading events with which a fragment stays below `bytes_max`.
    /// `head_bytes` is the length of the fragment without events.
    fn count_fitting_events(&self, head_bytes: usize, bytes_max: usize) -> usize {
        let mut fragment_bytes = head_bytes;

        for (index, event) in self.events.clone().enumerate() {
            fragment_bytes += event.encoded_len();

            // The first event is included however large it is, so that each fragment has one.
            if index > 0 && fragment_bytes >= bytes_max {
                return index;
            }
        }

        self.event_count
    }
}

impl Content for Queued {
    fn encode(self, out: &mut Vec<u8>) {
        self.response.encode(out).expect("the buffer grows as needed");
        self.events.take(self.event_count).for_each(|event| event.encode(out));
    }

    fn split(self, _length: usize) -> Division {
        let own_bytes = self.events.bytes();
        let head = parts::whole(&self.response);
        let events = parts::events(self.events.take(self.event_count));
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

        let event_count = events.len();
        self.queue.push_back(Queued { response, events, event_count, length, allows_fragments });
        true
    }
}
