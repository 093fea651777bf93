//! The rules of the Raft paper (Ongaro and Ousterhout, extended version), by section and figure.
//! Each test states its rule.

use std::time::Duration;

use quorate_raft::{
    Append, EntryId, Envelope, HardState, Index, Input, Installed, Instant, Membership, Message,
    NodeId, RoleName, Run, Term, VoteResult,
};

use crate::rig::{self, Cluster, SEED, entry, index, node, term};

/// Returns a running cluster in the term `current`. Each log lists the terms of its entries, and
/// the first log belongs to member 1.
fn with_logs(current: Term, logs: &[&[u64]]) -> Cluster {
    let count = u64::try_from(logs.len()).expect("few logs");
    let membership = Membership::of_voters((1..=count).map(node));
    let mut cluster = Cluster::with_membership(&membership, SEED);

    for (id, log) in (1..).zip(logs) {
        cluster.prepare(id, HardState { term: current, voted_for: None }, log);
    }

    cluster.start_all();
    cluster
}

fn heartbeat(commit_index: Index) -> Message {
    Message::Heartbeat {
        commit_index,
        acknowledged: EntryId::ZERO,
        round: 0,
        sent_at: Instant::default(),
    }
}

fn commit_index(cluster: &Cluster, id: u64) -> u64 {
    cluster.raft(node(id)).commit_index().value()
}

/// Returns the number of matching messages in flight.
fn in_flight(cluster: &Cluster, fits: impl Fn(&Message) -> bool) -> usize {
    cluster.network.iter().filter(|packet| fits(&packet.envelope.message)).count()
}

/// Delivers the oldest matching message in flight.
fn deliver_first(cluster: &mut Cluster, fits: impl Fn(&Envelope) -> bool) {
    let position = cluster.network.iter().position(|packet| fits(&packet.envelope));
    cluster.deliver_at(position.expect("such a message is in flight"));
}

/// Every role adopts a higher term and becomes a follower.
#[test]
fn section_5_1_a_higher_term_is_adopted_by_every_role() {
    for role in [RoleName::Follower, RoleName::PreCandidate, RoleName::Candidate, RoleName::Leader]
    {
        let mut cluster = Cluster::new(3, SEED);
        match role {
            RoleName::Follower => {}
            RoleName::PreCandidate => cluster.time_out(node(1)),
            RoleName::Candidate => {
                cluster.time_out(node(1));
                let granted = VoteResult::Granted;
                let reply = Message::PreVoteReply { next_term: term(1), granted };
                cluster.forge(node(2), node(1), term(0), reply);
            }
            RoleName::Leader => cluster.elect(1),
        }
        assert_eq!(cluster.raft(node(1)).role(), role);

        cluster.forge(node(2), node(1), term(9), heartbeat(index(0)));

        assert_eq!(cluster.raft(node(1)).role(), RoleName::Follower);
        assert_eq!(cluster.raft(node(1)).term(), term(9));
        assert_eq!(cluster.raft(node(1)).leader(), Some(node(2)));
    }
}

/// A request with a stale term is rejected, and the reply carries the current term.
#[test]
fn section_5_1_a_stale_term_is_rejected() {
    let mut cluster = with_logs(term(5), &[&[1], &[1], &[1]]);

    cluster.forge(node(2), node(1), term(3), heartbeat(index(1)));
    assert_eq!(cluster.raft(node(1)).leader(), None);

    let request = Message::Vote { last: entry(9, 3), by_transfer: false };
    cluster.forge(node(2), node(1), term(3), request);
    assert_eq!(in_flight(&cluster, |message| *message == Message::HigherTerm), 2);
}

/// A follower starts an election if the leader is silent for an election timeout. It needs a
/// majority to win.
#[test]
fn section_5_2_a_silent_leader_is_replaced() {
    let mut cluster = Cluster::new(5, 3);
    cluster.elect(1);

    cluster.crash(node(1));
    cluster.advance(Duration::from_secs(8));
    let leader = cluster.leader().expect("four of five elect");
    assert_ne!(leader, node(1));

    // Two more members crash.
    cluster.crash(leader);
    let third = cluster.up()[0];
    cluster.crash(third);
    cluster.advance(Duration::from_secs(8));
    assert_eq!(cluster.leader(), None, "two of five elect nobody");
}

