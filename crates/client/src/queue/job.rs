//! The job that a worker passes to its handler.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::txn::{QueueTxn, QueueTxnResponse};
use crate::client::Client;
use crate::error::Error;
use crate::message::Message;

/// The reason why a job has failed. The operator `?` converts any error to it.
pub type JobError = Box<dyn std::error::Error + Send + Sync>;

/// One delivery of a message, which a [`Worker`](crate::Worker) passes to its handler.
#[derive(Debug)]
pub struct Job {
    pub(super) client: Client,
    pub(super) topic: String,
    pub(super) message: Message,
    /// The outcome that overrides the handler's result. The worker reads it afterwards.
    pub(super) outcome: Arc<OnceLock<Outcome>>,
}

/// The end of a job, which determines the worker's reply to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Succeeded,
    /// A transaction has already acknowledged the job.
    Acknowledged,
    Failed,
    Unprocessed,
}

impl Job {
    /// Returns the payload.
    pub fn body(&self) -> &Bytes {
        &self.message.body
    }

    /// Returns the whole message, with its id and its number of deliveries.
    pub fn message(&self) -> &Message {
        &self.message
    }

    /// Returns the worker's client.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Runs a transaction that also acknowledges this job. For each message, at most one such
    /// transaction succeeds, however often the message is delivered.
    ///
    /// If a condition is false, the job is not acknowledged yet. The handler may then try again, or
    /// fail. If it returns `Ok`, the worker acknowledges the job as usual.
    ///
    /// ```no_run
    /// use quorate_client::{Job, JobError, Operation, PutOptions, QueueTxn, Txn};
    ///
    /// async fn measure(job: Job) -> Result<(), JobError> {
    ///     let key = format!("sizes/{}", job.message().id);
    ///     let put = Operation::put(key.clone(), job.body().len().to_string(), PutOptions::new());
    ///
    ///     job.transact(QueueTxn::new(Txn::new().and_then([put])).append("reports", [key])).await?;
    ///     Ok(())
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// As for [`Client::transact`]. It is always safe to return the error from the handler.
    pub async fn transact(&self, txn: impl Into<QueueTxn>) -> Result<QueueTxnResponse, Error> {
        let txn: QueueTxn = txn.into();
        let txn = txn.ack(self.topic.clone(), [self.message.delivery]);

        let response = self.client.transact(txn).await?;
        if response.txn.succeeded {
            self.outcome.get_or_init(|| Outcome::Acknowledged);
        }
        Ok(response)
    }

    /// Declares that the work has not begun. Once the handler returns, the message regains its
    /// position, and this delivery does not count.
    ///
    /// Also stop the worker, because it would take the message again at once.
    pub fn release(self) {
        self.outcome.get_or_init(|| Outcome::Unprocessed);
    }
}
