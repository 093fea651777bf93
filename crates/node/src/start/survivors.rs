//! The survey of the other members that precedes a forced new cluster.
//!
//! The member asks every other member for its last entry, which needs no quorum. Meanwhile it
//! answers the same question, because several survivors may have been started with the flag.
//!
//! If the flag has already taken effect, the member only checks whether its other voter runs,
//! and whether that one was forced since.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::{select_all, try_join_all};
use quorate_log::Identity;
use quorate_raft::NodeId;
use quorate_replica::start::OtherVoter;
use quorate_replica::{Precedence, Survivor};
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
    let Some(own) = read(config, disk, stored)? else { return Ok(None) };

    let duration = duration(config);
    tracing::info!("asking the other members for their last log entries, for up to {duration:?}");

    let survey = Survey::begin(config, own.clone());
    let comparison = async move {
        let urls = survey.urls();
        let calls = Vec::from_iter(urls.iter().map(|url| survey.ask(url)));
        try_join_all(calls).await.err()
    };
    while_answering(config, own, comparison, |_| None).await
}

/// Returns the state of the other voter, if the member on `disk` is one of exactly two.
pub(super) async fn find_other_voter(
    config: &NodeConfig,
    disk: &Storage,
    stored: Identity,
) -> Result<OtherVoter, StartError> {
    let Some(own) = read(config, disk, stored)? else { return Ok(OtherVoter::NoPair) };
    let Some(voter) = own.other_voter() else { return Ok(OtherVoter::NoPair) };

    let name = config.names.of(voter);
    let duration = duration(config);
    tracing::info!("waiting for up to {duration:?} for the only other voter, {name}");

    // Ask at all known URLs, because the voter may have moved.
    let survey = Survey::begin(config, own);
    let urls = survey.urls();
    let calls = Vec::from_iter(urls.iter().map(|url| Box::pin(survey.wait_for(voter, url))));
    if !calls.is_empty()
        && let Ok((other, ..)) = timeout_at(survey.ends_at, select_all(calls)).await
    {
        // An unknown member may be a removed one, whose own fork says nothing about the voter.
        let is_voter = other.member == member_number(voter);
        let is_forced = is_voter && survey.own.yields_to(&other) == Some(Precedence::Forced);
        return Ok(if is_forced { OtherVoter::Forced } else { OtherVoter::Running });
    }

    tracing::warn!("the only other voter, {name}, does not answer");
    Ok(OtherVoter::Silent)
}

/// Reads the end of this member's log.
fn read(
    config: &NodeConfig,
    disk: &Storage,
    stored: Identity,
) -> Result<Option<Survivor>, StartError> {
    // The read may have repaired the log before it failed, so log the notices in any case.
    let mut notices = Vec::new();
    let own = Survivor::read(disk, stored, log_options(config), &mut notices);
    for notice in &notices {
        logging::notice(notice, &Peers::new(config.names.clone()));
    }
    Ok(own?)
}

fn duration(config: &NodeConfig) -> Duration {
    ELECTION_TIMEOUTS_MAX * config.settings.timing.election_timeout_max
}

/// A running survey of the other members.
struct Survey {
    config: NodeConfig,
    dialer: Dialer,
    own: Survivor,
    ends_at: Instant,
}

impl Survey {
    fn begin(config: &NodeConfig, own: Survivor) -> Self {
        let ends_at = Instant::now() + duration(config);
        Self { config: config.clone(), dialer: config.dialer(), own, ends_at }
    }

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

    /// Waits for the answer of `member` at `url`, with any data directory. An unknown member may be
    /// the same host after a restore, so its answer ends the wait too.
    async fn wait_for(&self, member: NodeId, url: &str) -> Survivor {
        let known = peer_urls(&self.own.members);
        let is_awaited = |id| id == member_number(member) || !known.contains_key(&id);

        loop {
            let answer = members::survey(&self.dialer, url).await;
            if let Ok(other) = answer
                && is_awaited(other.member)
            {
                return other;
            }
            sleep(RETRY_INTERVAL).await;
        }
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
        Err(ForceError::Outranked {
            precedence,
            other: format!("{name} at {url}"),
            other_last: other.last,
            own_last: self.own.last,
        })
    }
}
