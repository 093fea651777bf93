//! A member's findings about the topics, which `status` and `doctor` print.
//!
//! They come from `GET /status`, which needs no quorum, and names only the readable topics.

use quorate_client::Client;
use serde::Deserialize;

use super::status::State;
use crate::cli::failure::NO_SPACE_HINT;

/// The remedy for a quota that topics fill.
pub(super) const TOPICS_HINT: &str = "topics fill the quota, so consume or delete the largest \
    ones, which 'quorate du' lists, or raise --quota-backend-bytes";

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

/// Returns the remedy for the alarm `NOSPACE`.
pub(super) fn no_space_hint(health: Option<&TopicHealth>) -> &'static str {
    if health.is_some_and(|health| health.topics_fill_quota) { TOPICS_HINT } else { NO_SPACE_HINT }
}
