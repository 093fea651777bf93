//! `snapshot`: backup and restore.

mod restore;
mod save;
mod status;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use quorate_server::backup::{Backup, HashCheck};

use super::Session;
use super::failure::Failure;
use super::options::ClientOptions;

/// Back up and restore the cluster
#[derive(Args, Debug)]
pub(crate) struct Snapshot {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Save all keys, history, leases, topics and users to a file
    Save(save::Save),
    /// Verify a backup file and summarize its contents
    Status(status::Status),
    /// Restore a backup into a data directory for a new cluster
    Restore(Box<restore::Restore>),
}

#[derive(Args, Debug)]
struct BackupFile {
    /// A file written by `snapshot save` of quorate or etcdctl
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// Accept a file of etcd without a valid SHA-256, such as member/snap/db
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    skip_hash_check: Option<bool>,
}

impl BackupFile {
    fn load(&self) -> Result<Backup, Failure> {
        let is_skipped = self.skip_hash_check == Some(true);
        let check = if is_skipped { HashCheck::Skip } else { HashCheck::Verify };
        Backup::load_with(&self.file, check).map_err(|error| Failure::new(error.to_string()))
    }
}

impl Snapshot {
    pub(super) fn options(&self) -> ClientOptions {
        match &self.command {
            Command::Save(save) => save.options.clone(),
            Command::Status(status) => status.options.clone(),
            Command::Restore(restore) => restore.options.clone(),
        }
    }

    pub(super) fn needs_client(&self) -> bool {
        matches!(self.command, Command::Save(_))
    }

    pub(super) async fn run(self, session: &Session) -> Result<(), Failure> {
        match self.command {
            Command::Save(save) => save.run(session).await,
            Command::Status(status) => status.run(session),
            Command::Restore(restore) => restore.run(session),
        }
    }
}
