//! Keeping a contested member waiting while the cluster that contested it still runs.
//!
//! That cluster stops calling once it removes the member. The member therefore remembers the URLs
//! of the callers and of their voters, and asks there too.
//!
//! **Invariant.** Only a present answer with this member's cluster id extends the wait. A caller
//! that names a dead URL, or a foreign cluster, therefore prevents no start. A caller that keeps
//! forging such answers looks like the real cluster, so the member waits for it too.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_replica::{CONTESTED, Survivor};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::peer_urls;
use crate::driver::Machine;
use crate::driver::inbox::{Event, Inbox};
use crate::transport::{LocalIdentity, members};

/// The file with the peer URLs at which the cluster that contests this member may run.
const CALLERS_FILE: &str = "contested-by";

/// The maximum number of URLs in that file.
const URLS_MAX: usize = 64;

/// The number of election timeouts between two surveys, and the limit on each.
const SURVEY_TIMEOUTS: u32 = 5;

/// Adds the URLs of a caller to the stored ones. If that fails, only its calls extend the wait.
pub(crate) fn save_caller(data_dir: &Path, urls: &[String]) {
    let stored = stored_urls(data_dir);

    // The newest URLs come first, so that the limit removes the oldest.
    let mut merged: Vec<_> = urls.iter().filter(|url| !stored.contains(url)).cloned().collect();
    if merged.is_empty() {
        return;
    }
    merged.extend(stored);
    merged.truncate(URLS_MAX);

    fs::write(data_dir.join(CALLERS_FILE), merged.join("\n")).ok();
}

/// Deletes the URLs of an earlier contest that has ended.
pub(crate) fn forget_past_callers(data_dir: &Path) {
    if !data_dir.join(CONTESTED).exists() {
        fs::remove_file(data_dir.join(CALLERS_FILE)).ok();
    }
}

fn stored_urls(data_dir: &Path) -> Vec<String> {
    let text = fs::read_to_string(data_dir.join(CALLERS_FILE)).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

/// Surveys the stored URLs as long as the member is contested. Pushes [`Event::Contradicted`] for
/// each round in which another voter of this cluster answers.
pub(crate) async fn survey_callers<M: Machine>(
    local: LocalIdentity,
    data_dir: PathBuf,
    election_timeout: Duration,
    inbox: Arc<Inbox<M>>,
) {
    let interval = election_timeout * SURVEY_TIMEOUTS;
    let marker = data_dir.join(CONTESTED);

    while marker.exists() {
        if let Some(voter) = find_other_voter(&local, stored_urls(&data_dir), interval).await {
            tracing::warn!(
                "the cluster that contests this member still answers at {}; if that is no member \
                 of yours, delete {} and restart this member",
                voter.url,
                marker.display()
            );
            inbox.push(Event::Contradicted);

            // The cluster may outlive the member that has answered.
            let urls: Vec<_> = peer_urls(&voter.answer.members).into_values().flatten().collect();
            save_caller(&data_dir, &urls);
        }

        sleep(interval).await;
    }
}

/// A running voter of the cluster that contests this member.
struct Voter {
    url: String,
    answer: Survivor,
}

/// Surveys all `urls` at once, so that dead ones cannot delay the answer of a live one.
async fn find_other_voter(
    local: &LocalIdentity,
    urls: Vec<String>,
    time_max: Duration,
) -> Option<Voter> {
    let mut surveys = JoinSet::new();
    for url in urls {
        let dialer = local.dialer.clone();
        surveys.spawn(async move {
            let answer = timeout(time_max, members::survey(&dialer, &url)).await.ok()?.ok()?;
            Some(Voter { url, answer })
        });
    }

    while let Some(surveyed) = surveys.join_next().await {
        if let Ok(Some(voter)) = surveyed
            && is_other_voter(local, &voter.answer)
        {
            return Some(voter);
        }
    }
    None
}

/// Returns whether `peer` is another voter of a cluster that was founded like this member's.
fn is_other_voter(local: &LocalIdentity, peer: &Survivor) -> bool {
    let number = peer.member.value();
    let is_voter = peer.members.membership.incoming.iter().any(|id| id.value() == number);
    peer.founded == local.founded && number != local.member.value() && is_voter
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callers_are_forgotten_only_after_the_contest() {
        let dir = tempfile::tempdir().unwrap();
        save_caller(dir.path(), &["http://a:1".into()]);
        fs::write(dir.path().join(CONTESTED), "").unwrap();
        forget_past_callers(dir.path());
        assert_eq!(stored_urls(dir.path()), ["http://a:1"]);

        fs::remove_file(dir.path().join(CONTESTED)).unwrap();
        forget_past_callers(dir.path());
        assert!(stored_urls(dir.path()).is_empty());
    }

    #[test]
    fn a_later_caller_replaces_no_url_below_the_limit() {
        let dir = tempfile::tempdir().unwrap();
        save_caller(dir.path(), &["http://a:1".into()]);
        save_caller(dir.path(), &["http://b:1".into(), "http://a:1".into()]);
        assert_eq!(stored_urls(dir.path()), ["http://b:1", "http://a:1"]);

        let many: Vec<_> = (0..2 * URLS_MAX).map(|port| format!("http://c:{port}")).collect();
        save_caller(dir.path(), &many);
        assert_eq!(stored_urls(dir.path()), many[..URLS_MAX]);
    }
}
