//! `snapshot`: backup and restore.

mod destination;
mod restore;
mod salvage;
mod save;
mod service;
mod status;
mod verify;

use std::path::Path;

use clap::{Args, Subcommand};
use quorate_backup::HashCheck;
use quorate_backup::continuous::is_archive;
use quorate_backup::data_dir::reject_member_directory;
use quorate_os::MEMORY_LIMIT_VARIABLE;
use quorate_server::Memory;

use super::backup::archive::KeyFile;
use super::environment::variable;
use super::failure::Failure;
use super::options::{ClientOptions, WithOptions};

/// Back up and restore the cluster
#[derive(Debug, Subcommand)]
pub(crate) enum Snapshot {
    /// Save all keys, history, leases, topics and users to a snapshot file
    Save(WithOptions<save::Save>),
    /// Verify a snapshot file or a continuous backup, and summarize it
    #[command(alias = "verify")]
    Status(WithOptions<status::Status>),
    /// Save a snapshot from the data directory of a stopped member, even a damaged one
    Salvage(WithOptions<salvage::Salvage>),
    /// Restore a backup into a data directory for a new cluster
    Restore(Box<WithOptions<restore::Restore>>),
}

/// The help for the argument that names a backup.
const BACKUP_HELP: &str = "A file from `snapshot save` of quorate or etcdctl, the members' \
                           --backup-url, or one archive in it";

#[derive(Args, Debug)]
struct ReadOptions {
    /// Accept a file in etcd's format without a valid SHA-256, such as member/snap/db
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    skip_hash_check: Option<bool>,

    #[command(flatten)]
    key: KeyFile,
}

/// A backup that the command line names.
enum Source<'a> {
    File { path: &'a Path, check: HashCheck },
    Archive { url: &'a str },
}

impl ReadOptions {
    /// Returns the file or the archive at `location`. Fails if a flag would have no effect on it.
    /// `archive_flag` is a flag for archives that the user has set.
    fn source<'a>(
        &self,
        location: &'a Path,
        archive_flag: Option<&str>,
    ) -> Result<Source<'a>, Failure> {
        // This comes first, or the advice about a flag would hide that the data can be salvaged.
        reject_member_directory(location).map_err(Failure::new)?;
        let skips_hash = self.skip_hash_check == Some(true);

        if let Some(url) = location.to_str()
            && is_archive(url)
        {
            if skips_hash {
                return Err(Failure::new(
                    "a continuous backup is always verified; remove --skip-hash-check",
                ));
            }
            return Ok(Source::Archive { url });
        }

        if let Some(flag) = archive_flag {
            return Err(Failure::new(format!(
                "{} is not a continuous backup; check the path, or remove {flag}",
                location.display()
            )));
        }

        let check = if skips_hash { HashCheck::Skip } else { HashCheck::Verify };
        Ok(Source::File { path: location, check })
    }
}

impl Snapshot {
    /// Runs the subcommand. Only `save` connects to a member. `before` has the options that precede
    /// the command name.
    pub(super) async fn run(self, before: ClientOptions) -> Result<(), Failure> {
        // A load would ignore a mistyped limit, and then use all of the host's memory.
        if let Some(text) = variable(MEMORY_LIMIT_VARIABLE)?
            && let Err(form) = Memory::parse(&text)
        {
            return Err(Failure::new(format!("{MEMORY_LIMIT_VARIABLE} is invalid; {form}")));
        }

        match self {
            Self::Save(args) => {
                let session = args.options.or(before).connect()?;
                args.command.run(&session).await
            }
            Self::Status(args) => {
                let printer = args.options.or(before).printer();
                args.command.run(printer).await
            }
            Self::Restore(args) => {
                let options = args.options.or(before);
                options.printer().print(&args.command.run(options.certs()).await?)
            }
            Self::Salvage(args) => {
                let printer = args.options.or(before).printer();
                args.command.run(&printer)
            }
        }
    }
}
