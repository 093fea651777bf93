//! `snapshot restore`: creates the data directory of one member of a new cluster from a backup.

use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::Args;
use quorate_backup::continuous::{Point, Request, Restored};
use quorate_backup::initial_cluster::Cluster;
use quorate_backup::{Backup, Consent, RestoreOptions, Scratch};
use quorate_config::{Configuration, Settings};
use quorate_node::internal::Platform;
use quorate_server::ServerConfig;

use super::destination::{Destination, missing_parents};
use super::{BACKUP_HELP, ReadOptions, Source};
use crate::cli::backup::load::load_remains;
use crate::cli::failure::Failure;
use crate::cli::moment::{DatedRevision, Moment};
use crate::cli::output::Outcome;
use crate::cli::output::progress::with_spinner;

const EXAMPLES: &str = "\
Examples:
  A single-member cluster:
    quorate snapshot restore backup.snap --data-dir new
    quorate serve --data-dir new

  The first of three members; run the same with n2 and n3, each with the same file:
    quorate snapshot restore backup.snap --name n1 --data-dir /var/lib/quorate/data \\
      --initial-cluster n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380,n3=http://10.0.0.3:2380

  The same with a cluster file. As root, this finds the directory and the user of quorate.service:
    quorate snapshot restore backup.snap --config /etc/quorate/cluster.toml --member n1

  From a continuous backup: its end, or the state before a mistake:
    quorate snapshot restore s3://backups/quorate --key-file backup.key --data-dir new
    quorate snapshot restore /mnt/backups --at 2027-01-15T08:00:00Z --data-dir new

  A migration from a stopped etcd, which keeps the revisions and the history:
    quorate snapshot restore etcd.db --data-dir new --bump-revision 0

Then start `quorate serve` on all hosts, with the same name and directory. The result is a new
cluster, which rejects members of the old one. It raises its revision when it starts, and the
earlier history is compacted, so no revision is reused. A damaged backup needs --allow-partial.
Use --bump-revision 0 only if the old cluster accepted no write after the backup.

If the members will use TLS, --initial-cluster must already have their https URLs.";

