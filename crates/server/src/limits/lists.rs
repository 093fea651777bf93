//! The decoding of requests with lists, whose elements may need 64 times their encoded size.
//!
//! The elements are counted before the request is decoded. A request with too many is rejected, and
//! the memory for the others is charged to the budget.

use bytes::Bytes;
use prost::DecodeError;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use quorate_proto::etcdserverpb::RequestOp;
use quorate_proto::v1::{AckRequest, AppendRequest};
use quorate_queue::check::{MESSAGES_MAX, TOPIC_OPS_MAX};
use quorate_store::check::{Limits, TXN_DEPTH_MAX};
use tonic::Status;

use crate::common::Error;

/// The number of fields in a `PutRequest`.
const PUT_FIELDS: usize = 6;

/// The number of fields in each message of a flat transaction. A `RangeRequest` has 13.
const FLAT_FIELDS_MAX: usize = 16;

/// The number of comparisons and operations that nested transactions may have in total. Every
/// member decodes them at once. Only operations below 24 bytes reach it in a request of 1.5 MiB.
const NESTED_OPS_MAX: usize = 1 << 16;

/// The number of lists in a transaction: the comparisons, and the operations of both branches.
const TXN_LISTS: usize = 3;

// The numbers of the fields in `TxnRequest`.
const COMPARE: u32 = 1;
const SUCCESS: u32 = 2;
const FAILURE: u32 = 3;

/// The number of the field in `RequestOp` that holds a nested transaction.
const REQUEST_TXN: u32 = 4;

/// The number of the list in `AppendRequest`.
const MESSAGES: u32 = 2;

/// The number of the list in `AckRequest`, `AckAndTakeRequest`, `ExtendRequest` and `NackRequest`.
const DELIVERIES: u32 = 2;

// The numbers of the lists of IDs in `RedriveRequest` and `PurgeRequest`.
const REDRIVE_IDS: u32 = 3;
const PURGE_IDS: u32 = 4;

// The numbers of the fields in `TransactRequest`.
const TXN: u32 = 1;
const ACKS: u32 = 2;
const APPENDS: u32 = 3;

/// The bit that is set in all bytes of a varint but the last.
const VARINT_CONTINUES: u8 = 0x80;

/// A type of request with lists.
#[derive(Clone, Copy)]
pub(crate) enum Lists {
    Txn(Limits),
    Append,
    /// Any request with a list of deliveries.
    Ack,
    Redrive,
    Purge,
    Transact(Limits),
}

impl Lists {
    /// Returns the memory for the decoded elements, in bytes. Fails if `message` is malformed, or
    /// has too many elements.
    pub(crate) fn decoded_bytes(self, message: &[u8]) -> Result<usize, Status> {
        match self {
            Self::Txn(limits) => txn_bytes(count_txn(message, 1)?, limits),
            Self::Append => append_bytes(count_messages(message)?),
            Self::Ack => ack_bytes(count_deliveries(message)?),
            Self::Redrive => ids_bytes(message, REDRIVE_IDS),
            Self::Purge => ids_bytes(message, PURGE_IDS),
            Self::Transact(limits) => transact_bytes(message, limits),
        }
    }
}

/// Returns true if `message` is well-formed, and has at most `count` fields at its first level.
fn has_fields_at_most(mut message: &[u8], count: usize) -> bool {
    for _ in 0..count {
        if message.is_empty() {
            break;
        }

        // Skipping a group would visit all of its fields.
        let is_group = matches!(decode_key(&mut { message }), Ok((_, WireType::StartGroup)));
        if is_group || next_field(&mut message).is_err() {
            return false;
        }
    }
    message.is_empty()
}

/// Returns whether a put repeats no field, however large its value is.
pub(crate) fn is_flat_put(put: &[u8]) -> bool {
    has_fields_at_most(put, PUT_FIELDS)
}

/// Returns whether a transaction has only a few comparisons and operations, and nests none. Those
/// of Kubernetes and Vault are flat, however large their values are.
pub(crate) fn is_flat_txn(txn: &[u8]) -> bool {
    let is_flat_request = |request: Field<'_>| {
        request.number != REQUEST_TXN && has_fields_at_most(request.value, FLAT_FIELDS_MAX)
    };
    let is_flat_part = |part: Field<'_>| match part.number {
        SUCCESS | FAILURE => {
            has_fields_at_most(part.value, 1) && all_fields(part.value, is_flat_request)
        }
        _ => has_fields_at_most(part.value, FLAT_FIELDS_MAX),
    };

    has_fields_at_most(txn, FLAT_FIELDS_MAX) && all_fields(txn, is_flat_part)
}

