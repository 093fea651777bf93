//! Log messages for the events of the core and the replica.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_raft::{CampaignCause, Event, IgnoreReason, Instant, NodeId, Refusal, StepDownCause};
use quorate_replica::Notice;

use crate::membership::change::Change;
use crate::transport::Peers;

/// Logs a notice from the replica.
pub(super) fn note(note: &Notice, peers: &Peers) {
    if let Notice::Replaced { member } = note {
        tracing::warn!(
            member = %peers.name(*member),
            "a member lost its data directory and restarted with a new one; it will receive the \
             log again"
        );
    } else if let Notice::SenderDamaged { sender } = note {
        tracing::warn!(peer = %peers.name(*sender), "{note}");
    } else if note.is_warning() {
        tracing::warn!("{note}");
    } else {
        tracing::info!("{note}");
    }
}

/// Logs an event of the core. Events that operators do not need are logged at debug level.
pub(super) fn event(event: &Event, peers: &Peers) {
    let name = |id: &NodeId| peers.name(*id);
    if let Event::BecameLeader { term } = event {
        tracing::info!(%term, "became leader");
    } else if let Event::BecameFollower { term, leader: Some(leader) } = event {
        tracing::info!(%term, "following {}", name(leader));
    } else if let Event::BecamePreCandidate { term, cause } = event {
        lost_leader(term.value(), *cause, name);
    } else if let Event::SteppedDown { term, cause: StepDownCause::QuorumLost } = event {
        let reason = "no answer from a majority of the voters";
        tracing::warn!(%term, reason, "stepped down as leader");
    } else if let Event::SteppedDown { term, cause } = event {
        // Stepping down for another leader is normal, so it is not a warning.
        let reason = match cause {
            StepDownCause::HigherTerm { from } => format!("{} has a higher term", name(from)),
            StepDownCause::QuorumLost | StepDownCause::NotAVoter => "not a voter".to_owned(),
        };
        tracing::info!(%term, reason, "stepped down as leader");
    } else if let Event::VoteRefused { candidate, reason: Refusal::NotAFounder }
    | Event::PreVoteRefused { candidate, reason: Refusal::NotAFounder } = event
    {
        tracing::info!(
            candidate = %name(candidate),
            "a member that is not in this member's --initial-cluster wants to found the cluster"
        );
    } else if let Event::TransferBegan { to } = event {
        tracing::info!("transferring the leadership to {}", name(to));
    } else if let Event::TransferFailed { to } = event {
        let to = name(to);
        tracing::warn!("{to} did not take over the leadership in time; this member remains leader");
    } else {
        tracing::debug!(?event, "an event of the core");
    }
}

/// The minimum time between warnings about one peer. A misbehaving peer may repeat its invalid
/// message ten times a second.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// The maximum number of peers that the rate limit tracks.
const PEERS_MAX: usize = 64;

/// The time of the last warning about each peer.
#[derive(Debug, Default)]
pub(super) struct PeerWarnings(BTreeMap<NodeId, Instant>);

impl PeerWarnings {
    /// Logs the event if it reports a misbehaving peer, subject to the rate limit.
    pub(super) fn event(&mut self, now: Instant, event: &Event, peers: &Peers) {
        let (Event::PeerMisbehaved { peer, .. }
        | Event::MessageIgnored { from: peer, reason: IgnoreReason::TermTooHigh { .. } }) = event
        else {
            return;
        };
        if self.0.get(peer).is_some_and(|last| now.since(*last) < WARNING_INTERVAL) {
            return;
        }
        if PEERS_MAX <= self.0.len() {
            self.0.clear();
        }
        self.0.insert(*peer, now);
        let peer = peers.name(*peer);
        if let Event::PeerMisbehaved { what, .. } = event {
            if what.is_proof_of_lost_safety() {
                tracing::error!(
                    %peer,
                    ?what,
                    "ignored a peer message that contradicts committed entries: it was forged, or \
                     the members' histories have diverged. \
                     See 'Members whose states differ' in docs/operating/operations.md"
                );
            } else {
                tracing::warn!(%peer, ?what, "a peer sent a message that violates the protocol");
            }
        } else {
            tracing::warn!(
                %peer,
                ?event,
                "a message with a term far above this member's was ignored: no quorum confirms it"
            );
        }
    }
}

/// Logs that this member lost its leader. If the member had no leader, logs only the pre-vote, at
/// debug level.
fn lost_leader(term: u64, cause: CampaignCause, name: impl Fn(&NodeId) -> String) {
    let (leader, reason) = match cause {
        CampaignCause::NoLeader => return tracing::debug!(term, "starting a pre-vote"),
        CampaignCause::LeaderSilent { leader } => (leader, "no heartbeat for an election timeout"),
        CampaignCause::LeaderDisconnected { leader } => (leader, "connection lost"),
    };
    tracing::warn!(term, reason, "lost the leader {}", name(&leader));
}

/// Logs the start of a membership change.
pub(super) fn change(change: &Change, peers: &Peers) {
    let name = |id: &NodeId| peers.name(*id);
    let names = |ids: &BTreeSet<NodeId>| ids.iter().map(name).collect::<Vec<_>>().join(", ");
    match change {
        Change::Add { id, urls, .. } => {
            tracing::info!("adding member {} at {}", name(id), urls.join(","));
        }
        Change::Promote { id } => tracing::info!("promoting {} to voter", name(id)),
        Change::Remove { id } => tracing::info!("removing member {}", name(id)),
        Change::Update { id, urls } => {
            tracing::info!("changing the peer URLs of {} to {}", name(id), urls.join(","));
        }
        Change::Set { voters, learners, .. } => {
            let (voters, learners) = (names(voters), names(learners));
            tracing::info!(voters, learners, "changing the membership");
        }
        // Each member logs the new version when it applies the entry.
        Change::FinalizeUpgrade => {}
    }
}
