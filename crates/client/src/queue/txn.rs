//! Transactions over keys and topics.

use quorate_proto::v1::{AckRequest, TransactRequest, TransactResponse};
use tonic::Code;

use super::options::Batch;
use crate::client::Client;
use crate::error::Error;
use crate::message::TxnResponse;
use crate::records::{Record, TxnFailure};
use crate::request::txn::Txn;

/// A [`Txn`] that also acknowledges deliveries and sends messages, if its conditions hold.
///
/// ```
/// use quorate_client::{Operation, PutOptions, QueueTxn, Txn};
///
/// # let delivery = 7;
/// let store = Txn::new().and_then([Operation::put("result", "42", PutOptions::new())]);
/// let finish = QueueTxn::new(store).ack("jobs", [delivery]).append("mails", ["it is done"]);
/// ```
#[derive(Clone, Debug, PartialEq)]
pub struct QueueTxn {
    request: TransactRequest,
}

/// The result of a [`QueueTxn`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct QueueTxnResponse {
    /// The result of the keys. Unless it has `succeeded`, nothing was acknowledged or sent.
    pub txn: TxnResponse,
    /// The id of the first message of each send.
    pub first_ids: Vec<u64>,
}

impl QueueTxn {
    /// Creates a transaction with the conditions and operations of `txn`, which may be empty.
    pub fn new(txn: Txn) -> Self {
        let txn = Some(txn.into_request());
        Self { request: TransactRequest { txn, ..TransactRequest::default() } }
    }

    /// Adds an acknowledgement. If a delivery is no longer valid, the whole transaction fails.
    #[must_use]
    pub fn ack(
        mut self,
        topic: impl Into<String>,
        deliveries: impl IntoIterator<Item = u64>,
    ) -> Self {
        let deliveries = Vec::from_iter(deliveries);
        self.request.acks.push(AckRequest { topic: topic.into(), deliveries });
        self
    }

    /// Adds messages to send. To delay them, pass a [`Batch`].
    #[must_use]
    pub fn append(mut self, topic: impl Into<String>, messages: impl Into<Batch>) -> Self {
        self.request.appends.push(messages.into().into_request(topic.into()));
        self
    }
}

impl From<Txn> for QueueTxn {
    fn from(txn: Txn) -> Self {
        Self::new(txn)
    }
}

impl Client {
    /// Changes keys, acknowledges deliveries and sends messages atomically.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If a delivery is no longer valid, nothing changes, and the kind is
    /// [`DeliveryLost`](crate::ErrorKind::DeliveryLost). If the
    /// [outcome is unknown](Error::is_outcome_unknown), the transaction was applied either
    /// completely or not at all.
    pub async fn transact(&self, txn: QueueTxn) -> Result<QueueTxnResponse, Error> {
        let acks = txn.request.acks.iter();
        let deliveries: Vec<u64> = acks.flat_map(|ack| &ack.deliveries).copied().collect();

        // This failure remains if a job's handler cancels the call.
        self.records.advance(&deliveries, || Record::TxnFailed(TxnFailure::pending()));
        let result = self.send_transact(txn.request).await.map(QueueTxnResponse::of);

        let record = || TxnFailure::of(&result).map_or(Record::Acknowledged, Record::TxnFailed);
        self.records.advance(&deliveries, record);
        result
    }
}

impl QueueTxnResponse {
    fn of(response: TransactResponse) -> Self {
        let first_ids = response.appends.iter().map(|append| append.first_id).collect();
        Self { txn: response.txn.unwrap_or_default(), first_ids }
    }
}

impl TxnFailure {
    /// Returns the failure in the result of a transaction, or `None` if it has succeeded.
    pub fn of(result: &Result<QueueTxnResponse, Error>) -> Option<Self> {
        match result {
            Ok(response) if response.txn.succeeded => None,
            Ok(_) => Some(Self::Rejected("a condition was false".to_owned())),
            Err(error @ Error::Rejected { code, .. }) if *code != Code::Unavailable => {
                Some(Self::Rejected(error.to_string()))
            }
            Err(error) => Some(Self::Unconfirmed(error.to_string())),
        }
    }
}
