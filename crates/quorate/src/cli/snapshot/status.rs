//! `snapshot status`: verifies and summarizes a backup without contacting a member.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use quorate_backup::{Backup, BackupInfo, Scratch, hash_kv};
use quorate_config::duration;

use super::verify::verify;
use super::{BACKUP_HELP, ReadOptions, Source};
use crate::cli::backup::load::load_file;
use crate::cli::failure::Failure;
use crate::cli::output::quantity::size;
use crate::cli::output::{Outcome, Printer, Table};
use crate::output::note;

const EXAMPLES: &str = "\
Examples:
  quorate snapshot status backup.snap -w table
  quorate snapshot status s3://backups/quorate --key-file backup.key
  quorate snapshot status /mnt/backups/quorate --max-age 15m    for a cron job

A file is read and verified in full, which needs as much memory as a member with the same data.
Large values wait in a temporary file, in TMPDIR or beside the snapshot.
The output fields are: hash, revision, live keys, file size, cluster id. The hash matches that of
`etcdctl endpoint hashkv --rev REVISION` on members with the same compacted revision. A file
that etcd wrote has no cluster id.

A continuous backup is replayed, and its states are compared with the digests that the cluster had.
The output lists the periods that it can restore. If the URL has several archives with this key, the
newest one is used, and its URL is printed. This needs up to twice the memory of a member. The AWS_…
variables configure S3.

Exit status: 0 if the backup is intact, 1 if it is not. With 0, it needs no --allow-partial.";

/// Verify a snapshot file or a continuous backup, and summarize it
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Status {
    #[arg(value_name = "FILE|URL", help = BACKUP_HELP)]
    backup: PathBuf,

    #[command(flatten)]
    read: ReadOptions,

    /// Fail if the last point of a continuous backup is older than this, such as 15m. An idle
    /// cluster adds one every five minutes
    #[arg(long, value_name = "DURATION", value_parser = duration::parse_period)]
    max_age: Option<Duration>,
}

impl Status {
    pub(super) async fn run(self, printer: Printer) -> Result<(), Failure> {
        let archive_flag = self.max_age.map(|_| "--max-age");

        match self.read.source(&self.backup, archive_flag)? {
            Source::File { path, check } => {
                let backup = load_file(path, check, &Scratch::near(path))?;
                for warning in &backup.warnings {
                    note(&format!("Warning: {warning}."));
                }
                printer.print(&summarize(&backup)?)
            }
            Source::Archive { url } => verify(url, &self.read.key, self.max_age, printer).await,
        }
    }
}

fn summarize(backup: &Backup) -> Result<Outcome, Failure> {
    // The revision 0 stands for the current one.
    let view = backup.store.reader().view();
    let hash = hash_kv(&view, 0).map_err(Failure::new)?;
    let status = view.status();
    let topics = backup.topics.status();

    // A file that etcd wrote does not name its source.
    let source = backup.source.as_ref();
    let cluster = source.map(|source| format!("{:x}", source.cluster));
    let member = source.map(|source| format!("{:x}", source.member));
    let members = source.map(list_members).unwrap_or_default();

    let heading = ["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "CLUSTER"];
    let cells = [
        format!("{hash:x}"),
        status.revision.to_string(),
        status.keys.to_string(),
        size(backup.bytes),
        cluster.clone().unwrap_or_else(|| "-".into()),
    ];

    // The first five fields are those of etcdctl.
    Ok(Outcome::new(None, [cells.join(", ")])
        .with_table(Table::new(heading, [cells]))
        .field("hash", hash)
        .field("revision", status.revision)
        .field("totalKey", status.keys)
        .field("totalSize", backup.bytes)
        .field("version", &backup.written_by)
        .field("clusterVersion", backup.version.to_string())
        .field("compacted", status.compacted)
        .field("topics", topics.topics)
        .field("messages", backup.topics.snapshot().message_count())
        .field("cluster", cluster)
        .field("member", member)
        .field("members", members)
        .field("warnings", &backup.warnings))
}

/// Returns the members of the backup's cluster as `NAME=PEER-URLS`, sorted.
fn list_members(source: &BackupInfo) -> Vec<String> {
    let mut members: Vec<String> = source
        .members
        .iter()
        .map(|member| format!("{}={}", member.name, member.peer_ur_ls.join(",")))
        .collect();

    members.sort();
    members
}