/// Restore a backup into a data directory for a new cluster
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Restore {
    #[arg(value_name = "FILE|URL", help = BACKUP_HELP, required = true)]
    backup: Option<PathBuf>,

    /// Another way to name the backup, as in `revert`
    #[arg(long, hide = true, conflicts_with = "backup")]
    from: Option<PathBuf>,

    /// The point in a continuous backup: a revision, or a time such as 2027-01-15T08:00:00Z; use
    /// the same on all members [default: the end]
    #[arg(long, value_name = "TIME|REVISION")]
    at: Option<Moment>,

    /// Restore the rest of a damaged backup, and list what is missing. A gap can bring back an old
    /// value or a deleted key
    #[arg(long)]
    allow_partial: bool,

    #[command(flatten)]
    read: ReadOptions,

    /// The configuration file of `serve`, which has the name, the data directory and the members.
    /// As for `serve`, the flags, --certs and the variables override it. If quorate.service runs
    /// this member, its variables apply too, and its user becomes the owner of its directory
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,

    /// The member of the cluster file to restore, by name or by zero-based index
    #[arg(long, value_name = "NAME|INDEX", requires = "config")]
    member: Option<String>,

    /// Name of this member, as listed in --initial-cluster [default: default]
    #[arg(long)]
    name: Option<String>,

    /// Data directory; must not contain quorate data [default: NAME.quorate]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,

    /// All members of the new cluster, as NAME=PEER-URL,… [default: default=http://localhost:2380]
    #[arg(long, value_name = "MEMBERS")]
    initial_cluster: Option<String>,

    /// Token from which the ids are derived; use that of `serve`, which may be the old one
    /// [default: etcd-cluster]
    #[arg(long, value_name = "TOKEN")]
    initial_cluster_token: Option<String>,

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
    /// cluster. `certs` is the value of `--certs`.
    pub(super) async fn run(mut self, certs: Option<PathBuf>) -> Result<Outcome, Failure> {
        // The flags are checked first, because loading the backup may take long.
        if self.mark_compacted == Some(true) && self.bump_revision == Some(0) {
            let text = "--mark-compacted requires a --bump-revision above 0; remove one of them";
            return Err(Failure::new(text));
        }
        let Target { options, destination } = match self.config.clone() {
            Some(config) => self.read_config(&config, certs)?,
            None => Target { options: self.read_flags()?, destination: None },
        };
        self.check_peer_urls(&options)?;

        // All value files stay open. If the limit cannot be raised, it may still suffice.
        quorate_os::raise_open_files_limit().ok();

        let new_parents = missing_parents(&options.data_dir);
        let restore = quorate_backup::Restore::begin(&options).map_err(Failure::new)?;
        let loaded = self.load(restore.scratch(), options.consent).await?;
        let mut warnings = self.warnings(&loaded);
        let Loaded { backup, origin } = loaded;
        let missing = backup.missing.iter().map(ToString::to_string).collect();

        let defers_bump = options.defers_bump();
        let status = with_spinner("writing the data directory", || restore.finish(backup));
        let status = status.map_err(Failure::new)?;

        if let Some(destination) = destination {
            let is_chosen = self.data_dir.is_some();
            warnings.extend(destination.hand_over(&options.data_dir, &new_parents, is_chosen)?);
        }

        let summary = Summary {
            data_dir: options.data_dir,
            cluster_id: options.cluster.id,
            keys: status.keys,
            revision: status.revision,
            defers_bump,
            origin,
            warnings,
            missing,
        };
        Ok(summary.into_outcome())
    }

    /// Returns the member that the flags describe.
    fn read_flags(&self) -> Result<RestoreOptions, Failure> {
        let name = self.name.clone().unwrap_or("default".to_owned());
        let members = self.initial_cluster.as_deref().unwrap_or("default=http://localhost:2380");
        let token =
            self.initial_cluster_token.as_deref().unwrap_or(Settings::CLUSTER_TOKEN_DEFAULT);

        let cluster = Cluster::parse(members, token).map_err(Failure::new)?;
        let data_dir = self.data_dir.clone().unwrap_or_else(|| format!("{name}.quorate").into());
        Ok(RestoreOptions {
            name,
            cluster,
            data_dir,
            revision_bump: self.bump_revision,
            platform: Platform::Real,
            consent: Consent::of_flag(self.allow_partial),
        })
    }

    /// Returns the member that `serve` would start with the same flags, and adopts its backup key.
    fn read_config(&mut self, config: &Path, certs: Option<PathBuf>) -> Result<Target, Failure> {
        let given = [
            ("config", Some(OsString::from(config))),
            ("member", self.member.clone().map(OsString::from)),
            ("name", self.name.clone().map(OsString::from)),
            ("data-dir", self.data_dir.clone().map(OsString::from)),
            ("initial-cluster", self.initial_cluster.clone().map(OsString::from)),
            ("initial-cluster-token", self.initial_cluster_token.clone().map(OsString::from)),
            ("certs", certs.map(OsString::from)),
        ];
        let flags: Vec<_> =
            given.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();

        // `--member` may be an index, so only the file tells the member's name.
        let selected = Configuration::of_flags(flags.clone(), &env::vars_os().collect());
        let name = selected.map_err(Failure::new)?.flags.settings.name;
        let name = name.as_deref().unwrap_or(Settings::NAME_DEFAULT);
        let destination = Destination::find(config, name);

        let configuration = Configuration::of_flags(flags, &destination.environment());
        let configuration = configuration.map_err(Failure::new)?;
        if self.read.key.key_file.is_none() {
            self.read.key.key_file.clone_from(&configuration.flags.settings.backup_key_file);
        }

        let plan = configuration.plan().map_err(|problems| destination.failure(&problems))?;
        let consent = Consent::of_flag(self.allow_partial);
        let options = options_of(&plan.config, self.bump_revision, consent);
        Ok(Target { options, destination: Some(destination) })
    }

    /// Fails if `--initial-advertise-peer-urls` is set and contradicts `--initial-cluster`.
    fn check_peer_urls(&self, options: &RestoreOptions) -> Result<(), Failure> {
        // The restore itself reports a name that is not in the cluster.
        let Some(member) = options.cluster.member(&options.name) else { return Ok(()) };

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

    /// Reads the file, or replays the archive.
    async fn load(&self, scratch: Scratch, consent: Consent) -> Result<Loaded, Failure> {
        let location = self.backup.as_ref().or(self.from.as_ref()).expect("clap requires one");
        let archive_flag = self.at.map(|_| "--at");

        match self.read.source(location, archive_flag)? {
            Source::File { path, check } => {
                Ok(Loaded { backup: load_remains(path, check, &scratch)?, origin: None })
            }
            Source::Archive { url } => {
                let request = Request { at: self.at.map(Moment::in_archive), consent };
                let Restored { url, backup, point } =
                    self.read.key.replay(url, request, scratch).await?;
                Ok(Loaded { backup, origin: Some(Origin { url, point }) })
            }
        }
    }

    /// Returns the backup's own warnings, and those about differences from etcdutl.
    fn warnings(&self, Loaded { backup, origin }: &Loaded) -> Vec<String> {
        let mut warnings = backup.warnings.clone();

        // etcdutl keeps the revision and the history by default, so its users may expect that.
        let is_etcd = backup.source.is_none() && origin.is_none() && backup.missing.is_empty();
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

/// Returns the settings for restoring the member that `config` starts.
fn options_of(
    config: &ServerConfig,
    revision_bump: Option<i64>,
    consent: Consent,
) -> RestoreOptions {
    RestoreOptions {
        name: config.name.clone(),
        cluster: config.cluster.clone(),
        data_dir: config.data_dir.clone(),
        revision_bump,
        platform: Platform::Real,
        consent,
    }
}

/// The member to restore.
struct Target {
    options: RestoreOptions,
    /// `None` without `--config`.
    destination: Option<Destination>,
}

/// The state to restore.
struct Loaded {
    backup: Backup,
    origin: Option<Origin>,
}

/// The archive and the point of a state. A file has neither.
struct Origin {
    /// The URL of the archive or the branch.
    url: String,
    point: Point,
}

/// The result of a restore.
struct Summary {
    data_dir: PathBuf,
    cluster_id: u64,
    keys: i64,
    revision: i64,
    /// True if the cluster raises the revision further when it starts.
    defers_bump: bool,
    origin: Option<Origin>,
    warnings: Vec<String>,
    /// The losses that `--allow-partial` has accepted.
    missing: Vec<String>,
}

impl Summary {
    /// Describes the restore, both as lines of text and as JSON fields.
    fn into_outcome(self) -> Outcome {
        let Self { data_dir, cluster_id, keys, revision, defers_bump, origin, warnings, missing } =
            self;
        let data_dir = data_dir.display().to_string();
        let cluster = format!("{cluster_id:x}");
        let noun = if keys == 1 { "key" } else { "keys" };

        let mut lines = vec![
            format!("Snapshot restored to {data_dir}"),
            format!("{keys} {noun}, revision {revision}, cluster id {cluster}"),
        ];
        if defers_bump {
            lines.push("The cluster raises the revision further when it starts".to_owned());
        }
        if let Some(Origin { url, point }) = &origin {
            lines.push(format!("The state is that of {point} in the backup {url}"));
        }
        lines.extend(warnings.iter().map(|warning| format!("Warning: {warning}")));
        lines.extend(missing.iter().map(|loss| format!("Missing: {loss}")));

        Outcome::new(None, lines)
            .field("dataDir", data_dir)
            .field("cluster", cluster)
            .field("revision", revision)
            .field("raisesRevision", defers_bump)
            .field("totalKey", keys)
            .optional("archive", origin.as_ref().map(|origin| &origin.url))
            .optional("point", origin.as_ref().map(|origin| DatedRevision::from(origin.point)))
            .field("warnings", warnings)
            .field("missing", missing)
    }
}
