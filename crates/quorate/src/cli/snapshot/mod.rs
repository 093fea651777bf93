//! `snapshot`: backup and restore.

mod restore;
mod save;
mod status;

use clap::{Args, Subcommand};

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
    /// Save all keys, history, leases and topics to a file
    Save(save::Save),
    /// Verify a backup file and summarize its contents
    Status(status::Status),
    /// Restore a backup into a data directory for a new cluster
    Restore(Box<restore::Restore>),
}

impl Snapshot {
    pub(super) fn options(&self) -> ClientOptions {
        match &self.command {
            Command::Save(save) => save.options.clone(),
            Command::Status(status) => status.options.clone(),
            Command::Restore(restore) => restore.options.clone(),
        }
    }

    pub(super) async fn run(self, session: &Session) -> Result<(), Failure> {
        match self.command {
            Command::Save(save) => save.run(session).await,
            Command::Status(status) => status.run(session),
            Command::Restore(restore) => restore.run(session),
        }
    }
}
