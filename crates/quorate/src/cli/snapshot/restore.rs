//! `snapshot restore`: creates the data directory of one member of a new cluster from a backup.

use std::path::PathBuf;

use clap::Args;
use quorate_server::Cluster;
use quorate_server::backup::archive::Point;
use quorate_server::backup::{self, Backup, RestoreOptions, Scratch};

use super::archive::{self, KeyFile};
use super::{BackupFile, with_spinner};
use crate::cli::failure::Failure;
use crate::cli::kv::moment::Moment;
use crate::cli::output::Outcome;

const EXAMPLES: &str = "\
Examples:
  A single-member cluster:
    quorate snapshot restore backup.snap --data-dir new
    quorate serve --data-dir new

  The first of three members; run the same with n2 and n3, each with the same file:
    quorate snapshot restore backup.snap --name n1 --data-dir /var/lib/quorate \\
      --initial-cluster n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380,n3=http://10.0.0.3:2380

  From a continuous backup: its end, or the state before a mistake:
    quorate snapshot restore --from s3://backups/quorate --key-file backup.key --data-dir new
    quorate snapshot restore --from /mnt/backups --at 2027-01-15T08:00:00Z --data-dir new

  A migration from a stopped etcd, which keeps the revisions and the history:
    quorate snapshot restore etcd.db --data-dir new --bump-revision 0

Then start `quorate serve` on all hosts, with the same name and directory. The result is a new
cluster, which rejects members of the old one. It raises its revision when it starts, and the
earlier history is compacted, so no revision is reused. If the file is damaged, nothing is written.
Use --bump-revision 0 only if the old cluster accepted no write after the backup, or if
`quorate mirror` will copy those writes.

If the members will use TLS, --initial-cluster must already have their https URLs.";

/// Restore a backup into a data directory for a new cluster
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
#[command(mut_arg("file", |file| file.required(false).required_unless_present("from")))]
pub(crate) struct Restore {
    #[command(flatten)]
    file: BackupFile,

    /// Restore a continuous backup: the members' --backup-url, or an archive in it
    #[arg(long, value_name = "URL", conflicts_with_all = ["file", "skip_hash_check"])]
    from: Option<String>,

    /// With --from: a revision, or a time such as 2027-01-15T08:00:00Z; use the same on all
    /// members [default: the end]
    #[arg(long, value_name = "TIME|REVISION", conflicts_with = "file")]
    at: Option<Moment>,

    #[command(flatten)]
    key: KeyFile,

    /// Name of this member, as listed in --initial-cluster
    #[arg(long, default_value = "default")]
    name: String,

    /// Data directory; must hold no data of quorate [default: NAME.quorate]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,

    /// All members of the new cluster, as NAME=PEER-URL,…
    #[arg(long, value_name = "MEMBERS", default_value = "default=http://localhost:2380")]
    initial_cluster: String,

    /// Token from which the ids are derived; use that of `serve`, which may be the old one
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    initial_cluster_token: String,

    /// Peer URLs of this member; if set, they must match --initial-cluster
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    initial_advertise_peer_urls: Vec<String>,

    /// Ignored flag of etcdutl
    #[arg(long, hide = true)]
    initial_memory_map_size: Option<u64>,

    /// Ignored flag of etcdutl
    #[arg(long, hide = true)]
    wal_dir: Option<String>,

    /// Amount to add to the revision; 0 keeps the revision and the history [default: the cluster
    /// chooses a revision above all earlier ones when it starts]
    #[arg(long, value_name = "COUNT")]
    bump_revision: Option<i64>,

    /// Compact the history before the new revision; implied by a --bump-revision above 0
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true")]
    mark_compacted: Option<bool>,
}

impl Restore {
    /// Checks the flags, loads the backup, and writes the data directory of one member of a new
    /// cluster.
    pub(super) async fn run(self) -> Result<Outcome, Failure> {
        // The flags are checked first, because loading the backup may take long.
        if self.mark_compacted == Some(true) && self.bump_revision == Some(0) {
            let text = "--mark-compacted requires a --bump-revision above 0; remove one of them";
            return Err(Failure::new(text));
        }
        let cluster = Cluster::parse(&self.initial_cluster, &self.initial_cluster_token)
            .map_err(Failure::new)?;
        self.check_peer_urls(&cluster)?;

        let default_dir = || PathBuf::from(format!("{}.quorate", self.name));
        let data_dir = self.data_dir.clone().unwrap_or_else(default_dir);
        let Loaded { backup, point } = self.load(Scratch::near(&data_dir)).await?;
        let warnings = self.warnings(&backup);

        let options = RestoreOptions {
            name: self.name,
            cluster,
            data_dir,
            revision_bump: self.bump_revision,
        };
        let defers_bump = options.defers_bump(&backup);
        let status =
            with_spinner("writing the data directory", || backup::restore_member(backup, &options));
        let status = status.map_err(Failure::new)?;

        let summary = Summary {
            data_dir: options.data_dir,
            cluster_id: options.cluster.id,
            keys: status.keys,
            revision: status.revision,
            defers_bump,
            point,
            warnings,
        };
        Ok(summary.into_outcome())
    }

