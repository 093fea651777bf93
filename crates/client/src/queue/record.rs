//! The effects of a handler's calls on its job, from which the worker derives the job's outcome.
//!
//! **Invariant:** a worker never acknowledges a job whose last transaction has not succeeded. The
//! job would be gone, although its result may not be stored.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tonic::Code;

use super::job::Outcome;
use super::txn::QueueTxnResponse;
use crate::error::Error;

/// The delivery from which a job is dead if it ignores a rejected transaction. Its handler may
/// take that rejection for "already done", and would then repeat the job forever.
const REJECTED_DELIVERIES_MAX: u32 = 5;

/// The reason why a transaction has not acknowledged its job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnFailure {
    /// A condition was false, the cluster has refused the transaction, or it was invalid.
    Rejected(String),
    /// The cluster has given no verdict, for example during an outage.
    Unconfirmed(String),
}

impl TxnFailure {
    /// Returns the failure of a transaction that has been sent, but has no result yet.
    pub fn pending() -> Self {
        Self::Unconfirmed("its outcome is unknown".to_owned())
    }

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

    /// Returns the outcome of a job whose handler has reported success despite this failure.
    fn outcome(&self, delivery_count: u32) -> Outcome {
        // The fix precedes the cause, because a message keeps only the beginning of its error.
        let (Self::Rejected(cause) | Self::Unconfirmed(cause)) = self;
        let text = format!(
            "the job ignored a failed transaction; check its result and try again, or, if the \
             work is already done, acknowledge the job (Job::ack, or 'quorate ack' in a shell): \
             {cause}"
        );

        match self {
            Self::Rejected(_) if delivery_count >= REJECTED_DELIVERIES_MAX => {
                Outcome::FailedPermanently(text)
            }
            Self::Rejected(_) | Self::Unconfirmed(_) => Outcome::Failed(text),
        }
    }
}

/// The effects of a handler's calls so far.
#[derive(Debug, Default)]
pub(super) enum Record {
    /// The handler's result decides.
    #[default]
    Untouched,
    /// The last transaction that should have acknowledged the job has not done so.
    TxnFailed(TxnFailure),
    /// The cluster has the job's acknowledgement.
    Acknowledged,
    /// The handler has declared that the work has not begun.
    Released,
}

impl Record {
    /// Records a call. An acknowledgement or a release is final.
    pub(super) fn advance(&mut self, next: Self) {
        match self {
            Self::Untouched | Self::TxnFailed(_) => *self = next,
            Self::Acknowledged | Self::Released => {}
        }
    }

    /// Returns the outcome of a job whose handler has ended with `returned`.
    pub(super) fn outcome(&self, returned: Outcome, delivery_count: u32) -> Outcome {
        match self {
            Self::Acknowledged => Outcome::Acknowledged,
            Self::Released => Outcome::Unprocessed,
            Self::TxnFailed(failure) if returned == Outcome::Succeeded => {
                failure.outcome(delivery_count)
            }
            Self::Untouched | Self::TxnFailed(_) => returned,
        }
    }
}

/// The records of the jobs that a client's workers are running, by their delivery numbers.
///
/// The client keeps them, because a handler may pass its delivery number to the client's methods
/// instead of using those of its job.
#[derive(Clone, Debug, Default)]
pub(crate) struct Records {
    running: Arc<Mutex<BTreeMap<u64, Record>>>,
}

impl Records {
    /// Begins the record of a job. It ends when the result is dropped.
    pub(super) fn open(&self, delivery: u64) -> OpenRecord<'_> {
        self.running.lock().insert(delivery, Record::Untouched);
        OpenRecord { records: self, delivery }
    }

    /// Records a call for those of the deliveries that are running jobs.
    pub(super) fn advance(&self, deliveries: &[u64], next: impl Fn() -> Record) {
        let mut running = self.running.lock();
        for delivery in deliveries {
            if let Some(record) = running.get_mut(delivery) {
                record.advance(next());
            }
        }
    }
}

/// The record of one running job.
pub(super) struct OpenRecord<'a> {
    records: &'a Records,
    delivery: u64,
}

impl OpenRecord<'_> {
    pub(super) fn close(self) -> Record {
        self.records.running.lock().remove(&self.delivery).unwrap_or_default()
    }
}

impl Drop for OpenRecord<'_> {
    fn drop(&mut self) {
        self.records.running.lock().remove(&self.delivery);
    }
}
