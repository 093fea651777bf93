//! The votes of a candidate.
//!
//! The core reports the granted votes. It has no use for refusals, so the run records those.

use std::collections::BTreeSet;

use quorate_raft::{Message, NodeId, Raft, RoleName, VoteResult};
use quorate_replica::{Body, PeerMessage};
use quorate_sim::manual::Observation;
use serde::Serialize;

/// The voters of an election or a pre-vote, by their numbers.
#[derive(Debug, Serialize)]
pub(crate) struct Tally {
    pub(crate) granted: Vec<u64>,
    pub(crate) refused: Vec<u64>,
    pub(crate) outstanding: Vec<u64>,
    /// The number of necessary votes. A joint membership has a second one, for the old voters.
    pub(crate) needed: Vec<usize>,
}

/// The voters that have refused a member's latest request, by their numbers.
#[derive(Default)]
pub(crate) struct Refusals(BTreeSet<u64>);

impl Refusals {
    /// Records one event of the member. `raft` is its state after that event.
    pub(crate) fn record(
        &mut self,
        raft: &Raft,
        received: Option<&PeerMessage>,
        observations: &[Observation],
    ) {
        // A candidate's requests wait for its disk, so the refusals of its pre-vote must end first.
        let is_requesting = raft.tally().is_some_and(|tally| !tally.granted.is_empty());
        if !is_requesting {
            self.0.clear();
            return;
        }

        if let Some(message) = received
            && is_refusal(raft, message)
        {
            self.0.insert(message.from.value());
        }

        for observation in observations {
            if let Observation::Sent(PeerMessage { to, body, .. }) = observation
                && matches!(body, Body::Raft(Message::PreVote { .. } | Message::Vote { .. }))
            {
                self.0.remove(&to.value());
            }
        }
    }

    /// Returns the tally of the member, if it is a candidate or a pre-candidate.
    pub(super) fn tally(&self, raft: &Raft) -> Option<Tally> {
        let tally = raft.tally()?;
        let granted: Vec<u64> = tally.granted.into_iter().map(NodeId::value).collect();
        let missing = tally.missing.into_iter().map(NodeId::value);
        let (refused, outstanding): (Vec<_>, Vec<_>) =
            missing.partition(|voter| self.0.contains(voter));

        // The first election of a cluster needs all founders.
        let voters = granted.len() + refused.len() + outstanding.len();
        let needed = if raft.is_blank() { vec![voters] } else { majorities(raft) };

        Some(Tally { granted, refused, outstanding, needed })
    }
}

/// Returns whether a message refuses the current request of a member.
fn is_refusal(raft: &Raft, message: &PeerMessage) -> bool {
    let granted = VoteResult::Refused;
    let Body::Raft(reply) = &message.body else { return false };

    if raft.role() == RoleName::Candidate {
        message.term == raft.term() && *reply == Message::VoteReply { granted }
    } else {
        *reply == Message::PreVoteReply { next_term: raft.term().next(), granted }
    }
}

fn majorities(raft: &Raft) -> Vec<usize> {
    let membership = raft.membership();
    let sizes = [membership.incoming.len(), membership.outgoing.len()];
    sizes.into_iter().filter(|size| 0 < *size).map(|size| size / 2 + 1).collect()
}
