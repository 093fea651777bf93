//! Tests of a state that has its own files, and so survives a restart.

use quorate_raft::{EntryId, Index, Term};
use quorate_replica::sessions::Sessions;
use quorate_replica::{Body, Notice, OnDiskStatus, RawStateMachine};

use super::{Journal, Member, PEER_INCARNATION, three_voters};

/// The status of a state that has applied the first command of a follower's log.
const STATUS: OnDiskStatus = OnDiskStatus {
    last_index: Index::new(2),
    last_term: Term::new(1),
    last_incarnation: PEER_INCARNATION,
    is_usable: true,
    has_other_data: false,
};

fn journal_with(status: OnDiskStatus) -> Journal {
    let mut journal = Journal::default();
    journal.on_disk = Some(status);
    journal
}

/// Restarts a follower that has two commands in its log. Its state machine reports `status`.
fn restarted_with(status: OnDiskStatus) -> Member {
    let mut member = Member::follower(three_voters());
    member.commit("a");
    member.commit("b");
    member.restarted(journal_with(status))
}

#[test]
fn a_start_knows_that_the_last_command_of_a_state_on_disk_is_committed() {
    let member = restarted_with(STATUS);

    assert_eq!(member.replica.raft().commit_index(), STATUS.last_index);
}

#[test]
fn a_state_on_disk_whose_last_command_is_not_in_the_log_is_discarded() {
    let other_term = OnDiskStatus { last_term: Term::new(2), ..STATUS };
    let other_proposer = OnDiskStatus { last_incarnation: PEER_INCARNATION + 1, ..STATUS };

    for status in [other_term, other_proposer] {
        let member = restarted_with(status);

        assert!(member.replica.machine().is_none(), "{status:?}");
        let notices = &member.notices;
        assert!(matches!(notices[..], [Notice::SnapshotUnusable { .. }, ..]), "{notices:?}");
    }
}

/// An ordinary checkpoint of a state on disk only refers to files that the peer does not have.
#[test]
fn a_waiting_peer_receives_a_complete_checkpoint_without_a_second_request() {
    let empty = OnDiskStatus {
        last_index: Index::ZERO,
        last_term: Term::ZERO,
        last_incarnation: 0,
        ..STATUS
    };
    let mut sender = Member::follower_with(three_voters(), journal_with(empty));
    sender.checkpoint("a");

    let last_included = EntryId::ZERO;
    let accepts_damage = false;
    sender.receive(3, Body::SnapshotRequest { last_included, delta: 0, offset: 0, accepts_damage });

    let chunks = sender.chunks();
    let [(3, preparing), (3, first_part)] = &chunks[..] else { panic!("{chunks:?}") };
    assert!(preparing.bytes.is_empty());
    assert!(!first_part.bytes.is_empty());
    assert_eq!(first_part.last_included, sender.replica.last_included());
}

#[test]
fn sessions_report_the_status_of_their_state_on_disk() {
    let sessions = Sessions::new(journal_with(STATUS));

    assert_eq!(sessions.on_disk(), Some(STATUS));
}
