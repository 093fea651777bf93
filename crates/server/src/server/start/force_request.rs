//! `--force-new-cluster-once`: a request for a forced start that may stay in the settings.
//!
//! A leftover `--force-new-cluster` keeps a member from starting on a new disk, and ignores the
//! next request. This flag has a number instead, and a data directory acts on each number once.
//!
//! **Invariants**
//! - A marker records the number before the member serves, and before an empty directory gets data.
//!   A member that has lost its disk and rejoined therefore does not act on an old request.
//! - A start that is interrupted before its outcome is known leaves the request open.
//! - The markers lie beside the folder `member`, so they outlive a join and a restore.

use quorate_backup::data_dir::DataDir;
use quorate_node::StartError;
use quorate_node::internal::{Platform, Storage};
use quorate_replica::marker;
use quorate_replica::start::{allow_force, is_empty, unused_restore};

use crate::server::{ServerConfig, ServerError};

/// The flag, with the value that sets it in the Helm chart.
const FLAG: &str = "--force-new-cluster-once (in the chart: startFromSurvivor)";

/// A request on which this start acts.
pub(in crate::server) struct ForceRequest {
    /// The data directory itself.
    disk: Storage,
    marker_name: String,
}

impl ForceRequest {
    /// Sets `--force-new-cluster` in `config` and returns the request, if `config` has one that is
    /// new, and the member has data.
    pub(super) fn accept(
        config: &mut ServerConfig,
        platform: &Platform,
    ) -> Result<Option<Self>, StartError> {
        let Some(number) = config.start.force_request else { return Ok(None) };

        let path = &config.data_dir;
        let disk = platform.create_dir(path).map_err(StartError::of_data_dir(path))?;
        let request = Self { disk, marker_name: format!("force-request-{number}") };
        if let Some(outcome) = request.outcome()? {
            tracing::info!(
                "{FLAG} is ignored, because the request {number} is used up: {outcome}. A new \
                 request needs a new number"
            );
            return Ok(None);
        }

        // An unused restore is no survivor. A member that has lost its disk gets one from a
        // leftover `--initial-restore`, and forcing it would bring back the backup's old state.
        let files = DataDir { platform, path }.open_files();
        let files = files.map_err(StartError::of_data_dir(path))?;
        let has_survived = |files: &Storage| !is_empty(files) && unused_restore(files).is_none();
        let Some(files) = files.filter(has_survived) else {
            tracing::warn!("{FLAG} is ignored, because this member has no surviving data");
            request.record("this member had no surviving data")?;
            return Ok(None);
        };

        // The member may have run without a restart since it has served the previous request.
        allow_force(&files)?;
        config.node.force_new_cluster = true;
        Ok(Some(request))
    }

    /// Uses up the request. Call this once the new cluster is durable, and before it serves.
    pub(in crate::server) fn on_forced(&self) -> Result<(), StartError> {
        self.record("it has forced a new cluster")
    }

    /// Uses up the request if another member takes precedence. The request would otherwise succeed
    /// at some later start, when that member happens to be down.
    pub(super) fn on_failure(&self, error: &ServerError) -> Result<(), StartError> {
        let ServerError::Node(StartError::Force(refusal)) = error else { return Ok(()) };
        self.record(&format!("it was refused ({refusal})"))
    }

    /// Returns the text of the marker, if the request is used up.
    fn outcome(&self) -> Result<Option<String>, StartError> {
        let Self { disk, marker_name } = self;
        Ok(marker::read(disk, marker_name).map_err(marker::failed(disk, marker_name))?)
    }

    fn record(&self, outcome: &str) -> Result<(), StartError> {
        let Self { disk, marker_name } = self;
        Ok(marker::write(disk, marker_name, outcome).map_err(marker::failed(disk, marker_name))?)
    }
}
