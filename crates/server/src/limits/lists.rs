//! The decoding of requests with lists, whose elements may need 64 times their encoded size.
//!
//! The elements are counted before the request is decoded. A request with too many is rejected, and
//! the memory for the others is charged to the budget.

use bytes::Bytes;
use prost::DecodeError;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use quorate_proto::etcdserverpb::RequestOp;
use quorate_queue::check::MESSAGES_MAX;
use quorate_store::check::{Limits, TXN_DEPTH_MAX};
use tonic::Status;

use crate::common::Error;

/// The number of comparisons and operations that nested transactions may have in total. Every
/// member decodes them at once. Only operations below 24 bytes reach it in a request of 1.5 MiB.
const NESTED_OPS_MAX: usize = 1 << 16;

/// A type of request with lists.
#[derive(Clone, Copy)]
pub(crate) enum Lists {
    Txn(Limits),
    Append,
    Ack,
}

impl Lists {
    /// Returns the memory for the decoded elements, or the error for too many of them.
    pub(crate) fn decoded_bytes(self, message: &[u8]) -> Result<usize, Status> {
        let of_queue = |count, size, too_many| match count <= MESSAGES_MAX {
            true => Ok(count * size),
            false => Err(Error::Queue(too_many).into()),
        };
        match self {
            Self::Txn(limits) => {
                let count = count_txn(message, 1)?;
                // The configured limit applies to the longest of three lists.
                if limits.txn_ops_max < count.div_ceil(3) && NESTED_OPS_MAX < count {
                    return Err(Error::Store(quorate_store::Error::TooManyOps).into());
                }
                Ok(count * size_of::<RequestOp>())
            }
            Self::Append => {
                let count = sum(message, |number, _| Ok(usize::from(number == 2)))?;
                of_queue(count, size_of::<Bytes>(), quorate_queue::Error::TooManyMessages)
            }
            Self::Ack => {
                let varints = |value: &[u8]| value.iter().filter(|byte| **byte < 0x80).count();
                let count =
                    sum(message, |number, value| Ok(if number == 2 { varints(value) } else { 0 }))?;
                of_queue(count, size_of::<u64>(), quorate_queue::Error::AckCount)
            }
        }
    }
}

/// Counts the comparisons and operations of an encoded transaction, including nested ones.
fn count_txn(txn: &[u8], depth: usize) -> Result<usize, Status> {
    const COMPARE: u32 = 1;
    const SUCCESS: u32 = 2;
    const FAILURE: u32 = 3;
    const REQUEST_TXN: u32 = 4;
    if TXN_DEPTH_MAX < depth {
        return Err(Error::Store(quorate_store::Error::TooDeep).into());
    }
    let nested = |number, value: &[u8]| match number {
        REQUEST_TXN => count_txn(value, depth + 1),
        _ => Ok(0),
    };
    sum(txn, |number, value| match number {
        COMPARE => Ok(1),
        SUCCESS | FAILURE => Ok(1 + sum(value, nested)?),
        _ => Ok(0),
    })
}

/// Sums `count` over the fields of a message. A malformed message must fail here, because prost
/// notices that a field overruns its parent only after it has decoded that field.
fn sum(
    mut message: &[u8],
    count: impl Fn(u32, &[u8]) -> Result<usize, Status>,
) -> Result<usize, Status> {
    let mut total = 0;
    while !message.is_empty() {
        let (number, value) =
            next_field(&mut message).map_err(|error| Status::internal(error.to_string()))?;
        total += count(number, value)?;
    }
    Ok(total)
}

fn next_field<'m>(message: &mut &'m [u8]) -> Result<(u32, &'m [u8]), DecodeError> {
    let (number, wire_type) = decode_key(message)?;
    let start = *message;
    skip_field(wire_type, number, message, DecodeContext::default())?;
    let mut value = &start[..start.len() - message.len()];
    if wire_type == WireType::LengthDelimited {
        decode_varint(&mut value)?;
    }
    Ok((number, value))
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use quorate_proto::etcdserverpb::request_op::Request::RequestTxn;
    use quorate_proto::etcdserverpb::{Compare, TxnRequest};
    use quorate_proto::v1::{AckRequest, AppendRequest};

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
                accepts(
                    Lists::Txn(Limits { txn_ops_max }),
                    &TxnRequest { failure, ..Default::default() },
                )
            });
            assert_eq!(accepted, [true, false]);
        }
        for (count, is_valid) in [(MESSAGES_MAX, true), (MESSAGES_MAX + 1, false)] {
            let append = AppendRequest { topic: "t".into(), messages: vec!["m".into(); count] };
            let ack = AckRequest { topic: "t".into(), deliveries: vec![u64::MAX; count] };
            assert_eq!([accepts(Lists::Append, &append), accepts(Lists::Ack, &ack)], [is_valid; 2]);
        }
    }

    #[test]
    fn a_transaction_that_overruns_its_operation_is_rejected() {
        assert_eq!(count_txn(b"\x12\x04\x22\x02\x12\x00", 1).unwrap(), 2);
        assert!(count_txn(b"\x12\x02\x22\x02\x12\x00", 1).is_err());
    }
}
