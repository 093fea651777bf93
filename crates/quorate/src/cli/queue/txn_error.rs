//! The file through which `txn --ack` reports its error to the worker that has started it.
//!
//! A script can ignore that error and exit with 0. An acknowledgement would then remove a job whose
//! result was never stored. A nack by `txn` cannot prevent that, because the cluster may be
//! unreachable, or the delivery may no longer be the newest.
//!
//! **Invariant:** the file is empty unless the job's last transaction lacks a result.

use std::env;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::PathBuf;

use quorate_client::Error;

use crate::output::note;

/// The variable with the path of the file.
pub(super) const FILE_VARIABLE: &str = "QUORATE_TXN_ERROR_FILE";

/// The variable with the job's topic.
pub(super) const TOPIC_VARIABLE: &str = "QUORATE_TOPIC";

/// The variable with the job's delivery number.
pub(super) const DELIVERY_VARIABLE: &str = "QUORATE_DELIVERY";

/// The number of bytes that the worker reads from the file.
const ERROR_BYTES_MAX: u64 = 1024;

/// The writer of the file, during one transaction.
pub(in crate::cli) struct Reporter {
    path: PathBuf,
}

impl Reporter {
    /// Returns `None` unless one of these pairs of a topic and a delivery is this process's job.
    pub(in crate::cli) fn begin(acks: &[[String; 2]]) -> Option<Self> {
        let path = env::var_os(FILE_VARIABLE)?.into();
        let own = [env::var(TOPIC_VARIABLE).ok()?, env::var(DELIVERY_VARIABLE).ok()?];
        if !acks.contains(&own) {
            return None;
        }

        // This text remains if the process is killed.
        let reporter = Self { path };
        reporter.write("its outcome is unknown");
        Some(reporter)
    }

    pub(in crate::cli) fn finish(self, error: Option<&Error>) {
        self.write(&error.map(Error::to_string).unwrap_or_default());
    }

    fn write(&self, text: &str) {
        if let Err(error) = self.try_write(text) {
            let path = self.path.display();
            note(&format!("Warning: cannot report to the worker through {path}: {error}."));
        }
    }

    fn try_write(&self, text: &str) -> io::Result<()> {
        let mut file = File::options().write(true).open(&self.path)?;

        // A length needs no space, so the worker learns of the failure even if the disk is full.
        file.set_len(text.len() as u64)?;
        file.write_all(text.as_bytes())
    }
}

/// Returns the error of the job's last transaction, if there is one.
pub(super) fn read(file: &File) -> io::Result<Option<String>> {
    let mut bytes = Vec::new();
    file.take(ERROR_BYTES_MAX).read_to_end(&mut bytes)?;

    // After a failed write, the file consists of zeros.
    let text = String::from_utf8_lossy(&bytes).replace('\0', "");
    Ok((!bytes.is_empty()).then(|| text.trim().to_owned()))
}
