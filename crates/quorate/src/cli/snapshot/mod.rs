//! `snapshot`: backup and restore.

pub(super) mod archive;
mod part;
mod restore;
mod salvage;
pub(super) mod save;
mod status;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use quorate_server::backup::{Backup, HashCheck};

use super::failure::Failure;
use super::options::{ClientOptions, WithOptions};
pub(super) use save::progress_bar;

/// Back up and restore the cluster
#[derive(Debug, Subcommand)]
pub(crate) enum Snapshot {
    /// Save all keys, history, leases, topics and users to a file
    Save(WithOptions<save::Save>),
    /// Verify a backup file and summarize its contents
    #[command(after_help = status::EXAMPLES)]
    Status(WithOptions<BackupFile>),
    /// Replay a continuous backup, and list the periods that it can restore
    Verify(WithOptions<archive::Verify>),
    /// Make a backup from the data directory of a stopped member, even a damaged one
    Salvage(WithOptions<salvage::Salvage>),
    /// Restore a backup into a data directory for a new cluster
    Restore(Box<WithOptions<restore::Restore>>),
}

#[derive(Args, Debug)]
pub(crate) struct BackupFile {
    /// A file written by `snapshot save` of quorate or etcdctl
    #[arg(value_name = "FILE", required = true)]
    file: Option<PathBuf>,

    /// Accept a file of etcd without a valid SHA-256, such as member/snap/db
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    skip_hash_check: Option<bool>,
}

impl BackupFile {
    fn load(&self) -> Result<Backup, Failure> {
        let is_skipped = self.skip_hash_check == Some(true);
        let check = if is_skipped { HashCheck::Skip } else { HashCheck::Verify };
        let file = self.file.clone().unwrap_or_default();
        if file.is_dir() || file.to_string_lossy().contains("://") {
            return Err(Failure::new(format!(
                "{} is no file; for an archive, use `snapshot verify` or `snapshot restore --from`",
                file.display()
            )));
        }
        Backup::load(&file, check).map_err(Failure::new)
    }
}

impl Snapshot {
    pub(super) async fn run(self, before: ClientOptions) -> Result<(), Failure> {
        match self {
            Self::Save(it) => it.command.run(&it.options.or(before).connect()?).await,
            Self::Status(it) => it.options.or(before).printer().print(&status::run(&it.command)?),
            Self::Restore(it) => it.options.or(before).printer().print(&it.command.run().await?),
            Self::Salvage(it) => it.command.run(&it.options.or(before).printer()),
            Self::Verify(it) => it.command.run(it.options.or(before).printer()).await,
        }
    }
}