/// Each server votes for at most one candidate in a term, first come, first served.
#[test]
fn section_5_2_one_vote_in_a_term() {
    let mut cluster = Cluster::new(3, SEED);

    // Member 2 receives a request from member 1, one from member 3, and the first one again.
    for candidate in [1, 3, 1] {
        let request = Message::Vote { last: EntryId::ZERO, by_transfer: false };
        cluster.forge(node(candidate), node(2), term(1), request);
        cluster.persist_all(node(2));
    }

    let answers: Vec<(NodeId, Message)> = cluster
        .network
        .iter()
        .map(|packet| (packet.envelope.to, packet.envelope.message.clone()))
        .collect();
    let granted = Message::VoteReply { granted: VoteResult::Granted };
    let refused = Message::VoteReply { granted: VoteResult::Refused };
    let expected = [(node(1), granted.clone()), (node(3), refused), (node(1), granted)];
    assert_eq!(answers, expected);
}

/// A candidate follows a leader of the same or a later term, and ignores a leader of an earlier
/// term.
#[test]
fn section_5_2_a_candidate_yields_to_a_legitimate_leader_only() {
    let mut cluster = with_logs(term(4), &[&[1], &[1], &[1]]);
    cluster.time_out(node(1));
    let granted = VoteResult::Granted;
    cluster.forge(node(2), node(1), term(4), Message::PreVoteReply { next_term: term(5), granted });
    assert_eq!(cluster.raft(node(1)).term(), term(5), "member 1 campaigns");

    cluster.forge(node(3), node(1), term(4), heartbeat(index(0)));
    assert_eq!(cluster.raft(node(1)).role(), RoleName::Candidate);

    cluster.forge(node(3), node(1), term(5), heartbeat(index(0)));
    assert_eq!(cluster.raft(node(1)).leader(), Some(node(3)));
}

/// Election timeouts are random, so that split votes are rare and are resolved fast.
#[test]
fn section_5_2_timeouts_are_random_within_their_range() {
    let mut delays = Vec::new();
    for seed in 0..50 {
        let mut cluster = Cluster::new(3, seed);
        cluster.elect(1);
        let deadline = cluster.raft(node(2)).deadline();
        delays.push(deadline.since(cluster.now));
    }

    let range = Duration::from_millis(1000)..=Duration::from_millis(2000);
    assert!(delays.iter().all(|delay| range.contains(delay)));

    delays.sort_unstable();
    delays.dedup();
    assert!(45 < delays.len(), "nearly all timeouts differ");
}

/// An entry is committed once its leader has replicated it to a majority. Later messages carry the
/// commit index.
#[test]
fn section_5_3_a_majority_commits_and_followers_learn_it() {
    let mut cluster = Cluster::new(5, SEED);
    cluster.elect(1);
    cluster.propose(node(1), 1);
    cluster.persist_all(node(1));

    // The leader has stored entry 2. It commits that entry once two of four followers have it.
    let ack = Message::AppendAccepted { match_index: index(2) };
    for (follower, expected) in [(2, 1), (3, 2)] {
        deliver_first(&mut cluster, |envelope| envelope.to == node(follower));
        cluster.persist_all(node(follower));
        deliver_first(&mut cluster, |envelope| envelope.message == ack);

        assert_eq!(commit_index(&cluster, 1), expected);
    }

    cluster.settle();
    for id in 1..=5 {
        assert_eq!(commit_index(&cluster, id), 2, "member {id}");
    }
}

/// A follower rejects an append, even an empty one, if the previous entry is missing or conflicts.
#[test]
fn section_5_3_the_consistency_check() {
    let missing = entry(5, 3);
    let conflicting = entry(3, 3);

    for previous in [missing, conflicting] {
        let mut cluster = with_logs(term(3), &[&[1], &[1, 1, 2], &[1]]);
        let append =
            Append { previous, runs: Vec::new(), memberships: Vec::new(), commit_index: index(3) };

        cluster.forge(node(1), node(2), term(3), Message::Append(append));

        assert_eq!(commit_index(&cluster, 2), 0);
        let rejected = |message: &Message| matches!(message, Message::AppendRejected { .. });
        assert_eq!(in_flight(&cluster, rejected), 1);
        assert_eq!(cluster.terms(2), [1, 1, 2]);
    }
}