    /// Fails if `--initial-advertise-peer-urls` is set and contradicts `--initial-cluster`.
    fn check_peer_urls(&self, cluster: &Cluster) -> Result<(), Failure> {
        // The restore itself reports a name that is not in the cluster.
        let Some(member) = cluster.member(&self.name) else { return Ok(()) };

        // The URLs of a parsed member are sorted, and do not end in a slash.
        let mut urls: Vec<&str> =
            self.initial_advertise_peer_urls.iter().map(|url| url.trim_end_matches('/')).collect();
        urls.sort_unstable();

        if urls.is_empty() || member.peer_urls == urls {
            return Ok(());
        }

        Err(Failure::new(format!(
            "--initial-advertise-peer-urls differs from --initial-cluster; use {}",
            member.peer_urls.join(",")
        )))
    }

    /// Replays the archive that `--from` names, or else reads the file.
    async fn load(&self, scratch: Scratch) -> Result<Loaded, Failure> {
        let Some(url) = &self.from else {
            return Ok(Loaded { backup: self.file.load(Some(scratch))?, point: None });
        };

        let restored = self.key.restore(url, self.at, scratch).await?;
        Ok(Loaded { backup: restored.backup, point: Some(restored.point) })
    }

    /// Returns the backup's own warnings, and those about differences from etcdutl.
    fn warnings(&self, backup: &Backup) -> Vec<String> {
        let mut warnings = backup.warnings.clone();

        // etcdutl keeps the revision and the history by default, so its users may expect that.
        let is_etcd = backup.source.is_none() && self.from.is_none();
        let compacts_unrequested =
            self.bump_revision != Some(0) && self.mark_compacted != Some(true);
        if is_etcd && compacts_unrequested {
            let text = "the revision was increased and the history compacted; if etcd accepted no \
                        write after this snapshot, --bump-revision 0 keeps both";
            warnings.push(text.into());
        }

        if self.initial_memory_map_size.is_some() {
            warnings.push("--initial-memory-map-size is ignored; quorate maps no files".into());
        }
        if self.wal_dir.is_some() {
            warnings.push("--wal-dir is ignored; the log is in the data directory".into());
        }

        warnings
    }
}

/// The state to restore.
struct Loaded {
    backup: Backup,
    /// The state's point in its archive. A file has none.
    point: Option<Point>,
}

/// The result of a restore.
struct Summary {
    data_dir: PathBuf,
    cluster_id: u64,
    keys: i64,
    revision: i64,
    /// True if the cluster raises the revision further when it starts.
    defers_bump: bool,
    /// The state's point in its archive. A file has none.
    point: Option<Point>,
    warnings: Vec<String>,
}

impl Summary {
    /// Describes the restore, both as lines of text and as JSON fields.
    fn into_outcome(self) -> Outcome {
        let Self { data_dir, cluster_id, keys, revision, defers_bump, point, warnings } = self;
        let data_dir = data_dir.display().to_string();
        let cluster = format!("{cluster_id:x}");
        let noun = if keys == 1 { "key" } else { "keys" };

        let mut lines = vec![
            format!("Snapshot restored to {data_dir}"),
            format!("{keys} {noun}, revision {revision}, new cluster {cluster}"),
        ];
        if defers_bump {
            lines.push("The cluster raises the revision further when it starts".to_owned());
        }
        if let Some(point) = point {
            lines.push(format!("The state is that of {point} in the archive"));
        }
        lines.extend(warnings.iter().map(|warning| format!("Warning: {warning}")));

        Outcome::new(None, lines)
            .field("dataDir", data_dir)
            .field("cluster", cluster)
            .field("revision", revision)
            .field("raisesRevision", defers_bump)
            .field("totalKey", keys)
            .optional("point", point.as_ref().map(archive::json))
            .field("warnings", warnings)
    }
}
