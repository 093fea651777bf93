//! Invariants of a member's state, and of its state changes within one incarnation (one run between
//! restarts).
//!
//! The core checks the cheap invariants after every input, even in release builds. Tests and the
//! simulator check all of them. A violation is a bug in this crate and panics.

use crate::replication::log_terms::LogTerms;
use crate::replication::progress::{PeerState, Progress};
use crate::roles::Role;
use crate::roles::leader::Leader;
use crate::{EntryId, HardState, Index, Instant, Membership, NodeId, Raft, RoleName, Term};

/// A copy of the state that [`check_step`] compares with a later state.
#[derive(Clone, Debug)]
pub struct StateBefore {
    role: RoleName,
    leader: Option<NodeId>,
    hard_state: HardState,
    commit_index: Index,
    promised_until: Instant,
    log_terms: LogTerms,
}

impl StateBefore {
    /// Captures the current state of `raft`.
    #[must_use]
    pub fn of(raft: &Raft) -> Self {
        Self {
            role: raft.role(),
            leader: raft.leader(),
            hard_state: raft.core.hard_state,
            commit_index: raft.commit_index(),
            promised_until: raft.core.promise.until,
            log_terms: raft.core.log_terms.clone(),
        }
    }
}

/// Checks the invariants of a single state.
///
/// # Panics
///
/// Panics if an invariant is violated.
pub fn check_state(raft: &Raft) {
    check_cheap(raft);

    let core = &raft.core;
    assert!(core.log_terms.is_valid(), "the log terms are valid");
    let durable_last = core.durable_last();
    assert!(durable_last.term <= core.writes.durable_term(), "no entry is durable before its term");

    match &raft.role {
        Role::Follower(follower) => {
            if let Some(following) = &follower.following {
                assert!(following.leader != core.id(), "a member never follows itself");
                assert!(
                    following.verified <= core.log_terms.last_index(),
                    "verified entries exist"
                );
                assert!(
                    following
                        .pending_ack
                        .is_none_or(|pending_ack| pending_ack <= following.verified)
                );
            }

            if let Some(candidate) = follower.pending_vote {
                assert_eq!(core.hard_state.voted_for, Some(candidate), "the vote is recorded");
            }

            let has_timer = follower.election_due < Instant::NEVER;
            let is_voter = |membership: &Membership| membership.is_voter(core.id());
            // A member that has aborted the founding waits for a leader while its log is blank.
            let is_waiting = core.is_blank() && !core.can_campaign();
            assert!(
                has_timer || is_waiting || !is_voter(core.membership()),
                "a voter has an election timer"
            );
            assert!(
                !has_timer
                    || core.is_blank()
                    || is_voter(core.membership())
                    || core.memberships.previous().is_some_and(is_voter),
                "only voters and recent voters have an election timer"
            );
        }
        Role::PreCandidate(_) => {}
        Role::Candidate(_) => {
            assert_eq!(core.hard_state.voted_for, Some(core.id()), "a candidate votes for itself");
        }
        Role::Leader(leader) => {
            assert_eq!(core.hard_state.voted_for, Some(core.id()), "a leader voted for itself");
            assert!(core.is_hard_state_durable(), "a leader's vote is durable");

            for peer in &leader.peers {
                check_progress(raft, peer);
            }
            check_members(raft, leader);
        }
    }
}

/// Checks the invariants between two states of the same incarnation.
///
/// # Panics
///
/// Panics if an invariant is violated.
pub fn check_step(before: &StateBefore, raft: &Raft) {
    let core = &raft.core;
    let old = before.hard_state;
    let new = core.hard_state;

    assert!(old.term <= new.term, "the term never decreases");
    assert!(before.commit_index <= core.commit_index, "the commit index never decreases");
    assert!(before.promised_until <= core.promise.until, "a promise is never shortened");

    if old.term == new.term {
        assert!(
            old.voted_for.is_none() || old.voted_for == new.voted_for,
            "a member votes once per term"
        );

        let same_leader = before.leader.is_none()
            || raft.leader().is_none_or(|leader| Some(leader) == before.leader);
        assert!(same_leader, "a term has one leader");

        if before.role == RoleName::Leader {
            check_kept(
                &before.log_terms,
                before.log_terms.last_index(),
                core.log_terms.last(),
                raft,
            );
        }
    } else {
        assert!(
            before.role != RoleName::Leader || raft.leader() != Some(raft.id()),
            "a leader does not become the leader of another term in one step"
        );
    }

    assert!(before.log_terms.base().index <= raft.base().index, "the base never decreases");
    check_kept(&before.log_terms, before.commit_index, core.log_terms.last(), raft);
}

/// Checks that the log still has the entries of `before` up to `end`, with the same terms.
fn check_kept(before: &LogTerms, end: Index, last: EntryId, raft: &Raft) {
    assert!(end <= last.index, "immutable entries are not deleted");

    // Skip compacted entries. They are committed, and snapshots are compared elsewhere.
    let first = before.base().index.max(raft.base().index).next();
    if end < first {
        return;
    }

    assert_eq!(
        before.runs(first, end),
        raft.core.log_terms.runs(first, end),
        "immutable entries keep their terms"
    );
}

/// Checks the invariants that are cheap enough for every step.
pub(crate) fn check_cheap(raft: &Raft) {
    let core = &raft.core;
    let last = core.log_terms.last();

    assert!(core.commit_index <= last.index, "committed entries are in the log");
    assert!(core.log_terms.base().index <= core.commit_index, "compacted entries are committed");
    assert!(core.writes.durable_index() <= last.index, "durable entries are in the log");
    assert!(last.term <= core.term(), "no entry is from a future term");
    assert!(core.writes.durable_term() <= core.term(), "no later term is durable");
    assert!(Term::ZERO < core.term() || last.index == Index::ZERO, "term zero has no entries");
}

