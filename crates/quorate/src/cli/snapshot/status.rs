//! `snapshot status`: verifies and summarizes a backup without contacting a member.

use quorate_server::backup::{BackupInfo, hash_kv};

use super::BackupFile;
use crate::cli::cluster::status::size;
use crate::cli::failure::Failure;
use crate::cli::output::{Outcome, Table};

pub(super) const EXAMPLES: &str = "\
Examples:
  quorate snapshot status backup.snap
  quorate snapshot status backup.snap -w table

Reads and verifies the whole file, which needs as much memory as a member with the same data.
Large values wait in a temporary file, in TMPDIR or beside the backup.
The output fields are: hash, revision, live keys, file size, cluster id. The hash matches that of
`etcdctl endpoint hashkv --rev REVISION` on members with the same compacted revision. A file
that etcd wrote has no cluster id.

Exit status: 0 if the file is valid, 1 if it is not.";

/// Loads the backup, which verifies it, and summarizes its contents.
pub(super) fn run(file: &BackupFile) -> Result<Outcome, Failure> {
    let backup = file.load(None)?;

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
