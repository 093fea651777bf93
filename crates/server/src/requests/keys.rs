//! The summary of a call's keys, which the log of slow requests and the load both read.
//!
//! **Invariant:** recording a key does not allocate, and no value is ever recorded.

use std::borrow::Cow;
use std::fmt;

use quorate_auth::TOPIC_PREFIX;
use quorate_proto::etcdserverpb::{TxnRequest, request_op};
use quorate_proto::v1::TransactRequest;

/// The maximum number of recorded bytes of a path or a key.
const PREFIX_BYTES: usize = 96;

/// The first key of a call, and the number of its keys.
#[derive(Debug, Default)]
pub(crate) struct Keys {
    pub(super) first: Option<FirstKey>,
    count: usize,
}

/// The first key, range or topic of a call.
#[derive(Debug)]
pub(super) struct FirstKey {
    pub(super) key: Prefix,
    pub(super) range_end: Option<Prefix>,
    /// True if `key` is the name of a topic.
    is_topic: bool,
}

impl Keys {
    /// Returns the number of keys, ranges and topics.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Returns the start of the first key. A topic has the key of its permissions.
    pub(crate) fn first_key(&self) -> Option<Cow<'_, [u8]>> {
        let first = self.first.as_ref()?;
        let key = first.key.bytes();

        if first.is_topic {
            return Some([TOPIC_PREFIX.as_bytes(), key, b"/"].concat().into());
        }
        Some(key.into())
    }

    /// Adds a key, or a range if `range_end` is not empty.
    pub(crate) fn add(&mut self, key: &[u8], range_end: &[u8]) {
        self.count += 1;
        if self.first.is_some() {
            return;
        }

        let range_end = if range_end.is_empty() { None } else { Some(Prefix::of(range_end)) };
        self.first = Some(FirstKey { key: Prefix::of(key), range_end, is_topic: false });
    }

    pub(crate) fn add_topic(&mut self, topic: &str) {
        self.count += 1;

        let key = Prefix::of(topic.as_bytes());
        self.first.get_or_insert(FirstKey { key, range_end: None, is_topic: true });
    }

    /// Adds the keys of a transaction, and then its topics.
    pub(crate) fn add_transact(&mut self, request: &TransactRequest) {
        if let Some(txn) = &request.txn {
            self.add_txn(txn);
        }
        request.acks.iter().for_each(|ack| self.add_topic(&ack.topic));
        request.appends.iter().for_each(|append| self.add_topic(&append.topic));
    }

    /// Adds the keys of a transaction's operations, and then those of its comparisons.
    pub(crate) fn add_txn(&mut self, txn: &TxnRequest) {
        use request_op::Request::{
            RequestDeleteRange, RequestExpiringPut, RequestIncrement, RequestPut, RequestRange,
            RequestTxn,
        };

        for operation in txn.success.iter().chain(&txn.failure) {
            match &operation.request {
                Some(RequestRange(range)) => self.add(&range.key, &range.range_end),
                Some(RequestDeleteRange(range)) => self.add(&range.key, &range.range_end),
                Some(RequestPut(put)) => self.add(&put.key, &[]),
                Some(RequestExpiringPut(put)) => self.add(&put.key, &[]),
                Some(RequestIncrement(increment)) => self.add(&increment.key, &[]),
                Some(RequestTxn(inner)) => self.add_txn(inner),
                None => {}
            }
        }

        for compare in &txn.compare {
            self.add(&compare.key, &compare.range_end);
        }
    }
}

/// A copy of the first bytes of a client's input.
#[derive(Debug)]
pub(super) struct Prefix {
    buffer: [u8; PREFIX_BYTES],
    /// The length of the whole input.
    length: usize,
}

impl Prefix {
    pub(super) fn of(input: &[u8]) -> Self {
        let kept = input.len().min(PREFIX_BYTES);
        let mut buffer = [0; PREFIX_BYTES];
        buffer[..kept].copy_from_slice(&input[..kept]);

        Self { buffer, length: input.len() }
    }

    fn bytes(&self) -> &[u8] {
        &self.buffer[..self.length.min(PREFIX_BYTES)]
    }
}

impl fmt::Display for Prefix {
    /// Escapes even spaces, so that a client can forge neither a line nor a field.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = self.bytes().escape_ascii().to_string();
        let ellipsis = if self.length > PREFIX_BYTES { "..." } else { "" };
        write!(f, "{}{ellipsis}", text.replace(' ', r"\x20"))
    }
}
