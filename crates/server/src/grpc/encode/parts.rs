//! The division of a message into parts, whose concatenation equals prost's encoding.
//!
//! A part is either a large key or value, which is not copied, or a batch of small fields. Each
//! batch is encoded only when it is needed.

use std::any::Any;
use std::iter::{empty, from_fn, once};
use std::mem::take;

use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use quorate_http::delivery::PIECE_BYTES;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    DeleteRangeResponse, LeaseTimeToLiveResponse, PutResponse, RangeResponse, RangeStreamResponse,
    ResponseOp, TxnResponse,
};
use quorate_proto::mvccpb::{self, KeyValue};
use quorate_proto::v1;
use quorate_proto::v3electionpb::LeaderResponse;
use quorate_store::Event;

/// The size of the largest element that is copied into a batch.
const BATCHED_BYTES_MAX: usize = PIECE_BYTES / 2;

/// The capacity of a batch. The margin is for the element that crosses [`BATCHED_BYTES_MAX`].
const BATCH_CAPACITY: usize = BATCHED_BYTES_MAX + BATCHED_BYTES_MAX / 4;

/// The number of the field `events` in a `WatchResponse`.
const EVENTS_FIELD: u32 = 11;

/// The consecutive parts of an encoding.
pub(crate) type Parts = Box<dyn Iterator<Item = Bytes> + Send>;

/// A message that is divided into parts.
pub(crate) struct Division {
    pub(crate) parts: Parts,
    /// The memory that the parts need apart from the store's, and that the call must reserve.
    pub(crate) own_bytes: usize,
}

/// The responses that hold keys or values of the store, and are split so that those are not copied.
const SPLIT_RESPONSES: [fn(&mut dyn Any) -> Option<Parts>; 8] = [
    split_as::<RangeResponse>,
    split_as::<RangeStreamResponse>,
    split_as::<PutResponse>,
    split_as::<DeleteRangeResponse>,
    split_as::<TxnResponse>,
    split_as::<LeaseTimeToLiveResponse>,
    split_as::<LeaderResponse>,
    split_as::<v1::TransactResponse>,
];

/// Divides a response, whose encoding has `length` bytes, into parts. Unless it is one of the
/// [`SPLIT_RESPONSES`], it is copied into a single part.
pub(crate) fn divide(mut response: impl Message + 'static, length: usize) -> Division {
    match SPLIT_RESPONSES.iter().find_map(|split| split(&mut response)) {
        Some(parts) => Division { parts, own_bytes: 0 },
        None => Division { parts: whole(&response), own_bytes: length },
    }
}

/// Takes and splits a response, if it has the type `M`.
fn split_as<M: Split + Default>(response: &mut dyn Any) -> Option<Parts> {
    let response = response.downcast_mut::<M>()?;
    Some(take(response).split())
}

/// Returns a message as one part.
pub(crate) fn whole(message: &impl Message) -> Parts {
    Box::new(once(message.encode_to_vec().into()))
}

/// Returns the events of a `WatchResponse`, which are its last field.
pub(crate) fn events(events: impl Iterator<Item = Event> + Send + 'static) -> Parts {
    batches(events, |event, batch| {
        if event.encoded_len() > BATCHED_BYTES_MAX {
            return Some(field(EVENTS_FIELD, Some(event.to_proto())));
        }

        event.encode(batch);
        None
    })
}

/// A message that can be large. Each implementation lists the fields in the order of their numbers.
///
/// prost omits a field that has its default value. Once the large fields are taken out of a
/// message, [`whole`] therefore encodes only the remaining ones.
trait Split: Message + 'static {
    fn split(self) -> Parts;
}

impl Split for KeyValue {
    fn split(mut self) -> Parts {
        let key = nonempty_bytes_field(1, take(&mut self.key));
        let value = nonempty_bytes_field(5, take(&mut self.value));
        let lease = whole(&Self { lease: take(&mut self.lease), ..Self::default() });

        // Only the revisions and the version remain, which are the fields 2 to 4.
        let revisions = whole(&self);
        Box::new(key.chain(revisions).chain(value).chain(lease))
    }
}

impl Split for RangeResponse {
    fn split(mut self) -> Parts {
        let head = whole(&Self { header: self.header.take(), ..Self::default() });
        let pairs = repeated(2, take(&mut self.kvs));
        Box::new(head.chain(pairs).chain(whole(&self)))
    }
}