/// A conflicting entry is deleted with all that follow; entries that are there already stay.
#[test]
fn section_5_3_conflicts_are_overwritten_and_matches_kept() {
    let mut cluster = with_logs(term(3), &[&[1], &[1, 1, 2, 2], &[1]]);
    // Returns an append with one entry of each of these terms, after entry 1.
    let append = |terms: &[u64]| {
        let runs = terms.iter().map(|&number| Run { term: term(number), count: 1 });
        Message::Append(Append {
            previous: entry(1, 1),
            runs: runs.collect(),
            memberships: Vec::new(),
            commit_index: Index::ZERO,
        })
    };

    cluster.forge(node(1), node(2), term(4), append(&[1]));
    assert_eq!(cluster.terms(2), [1, 1, 2, 2], "no conflict, so no entry is deleted");

    cluster.forge(node(1), node(2), term(4), append(&[1, 3]));
    assert_eq!(cluster.terms(2), [1, 1, 3]);
}

/// A voter refuses a candidate whose log is less up to date: by the last term, then by length.
#[test]
fn section_5_4_1_the_up_to_date_check() {
    // Each case has the candidate's last entry. The voter's log ends at index 3 in term 2.
    let cases = [
        (entry(3, 2), VoteResult::Granted),
        (entry(4, 2), VoteResult::Granted),
        (entry(2, 2), VoteResult::Refused),
        (entry(9, 1), VoteResult::Refused),
        (entry(1, 3), VoteResult::Granted),
    ];

    for (last, granted) in cases {
        let mut cluster = with_logs(term(3), &[&[1], &[1, 1, 2], &[1]]);

        cluster.forge(node(1), node(2), term(4), Message::Vote { last, by_transfer: false });
        cluster.persist_all(node(2));

        let answer = Message::VoteReply { granted };
        assert_eq!(in_flight(&cluster, |message| *message == answer), 1, "{last}");
    }
}

/// Returns a cluster in which member 1 leads term 3 but has received no acknowledgements. Entry 2,
/// of term 2, is on a majority.
fn leader_without_acks() -> Cluster {
    let mut cluster = with_logs(term(2), &[&[1, 2], &[1, 2], &[1]]);
    cluster.time_out(node(1));

    // Drop all appends, so that no entry of term 3 is acknowledged.
    for _ in 0..100 {
        for id in cluster.up() {
            cluster.persist_all(id);
        }
        cluster.drop_packets(|envelope| matches!(envelope.message, Message::Append(_)));
        if cluster.network.is_empty() {
            break;
        }
        cluster.deliver_at(0);
    }

    assert!(cluster.raft(node(1)).is_leader());
    cluster
}

/// Entries of earlier terms are never committed by counting replicas.
#[test]
fn section_5_4_2_only_entries_of_the_own_term_are_counted() {
    let mut cluster = leader_without_acks();

    // Member 2 rejects the first probe, and then acknowledges only the old entry.
    let rejection = Message::AppendRejected { rejected: index(2), hint: entry(1, 1) };
    cluster.forge(node(2), node(1), term(3), rejection);
    cluster.drop_packets(|envelope| matches!(envelope.message, Message::Append(_)));
    cluster.forge(node(2), node(1), term(3), Message::AppendAccepted { match_index: index(2) });
    assert_eq!(commit_index(&cluster, 1), 0, "a majority has entry 2, of term 2");

    cluster.forge(node(2), node(1), term(3), Message::AppendAccepted { match_index: index(3) });
    assert_eq!(commit_index(&cluster, 1), 3, "entry 3 is of term 3, and commits earlier entries");
}

