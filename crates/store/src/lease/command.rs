//! The command that creates a lease with a generated id.

use prost::Message;
use quorate_proto::etcdserverpb::TxnRequest;
use quorate_proto::etcdserverpb::request_op::Request;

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

/// Returns positive ids in the order of preference. The first one that is free is used.
pub(crate) fn ids(random: u64) -> impl Iterator<Item = i64> {
    let first = (random.cast_signed() & i64::MAX).max(1);
    (first..=i64::MAX).chain(1..first)
}

/// Sets the lease of the puts in the `success` list of a transaction.
pub fn set_lease(txn: &mut TxnRequest, lease: i64) {
    for op in &mut txn.success {
        if let Some(Request::RequestPut(put)) = &mut op.request {
            put.lease = lease;
        }
    }
}
