//! `snapshot`: backup and restore.

mod keep;
mod part;
pub(super) mod replay;
mod restore;
mod salvage;
pub(super) mod save;
mod status;

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::time::Duration;

use clap::{Args, Subcommand};
use indicatif::{ProgressBar, ProgressStyle};
use quorate_backup::continuous::is_archive;
use quorate_backup::data_dir::reject_member_directory;
use quorate_backup::{Backup, HashCheck, Scratch};
use quorate_os::MEMORY_LIMIT_VARIABLE;
use quorate_server::Memory;
pub(super) use save::progress_bar;

use self::replay::KeyFile;
use super::failure::Failure;
use super::options::{ClientOptions, WithOptions, variable};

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

/// Reads and verifies a backup, and shows the progress. Fails if any of its data is missing.
pub(super) fn load_file(
    path: &Path,
    check: HashCheck,
    scratch: &Scratch,
) -> Result<Backup, Failure> {
    let backup = load_remains(path, check, scratch)?;
    backup
        .check_complete()
        .map_err(|error| Failure::new(format!("{}: {error}", path.display())))?;
    Ok(backup)
}

/// Works like [`load_file`], but the result may be incomplete.
fn load_remains(path: &Path, check: HashCheck, scratch: &Scratch) -> Result<Backup, Failure> {
    let bar = progress_bar();
    let loaded = Backup::load_with(path, check, scratch, |file, bytes| {
        bar.set_length(bytes);
        WithProgress { file, bar: bar.clone() }
    });

    bar.finish_and_clear();
    loaded.map_err(Failure::new)
}

/// A file whose offset is the position of a progress bar. indicatif's own reader never moves the
/// bar back, but the load begins with the end of the file.
struct WithProgress {
    file: File,
    bar: ProgressBar,
}

impl Read for WithProgress {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read(buffer).inspect(|count| self.bar.inc(*count as u64))
    }
}

impl Seek for WithProgress {
    fn seek(&mut self, target: SeekFrom) -> io::Result<u64> {
        self.file.seek(target).inspect(|offset| self.bar.set_position(*offset))
    }
}

/// Runs work of unknown length, and shows its time if stderr is a terminal.
fn with_spinner<T>(activity: &'static str, work: impl FnOnce() -> T) -> T {
    let style = ProgressStyle::with_template("{msg}, {elapsed}").expect("the template is valid");
    let spinner = ProgressBar::new_spinner().with_style(style).with_message(activity);
    spinner.enable_steady_tick(Duration::from_secs(1));

    let result = work();
    spinner.finish_and_clear();
    result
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
