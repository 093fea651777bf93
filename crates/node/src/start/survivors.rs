//! The survey of the other members that precedes a forced new cluster.
//!
//! The member asks every other member for its last entry, which needs no quorum. Meanwhile it
//! answers the same question, because several survivors may have been started with the flag.

use std::collections::BTreeSet;

use futures_util::future::try_join_all;
use quorate_log::Identity;
use quorate_replica::Survivor;
use tokio::time::{Instant, sleep, timeout_at};

use super::listen::{RETRY_INTERVAL, while_answering};
use crate::config::NodeConfig;
use crate::driver::{log_options, logging};
use crate::error::{ForceError, StartError};
use crate::ids::member_number;
use crate::membership::peer_urls;
use crate::storage::Storage;
use crate::transport::{Dialer, Peers, members};

/// The duration of the survey, in maximum election timeouts. One question would not be enough,
/// because another member may be starting at the same moment, or may be about to elect a leader.
const ELECTION_TIMEOUTS_MAX: u32 = 3;

/// Returns the refusal if a reachable member takes precedence over the one on `disk`.
pub(super) async fn compare(
    config: &NodeConfig,
    disk: &Storage,
    stored: Identity,
) -> Result<Option<ForceError>, StartError> {
    // The read may have repaired the log before it failed, so log the notices in any case.
    let mut notices = Vec::new();
    let own = Survivor::read(disk, stored, log_options(config), &mut notices);
    for notice in &notices {
        logging::notice(notice, &Peers::new(config.names.clone()));
    }
    let Some(own) = own? else { return Ok(None) };

    let duration = ELECTION_TIMEOUTS_MAX * config.timing.election_timeout_max;
    tracing::info!("asking the other members for their last log entries, for up to {duration:?}");

    let survey = Survey {
        config: config.clone(),
        dialer: config.dialer(),
        own: own.clone(),
        ends_at: Instant::now() + duration,
    };
    let comparison = async move {
        let urls = survey.urls();
        let calls = Vec::from_iter(urls.iter().map(|url| survey.ask(url)));
        try_join_all(calls).await.err()
    };
    while_answering(config, own, comparison, |_| None).await
}

/// A running survey of the other members.
struct Survey {
    config: NodeConfig,
    dialer: Dialer,
    own: Survivor,
    ends_at: Instant,
}

impl Survey {
    /// Returns the URLs of the other members. The settings may list members that an old log lacks.
    fn urls(&self) -> BTreeSet<String> {
        let in_log = peer_urls(&self.own.members).into_iter();
        let configured = self.config.peers.iter().map(|peer| (peer.id, peer.urls.clone()));

        in_log
            .chain(configured)
            .filter(|(id, _)| *id != member_number(self.own.member))
            .flat_map(|(_, urls)| self.dialer.select(&urls))
            .collect()
    }

    /// Asks one member until it takes precedence, or until the survey ends.
    async fn ask(&self, url: &str) -> Result<(), ForceError> {
        let mut has_answered = false;
        let mut reason = "it did not respond".to_owned();

        let asking = async {
            loop {
                match members::survey(&self.dialer, url).await {
                    // The URL leads to this member itself.
                    Ok(other) if other.member == member_number(self.own.member) => return Ok(()),
                    // Keep asking after a harmless answer. The other member may still elect a
                    // leader, or force a cluster because its own survey has missed this member.
                    Ok(other) => {
                        self.compare(&other, url)?;
                        has_answered = true;
                    }
                    Err(status) => reason = status.message().to_owned(),
                }
                sleep(RETRY_INTERVAL).await;
            }
        };
        if let Ok(result) = timeout_at(self.ends_at, asking).await {
            return result;
        }

        // The time is up. Forcing is meant for lost members, so a silent one only causes a warning.
        if !has_answered {
            tracing::warn!(reason, "cannot compare the log of {url}; it may have newer writes");
        }
        Ok(())
    }

    /// Fails if `other`, which has answered at `url`, takes precedence over this member.
    fn compare(&self, other: &Survivor, url: &str) -> Result<(), ForceError> {
        let Some(precedence) = self.own.yields_to(other) else { return Ok(()) };

        let name = self.config.names.of(other.member);
        Err(ForceError {
            precedence,
            other: format!("{name} at {url}"),
            other_last: other.last,
            own_last: self.own.last,
        })
    }
}
