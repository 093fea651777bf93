//! A member's findings about the topics, which `status` and `doctor` print.
//!
//! They come from `GET /status`, which needs no quorum, and names only the readable topics.

use quorate_client::Client;
use quorate_server::Shortage;
use serde::Deserialize;

use super::status::{State, member_without_space};
use crate::cli::failure::NO_SPACE_HINT;

/// The remedy for a quota that topics fill.
pub(super) const TOPICS_HINT: &str = "topics fill the quota, so consume or delete the largest \
    ones, which 'quorate du' lists, or raise --quota-backend-bytes";

/// The remedies for the two quotas.
pub(super) const MEMORY_HINT: &str = "memory is short, so delete keys and run 'quorate compact \
    --all', or give the members more memory; 'quorate du' shows the largest prefixes";
pub(super) const DISK_HINT: &str = "disk space is short, so delete keys and run 'quorate compact \
    --all', or enlarge the volumes, and --quota-backend-bytes if it is set; a part of each volume \
    is reserved for the log and the checkpoints; 'quorate du' shows the largest prefixes";

/// The part of a member's status that concerns the topics.
#[derive(Debug, Default, Deserialize)]
pub(super) struct TopicHealth {
    pub(super) topics_fill_quota: bool,
    pub(super) topic_warnings: Vec<TopicWarning>,
}

/// A condition of one topic that needs attention.
#[derive(Debug, Deserialize)]
pub(super) struct TopicWarning {
    /// The kind is a text, because a later release may add others.
    pub(super) kind: String,
    pub(super) text: String,
}

impl TopicHealth {
    /// Requests the findings of a member. Returns `None` if it has none to offer, as with etcd, an
    /// earlier release, an old state, or a port without HTTP.
    pub(super) async fn fetch(client: &Client, state: &State) -> Option<Self> {
        if state.status.quorate_version.is_empty() || state.status.quorate_is_stale {
            return None;
        }

        let body = client.fetch(&state.endpoint, "/status").await.ok()?;
        serde_json::from_slice(&body).ok()
    }
}

impl TopicWarning {
    /// Returns true if the topic rejects its producers.
    pub(super) fn is_failure(&self) -> bool {
        self.kind == "full"
    }
}

/// Returns the remedy for the alarm `NOSPACE`. `errors` are those of the members' statuses.
pub(super) fn no_space_hint<'a>(
    health: Option<&TopicHealth>,
    errors: impl Iterator<Item = &'a String>,
) -> &'static str {
    if health.is_some_and(|health| health.topics_fill_quota) {
        return TOPICS_HINT;
    }

    // Any other error may be a full disk, which needs another remedy.
    let causes = errors.filter(|error| member_without_space(error).is_none());
    let shortages: Vec<_> = causes.map(|error| Shortage::from_status_error(error)).collect();
    let is_only = |shortage: Shortage| {
        !shortages.is_empty() && shortages.iter().all(|found| *found == Some(shortage))
    };

    if is_only(Shortage::Memory) {
        MEMORY_HINT
    } else if is_only(Shortage::Disk) {
        DISK_HINT
    } else {
        NO_SPACE_HINT
    }
}
