//! The requests that end or extend deliveries.

use std::time::Duration;

use quorate_proto::v1::{AckRequest, ExtendRequest, NackRequest};

use super::options::{NackOptions, millis};
use crate::channel::queue;
use crate::client::Client;
use crate::error::Error;
use crate::records::Record;

/// The number of deliveries that the cluster accepts in one request.
pub(super) const DELIVERIES_MAX: usize = 10_000;

impl Client {
    /// Acknowledges messages by their [`delivery`](crate::message::Message::delivery) numbers. An
    /// expired delivery is valid too, even if another worker has the message by now.
    ///
    /// Returns the deliveries that acknowledged nothing, because they were nacked, or because
    /// their messages were redriven or are gone.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), it is safe to repeat
    /// the call.
    pub async fn ack(
        &self,
        topic: impl Into<String>,
        deliveries: impl IntoIterator<Item = u64>,
    ) -> Result<Vec<u64>, Error> {
        let request = AckRequest { topic: topic.into(), deliveries: Vec::from_iter(deliveries) };
        let call = |channel| async { queue(channel).ack(request.clone()).await };
        let unknown = self.pool.write(call).await?.unknown;

        self.records.advance(&request.deliveries, || Record::Acknowledged);
        Ok(unknown)
    }

    /// Extends the visibility timeout of deliveries to `ack_within` from now. Returns those that
    /// have ended, or are not the newest deliveries of their messages.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), it is safe to repeat
    /// the call.
    pub async fn extend(
        &self,
        topic: impl Into<String>,
        deliveries: impl IntoIterator<Item = u64>,
        ack_within: Duration,
    ) -> Result<Vec<u64>, Error> {
        let request = ExtendRequest {
            topic: topic.into(),
            deliveries: Vec::from_iter(deliveries),
            ack_within_ms: millis(ack_within),
            is_exclusive: false,
        };
        let call = |channel| async { queue(channel).extend(request.clone()).await };
        Ok(self.pool.write(call).await?.unknown)
    }

    /// Sends a worker's extension. In a session, a retry would receive the saved reply, which
    /// neither restarts the time nor shows that the deliveries are still valid.
    pub(super) async fn extend_afresh(
        &self,
        request: &ExtendRequest,
        attempt_timeout: Option<Duration>,
    ) -> Result<Vec<u64>, Error> {
        let call = |channel| async { queue(channel).extend(request.clone()).await };
        Ok(self.pool.write_idempotent(attempt_timeout, call).await?.unknown)
    }

    /// Reports that deliveries have failed. Their messages wait again behind all others, unless
    /// the failure is permanent. Returns the numbers that were not valid, like [`Self::extend`].
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), it is safe to repeat
    /// the call.
    pub async fn nack(
        &self,
        topic: impl Into<String>,
        deliveries: impl IntoIterator<Item = u64>,
        options: NackOptions,
    ) -> Result<Vec<u64>, Error> {
        self.send_nack(options.into_request(topic.into(), Vec::from_iter(deliveries))).await
    }

    /// Releases deliveries whose work has not begun. Each message keeps its position, and
    /// uses up no delivery. Returns the invalid numbers, like [`Self::extend`].
    ///
    /// # Errors
    ///
    /// As for [`Self::nack`].
    pub async fn release(
        &self,
        topic: impl Into<String>,
        deliveries: impl IntoIterator<Item = u64>,
    ) -> Result<Vec<u64>, Error> {
        let request = NackRequest {
            topic: topic.into(),
            deliveries: Vec::from_iter(deliveries),
            is_unprocessed: true,
            ..NackRequest::default()
        };
        self.send_nack(request).await
    }

    pub(super) async fn send_nack(&self, request: NackRequest) -> Result<Vec<u64>, Error> {
        let call = |channel| async { queue(channel).nack(request.clone()).await };
        Ok(self.pool.write(call).await?.unknown)
    }
}
