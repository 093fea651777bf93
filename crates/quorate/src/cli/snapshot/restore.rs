//! `snapshot restore`: creates the data directory of one member of a new cluster from a backup.

use std::path::PathBuf;

use clap::Args;
use quorate_server::Cluster;
use quorate_server::backup::{self, Backup, RestoreOptions};
use serde::Serialize;

use crate::cli::Session;
use crate::cli::failure::Failure;
use crate::cli::options::ClientOptions;
use crate::cli::output::{Report, Style, Table, line};

const EXAMPLES: &str = "\
Examples:
  A single-member cluster:
    quorate snapshot restore backup.snap --data-dir new --initial-cluster-token new
    quorate serve --data-dir new --initial-cluster-token new

  The first of three members; run the same with n2 and n3, each with the same file:
    quorate snapshot restore backup.snap --name n1 --data-dir /var/lib/quorate \\
      --initial-cluster-token restored-1 \\
      --initial-cluster n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380,n3=http://10.0.0.3:2380

Then start `quorate serve` with the same name, directory, cluster and token. The result is a new
cluster, which rejects members of the old one. The revision is increased and the earlier history is
compacted, so clients never see a revision reused. If the file is damaged, nothing is written.";

/// Restore a backup into a data directory for a new cluster
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(super) struct Restore {
    /// A file written by `snapshot save`
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// Name of this member, as listed in --initial-cluster
    #[arg(long, default_value = "default")]
    name: String,

    /// Data directory to create; must be empty or missing [default: NAME.quorate]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,

    /// All members of the new cluster, as NAME=PEER-URL,…
    #[arg(long, value_name = "MEMBERS", default_value = "default=http://localhost:2380")]
    initial_cluster: String,

    /// Token that distinguishes the new cluster from others with the same URLs
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    initial_cluster_token: String,

    /// Amount to add to the revision; 0 keeps the revision and the history
    #[arg(long, value_name = "COUNT", default_value_t = RestoreOptions::REVISION_BUMP)]
    bump_revision: i64,

    /// Compact the history before the new revision; implied by a --bump-revision above 0
    #[arg(long)]
    mark_compacted: bool,

    #[command(flatten)]
    pub(super) options: ClientOptions,
}

impl Restore {
    pub(super) fn run(self, session: &Session) -> Result<(), Failure> {
        let failure = |error: &dyn std::error::Error| Failure::new(error.to_string());
        if self.mark_compacted && self.bump_revision == 0 {
            let text = "--mark-compacted requires a --bump-revision above 0; remove one of them";
            return Err(Failure::new(text));
        }
        let cluster = Cluster::parse(&self.initial_cluster, &self.initial_cluster_token)
            .map_err(|error| failure(&error))?;
        let data_dir =
            self.data_dir.unwrap_or_else(|| PathBuf::from(format!("{}.quorate", self.name)));
        let options = RestoreOptions {
            name: self.name,
            cluster,
            data_dir,
            revision_bump: self.bump_revision,
        };
        let backup = Backup::load(&self.file).map_err(|error| failure(&error))?;
        let status = backup::restore_member(backup, &options).map_err(|error| failure(&error))?;
        session.print(&Restored {
            data_dir: options.data_dir.display().to_string(),
            cluster: format!("{:x}", options.cluster.id),
            revision: status.revision,
            total_key: status.keys,
        })
    }
}

/// The result of `snapshot restore`.
#[derive(Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Restored {
    data_dir: String,
    cluster: String,
    revision: i64,
    total_key: i64,
}

impl Report for Restored {
    type Json = Self;

    fn simple(&self, _: Style, out: &mut Vec<u8>) {
        let Self { data_dir, cluster, revision, total_key } = self;
        let keys = if *total_key == 1 { "key" } else { "keys" };
        let text = format!(
            "Snapshot restored to {data_dir}\n{total_key} {keys}, revision {revision}, new cluster \
             {cluster}"
        );
        line(out, text.as_bytes(), Style::Plain);
    }

    fn json(&self, _: Style) -> Self {
        self.clone()
    }

    fn table(&self, _: Style) -> Option<Table> {
        None
    }
}
