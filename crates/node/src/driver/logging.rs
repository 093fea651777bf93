//! Log messages for the events of the core and the replica.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_raft::{
    CampaignCause, Event, IgnoreReason, Instant, Misbehaviour, NodeId, Refusal, StepDownCause, Term,
};
use quorate_replica::Notice;

use crate::membership::change::Change;
use crate::transport::Peers;

/// The minimum time between warnings about one peer. A misbehaving peer may repeat its invalid
/// message ten times a second.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// The maximum number of peers that the rate limit tracks.
const PEERS_MAX: usize = 64;

/// Logs a notice from the replica.
pub(crate) fn notice(notice: &Notice, peers: &Peers) {
    // Add the member's name to a notice about one member, because the replica knows only ids.
    if let Notice::Replaced { member } = notice {
        tracing::warn!(
            member = %peers.name(*member),
            "a member lost its data directory and restarted with a new one; it will receive the \
             log again"
        );
    } else if let Notice::SenderDamaged { sender } = notice {
        tracing::warn!(peer = %peers.name(*sender), "{notice}");
    } else if let Notice::Preferred { member, .. } = notice {
        tracing::info!(member = %peers.name(*member), "{notice}");
    } else if notice.is_warning() {
        tracing::warn!("{notice}");
    } else {
        tracing::info!("{notice}");
    }
}

/// Logs an event of the core. Events that operators do not need are logged at debug level.
#[expect(clippy::wildcard_enum_match_arm, reason = "operators need only a few of the many events")]
pub(super) fn event(event: &Event, peers: &Peers) {
    match *event {
        Event::BecameLeader { term } => tracing::info!(%term, "became leader"),
        Event::BecameFollower { term, leader: Some(leader) } => {
            tracing::info!(%term, "following {}", peers.name(leader));
        }
        Event::BecamePreCandidate { term, cause } => lost_leader(term.value(), cause, peers),
        Event::SteppedDown { term, cause } => stepped_down(term, cause, peers),

        Event::VoteRefused { candidate, reason: Refusal::NotAFounder }
        | Event::PreVoteRefused { candidate, reason: Refusal::NotAFounder } => {
            tracing::info!(
                candidate = %peers.name(candidate),
                "a member that is not among this member's initial members wants to bootstrap the \
                 cluster"
            );
        }

        Event::TransferBegan { to } => {
            tracing::info!("transferring the leadership to {}", peers.name(to));
        }
        Event::TransferFailed { to } => {
            let to = peers.name(to);
            tracing::warn!(
                "{to} did not take over the leadership in time; this member remains leader"
            );
        }

        _ => tracing::debug!(?event, "an event of the core"),
    }
}

/// Logs that this member lost its leader. If the member had no leader, logs only the pre-vote, at
/// debug level.
fn lost_leader(term: u64, cause: CampaignCause, peers: &Peers) {
    let (leader, reason) = match cause {
        CampaignCause::LeaderSilent { leader } => (leader, "no heartbeat for an election timeout"),
        CampaignCause::LeaderDisconnected { leader } => (leader, "connection lost"),
        CampaignCause::NoLeader => {
            tracing::debug!(term, "starting a pre-vote");
            return;
        }
    };

    tracing::warn!(term, reason, "lost the leader {}", peers.name(leader));
}

/// Logs that this member no longer leads. Stepping down for another leader is normal, so only a
/// lost quorum is a warning.
fn stepped_down(term: Term, cause: StepDownCause, peers: &Peers) {
    match cause {
        StepDownCause::QuorumLost => {
            let reason = "no answer from a majority of the voters";
            tracing::warn!(%term, reason, "stepped down as leader");
        }
        StepDownCause::HigherTerm { from } => {
            let reason = format!("{} has a higher term", peers.name(from));
            tracing::info!(%term, reason, "stepped down as leader");
        }
        StepDownCause::NotAVoter => {
            tracing::info!(%term, reason = "not a voter", "stepped down as leader");
        }
    }
}

/// Logs the start of a membership change.
pub(super) fn change(change: &Change, peers: &Peers) {
    match change {
        Change::Add { id, urls, .. } => {
            tracing::info!("adding member {} at {}", peers.name(*id), urls.join(","));
        }
        Change::Promote { id } => tracing::info!("promoting {} to voter", peers.name(*id)),
        Change::Remove { id } => tracing::info!("removing member {}", peers.name(*id)),
        Change::Update { id, urls } => {
            tracing::info!("changing the peer URLs of {} to {}", peers.name(*id), urls.join(","));
        }
        Change::Set { voters, learners, .. } => {
            let voters = names(voters, peers);
            let learners = names(learners, peers);
            tracing::info!(voters, learners, "changing the membership");
        }
        // Log nothing here, because each member logs the new version when it applies the entry.
        Change::FinalizeUpgrade => {}
    }
}

/// Returns the names of the members, separated by commas.
pub(super) fn names<'a>(ids: impl IntoIterator<Item = &'a NodeId>, peers: &Peers) -> String {
    let names: Vec<_> = ids.into_iter().map(|id| peers.name(*id)).collect();
    names.join(", ")
}

/// The rate-limited warnings about misbehaving peers.
#[derive(Debug, Default)]
pub(super) struct PeerWarnings {
    /// The time of the last warning about each peer.
    warned_at: BTreeMap<NodeId, Instant>,
}

impl PeerWarnings {
    /// Logs the event if it reports a misbehaving peer, subject to the rate limit.
    pub(super) fn on_event(&mut self, now: Instant, event: &Event, peers: &Peers) {
        let (Event::PeerMisbehaved { peer, .. }
        | Event::MessageIgnored { from: peer, reason: IgnoreReason::TermTooHigh { .. } }) = event
        else {
            return;
        };

        if self.has_recent_warning(now, *peer) {
            return;
        }
        self.record_warning(now, *peer);

        let peer = peers.name(*peer);
        if let Event::PeerMisbehaved { what, .. } = event {
            misbehaviour(&peer, what);
        } else {
            tracing::warn!(
                %peer,
                ?event,
                "a message with a term far above this member's was ignored: no quorum confirms it"
            );
        }
    }

    fn has_recent_warning(&self, now: Instant, peer: NodeId) -> bool {
        self.warned_at.get(&peer).is_some_and(|last| now.since(*last) < WARNING_INTERVAL)
    }

    fn record_warning(&mut self, now: Instant, peer: NodeId) {
        // If the map is full, clear it. At worst, a few warnings are then repeated too early.
        if PEERS_MAX <= self.warned_at.len() {
            self.warned_at.clear();
        }
        self.warned_at.insert(peer, now);
    }
}

/// Logs a message of `peer` that violates the protocol.
fn misbehaviour(peer: &str, what: &Misbehaviour) {
    if what.is_proof_of_lost_safety() {
        tracing::error!(
            %peer,
            ?what,
            "ignored a peer message that contradicts committed entries: it was forged, or the \
             members' histories have diverged. Copy the data directories, and check who can reach \
             the peer port"
        );
    } else {
        tracing::warn!(%peer, ?what, "a peer sent a message that violates the protocol");
    }
}
