//! Keeping a contested member waiting while the cluster that contested it still runs.
//!
//! That cluster stops calling once it removes the member. The member therefore remembers the URLs
//! of the last caller, and asks there too.
//!
//! **Invariant.** Only a present answer with this member's cluster id extends the wait. A caller
//! that names a dead URL, or a foreign cluster, therefore prevents no start.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_replica::{CONTESTED, Survivor};
use tokio::time::{sleep, timeout};

use crate::driver::Machine;
use crate::driver::inbox::{Event, Inbox};
use crate::transport::{LocalIdentity, members};

/// The file with the peer URLs of the last caller that has contradicted this member's data.
const CALLER_FILE: &str = "contested-by";

/// The number of election timeouts between two surveys, and the limit on each.
const SURVEY_TIMEOUTS: u32 = 5;

/// Stores the URLs of a caller. If that fails, only its calls extend the wait.
pub(crate) fn save_caller(data_dir: &Path, urls: &[String]) {
    fs::write(data_dir.join(CALLER_FILE), urls.join("\n")).ok();
}

/// Surveys the last caller as long as the member is contested. Pushes [`Event::Contradicted`] for
/// each answer of another voter of this cluster.
pub(crate) async fn survey_caller<M: Machine>(
    local: LocalIdentity,
    data_dir: PathBuf,
    election_timeout: Duration,
    inbox: Arc<Inbox<M>>,
) {
    let interval = election_timeout * SURVEY_TIMEOUTS;

    while data_dir.join(CONTESTED).exists() {
        let urls = fs::read_to_string(data_dir.join(CALLER_FILE)).unwrap_or_default();
        for url in urls.lines() {
            let answer = timeout(interval, members::survey(&local.dialer, url)).await;
            if let Ok(Ok(peer)) = answer
                && is_other_voter(&local, &peer)
            {
                tracing::warn!(url, "the cluster that contests this member still runs");
                inbox.push(Event::Contradicted);
            }
        }

        sleep(interval).await;
    }
}

/// Returns whether `peer` is another voter of a cluster that was founded like this member's.
fn is_other_voter(local: &LocalIdentity, peer: &Survivor) -> bool {
    let number = peer.member.value();
    let is_voter = peer.members.membership.incoming.iter().any(|id| id.value() == number);
    peer.founded == local.founded && number != local.member.value() && is_voter
}
