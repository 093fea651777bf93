//! The requests of etcd's KV service.

use bytes::Bytes;
use quorate_proto::etcdserverpb::RangeRequest;
use tonic::{Response, Status};

use crate::channel::{Channel, kv};
use crate::client::Client;
use crate::error::Error;
use crate::message::{
    CompactionResponse, DeleteRangeResponse, PutResponse, RangeResponse, TxnResponse,
};
use crate::request::txn::Txn;
use crate::request::{CompactOptions, DeleteOptions, MAX_STALENESS, Put, PutOptions, RangeOptions};

impl Client {
    /// Reads `key`, or the range of keys that starts at `key` if `options` selects one.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn get(
        &self,
        key: impl Into<Bytes>,
        options: RangeOptions,
    ) -> Result<RangeResponse, Error> {
        let staleness = options.staleness();
        let request = options.into_request(key.into());
        let read = |channel| {
            let mut request = tonic::Request::new(request.clone());
            if let Some(staleness) = &staleness {
                request.metadata_mut().insert(MAX_STALENESS, staleness.clone());
            }
            async move { kv(channel).range(request).await }
        };

        self.pool.read(read).await
    }

    /// Sets a key.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), the key may have been
    /// set.
    pub async fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        options: PutOptions,
    ) -> Result<PutResponse, Error> {
        let request = match options.into_request(key.into(), value.into()) {
            Put::Plain(request) => request,
            // The box keeps the future of every other put small.
            Put::Expiring(request) => return Box::pin(self.put_expiring(request)).await,
        };

        let call = |channel| async { kv(channel).put(request.clone()).await };
        self.pool.write(call).await
    }

    /// Deletes `key`, or the range of keys that starts at `key` if `options` selects one.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), the keys may have
    /// been deleted.
    pub async fn delete(
        &self,
        key: impl Into<Bytes>,
        options: DeleteOptions,
    ) -> Result<DeleteRangeResponse, Error> {
        let request = options.into_request(key.into());
        let call = |channel| async { kv(channel).delete_range(request.clone()).await };
        self.pool.write(call).await
    }

    /// Runs several operations atomically. A read-only transaction is retried like a read.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), the transaction was
    /// applied either completely or not at all.
    pub async fn txn(&self, txn: Txn) -> Result<TxnResponse, Error> {
        self.send_txn(txn.into_request()).await
    }

    /// Discards the history before a revision.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), the history may have
    /// been discarded.
    pub async fn compact(
        &self,
        revision: i64,
        options: CompactOptions,
    ) -> Result<CompactionResponse, Error> {
        let request = options.into_request(revision);
        let call = |channel| async { kv(channel).compact(request).await };
        self.pool.write(call).await
    }
}

/// Counts a key with a linearizable read, which succeeds only at a member that is up to date.
pub(crate) async fn count(channel: Channel, key: Bytes) -> Result<Response<RangeResponse>, Status> {
    kv(channel).range(RangeRequest { key, count_only: true, ..RangeRequest::default() }).await
}