/// Figure 7: each of the six followers converges to the log of the leader of term 8.
#[test]
fn figure_7_all_six_followers_converge() {
    let leader: &[u64] = &[1, 1, 1, 4, 4, 5, 5, 6, 6, 6];
    let followers: [(&str, &[u64]); 6] = [
        ("a", &[1, 1, 1, 4, 4, 5, 5, 6, 6]),
        ("b", &[1, 1, 1, 4]),
        ("c", &[1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6]),
        ("d", &[1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7]),
        ("e", &[1, 1, 1, 4, 4, 4, 4]),
        ("f", &[1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3]),
    ];

    for (name, follower) in followers {
        // Member 1 is the leader of the figure, and member 2 is the follower. Member 3 has the
        // leader's log, so its vote elects member 1 even if member 2 refuses.
        let mut cluster = with_logs(term(7), &[leader, follower, leader]);
        cluster.elect(1);

        let mut expected = leader.to_vec();
        expected.push(8);
        assert_eq!(cluster.terms(2), expected, "follower ({name})");
        assert_eq!(commit_index(&cluster, 2), 11, "follower ({name})");
    }
}

/// Figure 7 as one cluster of seven. The leader wins with the votes of followers (a), (b), (e) and
/// (f), and all logs converge.
#[test]
fn figure_7_one_cluster_of_seven() {
    let logs: [&[u64]; 7] = [
        &[1, 1, 1, 4, 4, 5, 5, 6, 6, 6],
        &[1, 1, 1, 4, 4, 5, 5, 6, 6],
        &[1, 1, 1, 4],
        &[1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6],
        &[1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7],
        &[1, 1, 1, 4, 4, 4, 4],
        &[1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3],
    ];
    let mut cluster = with_logs(term(7), &logs);

    cluster.elect(1);

    for id in 1..=7 {
        assert_eq!(cluster.terms(id), [1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 8], "member {id}");
    }
}

/// Figure 8: an entry of term 2 that is on a majority may still be overwritten (d), unless an entry
/// of the leader's own term is on a majority too (e).
#[test]
fn figure_8_d_an_old_entry_on_a_majority_can_be_overwritten() {
    // Start from state (c): member 1 has replicated its entry of term 2 to a majority. Only member
    // 1 has the entry of term 4.
    let mut cluster = with_logs(term(4), &[&[1, 2, 4], &[1, 2], &[1, 2], &[1], &[1, 3]]);

    // Member 1 crashes, and member 5 wins with its entry of term 3.
    cluster.crash(node(1));
    cluster.elect(5);
    for id in 2..=5 {
        assert_eq!(cluster.terms(id), [1, 3, 5], "member {id}");
    }

    // Member 1 returns, and its entries are overwritten too.
    cluster.start(node(1));
    cluster.input(node(5), Input::Connected(node(1)));
    cluster.settle();
    assert_eq!(cluster.terms(1), [1, 3, 5]);
}

/// Figure 8 (e): with an entry of term 4 on a majority, member 5 cannot win any more.
#[test]
fn figure_8_e_a_committed_entry_cannot_be_overwritten() {
    let mut cluster = with_logs(term(4), &[&[1, 2, 4], &[1, 2, 4], &[1, 2, 4], &[1], &[1, 3]]);
    cluster.crash(node(1));

    for _ in 0..5 {
        cluster.time_out(node(5));
        cluster.settle();
        assert_ne!(cluster.leader(), Some(node(5)));
    }

    // A member with the committed entry wins, and overwrites the log of member 5.
    cluster.elect(2);
    assert_eq!(cluster.terms(5), [1, 2, 4, 5]);
}

/// Messages are idempotent, so they can be resent after a follower or candidate crashes.
#[test]
fn section_5_5_repeated_messages_do_no_harm() {
    let mut cluster = Cluster::new(3, SEED);
    cluster.elect(1);
    cluster.propose(node(1), 3);

    // Each append is delivered twice.
    let twice: Vec<rig::Packet> = cluster.network.clone();
    cluster.network.extend(twice);
    cluster.settle();

    assert_eq!(cluster.terms(2), [1, 1, 1, 1]);
    for id in 1..=3 {
        assert_eq!(commit_index(&cluster, id), 4, "member {id}");
    }
}

/// A leader begins its term with an empty entry, and so learns what is committed.
#[test]
fn section_8_a_new_leader_commits_an_empty_entry() {
    let mut cluster = with_logs(term(2), &[&[1, 2], &[1, 2], &[1, 2]]);

    cluster.elect(3);

    assert_eq!(cluster.terms(3), [1, 2, 3]);
    assert_eq!(commit_index(&cluster, 3), 3);
}

