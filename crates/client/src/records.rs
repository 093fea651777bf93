//! The effects of a handler's calls on its job, from which the worker derives the job's outcome.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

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
}

/// The effects of a handler's calls so far.
#[derive(Debug, Default)]
pub(crate) enum Record {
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
    pub(crate) fn advance(&mut self, next: Self) {
        match self {
            Self::Untouched | Self::TxnFailed(_) => *self = next,
            Self::Acknowledged | Self::Released => {}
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
    pub(crate) fn open(&self, delivery: u64) -> OpenRecord<'_> {
        self.running.lock().insert(delivery, Record::Untouched);
        OpenRecord { records: self, delivery }
    }

    /// Records a call for those of the deliveries that are running jobs.
    pub(crate) fn advance(&self, deliveries: &[u64], next: impl Fn() -> Record) {
        let mut running = self.running.lock();
        for delivery in deliveries {
            if let Some(record) = running.get_mut(delivery) {
                record.advance(next());
            }
        }
    }
}

/// The record of one running job.
pub(crate) struct OpenRecord<'a> {
    records: &'a Records,
    delivery: u64,
}

impl OpenRecord<'_> {
    pub(crate) fn close(self) -> Record {
        self.records.running.lock().remove(&self.delivery).unwrap_or_default()
    }
}

impl Drop for OpenRecord<'_> {
    fn drop(&mut self) {
        self.records.running.lock().remove(&self.delivery);
    }
}
