//! The job that a worker passes to its handler.

use std::iter::successors;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::txn::{QueueTxn, QueueTxnResponse};
use crate::client::Client;
use crate::error::Error;
use crate::message::Message;

/// The reason why a job has failed. The operator `?` converts any error to it.
pub type JobError = Box<dyn std::error::Error + Send + Sync>;

/// The error of a job that no retry can help. Its message becomes a dead letter at once.
///
/// A handler returns it directly, or as the source of another error.
///
/// ```
/// use quorate_client::{Job, JobError, PermanentFailure};
///
/// async fn greet(job: Job) -> Result<(), JobError> {
///     let name = str::from_utf8(job.body()).map_err(PermanentFailure::new)?;
///     println!("Hello, {name}");
///     Ok(())
/// }
/// ```
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct PermanentFailure(JobError);

impl PermanentFailure {
    /// Wraps an error or a text.
    pub fn new(cause: impl Into<JobError>) -> Self {
        Self(cause.into())
    }
}

/// One delivery of a message, which a [`Worker`](crate::Worker) passes to its handler.
#[derive(Debug)]
pub struct Job {
    pub(super) client: Client,
    pub(super) topic: String,
    pub(super) message: Message,
    pub(super) record: Arc<Mutex<Record>>,
}

/// The effects of the handler's calls on its job. The worker reads them afterwards.
#[derive(Debug, Default)]
pub(super) struct Record {
    /// The outcome that overrides the handler's result.
    declared: Option<Outcome>,
    /// The reason why the last transaction has no result.
    txn_error: Option<String>,
}

/// The end of a job, which determines the worker's reply to the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Succeeded,
    /// A transaction has already acknowledged the job.
    Acknowledged,
    /// The job may be retried. The text describes its failure.
    Failed(String),
    FailedPermanently(String),
    Unprocessed,
    /// The worker has cancelled the handler through no fault of the job.
    Interrupted,
}

impl Job {
    /// Returns the payload.
    pub fn body(&self) -> &Bytes {
        &self.message.body
    }

    /// Returns the whole message, with its id, its number of deliveries and its last error.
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
    /// As for [`Client::transact`]. It is always safe to return the error from the handler. If
    /// the last transaction has failed or was cancelled, the job fails even if it returns `Ok`.
    pub async fn transact(&self, txn: impl Into<QueueTxn>) -> Result<QueueTxnResponse, Error> {
        let txn: QueueTxn = txn.into();
        let txn = txn.ack(self.topic.clone(), [self.message.delivery]);

        // This text remains if the handler cancels the call.
        self.record.lock().txn_error = Some("its outcome is unknown".to_owned());
        let result = self.client.transact(txn).await;

        let mut record = self.record.lock();
        record.txn_error = result.as_ref().err().map(Error::to_string);
        if result.as_ref().is_ok_and(|response| response.txn.succeeded) {
            record.declared = Some(Outcome::Acknowledged);
        }
        result
    }

    /// Declares that the work has not begun. Once the handler returns, the message regains its
    /// position, and this delivery does not count.
    ///
    /// Also stop the worker, because it would take the message again at once.
    pub fn release(self) {
        self.record.lock().declared.get_or_insert(Outcome::Unprocessed);
    }
}

impl Record {
    /// Returns the outcome of a job whose handler has ended with `returned`.
    pub(super) fn outcome(&self, returned: Outcome) -> Outcome {
        if let Some(declared) = &self.declared {
            return declared.clone();
        }

        // An acknowledgement would remove the message, although its result may not be stored.
        if returned == Outcome::Succeeded
            && let Some(error) = &self.txn_error
        {
            return Outcome::Failed(format!("the job ignored a failed transaction: {error}"));
        }

        returned
    }
}

impl Outcome {
    /// Converts the result of a handler.
    pub(super) fn of(result: Result<(), JobError>) -> Self {
        let Err(error) = result else { return Self::Succeeded };
        let error: &(dyn std::error::Error + 'static) = &*error;

        let mut causes = successors(Some(error), |cause| cause.source());
        if causes.any(<dyn std::error::Error>::is::<PermanentFailure>) {
            Self::FailedPermanently(error.to_string())
        } else {
            Self::Failed(error.to_string())
        }
    }

    /// Returns the text of a failure.
    pub(super) fn error(&self) -> Option<&str> {
        match self {
            Self::Failed(error) | Self::FailedPermanently(error) => Some(error),
            Self::Succeeded | Self::Acknowledged | Self::Unprocessed | Self::Interrupted => None,
        }
    }
}
