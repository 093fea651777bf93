//! The file through which `txn --ack` reports its failure to the worker that has started it.
//!
//! A script can ignore that failure and exit with 0. An acknowledgement would then remove a job
//! whose result was never stored. A nack by `txn` cannot prevent that, because the cluster may be
//! unreachable, or the delivery may no longer be the newest.
//!
//! **Invariant:** the file is empty unless the job's last transaction has failed to acknowledge it.

use std::env;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::PathBuf;

use quorate_client::internal::TxnFailure;

use crate::output::note;

/// The variable with the path of the file.
pub(super) const FILE_VARIABLE: &str = "QUORATE_TXN_ERROR_FILE";

/// The variable with the job's topic.
pub(super) const TOPIC_VARIABLE: &str = "QUORATE_TOPIC";

/// The variable with the job's delivery number.
pub(super) const DELIVERY_VARIABLE: &str = "QUORATE_DELIVERY";

/// The number of bytes that the worker reads from the file.
const ERROR_BYTES_MAX: u64 = 1024;

/// The first character of the file after [`TxnFailure::Rejected`]. A full disk can prevent any
/// text, which must not make a job dead, so this is the case that needs a mark.
const REJECTED_MARK: char = '!';

/// Reports a job's transaction as invalid before its command line is parsed. If the transaction
/// runs, it replaces this report.
pub(crate) fn presume_invalid() {
    if let Some(reporter) = Reporter::for_txn() {
        let cause = "the command line of 'quorate txn' is invalid; see its standard error";
        reporter.report(Some(&TxnFailure::Rejected(cause.to_owned())));
    }
}

/// The writer of the file, in a process that a job has started.
pub(super) struct Reporter {
    path: PathBuf,
    topic: OsString,
    delivery: OsString,
}

impl Reporter {
    fn of_job() -> Option<Self> {
        Some(Self {
            path: env::var_os(FILE_VARIABLE)?.into(),
            topic: env::var_os(TOPIC_VARIABLE)?,
            delivery: env::var_os(DELIVERY_VARIABLE)?,
        })
    }

    /// Returns `None` unless this process is a transaction that should acknowledge its job.
    pub(super) fn for_txn() -> Option<Self> {
        let reporter = Self::of_job()?;
        let arguments = Vec::from_iter(env::args_os());
        reporter.is_meant_by(&arguments).then_some(reporter)
    }

    /// Returns `None` unless one of these deliveries is this process's job.
    pub(super) fn for_deliveries(deliveries: &[u64]) -> Option<Self> {
        let reporter = Self::of_job()?;
        let own = reporter.delivery.to_str()?.parse().ok()?;
        deliveries.contains(&own).then_some(reporter)
    }

    /// Returns whether a command line is a transaction with `--ack TOPIC DELIVERY` for this job.
    /// Any two of these three words suffice, because a script may have mistyped the other.
    fn is_meant_by(&self, arguments: &[OsString]) -> bool {
        let is_own = |word: &OsString| *word == self.topic || *word == self.delivery;
        let begins_ack = |position: usize| match &arguments[position..] {
            [flag, values @ ..] if flag.as_encoded_bytes().starts_with(b"--ack") => {
                values.iter().take(2).any(is_own)
            }
            [topic, delivery, ..] => *topic == self.topic && *delivery == self.delivery,
            [] | [_] => false,
        };

        let start = arguments.iter().position(|argument| argument == "txn");
        start.is_some_and(|start| (start..arguments.len()).any(begins_ack))
    }

    /// Reports a transaction that is about to be sent. The report remains if the process is killed.
    ///
    /// Fails if the worker could not learn of a rejection, because it would acknowledge the job.
    pub(super) fn announce(&self) -> Result<(), String> {
        self.write(Some(&TxnFailure::pending())).map_err(|error| {
            format!(
                "cannot report to the worker through {}: {error}; the transaction was not sent, so \
                 run it as the worker's user, where it can write the file in {FILE_VARIABLE}",
                self.path.display()
            )
        })
    }

    /// Replaces the content of the file. `None` means that the job is acknowledged.
    pub(super) fn report(&self, failure: Option<&TxnFailure>) {
        if let Err(error) = self.write(failure) {
            let path = self.path.display();
            note(&format!("Warning: cannot report to the worker through {path}: {error}."));
        }
    }

    fn write(&self, failure: Option<&TxnFailure>) -> io::Result<()> {
        let text = match failure {
            Some(TxnFailure::Rejected(cause)) => format!("{REJECTED_MARK}{cause}"),
            Some(TxnFailure::Unconfirmed(cause)) => cause.clone(),
            None => String::new(),
        };
        let mut file = File::options().write(true).open(&self.path)?;

        // A length needs no space, so the worker learns of the failure even if the disk is full.
        // It then lacks only the cause.
        file.set_len(text.len() as u64)?;
        file.write_all(text.as_bytes()).ok();
        Ok(())
    }
}

/// Returns the failure of the job's last transaction, if there is one.
pub(super) fn read(file: &File) -> io::Result<Option<TxnFailure>> {
    let mut bytes = Vec::new();
    file.take(ERROR_BYTES_MAX).read_to_end(&mut bytes)?;
    if bytes.is_empty() {
        return Ok(None);
    }

    // After a failed write, the file consists of zeros.
    let text = String::from_utf8_lossy(&bytes).replace('\0', "");
    Ok(Some(match text.trim().strip_prefix(REJECTED_MARK) {
        Some(cause) => TxnFailure::Rejected(cause.to_owned()),
        None => TxnFailure::Unconfirmed(text.trim().to_owned()),
    }))
}
