//! The command that creates a lease with a generated id.

use prost::Message;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{TxnRequest, TxnResponse};

/// A lease whose id the client leaves to the server.
#[derive(Clone, PartialEq, Message)]
pub struct NewLease {
    /// The positive time to live, in seconds.
    #[prost(int64, tag = "1")]
    pub ttl: i64,
    /// A transaction whose puts use the lease if its comparisons succeed. Such a lease exists only
    /// while it has keys.
    #[prost(message, optional, tag = "2")]
    pub txn: Option<TxnRequest>,
    /// The random bits of the id. Each attempt of a request has its own, so they end the encoding
    /// ([`repeated_part`](crate::repeated_part)).
    #[prost(fixed64, required, tag = "3")]
    pub random: u64,
}

impl NewLease {
    /// Returns positive ids in the order of preference. The first one that is free is used.
    pub(crate) fn ids(&self) -> impl Iterator<Item = i64> + use<> {
        let first = (self.random.cast_signed() & i64::MAX).max(1);
        (first..=i64::MAX).chain(1..first)
    }
}

/// The result of a [`NewLease`] with a transaction.
#[derive(Clone, PartialEq, Message)]
pub struct LeasedTxnResponse {
    /// The id of the lease, or 0 if the transaction wrote no key.
    #[prost(sfixed64, tag = "1")]
    pub lease: i64,
    /// The result of the transaction.
    #[prost(message, required, tag = "2")]
    pub txn: TxnResponse,
}

/// Sets the lease of the puts in the `success` list of a transaction.
pub fn set_lease(txn: &mut TxnRequest, lease: i64) {
    for op in &mut txn.success {
        if let Some(Request::RequestPut(put)) = &mut op.request {
            put.lease = lease;
        }
    }
}
