//! `--initial-restore`: a founder writes its own data directory from a backup.

use std::cell::Cell;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_backup::continuous::{self, Event, Key, Moment, Request, is_archive};
use quorate_backup::data_dir::reject_member_directory;
use quorate_backup::{Backup, Consent, HashCheck, Restore, RestoreOptions, Scratch};
use quorate_node::internal::start::Contacts;
use quorate_node::internal::{NodeConfig, Platform};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::member::LocalMember;
use crate::server::ServerConfig;

/// The index of a restored state. The founding entry follows it.
const RESTORED_INDEX: u64 = 1;

/// The pause before a restored member looks for a running cluster again.
const SEARCH_INTERVAL: Duration = Duration::from_secs(3);

/// The time between two reports of a download.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The backup from which a member without data founds its cluster.
#[derive(Clone, Debug)]
pub struct InitialRestore {
    /// The path of a file, or the URL of a continuous backup.
    pub source: String,
    /// The point in a continuous backup. The default is its end.
    pub at: Option<Moment>,
    /// The file with the key of an encrypted archive.
    pub key_file: Option<PathBuf>,
    /// The decision about a backup with missing data.
    pub consent: Consent,
}

impl InitialRestore {
    /// Writes the data directory of `config`. An error is a text for the operator.
    pub(super) async fn run(self, config: &ServerConfig, platform: Platform) -> Result<(), String> {
        let options = RestoreOptions {
            name: config.name.clone(),
            cluster: config.cluster.clone(),
            data_dir: config.data_dir.clone(),
            revision_bump: None,
            platform,
            consent: self.consent,
        };

        // Restore on another thread, so that this one can still handle a shutdown signal.
        let restore =
            spawn_blocking(move || self.write(&options).map_err(|error| error.to_string()));
        let restored = restore.await.map_err(|error| error.to_string())?;

        // A list of archives has several lines, but the log needs one.
        restored.map_err(|text| text.replace('\n', " "))
    }

    fn write(&self, options: &RestoreOptions) -> Result<(), Box<dyn Error>> {
        tracing::info!("restoring {}", self.source);
        let restore = Restore::begin_at_start(options)?;
        let backup = self.load(&restore.scratch())?;
        for warning in &backup.warnings {
            tracing::warn!("{warning}");
        }

        // Log the losses before finishing the restore. A crash in between would otherwise leave
        // incomplete data, and no record of what is missing.
        if self.consent == Consent::AllowPartial {
            for loss in &backup.missing {
                tracing::warn!("the backup is incomplete: {loss}");
            }
        }

        let status = restore.finish(backup)?;
        tracing::info!(keys = status.keys, revision = status.revision, "restored the backup");
        Ok(())
    }

    fn load(&self, scratch: &Scratch) -> Result<Backup, Box<dyn Error>> {
        let source = &self.source;
        if is_archive(source) {
            return self.replay(scratch);
        }

        reject_member_directory(Path::new(source))?;
        if self.at.is_some() {
            let text = format!("{source} is not a continuous backup; remove --initial-restore-at");
            return Err(text.into());
        }
        Ok(Backup::load_with(Path::new(source), HashCheck::Verify, scratch, |file, _| file)?)
    }

    fn replay(&self, scratch: &Scratch) -> Result<Backup, Box<dyn Error>> {
        let reported_at = Cell::new(Instant::now());
        let report = |event: Event<'_>| match event {
            Event::Downloaded { bytes, total } => {
                if PROGRESS_INTERVAL <= reported_at.get().elapsed() {
                    reported_at.set(Instant::now());
                    tracing::info!(bytes, total, "reading the continuous backup");
                }
            }
            Event::Waiting(reason) => tracing::warn!("{reason}"),
        };

        let key = Key::load(self.key_file.as_deref())?;
        let request = Request { at: self.at, consent: self.consent };
        let restored = continuous::restore(&self.source, &key, request, scratch, &report)?;
        tracing::info!("restoring {} from the continuous backup {}", restored.point, restored.url);
        Ok(restored.backup)
    }
}

/// The result of an [`InitialRestore`] on which no cluster is founded yet.
#[derive(Debug)]
pub(in crate::server) struct ProvisionalRestore {
    contacts: Contacts,
}

impl ProvisionalRestore {
    pub(super) fn of(config: &NodeConfig) -> Self {
        Self { contacts: Contacts::of(config) }
    }

    /// Waits until a cluster is founded on this restore, and returns false. Returns true if the
    /// other members already run a cluster, which happens if this member lost its disk while they
    /// were down.
    pub(in crate::server) async fn becomes_obsolete(&self, member: &LocalMember) -> bool {
        let last_index = || member.node.status().last_index;

        // The index is zero until the member has published its first status.
        while last_index() <= RESTORED_INDEX {
            let is_running = self.contacts.is_listed().await;

            // Pause before reading the index again. This member may just have founded the cluster
            // that answered, and its status needs a moment to show the founding entry.
            sleep(SEARCH_INTERVAL).await;
            if is_running && last_index() == RESTORED_INDEX {
                return true;
            }
        }
        false
    }
}
