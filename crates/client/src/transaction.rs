//! The choice of the method that carries a transaction.
//!
//! **Invariant:** a counter or a time to live travels only in `Transaction.Run`. etcd and older
//! members refuse that method, whereas their own methods would ignore parts of the transaction.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;

use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{ExpiringPut, PutResponse, RequestOp, TxnRequest, TxnResponse};
use quorate_proto::v1::transaction_client::TransactionClient;
use quorate_proto::v1::{TransactRequest, TransactResponse};
use tonic::Code;

use crate::channel::{RESPONSE_BYTES_MAX, kv, queue};
use crate::lease::LeaseOptions;
use crate::request::txn::is_read_only;
use crate::{Client, Error};

/// The error for counters in an older cluster, whose own text would name only the unknown method.
const NEEDS_0_6: &str = "quorate: counters in a transaction need quorate's cluster version 0.6, so \
                         nothing was changed; upgrade all members, and then finalize the upgrade";

impl Client {
    /// Returns whether transactions can have counters, which needs the cluster version 0.6.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    #[doc(hidden)]
    pub async fn has_txn_extensions(&self) -> Result<bool, Error> {
        Ok(self.refusal_of_extensions().await?.is_none())
    }

    /// Returns the error with which the cluster refuses `Transaction.Run`, if it does.
    ///
    /// This asks with a read. If a write's first attempt had an unknown outcome, no later refusal
    /// would prove that nothing has changed.
    async fn refusal_of_extensions(&self) -> Result<Option<Error>, Error> {
        if self.has_extensions.load(Relaxed) {
            return Ok(None);
        }

        match self.run_extended(TransactRequest::default()).await {
            Ok(_) => {
                self.has_extensions.store(true, Relaxed);
                Ok(None)
            }
            Err(Error::Rejected {
                endpoint,
                code: code @ (Code::Unimplemented | Code::FailedPrecondition),
                cause,
                ..
            }) => Ok(Some(Error::Rejected { endpoint, code, message: NEEDS_0_6.into(), cause })),
            Err(error) => Err(error),
        }
    }

    /// Sends a put with a time to live.
    pub(crate) async fn put_expiring(&self, put: ExpiringPut) -> Result<PutResponse, Error> {
        let operation = RequestOp { request: Some(Request::RequestExpiringPut(put)) };
        let txn = TxnRequest { success: vec![operation], ..TxnRequest::default() };
        let TxnResponse { header, mut responses, .. } = self.send_txn(txn).await?;

        let prev_kv = responses.pop().and_then(|operation| {
            let Response::ResponsePut(put) = operation.response? else { return None };
            put.prev_kv
        });
        Ok(PutResponse { header, prev_kv })
    }

    /// Sends a transaction over keys.
    pub(crate) async fn send_txn(&self, mut txn: TxnRequest) -> Result<TxnResponse, Error> {
        // The box keeps the future of every other transaction small.
        if txn.has_extensions() && !Box::pin(self.try_lower(&mut txn)).await? {
            let request = TransactRequest { txn: Some(txn), ..TransactRequest::default() };
            return Ok(Box::pin(self.run_extended(request)).await?.txn.unwrap_or_default());
        }

        let call = |channel| async { kv(channel).txn(txn.clone()).await };
        if is_read_only(&txn) { self.pool.read(call).await } else { self.pool.write(call).await }
    }

    /// Sends a transaction over keys and topics.
    pub(crate) async fn send_transact(
        &self,
        mut request: TransactRequest,
    ) -> Result<TransactResponse, Error> {
        if let Some(txn) = request.txn.as_mut().filter(|txn| txn.has_extensions())
            && !Box::pin(self.try_lower(txn)).await?
        {
            return Box::pin(self.run_extended(request)).await;
        }

        let call = |channel| async { queue(channel).transact(request.clone()).await };
        self.pool.write(call).await
    }

    async fn run_extended(&self, request: TransactRequest) -> Result<TransactResponse, Error> {
        let call = |channel| async {
            let client = TransactionClient::new(channel);
            client.max_decoding_message_size(RESPONSE_BYTES_MAX).run(request.clone()).await
        };

        let has_topics = !request.acks.is_empty() || !request.appends.is_empty();
        if !has_topics && request.txn.as_ref().is_none_or(is_read_only) {
            return self.pool.read(call).await;
        }
        self.pool.write(call).await
    }

    /// Replaces the times to live of a transaction with new leases, if the cluster needs that.
    /// Returns whether it has. Counters have no older form, so they fail instead.
    async fn try_lower(&self, txn: &mut TxnRequest) -> Result<bool, Error> {
        let Some(refusal) = self.refusal_of_extensions().await? else { return Ok(false) };
        if txn.has_counters() {
            return Err(refusal);
        }

        let mut ttls = BTreeSet::new();
        for_each_operation(txn, &mut |operation| {
            if let Request::RequestExpiringPut(put) = operation {
                ttls.insert(put.ttl);
            }
        });

        let mut leases = BTreeMap::new();
        for ttl in ttls {
            let lease = self.lease_grant(ttl, LeaseOptions::new().deadline()).await?;
            leases.insert(ttl, lease.id);
        }

        for_each_operation(txn, &mut |operation| {
            if let Request::RequestExpiringPut(put) = operation {
                *operation = Request::RequestPut(put.to_put(leases[&put.ttl]));
            }
        });
        Ok(true)
    }
}

/// Calls `visit` for the operations of all branches, including nested ones.
fn for_each_operation(txn: &mut TxnRequest, visit: &mut impl FnMut(&mut Request)) {
    let operations = txn.success.iter_mut().chain(&mut txn.failure);
    for operation in operations.filter_map(|operation| operation.request.as_mut()) {
        if let Request::RequestTxn(nested) = operation {
            for_each_operation(nested, visit);
        } else {
            visit(operation);
        }
    }
}