/// The leader ignores acknowledgements of entries that it never sent.
#[test]
fn section_5_3_acks_of_unsent_entries_are_ignored() {
    let mut cluster = Cluster::tuned(3, SEED, |config| {
        config.append_entries_max = 1;
        config.inflight_appends_max = 1;
    });
    cluster.elect(1);
    cluster.settle();
    let before = commit_index(&cluster, 1);

    // The window admits only the first of five entries, but both followers acknowledge them all.
    cluster.propose(node(1), 5);
    cluster.persist_all(node(1));
    for id in [2, 3] {
        let ack = Message::AppendAccepted { match_index: index(before + 5) };
        cluster.forge(node(id), node(1), term(1), ack);
    }

    assert_eq!(commit_index(&cluster, 1), before);
}

/// A snapshot at or below the commit index has no effect, even if its last entry is compacted.
/// Installing it would lose later entries.
#[test]
fn section_7_an_older_snapshot_changes_nothing() {
    let mut cluster = Cluster::new(3, SEED);
    cluster.elect(1);
    cluster.propose(node(1), 5);
    cluster.settle();
    cluster.advance(Duration::from_millis(100));

    // Member 2 has committed the entries up to 6, and compacts those up to 4.
    cluster.compact(node(2), 4);
    let now = cluster.now;
    let member = cluster.member(node(2));
    let membership = member.snapshot_membership();
    let raft = member.raft.as_mut().expect("it runs");
    let before = raft.status();

    for older in [2, 4, 5, 6] {
        let last_included = entry(older, 1);
        assert!(!raft.would_install(last_included), "{last_included}");

        let installed = raft.install(now, last_included, membership.clone());

        assert_eq!(installed, Installed::Nothing, "{last_included}");
        assert_eq!(raft.status(), before, "{last_included}");
    }
}

/// If the log has the snapshot's last entry, later entries are kept. They may have been
/// acknowledged.
#[test]
fn section_7_entries_after_the_snapshot_are_kept() {
    let mut cluster = Cluster::new(3, SEED);
    cluster.elect(1);

    // Member 2 stores the entries 2 to 5, which are not committed.
    let before = commit_index(&cluster, 2);
    let append = Message::Append(Append {
        previous: entry(1, 1),
        runs: vec![Run { term: term(1), count: 4 }],
        memberships: vec![],
        commit_index: index(before),
    });
    cluster.forge(node(1), node(2), term(1), append);
    cluster.persist_all(node(2));

    let now = cluster.now;
    let member = cluster.member(node(2));
    let membership = member.snapshot_membership();
    let raft = member.raft.as_mut().expect("it runs");
    let installed = raft.install(now, entry(3, 1), membership);

    assert_eq!(installed, Installed::Kept);
    assert_eq!(raft.last(), entry(5, 1));
    assert_eq!(raft.commit_index(), index(3));
    assert_eq!(raft.status().durable_index, index(5));
}

/// A leader that has lost its state machine also installs a snapshot. The snapshot proves that its
/// entries are committed. The commit index therefore advances, although those entries are from an
/// earlier term (§5.4.2).
#[test]
fn section_7_a_leader_learns_from_a_snapshot_what_is_committed() {
    let mut cluster = leader_without_acks();
    let now = cluster.now;
    let member = cluster.member(node(1));
    let membership = member.snapshot_membership();
    let raft = member.raft.as_mut().expect("it runs");
    assert_eq!(raft.commit_index(), index(0));
    assert_eq!(raft.last(), entry(3, 3));

    let installed = raft.install(now, entry(2, 2), membership);

    assert_eq!(installed, Installed::Kept);
    assert_eq!(raft.commit_index(), index(2));
    assert_eq!(raft.last(), entry(3, 3));
    assert!(raft.is_leader());

    // The leader still replicates and commits the entry of its own term.
    cluster.advance(Duration::from_millis(100));
    assert_eq!(commit_index(&cluster, 1), 3);
}

