//! The messages that a leader saves.

use quorate_raft::ReadTicket;

use super::*;
use crate::rig::entry;

/// Returns a leader that lingers for 2 ms. All its peers have just acknowledged entry 1.
fn leader(voters: u64, learners: &[u64]) -> Solo {
    let config = Config { linger: ms(2), ..config(node(1), 7) };
    Solo::with_config(config, disk(members(voters, learners), 0)).elected().replicated()
}

fn sent(solo: &Solo) -> Vec<(u64, Message)> {
    solo.messages.iter().map(|it| (it.to.value(), it.message.clone())).collect()
}

fn commit(index: u64) -> (u64, Message) {
    (2, Message::Commit { last: entry(index, 2) })
}

#[test]
fn only_a_busy_follower_without_waiting_clients_waits_for_the_commit_index() {
    let mut solo = leader(3, &[]);
    solo.propose(1);
    solo.replicate(2);
    assert_eq!((sent(&solo), solo.raft.deadline()), (vec![], solo.now.after(ms(2))));
    solo.pass(2);
    solo.input(Input::Timeout);
    assert!(sent(&solo).contains(&commit(2)));

    solo.propose(1);
    solo.replicate(2);
    assert_eq!(sent(&solo), [commit(3)], "the follower was idle");

    solo.propose(1);
    solo.act(|raft, _| raft.on_forwarded(node(2)));
    solo.replicate(2);
    assert_eq!(sent(&solo), [commit(4)]);

    solo.propose(1);
    solo.replicate(2);
    solo.hear(2, 2, Message::ReadIndex { ticket: ReadTicket(1) });
    assert!(sent(&solo).contains(&commit(5)));
}

#[test]
fn no_follower_waits_for_the_first_commit_of_a_term() {
    let solo = leader(3, &[]);
    assert!(solo.now.after(ms(2)) < solo.raft.deadline());
}

#[test]
fn a_read_does_not_wait_for_the_next_sync_of_its_follower() {
    let mut solo = leader(3, &[]);
    solo.propose(1);
    solo.replicate(2);
    solo.propose(1);
    solo.hear(2, 2, Message::ReadIndex { ticket: ReadTicket(1) });
    assert!(sent(&solo).contains(&commit(2)));
}

#[test]
fn a_follower_commits_only_an_entry_that_it_has() {
    let mut solo = Solo::new(disk(members(3, &[]), 2));
    solo.hear(2, 2, heartbeat(0));
    for (last, committed) in [(entry(2, 2), 0), (entry(3, 1), 0), (entry(2, 1), 2)] {
        solo.hear(2, 2, Message::Commit { last });
        assert_eq!((solo.raft.commit_index(), sent(&solo)), (index(committed), vec![]));
    }
}

#[test]
fn a_request_confirms_its_reads_only_if_its_sender_completes_a_quorum() {
    for (voters, from, is_confirmed) in [(3, 2, true), (3, 9, false), (5, 2, false)] {
        let mut solo = leader(voters, &[9]);
        solo.hear(from, 2, Message::ReadIndex { ticket: ReadTicket(1) });
        let reply = (from, Message::ReadIndexReply { ticket: ReadTicket(1), index: index(1) });
        assert_eq!(sent(&solo).contains(&reply), is_confirmed, "{voters} voters, from {from}");
    }
}

#[test]
fn a_busy_round_asks_the_other_voters_only_if_the_prompt_ones_are_late() {
    let mut solo = leader(3, &[]);
    solo.pass(2);
    solo.input(Input::Timeout);
    solo.act(Raft::read);
    assert_eq!(solo.receivers(), [2, 3]);
    let reply = |round, sent_at| Message::HeartbeatReply { round, sent_at, support: ms(0) };
    solo.hear(3, 2, reply(1, solo.now));

    solo.act(Raft::read);
    assert_eq!((solo.receivers(), solo.raft.deadline()), (vec![3], solo.now.after(ms(2))));
    solo.pass(2);
    solo.input(Input::Timeout);
    assert_eq!(solo.receivers(), [2]);
    solo.hear(2, 2, reply(2, solo.now));
    assert_eq!(solo.reads.len(), 1);
}

#[test]
fn a_round_asks_all_voters_once_the_last_round_is_as_old_as_the_linger() {
    for (pause, receivers) in [(1, &[3][..]), (2, &[2, 3])] {
        let mut solo = leader(3, &[]);
        solo.act(Raft::read);
        solo.hear(3, 2, Message::HeartbeatReply { round: 1, sent_at: solo.now, support: ms(0) });

        solo.pass(pause);
        solo.act(Raft::read);

        assert_eq!(solo.receivers(), receivers, "after {pause} ms");
    }
}