/// Checks a leader's peers and its pending membership change.
fn check_members(raft: &Raft, leader: &Leader) {
    let core = &raft.core;
    assert!(leader.peers.is_sorted_by(|a, b| a.id < b.id), "peers are sorted and unique");

    for id in core.membership().members().filter(|&id| id != core.id()) {
        assert!(leader.slot(id).is_some(), "every other member is a peer");
    }

    for peer in &leader.peers {
        let is_removed = leader.removed_peers.contains_key(&peer.id);
        assert!(
            core.membership().is_member(peer.id) != is_removed,
            "a peer is either a member or marked as removed"
        );
    }

    for id in leader.removed_peers.keys() {
        assert!(leader.slot(*id).is_some(), "a removed peer is still tracked");
    }

    let has_commit = leader.term_start <= core.commit_index;
    let (since, most) = if has_commit { (core.commit_index, 1) } else { (leader.term_start, 0) };
    assert!(
        core.memberships.count_after(since) <= most,
        "at most one change is in progress, and only after the term's first commit"
    );

    if has_commit && leader.transfer.is_none() {
        assert!(
            !core.membership().is_joint() || core.commit_index < core.memberships.current_index(),
            "a change ends when its first half is committed"
        );
    }
}

fn check_progress(raft: &Raft, peer: &Progress) {
    let last = raft.core.log_terms.last_index();
    assert!(peer.match_index < peer.next_index, "entries that match are not sent again");
    assert!(peer.next_index <= last.next(), "only entries of the log are sent");
    assert!(peer.match_index <= peer.sent, "only sent entries can match");
    assert!(peer.sent <= last, "only entries of the log were sent");

    match &peer.state {
        PeerState::Probing(probe) => {
            assert!(probe.is_none_or(|probe| probe.previous.next() == peer.next_index));
        }
        PeerState::Replicating(window) => {
            assert!(
                window.count() <= raft.core.config.inflight_appends_max,
                "the window limit holds"
            );
        }
        PeerState::Snapshot { .. } => {}
    }
}

#[cfg(test)]
mod tests {
    extern crate std;

    use alloc::string::String;
    use alloc::vec;
    use core::time::Duration;
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;
    use crate::{Config, Restored, Run};

    /// Returns one of three members, with one entry of term 1 that founded the cluster.
    fn founder() -> Raft {
        let second = Duration::from_secs(1);
        let config = Config {
            id: NodeId::new(1),
            election_timeout_min: second * 2,
            election_timeout_max: second * 4,
            heartbeat_interval: second,
            append_bytes_max: 1,
            append_entries_max: 1,
            linger: Duration::ZERO,
            inflight_appends_max: 1,
            inflight_bytes_max: 1,
            lease: None,
            seed: 1,
        };

        let founders = Membership::of_voters([1, 2, 3].map(NodeId::new));
        let restored = Restored {
            hard_state: HardState { term: Term::new(3), voted_for: Some(config.id) },
            base: EntryId::ZERO,
            runs: vec![Run { term: Term::new(1), count: 1 }],
            memberships: vec![
                (Index::ZERO, Membership::default()),
                (Index::new(1), founders.clone()),
            ],
            founders,
            commit_index: Index::ZERO,
        };

        Raft::new(config, restored, Instant::default()).unwrap()
    }

    /// Runs a check that must panic, and returns the message of the panic.
    fn violation(check: impl FnOnce()) -> String {
        let panic = catch_unwind(AssertUnwindSafe(check)).expect_err("the check fails");
        let text = panic.downcast_ref::<&str>().map(|text| String::from(*text));
        text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap()
    }

    #[test]
    fn a_voter_without_a_timer_is_a_violation() {
        let mut raft = founder();
        let Role::Follower(follower) = &mut raft.role else { panic!("a new member follows") };
        follower.election_due = Instant::NEVER;

        assert_eq!(violation(|| check_state(&raft)), "a voter has an election timer");
    }

    #[test]
    fn each_damaged_part_of_a_leader_is_a_violation() {
        type Damage = fn(&mut crate::core::Core, &mut Leader);

        // Each case damages the state in one way, and names the invariant that is then violated.
        let cases: [(Damage, &str); 4] = [
            (|core, _| core.commit_index = Index::new(9), "committed entries are in the log"),
            (|_, leader| leader.peers[0].sent = Index::new(9), "only entries of the log were sent"),
            (|_, leader| leader.peers.truncate(1), "every other member is a peer"),
            (
                |core, _| core.memberships.append(Index::new(3), core.membership().clone()),
                "at most one change is in progress",
            ),
        ];

        for (damage, expected) in cases {
            let mut raft = founder();
            raft.core.commit_index = Index::new(1);
            let mut leader = Leader::new(&mut raft.core);
            raft.role = Role::Leader(leader.clone());
            check_state(&raft);

            damage(&mut raft.core, &mut leader);
            raft.role = Role::Leader(leader);

            let message = violation(|| check_state(&raft));
            assert!(message.starts_with(expected), "{expected}: {message}");
        }
    }

    #[test]
    fn a_replaced_committed_entry_is_a_violation() {
        for commit_index in [1, 2] {
            let mut raft = founder();
            raft.core.log_terms.append(Term::new(1), 1);
            raft.core.commit_index = Index::new(commit_index);
            let before = StateBefore::of(&raft);
            check_step(&before, &raft);

            // Replace both entries of term 1 by entries of term 2.
            raft.core.log_terms.truncate(Index::ZERO);
            raft.core.log_terms.append(Term::new(2), 2);

            let message = violation(|| check_step(&before, &raft));
            assert!(message.contains("keep their terms"), "{message}");
        }
    }
}
