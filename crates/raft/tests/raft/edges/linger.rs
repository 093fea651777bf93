//! A busy leader delays or omits messages that may prove unnecessary (`Config::linger`).

use quorate_raft::ReadTicket;

use super::*;
use crate::rig::entry;

const LINGER_MS: u64 = 2;

/// Returns a leader that lingers. All its peers have just acknowledged entry 1.
fn leader(membership: Membership) -> Solo {
    let config = Config { linger: ms(LINGER_MS), ..default_config() };
    Solo::with_config(config, empty_log(membership)).elected().replicated()
}

/// Returns the latest messages, each with its receiver.
fn sent(solo: &Solo) -> Vec<(NodeId, Message)> {
    solo.messages.iter().map(|envelope| (envelope.to, envelope.message.clone())).collect()
}

/// Returns the message that informs peer 2 of the commit of this entry.
fn commit(index: u64) -> (NodeId, Message) {
    (node(2), Message::Commit { last: entry(index, 2) })
}

#[test]
fn only_a_busy_follower_without_waiting_clients_waits_for_the_commit_index() {
    let mut solo = leader(voters(3));

    // Entry 2 directly follows an acknowledgement, so follower 2 counts as busy, and the leader
    // delays the commit index for it.
    solo.propose(1);
    solo.replicate(node(2));
    assert_eq!(sent(&solo), []);
    assert_eq!(solo.raft.deadline(), solo.now.after(ms(LINGER_MS)));

    solo.pass(ms(LINGER_MS));
    solo.input(Input::Timeout);
    assert!(sent(&solo).contains(&commit(2)));

    // Entry 3 follows a pause, so follower 2 is idle, and receives the commit index at once.
    solo.propose(1);
    solo.replicate(node(2));
    assert_eq!(sent(&solo), [commit(3)]);

    // Follower 2 is busy again, but it has forwarded entry 4 for a client, so the leader does not
    // delay the commit index.
    solo.propose(1);
    solo.act(|raft, _| raft.on_forwarded(node(2)));
    solo.replicate(node(2));
    assert_eq!(sent(&solo), [commit(4)]);

    // Follower 2 is still busy, but one of its reads needs entry 5, which ends the delay.
    solo.propose(1);
    solo.replicate(node(2));
    solo.receive(node(2), term(2), Message::ReadIndex { ticket: ReadTicket(1) });
    assert!(sent(&solo).contains(&commit(5)));
}

#[test]
fn no_follower_waits_for_the_first_commit_of_a_term() {
    let solo = leader(voters(3));

    // A delayed commit index would be due at the end of the linger.
    assert!(solo.now.after(ms(LINGER_MS)) < solo.raft.deadline());
}

#[test]
fn a_read_does_not_wait_for_the_next_sync_of_its_follower() {
    let mut solo = leader(voters(3));
    solo.propose(1);
    solo.replicate(node(2));

    // Without the read, the append of entry 3 would carry the commit of entry 2.
    solo.propose(1);
    solo.receive(node(2), term(2), Message::ReadIndex { ticket: ReadTicket(1) });

    assert!(sent(&solo).contains(&commit(2)));
}

#[test]
fn a_follower_commits_only_an_entry_that_it_has() {
    let mut solo = Solo::new(log_with_entries(voters(3), 2));
    solo.receive(node(2), term(2), heartbeat(index(0)));

    // The log has the entries 1 and 2 of term 1. Only the last message names one of them.
    for (last, committed) in [(entry(2, 2), 0), (entry(3, 1), 0), (entry(2, 1), 2)] {
        solo.receive(node(2), term(2), Message::Commit { last });

        assert_eq!(solo.raft.commit_index(), index(committed));
        assert_eq!(sent(&solo), [], "a commit message has no reply");
    }
}

#[test]
fn a_request_confirms_its_reads_only_if_its_sender_completes_a_quorum() {
    let voter = 2;
    let learner = 9;
    let ticket = ReadTicket(1);

    for (voter_count, from, is_confirmed) in
        [(3, voter, true), (3, learner, false), (5, voter, false)]
    {
        let mut solo = leader(voters_and_learners(voter_count, &[learner]));

        solo.receive(node(from), term(2), Message::ReadIndex { ticket });

        let reply = (node(from), Message::ReadIndexReply { ticket, index: index(1) });
        assert_eq!(sent(&solo).contains(&reply), is_confirmed, "{voter_count} voters, from {from}");
    }
}

#[test]
fn a_busy_round_asks_the_other_voters_only_if_the_prompt_ones_are_late() {
    let reply = |round, sent_at| Message::HeartbeatReply { round, sent_at, support: ms(0) };
    let mut solo = leader(voters(3));
    solo.pass(ms(LINGER_MS));
    solo.input(Input::Timeout);

    // Round 1 asks both peers, and peer 3 confirms it.
    solo.act(Raft::read);
    assert_eq!(solo.receivers(), [2, 3]);
    solo.receive(node(3), term(2), reply(1, solo.now));

    // Round 2 follows immediately, so it asks only peer 3.
    solo.act(Raft::read);
    assert_eq!(solo.receivers(), [3]);
    assert_eq!(solo.raft.deadline(), solo.now.after(ms(LINGER_MS)));

    // Peer 3 does not reply in time, so the leader asks peer 2.
    solo.pass(ms(LINGER_MS));
    solo.input(Input::Timeout);
    assert_eq!(solo.receivers(), [2]);

    solo.receive(node(2), term(2), reply(2, solo.now));
    assert_eq!(solo.reads.len(), 1);
}

#[test]
fn a_round_asks_all_voters_once_the_last_round_is_as_old_as_the_linger() {
    for (pause, receivers) in [(LINGER_MS - 1, &[3][..]), (LINGER_MS, &[2, 3])] {
        let mut solo = leader(voters(3));
        solo.act(Raft::read);
        let reply = Message::HeartbeatReply { round: 1, sent_at: solo.now, support: ms(0) };
        solo.receive(node(3), term(2), reply);

        solo.pass(ms(pause));
        solo.act(Raft::read);

        assert_eq!(solo.receivers(), receivers, "after {pause} ms");
    }
}
