//! The job that a worker passes to its handler, and its outcome.
//!
//! **Invariant:** a worker never acknowledges a job whose last transaction has not succeeded. The
//! job would be gone, although its result may not be stored.

use std::iter::successors;

use bytes::Bytes;

use super::txn::{QueueTxn, QueueTxnResponse};
use crate::client::Client;
use crate::error::Error;
use crate::message::Message;
use crate::records::{Record, TxnFailure};

/// The delivery from which a job is dead if it ignores a rejected transaction. Its handler may
/// take that rejection for "already done", and would then repeat the job forever.
const REJECTED_DELIVERIES_MAX: u32 = 5;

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
}

/// The end of a job, which determines the worker's reply to the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Succeeded,
    /// The handler has already acknowledged the job, alone or in a transaction.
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
    /// If a condition is false, the job is not acknowledged. The handler may then try again, or
    /// call [`Self::ack`] if the work is already done. Otherwise the attempt fails, even if the
    /// handler returns `Ok`. From its fifth delivery on, such a job becomes a dead letter.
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
        self.client.transact(txn.ack(self.topic.clone(), [self.message.delivery])).await
    }

    /// Acknowledges this job at once, whatever the handler returns.
    ///
    /// A handler needs this only if its transaction has failed because the work is already done:
    ///
    /// ```no_run
    /// use quorate_client::{Condition, Job, JobError, Operation, PutOptions, Txn};
    ///
    /// async fn sign_up(job: Job) -> Result<(), JobError> {
    ///     let key = [b"users/", &job.body()[..]].concat();
    ///     let put = Operation::put(key.clone(), "new", PutOptions::new());
    ///
    ///     let create = Txn::new().when([Condition::is_missing(key)]).and_then([put]);
    ///     if !job.transact(create).await?.txn.succeeded {
    ///         job.ack().await?;
    ///     }
    ///     Ok(())
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// As for [`Client::ack`]. It is always safe to return the error from the handler.
    pub async fn ack(&self) -> Result<(), Error> {
        self.client.ack(self.topic.clone(), [self.message.delivery]).await?;
        Ok(())
    }

    /// Reports the failure of this job's last transaction, if another client or process has sent
    /// it. The worker then treats the job as if [`Self::transact`] had failed.
    #[doc(hidden)]
    pub fn report(&self, failure: &TxnFailure) {
        let failed = || Record::TxnFailed(failure.clone());
        self.client.records.advance(&[self.message.delivery], failed);
    }

    /// Declares that the work has not begun. Once the handler returns, the message regains its
    /// position, and this delivery does not count.
    ///
    /// Also stop the worker, because it would take the message again at once.
    pub fn release(self) {
        self.client.records.advance(&[self.message.delivery], || Record::Released);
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

    /// Corrects the result of a handler by the `record` of its calls.
    pub(super) fn with_record(self, record: &Record, delivery_count: u32) -> Self {
        match record {
            Record::Acknowledged => Self::Acknowledged,
            Record::Released => Self::Unprocessed,
            Record::TxnFailed(failure) if self == Self::Succeeded => {
                Self::of_ignored(failure, delivery_count)
            }
            Record::Untouched | Record::TxnFailed(_) => self,
        }
    }

    /// Returns the outcome of a job whose handler has reported success despite `failure`.
    fn of_ignored(failure: &TxnFailure, delivery_count: u32) -> Self {
        // The fix precedes the cause, because a message keeps only the beginning of its error.
        let (TxnFailure::Rejected(cause) | TxnFailure::Unconfirmed(cause)) = failure;
        let text = format!(
            "the job ignored a failed transaction; check its result and try again, or, if the \
             work is already done, acknowledge the job (Job::ack, or 'quorate ack' in a shell): \
             {cause}"
        );

        match failure {
            TxnFailure::Rejected(_) if delivery_count >= REJECTED_DELIVERIES_MAX => {
                Self::FailedPermanently(text)
            }
            TxnFailure::Rejected(_) | TxnFailure::Unconfirmed(_) => Self::Failed(text),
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