impl Split for ResponseOp {
    fn split(self) -> Parts {
        match self.response {
            Some(Response::ResponseRange(range)) => field(1, Some(range)),
            Some(Response::ResponsePut(put)) => field(2, Some(put)),
            Some(Response::ResponseDeleteRange(deletion)) => field(3, Some(deletion)),
            Some(Response::ResponseTxn(txn)) => field(4, Some(txn)),
            response @ Some(Response::ResponseIncrement(_)) => Box::new(whole(&Self { response })),
            None => Box::new(empty()),
        }
    }
}

impl Split for v1::TransactResponse {
    fn split(mut self) -> Parts {
        let txn = field(1, self.txn.take());
        Box::new(txn.chain(whole(&self)))
    }
}

impl Split for mvccpb::Event {
    fn split(mut self) -> Parts {
        let pairs = field(2, self.kv.take()).chain(field(3, self.prev_kv.take()));
        Box::new(whole(&self).chain(pairs))
    }
}

/// Implements [`Split`] for messages in which only the last field can be large.
macro_rules! split_last {
    ($($message:ty: $name:ident = $number:literal by $parts:ident,)*) => {$(
        impl Split for $message {
            fn split(mut self) -> Parts {
                let last = $parts($number, take(&mut self.$name));
                Box::new(whole(&self).chain(last))
            }
        }
    )*};
}

split_last! {
    TxnResponse: responses = 3 by repeated,
    PutResponse: prev_kv = 2 by field,
    DeleteRangeResponse: prev_kvs = 3 by repeated,
    RangeStreamResponse: range_response = 1 by field,
    LeaderResponse: kv = 2 by field,
    LeaseTimeToLiveResponse: keys = 5 by repeated_bytes,
}

/// Returns the parts of a field that holds a message, or none if the message is absent.
fn field(number: u32, message: Option<impl Split>) -> Parts {
    let Some(message) = message else { return Box::new(empty()) };

    let mut head = Vec::new();
    begin_field(number, message.encoded_len(), &mut head);
    Box::new(once(head.into()).chain(message.split()))
}

/// Returns the parts of a single field of bytes, which protobuf omits if it is empty.
fn nonempty_bytes_field(number: u32, bytes: Bytes) -> Parts {
    if bytes.is_empty() {
        return Box::new(empty());
    }
    bytes_field(number, bytes)
}

/// Returns the parts of a field of bytes, without copying them.
fn bytes_field(number: u32, bytes: Bytes) -> Parts {
    let mut head = Vec::new();
    begin_field(number, bytes.len(), &mut head);
    Box::new([head.into(), bytes].into_iter())
}

/// Returns the parts of a list of messages.
fn repeated(number: u32, messages: Vec<impl Split>) -> Parts {
    batches(messages.into_iter(), move |message, batch| {
        let length = message.encoded_len();
        begin_field(number, length, batch);
        if length > BATCHED_BYTES_MAX {
            return Some(message.split());
        }

        message.encode_raw(batch);
        None
    })
}

/// Returns the parts of a list of byte strings.
fn repeated_bytes(number: u32, elements: Vec<Bytes>) -> Parts {
    batches(elements.into_iter(), move |bytes, batch| {
        if bytes.len() > BATCHED_BYTES_MAX {
            return Some(bytes_field(number, bytes));
        }

        prost::encoding::bytes::encode(number, &bytes, batch);
        None
    })
}

/// Encodes a list. `add` appends an element to the batch, or returns the parts of a large one.
fn batches<T>(
    mut elements: impl Iterator<Item = T> + Send + 'static,
    add: impl Fn(T, &mut Vec<u8>) -> Option<Parts> + Send + 'static,
) -> Parts {
    let batches = from_fn(move || {
        // A large element ends the batch, because its parts must precede the next element.
        let mut batch = Vec::new();
        let mut large = None;
        while batch.len() < BATCHED_BYTES_MAX && large.is_none() {
            let Some(element) = elements.next() else { break };
            if batch.is_empty() {
                batch.reserve_exact(BATCH_CAPACITY);
            }
            large = add(element, &mut batch);
        }

        if batch.is_empty() && large.is_none() {
            return None;
        }
        let large_parts = large.into_iter().flatten();
        Some(once(Bytes::from(batch)).chain(large_parts))
    });

    Box::new(batches.flatten())
}

/// Appends the key and the length of a length-delimited field.
fn begin_field(number: u32, length: usize, out: &mut Vec<u8>) {
    encode_key(number, WireType::LengthDelimited, out);
    encode_varint(length as u64, out);
}
