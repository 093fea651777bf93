//! Tests of a state that has its own files, and so survives a restart.

use quorate_raft::{Index, Term};
use quorate_replica::sessions::Sessions;
use quorate_replica::{Notice, OnDiskStatus, RawStateMachine};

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

#[test]
fn sessions_report_the_status_of_their_state_on_disk() {
    let sessions = Sessions::new(journal_with(STATUS));

    assert_eq!(sessions.on_disk(), Some(STATUS));
}