/// A snapshot is not installed until its term is durable. Otherwise a crash could leave a log with
/// a higher term than the hard state.
#[test]
fn section_7_a_snapshot_waits_for_its_term() {
    let mut cluster = Cluster::new(3, SEED);
    cluster.elect(1);

    // Member 3 learns of term 9, but has not stored it yet.
    cluster.forge(node(2), node(3), term(9), heartbeat(index(0)));
    let now = cluster.now;
    let member = cluster.member(node(3));
    let membership = member.snapshot_membership();
    let raft = member.raft.as_mut().expect("it runs");
    let before = raft.status();
    assert_eq!(before.term, term(9));

    let installed = raft.install(now, entry(7, 9), membership.clone());
    assert_eq!(installed, Installed::Nothing);
    assert_eq!(raft.status(), before);

    // The term becomes durable.
    cluster.persist_all(node(3));
    let raft = cluster.member(node(3)).raft.as_mut().expect("it runs");
    let installed = raft.install(now, entry(7, 9), membership);
    assert_eq!(installed, Installed::Reset);
}

/// A pre-vote reply for an earlier term is ignored.
#[test]
fn thesis_9_6_a_stale_pre_vote_reply_is_ignored() {
    let mut cluster = with_logs(term(5), &[&[1], &[1], &[1]]);
    cluster.time_out(node(1));
    let reply = |next_term| Message::PreVoteReply {
        next_term: term(next_term),
        granted: VoteResult::Granted,
    };

    // The member is in term 5, so it requests pre-votes for term 6.
    cluster.forge(node(2), node(1), term(4), reply(5));
    assert_eq!(cluster.raft(node(1)).role(), RoleName::PreCandidate);

    cluster.forge(node(2), node(1), term(5), reply(6));
    assert_eq!(cluster.raft(node(1)).role(), RoleName::Candidate);
}

/// A leader must hear from a majority before it serves a read, because it may have been replaced.
#[test]
fn section_8_a_deposed_leader_serves_no_read() {
    let mut cluster = Cluster::new(3, SEED);
    cluster.elect(1);

    // Member 1 is cut off. Members 2 and 3 elect member 2, and commit an entry that member 1 lacks.
    cluster.partition(&[vec![node(1)], vec![node(2), node(3)]]);
    cluster.elect(2);
    cluster.propose(node(2), 1);
    cluster.settle();
    let served = cluster.checker.served;
    assert!(cluster.raft(node(1)).is_leader(), "it has not stepped down yet");

    cluster.read(node(1));
    cluster.settle();
    assert_eq!(cluster.checker.served, served);

    // The partition ends, and member 1 follows the new leader.
    cluster.heal();
    cluster.input(node(2), Input::Connected(node(1)));
    cluster.settle();
    assert_eq!(cluster.checker.served, served + 1, "the new leader confirms it, up to date");
}

/// Learners are not part of a quorum, so their replies confirm no reads.
#[test]
fn section_8_learners_confirm_no_read() {
    let mut membership = Membership::of_voters([1, 2, 3].map(node));
    membership.learners = [4, 5].map(node).into();
    let mut cluster = Cluster::with_membership(&membership, SEED);
    cluster.start_all();
    cluster.elect(1);
    cluster.settle();

    // The old leader, member 1, reaches only the learners 4 and 5, while voters 2 and 3 elect
    // member 2.
    cluster.partition(&[[1, 4, 5].map(node).to_vec(), [2, 3].map(node).to_vec()]);
    cluster.elect(2);
    let served = cluster.checker.served;
    assert!(cluster.raft(node(1)).is_leader(), "it has not stepped down yet");

    cluster.read(node(1));
    for learner in [4, 5] {
        // The learner receives the round's heartbeat and replies.
        cluster.input(node(1), Input::Connected(node(learner)));
    }
    cluster.settle();

    assert_eq!(cluster.checker.served, served);
}

/// A member that heard from a leader within the minimum election timeout neither votes nor adopts
/// the candidate's term (end of §6).
#[test]
fn section_6_removed_servers_do_not_disrupt() {
    let mut cluster = Cluster::new(3, SEED);
    cluster.elect(1);

    for voter in [1, 2] {
        let request = Message::Vote { last: entry(9, 50), by_transfer: false };
        cluster.forge(node(3), node(voter), term(50), request);
        assert_eq!(cluster.raft(node(voter)).term(), term(1));
    }

    assert_eq!(cluster.leader(), Some(node(1)));
}
