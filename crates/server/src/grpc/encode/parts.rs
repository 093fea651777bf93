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
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    DeleteRangeResponse, LeaseTimeToLiveResponse, PutResponse, RangeResponse, RangeStreamResponse,
    ResponseOp, TxnResponse,
};
use quorate_proto::mvccpb::{self, KeyValue};
use quorate_proto::v3electionpb::LeaderResponse;
use quorate_store::Event;

use crate::limits::delivery::PIECE_BYTES;

/// The size of the largest element that is copied into a batch.
const BATCHED_BYTES_MAX: usize = PIECE_BYTES / 2;

pub(crate) type Parts = Box<dyn Iterator<Item = Bytes> + Send>;

/// Takes the parts out of a response, if its type holds keys or values of the store.
pub(super) fn of_shared(response: &mut dyn Any) -> Option<Parts> {
    fn of<M: Split + Default>(response: &mut dyn Any) -> Option<Parts> {
        Some(take(response.downcast_mut::<M>()?).split())
    }
    let types = [
        of::<RangeResponse>,
        of::<TxnResponse>,
        of::<PutResponse>,
        of::<DeleteRangeResponse>,
        of::<RangeStreamResponse>,
        of::<LeaderResponse>,
        of::<LeaseTimeToLiveResponse>,
    ];
    types.into_iter().find_map(|of| of(response))
}

/// Returns a message as one part.
pub(crate) fn whole(message: &impl Message) -> Parts {
    Box::new(once(message.encode_to_vec().into()))
}

/// Returns the events of a `WatchResponse`, which are its last field.
pub(crate) fn events(events: impl Iterator<Item = Event> + Send + 'static) -> Parts {
    batches(events, |event, batch| match event.encoded_len() <= BATCHED_BYTES_MAX {
        true => {
            event.encode(batch);
            None
        }
        false => Some(field(11, Some(event.to_proto()))),
    })
}

/// A message that can be large. Each implementation lists the fields in the order of their numbers.
trait Split: Message + 'static {
    fn split(self) -> Parts;
}

impl Split for KeyValue {
    fn split(mut self) -> Parts {
        let (key, value, lease) =
            (take(&mut self.key), take(&mut self.value), take(&mut self.lease));
        let present = |number, bytes: Bytes| match bytes.is_empty() {
            true => Box::new(empty()),
            false => bytes_field(number, bytes),
        };
        let tail = whole(&Self { lease, ..Self::default() });
        Box::new(present(1, key).chain(whole(&self)).chain(present(5, value)).chain(tail))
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
            None => Box::new(empty()),
        }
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

fn field(number: u32, message: Option<impl Split>) -> Parts {
    let Some(message) = message else { return Box::new(empty()) };
    let mut head = Vec::new();
    begin_field(number, message.encoded_len(), &mut head);
    Box::new(once(head.into()).chain(message.split()))
}

fn bytes_field(number: u32, bytes: Bytes) -> Parts {
    let mut head = Vec::new();
    begin_field(number, bytes.len(), &mut head);
    Box::new([head.into(), bytes].into_iter())
}

fn repeated(number: u32, messages: Vec<impl Split>) -> Parts {
    batches(messages.into_iter(), move |message, batch| {
        let length = message.encoded_len();
        begin_field(number, length, batch);
        if BATCHED_BYTES_MAX < length {
            return Some(message.split());
        }
        message.encode_raw(batch);
        None
    })
}

fn repeated_bytes(number: u32, elements: Vec<Bytes>) -> Parts {
    batches(elements.into_iter(), move |bytes, batch| {
        if BATCHED_BYTES_MAX < bytes.len() {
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
        let (mut batch, mut large) = (Vec::new(), None);
        while batch.len() < BATCHED_BYTES_MAX
            && large.is_none()
            && let Some(element) = elements.next()
        {
            if batch.is_empty() {
                batch.reserve_exact(BATCHED_BYTES_MAX + BATCHED_BYTES_MAX / 4);
            }
            large = add(element, &mut batch);
        }
        let has_more = !batch.is_empty() || large.is_some();
        has_more.then(|| once(batch.into()).chain(large.into_iter().flatten()))
    });
    Box::new(batches.flatten())
}

fn begin_field(number: u32, length: usize, out: &mut Vec<u8>) {
    encode_key(number, WireType::LengthDelimited, out);
    encode_varint(length as u64, out);
}
