//! `snapshot status`: verifies and summarizes a backup without contacting a member.

use clap::Args;
use quorate_server::backup::hash_kv;
use serde::Serialize;

use super::BackupFile;
use crate::cli::Session;
use crate::cli::cluster::status::size;
use crate::cli::failure::Failure;
use crate::cli::options::ClientOptions;
use crate::cli::output::{Report, Style, Table, line};

const EXAMPLES: &str = "\
Examples:
  quorate snapshot status backup.snap
  quorate snapshot status backup.snap -w table

Reads and verifies the whole file, which needs as much memory as a member with the same data. The
output fields are: hash, revision, live keys, file size, cluster id. The hash matches that of
`etcdctl endpoint hashkv --rev REVISION` on members with the same compacted revision. A file
that etcd wrote has no cluster id.

Exit status: 0 if the file is valid, 1 if it is not.";

/// Verify a backup file and summarize its contents
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(super) struct Status {
    #[command(flatten)]
    file: BackupFile,

    #[command(flatten)]
    pub(super) options: ClientOptions,
}

impl Status {
    pub(super) fn run(self, session: &Session) -> Result<(), Failure> {
        let backup = self.file.load()?;
        let view = backup.store.reader().view();
        let hash = hash_kv(&view, 0).map_err(|error| Failure::new(error.to_string()))?;
        let status = view.status();
        let topics = backup.topics.status();
        let source = backup.source.as_ref();
        let mut members: Vec<String> = source
            .iter()
            .flat_map(|source| &source.members)
            .map(|member| format!("{}={}", member.name, member.peer_ur_ls.join(",")))
            .collect();
        members.sort();
        session.print(&Content(ContentJson {
            hash,
            revision: status.revision,
            total_key: status.keys,
            total_size: backup.bytes,
            version: backup.written_by,
            compacted: status.compacted,
            topics: topics.topics,
            messages: topics.messages,
            cluster: source.map(|source| format!("{:x}", source.cluster)),
            member: source.map(|source| format!("{:x}", source.member)),
            members,
            warnings: backup.warnings,
        }))
    }
}

/// The result of `snapshot status`.
struct Content(ContentJson);

/// etcdctl's snapshot status, with additional fields.
#[derive(Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ContentJson {
    hash: u32,
    revision: i64,
    total_key: i64,
    total_size: u64,
    version: String,
    compacted: i64,
    topics: u64,
    messages: u64,
    cluster: Option<String>,
    member: Option<String>,
    members: Vec<String>,
    warnings: Vec<String>,
}

impl Content {
    fn cells(&self) -> [String; 5] {
        let content = &self.0;
        [
            format!("{:x}", content.hash),
            content.revision.to_string(),
            content.total_key.to_string(),
            size(i64::try_from(content.total_size).unwrap_or(i64::MAX)),
            content.cluster.clone().unwrap_or_else(|| "-".into()),
        ]
    }
}

impl Report for Content {
    type Json = ContentJson;

    fn simple(&self, _: Style, out: &mut Vec<u8>) {
        line(out, self.cells().join(", ").as_bytes(), Style::Plain);
    }

    fn json(&self, _: Style) -> ContentJson {
        self.0.clone()
    }

    fn table(&self, _: Style) -> Option<Table> {
        let mut table = Table::new(["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "CLUSTER"]);
        table.row(self.cells());
        Some(table)
    }
}
