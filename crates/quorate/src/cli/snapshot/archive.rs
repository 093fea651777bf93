//! `snapshot verify`, and the replay of a continuous backup for other commands.

use std::path::{Path, PathBuf};

use clap::Args;
use quorate_server::backup::archive::{self, ArchiveError, Key, Location, Point, Restored};
use tokio::task::spawn_blocking;

use super::progress_bar;
use crate::cli::failure::Failure;
use crate::cli::kv::moment::Moment;
use crate::cli::output::json::Object;
use crate::cli::output::{Outcome, Printer};

const EXAMPLES: &str = "\
Examples:
  quorate snapshot verify /mnt/backups/quorate
  quorate snapshot verify s3://backups/quorate --key-file backup.key

Reads every object, replays the log, and compares the states with the digests that the cluster had.
It needs up to twice the memory of a member. The AWS_… variables configure S3.

Exit status: 0 if the archive is intact, 1 if it is not.";

/// Replay a continuous backup, and list the periods that it can restore
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Verify {
    /// The members' --backup-url, or one archive in it
    url: String,

    #[command(flatten)]
    key: KeyFile,
}

#[derive(Args, Debug)]
pub(in crate::cli) struct KeyFile {
    /// File with the key of an encrypted archive
    #[arg(long, visible_alias = "backup-key-file", value_name = "FILE")]
    #[arg(env = "QUORATE_BACKUP_KEY_FILE")]
    key_file: Option<PathBuf>,
}

impl KeyFile {
    /// Replays the archive at `url` up to a moment, or to its end.
    pub(in crate::cli) async fn restore(
        &self,
        url: &str,
        at: Option<Moment>,
    ) -> Result<Restored, Failure> {
        let target = Moment::target(at);
        self.read(url, move |url, key, progress| archive::restore(url, key, target, progress)).await
    }

    /// Runs a function that reads an archive, and shows its progress.
    async fn read<T: Send + 'static, F>(&self, url: &str, read: F) -> Result<T, Failure>
    where
        F: FnOnce(&Location, Key, &dyn Fn(u64, u64)) -> Result<T, ArchiveError> + Send + 'static,
    {
        if Path::new(url).is_file() {
            return Err(Failure::new(format!(
                "{url} is a file, not an archive; use `snapshot status`, or `snapshot restore` \
                 without --from"
            )));
        }
        let location = Location::parse(url).map_err(Failure::new)?;
        let key = Key::load(self.key_file.as_deref()).map_err(Failure::new)?;
        let run = move || {
            let bar = progress_bar();
            let result = read(&location, key, &|done, total| {
                bar.set_length(total);
                bar.set_position(done);
            });
            bar.finish_and_clear();
            result
        };
        spawn_blocking(run).await.map_err(Failure::new)?.map_err(Failure::new)
    }
}

impl Verify {
    pub(super) async fn run(self, printer: Printer) -> Result<(), Failure> {
        let found = self.key.read(&self.url, archive::verify).await?;
        let mut lines = vec![format!("Archive {}", found.url)];
        lines.extend(
            found.periods.iter().map(|[from, to]| format!("Restorable from {from} to {to}")),
        );
        lines.extend(found.warnings.iter().map(|text| format!("Warning: {text}")));
        lines.extend(found.errors.iter().map(|text| format!("Error: {text}")));
        lines.push(format!("Matching digests: {}; errors: {}", found.digests, found.errors.len()));
        let periods = found.periods.iter();
        let periods =
            periods.map(|[from, to]| Object::new().field("from", json(from)).field("to", json(to)));
        let outcome = Outcome::new(None, lines)
            .field("url", &found.url)
            .field("periods", Vec::from_iter(periods))
            .field("digests", found.digests)
            .field("warnings", &found.warnings)
            .field("errors", &found.errors);
        printer.print(&outcome)?;
        if found.errors.is_empty() { Ok(()) } else { Err(Failure::silent(1)) }
    }
}

pub(super) fn json(point: &Point) -> Object {
    Object::new().field("revision", point.revision).field("time", archive::format_time(point.time))
}
