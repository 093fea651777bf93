//! The survey of the other members that precedes a forced new cluster.
//!
//! The member asks every other member for its last entry, which needs no quorum. Meanwhile it
//! answers the same question, because several survivors may have been started with the flag.
//!
//! **Invariant.** The member takes no part in Raft during the survey, so its log does not change.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use quorate_raft::EntryId;
use quorate_replica::{Precedence, Survivor};
use tokio::time::{Instant, sleep, timeout_at};

use super::peer_urls;
use crate::config::NodeConfig;
use crate::driver::Machine;
use crate::driver::inbox::{Event, Inbox};
use crate::error::StartError;
use crate::transport::{Listeners, LocalIdentity, Peers, Transport, member_number, members};

/// The pause before a member is asked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The number of maximum election timeouts for which each member is asked. It may be starting at
/// the same moment, or may be about to elect a leader.
const ELECTION_TIMEOUTS_MAX: u32 = 3;

/// The refusal to force a new cluster, because another member should continue instead.
#[derive(Debug, thiserror::Error)]
#[error("cannot force a new cluster: {}", self.explanation())]
pub struct ForceError {
    precedence: Precedence,
    /// The name and URL of the other member.
    other: String,
    other_last: EntryId,
    own_last: EntryId,
}

impl ForceError {
    /// Returns the reason why the other member takes precedence, and the fix for the operator.
    fn explanation(&self) -> String {
        let Self { precedence, other, other_last, own_last } = self;
        let entry = |id: &EntryId| format!("term {}, index {}", id.term.value(), id.index.value());
        let rejoin = "Add this host to that cluster with 'quorate member add' and an empty data \
                      directory";

        let text = match precedence {
            Precedence::Forced => format!("{other} already belongs to a forced cluster. {rejoin}"),
            Precedence::HasLeader => format!(
                "{other} has a leader, so its cluster still has a majority. Forcing would split \
                 that cluster. Start this member without --force-new-cluster"
            ),
            Precedence::NewerLog => format!(
                "{other} has a newer log ({}) than this member ({}). Acknowledged writes could be \
                 lost. Use --force-new-cluster on that member instead",
                entry(other_last),
                entry(own_last)
            ),
            Precedence::LowerId => {
                format!("{other} has the same log, and is forcing a new cluster too. {rejoin}")
            }
        };

        format!("{text}. To continue with this member's data anyway, add --accept-data-loss")
    }
}

/// Fails if a reachable member takes precedence over `own`.
///
/// The caller must drop the runtime afterwards, which closes the accepted connections.
pub(crate) async fn survey<M: Machine>(
    config: &NodeConfig,
    local: LocalIdentity,
    own: &Survivor,
) -> Result<(), StartError> {
    // Other survivors may be surveying at the same time, so this member must answer them.
    let inbox = Arc::new(Inbox::<M>::new());
    let states = Arc::new(Peers::new(config.names.clone()));
    let _transport = Transport::start(local.clone(), Listeners::of(config), states, &inbox)
        .map_err(|error| StartError::Io { what: "cannot serve the peer URL", error })?;

    let duration = ELECTION_TIMEOUTS_MAX * config.timing.election_timeout_max;
    tracing::info!("asking the other members for their last log entries, for up to {duration:?}");

    let survey = Survey { config, local, own, ends_at: Instant::now() + duration };
    let urls = survey.urls();
    let comparisons = tokio::select! {
        comparisons = try_join_all(urls.iter().map(|url| survey.ask(url))) => comparisons,
        never = answer(&inbox, own) => match never {},
    };

    comparisons?;
    Ok(())
}

/// Answers the surveys of other members, and drops all other events.
async fn answer<M: Machine>(inbox: &Inbox<M>, own: &Survivor) -> Infallible {
    loop {
        inbox.wait().await;
        let mut events = Vec::new();
        inbox.take(&mut events);

        for event in events {
            if let Event::Survey(waiter) = event {
                waiter.send(own.clone()).ok();
            }
        }
    }
}

/// A running survey of the other members.
struct Survey<'a> {
    config: &'a NodeConfig,
    local: LocalIdentity,
    own: &'a Survivor,
    ends_at: Instant,
}

impl Survey<'_> {
    /// Returns the URLs of the other members. The settings may list members that an old log lacks.
    fn urls(&self) -> BTreeSet<String> {
        let in_log = peer_urls(&self.own.members).into_iter();
        let configured = self.config.peers.iter().map(|peer| (peer.id, peer.urls.clone()));

        in_log
            .chain(configured)
            .filter(|(id, _)| *id != member_number(self.own.member))
            .flat_map(|(_, urls)| self.local.dialer.select(&urls))
            .collect()
    }

    /// Asks one member until it takes precedence, or until the survey ends.
    async fn ask(&self, url: &str) -> Result<(), ForceError> {
        let mut has_answered = false;
        let mut reason = "it did not respond".to_owned();

        let asking = async {
            loop {
                match members::survey(&self.local.dialer, url).await {
                    // The URL leads to this member itself.
                    Ok(other) if other.member == member_number(self.own.member) => return Ok(()),
                    // No answer is final. The other members may be in an election, or this one may
                    // force a cluster because its own survey has missed this member.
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