/// Returns whether a message is well-formed, and each of its fields satisfies `predicate`.
fn all_fields(message: &[u8], predicate: impl Fn(Field<'_>) -> bool) -> bool {
    let failures = sum_fields(message, |field| Ok(usize::from(!predicate(field))));
    failures.is_ok_and(|failures| failures == 0)
}

/// Returns the memory for all lists of a `TransactRequest`.
fn transact_bytes(message: &[u8], limits: Limits) -> Result<usize, Status> {
    let acks = sum_in(message, ACKS, |_| Ok(1))?;
    let appends = sum_in(message, APPENDS, |_| Ok(1))?;
    if acks.max(appends) > TOPIC_OPS_MAX {
        return Err(Error::Queue(quorate_queue::Error::TooManyTopicOps).into());
    }
    let of_requests = acks * size_of::<AckRequest>() + appends * size_of::<AppendRequest>();

    // The transaction may occur several times, and prost then merges its lists.
    let of_keys = txn_bytes(sum_in(message, TXN, |txn| count_txn(txn, 1))?, limits)?;
    let of_deliveries = ack_bytes(sum_in(message, ACKS, count_deliveries)?)?;
    let of_messages = append_bytes(sum_in(message, APPENDS, count_messages)?)?;
    Ok(of_requests + of_keys + of_deliveries + of_messages)
}

/// Returns the memory for `count` comparisons and operations.
fn txn_bytes(count: usize, limits: Limits) -> Result<usize, Status> {
    // The configured limit applies to the longest list, which has at least the average length.
    let exceeds_configured_limit = count.div_ceil(TXN_LISTS) > limits.txn_ops_max;
    if exceeds_configured_limit && count > NESTED_OPS_MAX {
        return Err(Error::Store(quorate_store::Error::TooManyOps).into());
    }
    Ok(count * size_of::<RequestOp>())
}

/// Returns the memory for a list of `count` messages.
fn append_bytes(count: usize) -> Result<usize, Status> {
    if count > MESSAGES_MAX {
        return Err(Error::Queue(quorate_queue::Error::TooManyMessages).into());
    }
    Ok(count * size_of::<Bytes>())
}

/// Returns the memory for `count` delivery numbers.
fn ack_bytes(count: usize) -> Result<usize, Status> {
    if count > MESSAGES_MAX {
        return Err(Error::Queue(quorate_queue::Error::AckCount).into());
    }
    Ok(count * size_of::<u64>())
}

/// Returns the memory for the list of message IDs in the field with this `number`.
fn ids_bytes(message: &[u8], number: u32) -> Result<usize, Status> {
    let count = sum_in(message, number, |ids| Ok(count_varints(ids)))?;
    if count > MESSAGES_MAX {
        return Err(Error::Queue(quorate_queue::Error::TooManyIds).into());
    }
    Ok(count * size_of::<u64>())
}

fn count_messages(append: &[u8]) -> Result<usize, Status> {
    sum_in(append, MESSAGES, |_| Ok(1))
}

fn count_deliveries(ack: &[u8]) -> Result<usize, Status> {
    // The list may be packed, so one field can hold many numbers.
    sum_in(ack, DELIVERIES, |numbers| Ok(count_varints(numbers)))
}

fn count_varints(bytes: &[u8]) -> usize {
    bytes.iter().filter(|&&byte| byte & VARINT_CONTINUES == 0).count()
}

/// Counts the comparisons and operations of an encoded transaction, including nested ones. The
/// outermost transaction has the `depth` 1.
fn count_txn(txn: &[u8], depth: usize) -> Result<usize, Status> {
    if depth > TXN_DEPTH_MAX {
        return Err(Error::Store(quorate_store::Error::TooDeep).into());
    }

    sum_fields(txn, |field| match field.number {
        COMPARE => Ok(1),
        SUCCESS | FAILURE => Ok(1 + count_nested(field.value, depth)?),
        _ => Ok(0),
    })
}

/// Counts the comparisons and operations within one operation of a transaction at `depth`.
fn count_nested(operation: &[u8], depth: usize) -> Result<usize, Status> {
    sum_in(operation, REQUEST_TXN, |txn| count_txn(txn, depth + 1))
}

/// Sums `count` over the values of the fields with one number.
fn sum_in(
    message: &[u8],
    number: u32,
    count: impl Fn(&[u8]) -> Result<usize, Status>,
) -> Result<usize, Status> {
    sum_fields(message, |field| if field.number == number { count(field.value) } else { Ok(0) })
}

/// Sums `count` over the fields of a message. A malformed message must fail here, because prost
/// notices that a field overruns its parent only after it has decoded that field.
fn sum_fields(
    mut message: &[u8],
    count: impl Fn(Field<'_>) -> Result<usize, Status>,
) -> Result<usize, Status> {
    let mut total = 0;
    while !message.is_empty() {
        let field =
            next_field(&mut message).map_err(|error| Status::internal(error.to_string()))?;
        total += count(field)?;
    }
    Ok(total)
}

/// A field of an encoded message.
struct Field<'m> {
    number: u32,
    /// The encoded value, without a key or a length.
    value: &'m [u8],
}

/// Reads the first field of `message`, and advances past it.
fn next_field<'m>(message: &mut &'m [u8]) -> Result<Field<'m>, DecodeError> {
    let (number, wire_type) = decode_key(message)?;

    // The value consists of the bytes that prost skips.
    let start = *message;
    skip_field(wire_type, number, message, DecodeContext::default())?;
    let mut value = &start[..start.len() - message.len()];

    // These bytes may begin with a length, which is not part of the value.
    if wire_type == WireType::LengthDelimited {
        decode_varint(&mut value)?;
    }
    Ok(Field { number, value })
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use quorate_proto::etcdserverpb::request_op::Request::RequestTxn;
    use quorate_proto::etcdserverpb::{Compare, TxnRequest};
    use quorate_proto::v1::{PurgeRequest, RedriveRequest, TransactRequest};

    use super::*;

    fn accepts(lists: Lists, request: &impl Message) -> bool {
        lists.decoded_bytes(&request.encode_to_vec()).is_ok()
    }

    #[test]
    fn the_longest_valid_lists_are_the_limit() {
        for (txn_ops_max, most) in [(128, NESTED_OPS_MAX), (30_000, 90_000)] {
            let accepted = [most, most + 1].map(|count| {
                let inner = TxnRequest {
                    compare: vec![Compare::default(); count - 1],
                    ..Default::default()
                };
                let failure = vec![RequestOp { request: Some(RequestTxn(inner)) }];
                let outer = TxnRequest { failure, ..Default::default() };
                accepts(Lists::Txn(Limits { txn_ops_max }), &outer)
            });
            assert_eq!(accepted, [true, false]);
        }

        for (count, is_valid) in [(MESSAGES_MAX, true), (MESSAGES_MAX + 1, false)] {
            let append = AppendRequest { messages: vec!["m".into(); count], ..Default::default() };
            let ack = AckRequest { topic: "t".into(), deliveries: vec![u64::MAX; count] };
            assert_eq!(accepts(Lists::Append, &append), is_valid);
            assert_eq!(accepts(Lists::Ack, &ack), is_valid);

            let redrive = RedriveRequest { ids: vec![1; count], ..Default::default() };
            let purge = PurgeRequest { ids: vec![1; count], ..Default::default() };
            assert_eq!(accepts(Lists::Redrive, &redrive), is_valid);
            assert_eq!(accepts(Lists::Purge, &purge), is_valid);
        }
    }

    #[test]
    fn the_lists_of_a_transaction_with_topics_count_together() {
        let of_acks = |count, length| {
            let ack = AckRequest { deliveries: vec![7; length], ..Default::default() };
            TransactRequest { acks: vec![ack; count], ..Default::default() }
        };
        let of_appends = |count, length| {
            let append = AppendRequest { messages: vec!["m".into(); length], ..Default::default() };
            TransactRequest { appends: vec![append; count], ..Default::default() }
        };

        let lists = Lists::Transact(Limits::default());
        for (count, length, is_valid) in [
            (TOPIC_OPS_MAX, 0, true),
            (TOPIC_OPS_MAX + 1, 0, false),
            (2, MESSAGES_MAX / 2, true),
            (2, MESSAGES_MAX / 2 + 1, false),
        ] {
            assert_eq!(accepts(lists, &of_acks(count, length)), is_valid);
            assert_eq!(accepts(lists, &of_appends(count, length)), is_valid);
        }
    }

    #[test]
    fn a_repeated_transaction_counts_each_time() {
        let compare = vec![Compare::default(); NESTED_OPS_MAX / 2];
        let txn = Some(TxnRequest { compare, ..Default::default() });
        let half = TransactRequest { txn, ..Default::default() }.encode_to_vec();

        let lists = Lists::Transact(Limits::default());
        let bytes = [2, 3].map(|count| lists.decoded_bytes(&half.repeat(count)).ok());
        assert_eq!(bytes, [Some(NESTED_OPS_MAX * size_of::<RequestOp>()), None]);
    }

    #[test]
    fn a_transaction_that_overruns_its_operation_is_rejected() {
        assert_eq!(count_txn(b"\x12\x04\x22\x02\x12\x00", 1).unwrap(), 2);
        assert!(count_txn(b"\x12\x02\x22\x02\x12\x00", 1).is_err());
    }
}
