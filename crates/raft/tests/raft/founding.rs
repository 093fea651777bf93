//! Founding a cluster and losing data directories, with late starts, late messages and leases.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_raft::{
    EntryId, Envelope, Index, Input, LeaseConfig, Membership, Message, NodeId, Term,
};

use crate::rig::member::Member;
use crate::rig::rng::{Rng, Seed};
use crate::rig::{self, Cluster, SEED, config, ms, node, target};

/// Returns a cluster that was just founded from blank logs.
fn founded(founders: u64) -> Cluster {
    let mut cluster = Cluster::blank(founders, SEED);
    cluster.start_all();
    cluster.advance(ms(1000));
    cluster
}

/// Cuts the link between two members, drops its messages, and notifies both ends.
fn cut(cluster: &mut Cluster, one: NodeId, other: NodeId) {
    let link = (node(one.value()), node(other.value()));
    cluster.cut.extend([link, (link.1, link.0)]);

    let ends = BTreeSet::from([one.value(), other.value()]);
    cluster.drop_packets(|packet| BTreeSet::from([packet.from.value(), packet.to.value()]) == ends);

    for (id, peer) in [(one, other), (other, one)] {
        cluster.input(id, Input::Disconnected(peer));
    }
}

/// Restores the link between two members.
fn reconnect(cluster: &mut Cluster, one: NodeId, other: NodeId) {
    let link = (node(one.value()), node(other.value()));
    cluster.cut.remove(&link);
    cluster.cut.remove(&(link.1, link.0));
}

/// Two of three founders must not start the cluster alone. If one of them then lost its disk, it
/// and the third founder would form a majority unaware of the existing data.
#[test]
fn founding_waits_for_all_founders() {
    let mut cluster = Cluster::blank(3, SEED);
    let [first, second, third] = [1, 2, 3].map(|number| cluster.current_id(number));

    cluster.start(first);
    cluster.start(second);
    cluster.advance(ms(3_600_000));
    assert_eq!(cluster.leader(), None);
    assert!(cluster.checker.committed.is_empty());
    assert_eq!(cluster.raft(first).term(), Term::ZERO, "pre-votes raise no term");

    cluster.start(third);
    cluster.advance(ms(3000));
    let leader = cluster.leader().expect("all founders are running");
    cluster.must_propose(leader, 1);
    cluster.advance(ms(1000));

    // After the founding, a majority is enough.
    cluster.crash_after_sync(leader);
    cluster.advance(ms(10_000));
    let next = cluster.leader().expect("two of three members elect a leader");
    assert_ne!(next, leader);
}

/// All founders lost their disks, but a member that joined later still has the data. After its
/// pre-vote reaches the founders, they must not found the cluster again, because that would discard
/// the data.
#[test]
fn a_message_from_a_later_member_aborts_founding() {
    let mut cluster = Cluster::blank(3, SEED);

    cluster.start_all();
    let last = EntryId::new(Term::new(4), Index::new(9));
    let from = NodeId::new(4).in_directory(1);
    for to in cluster.up() {
        let message = Message::PreVote { last };
        let call = Envelope { from, to, term: Term::new(5), message };
        cluster.input(to, Input::Receive(call));
        cluster.drop_packets(|packet| packet.to == from);
    }

    cluster.advance(ms(60_000));

    assert_eq!(cluster.leader(), None);
}

/// Runs until a founder is elected. No other member has the founding entry yet.
fn elect_founder(cluster: &mut Cluster) -> NodeId {
    loop {
        if let Some(leader) = cluster.leader() {
            return leader;
        }
        let (deadline, id) = cluster.next_deadline().expect("members run");
        if cluster.network.is_empty() {
            cluster.now = cluster.now.max(deadline);
            cluster.input(id, Input::Timeout);
        } else {
            cluster.deliver_at(0);
        }
        for id in cluster.up() {
            cluster.persist_all(id);
        }
    }
}

/// A founder loses its disk while the founding entry is in flight. The founding restarts with its
/// new data directory.
#[test]
fn an_interrupted_founding_is_repeated() {
    for lost in 1..=3 {
        let mut cluster = Cluster::blank(3, lost);
        cluster.start_all();
        elect_founder(&mut cluster);

        let next = cluster.lose(cluster.current_id(lost));
        cluster.start(next);
        cluster.advance(ms(20_000));

        let leader = cluster.leader().expect("a cluster is founded");
        assert!(cluster.raft(leader).membership().is_voter(next));

        cluster.must_propose(leader, 1);
        cluster.advance(ms(1000));
        assert!(2 <= cluster.checker.committed.len());
    }
}

/// Member 4 is misconfigured to found a cluster with members 1 and 2. They do not list it as a
/// founder, so no leader is elected.
#[test]
fn founders_vote_for_founders_only() {
    let mut cluster = Cluster::blank(3, SEED);
    let outsider = node(4).in_directory(1);
    let mut member = Member::new(config(outsider, 4), Membership::default());
    member.founders = Membership::of_voters([1, 2, 4].map(node));
    cluster.members.insert(outsider, member);

    for number in [1, 2, 4] {
        cluster.start(cluster.current_id(number));
    }
    cluster.advance(ms(10_000));

    assert_eq!(cluster.leader(), None);
}

/// A leader cannot propose or transfer leadership until all founders have the founding entry.
#[test]
fn founding_blocks_proposals_and_transfers() {
    let mut cluster = Cluster::blank(3, SEED);
    cluster.start_all();
    let leader = elect_founder(&mut cluster);
    let others: Vec<NodeId> = cluster.up().into_iter().filter(|id| *id != leader).collect();

    // One founder never receives the founding entry.
    cut(&mut cluster, leader, others[0]);
    cluster.settle();

    let is_accepted = cluster.propose(leader, 1);
    assert!(!is_accepted);

    cluster.transfer(leader, Some(others[1]));
    cluster.settle();
    assert_eq!(cluster.leader(), Some(leader));
    assert!(cluster.raft(leader).is_blank());
}

/// The end of the founding appends an entry after the leader has sent `TimeoutNow`. No resend is
/// due while the successor lacks that entry, or the leader's deadline would stay in the past.
#[test]
fn a_transfer_during_the_founding_does_not_spin() {
    let mut cluster = Cluster::blank(3, SEED);
    cluster.start_all();
    let leader = elect_founder(&mut cluster);
    let others: Vec<NodeId> = cluster.up().into_iter().filter(|id| *id != leader).collect();
    let [successor, late] = others[..] else { panic!("there are three founders") };

    // The transfer starts while the founding entry is still in flight to the third founder.
    let held = Vec::from_iter(cluster.network.extract_if(.., |packet| packet.envelope.to == late));
    cluster.settle();
    cluster.transfer(leader, Some(successor));
    assert!(cluster.network.iter().any(|packet| packet.envelope.message == Message::TimeoutNow));
    assert!(cluster.raft(leader).is_blank());

    // The founding ends, but the successor receives neither `TimeoutNow` nor the new entry.
    cut(&mut cluster, leader, successor);
    cluster.network.extend(held);
    cluster.settle();
    assert!(!cluster.raft(leader).is_blank());
    assert_eq!(cluster.raft(leader).transferring(), Some(successor));

    // Until the transfer is aborted, each timeout moves the deadline into the future.
    while cluster.raft(leader).transferring().is_some() {
        cluster.time_out(leader);
        cluster.settle();
        assert!(cluster.now < cluster.raft(leader).deadline());
    }
}

/// A member restarts with a new data directory, and then receives appends addressed to the lost
/// one. It must ignore them.
#[test]
fn a_member_ignores_messages_for_its_lost_data_directory() {
    let mut cluster = founded(3);
    let leader = cluster.leader().expect("all founders are running");
    let lost = cluster.up().into_iter().find(|id| *id != leader).expect("there are three");
    cluster.must_propose(leader, 1);

    let next = cluster.lose(lost);
    cluster.start(next);

    // Deliver the appends for the lost directory. The member reports them as misrouted.
    let packets = std::mem::take(&mut cluster.network);
    let late: Vec<_> = packets.into_iter().filter(|packet| packet.envelope.to == lost).collect();
    assert!(!late.is_empty());
    cluster.checker.is_forging = true;
    for packet in late {
        cluster.input(next, Input::Receive(packet.envelope));
    }

    let raft = cluster.raft(next);
    assert_eq!(raft.leader(), None);
    assert_eq!(raft.last(), EntryId::ZERO);
}

/// With leases enabled, a voter loses its disk and forgets its promise to the leader. With a new
/// data directory it is no longer a voter, so it cannot help elect another leader during the lease.
#[test]
fn a_lease_outlives_the_disk_of_a_voter() {
    let mut cluster = Cluster::blank(3, SEED);
    for member in cluster.members.values_mut() {
        member.config.lease = Some(LeaseConfig { duration: ms(800), clock_drift_max: 100 });
    }
    cluster.start_all();
    cluster.advance(ms(1000));

    let leader = cluster.leader().expect("all founders are running");
    let others: Vec<NodeId> = cluster.up().into_iter().filter(|id| *id != leader).collect();
    let follower = others[0];
    let lost = others[1];
    cluster.propose(leader, 1);
    cluster.advance(ms(200));

    // The leader is cut off from both followers, and one of them loses its disk.
    cut(&mut cluster, leader, follower);
    let next = cluster.lose(lost);
    cluster.start(next);
    cut(&mut cluster, leader, next);

    // The other follower campaigns repeatedly.
    for _ in 0..5 {
        cluster.time_out(follower);
        cluster.settle();
    }
    assert!(!cluster.raft(follower).is_leader(), "there is no quorum");

    // The checker fails the test if this read is stale.
    cluster.read(leader);
    cluster.settle();
}

/// Returns the position of the oldest matching message in flight.
fn find(cluster: &Cluster, fits: impl Fn(&Envelope) -> bool) -> Option<usize> {
    cluster.network.iter().position(|packet| fits(&packet.envelope))
}

/// Removes the vote request for `to` from the network, and returns it.
fn take_vote_request(cluster: &mut Cluster, to: NodeId) -> rig::Packet {
    let is_request =
        |envelope: &Envelope| envelope.to == to && matches!(envelope.message, Message::Vote { .. });
    let position = find(cluster, is_request).expect("the candidate asks all voters");
    cluster.network.remove(position)
}

/// A vote remains valid after the voter loses its disk. The voter's new data directory must not
/// help the old leader commit. Otherwise the rig's checker would find that the new leader lacks a
/// committed entry.
#[test]
fn an_election_outlives_the_disk_of_a_voter() {
    let mut cluster = founded(5);
    let leader = cluster.leader().expect("all founders are running");
    cluster.propose(leader, 1);
    cluster.advance(ms(300));
    let others: Vec<NodeId> = cluster.up().into_iter().filter(|id| *id != leader).collect();
    let [candidate, voter, late, last] = others[..] else { panic!("there are five") };

    // Three followers lose their connection to the leader, and one of them wins a pre-vote.
    for id in [candidate, voter, late] {
        cut(&mut cluster, leader, id);
    }
    cluster.time_out(candidate);
    let is_pre_vote = |envelope: &Envelope| {
        matches!(envelope.message, Message::PreVote { .. } | Message::PreVoteReply { .. })
    };
    while let Some(position) = find(&cluster, is_pre_vote) {
        cluster.deliver_at(position);
    }
    cluster.persist_all(candidate);

    // The candidate receives the vote of `voter`, and needs one more.
    let request = take_vote_request(&mut cluster, voter);
    cluster.deliver(request);
    cluster.persist_all(voter);
    let reply = find(&cluster, |envelope| matches!(envelope.message, Message::VoteReply { .. }));
    cluster.deliver_at(reply.expect("the voter replies"));

    // The request for `last` is lost, and the request for `late` is delayed.
    take_vote_request(&mut cluster, last);
    let delayed_request = take_vote_request(&mut cluster, late);

    // The voter loses its disk. The old leader reaches `late` and the voter's new data directory.
    let next = cluster.lose(voter);
    cluster.start(next);
    for id in [next, late, last] {
        cut(&mut cluster, candidate, id);
    }
    reconnect(&mut cluster, leader, voter);
    reconnect(&mut cluster, leader, late);
    cluster.settle();

    // The old leader proposes entries that only `last` and the new data directory can store.
    cut(&mut cluster, leader, late);
    cluster.propose(leader, 3);
    cluster.settle();

    // The delayed request arrives, and `late` casts the deciding vote.
    reconnect(&mut cluster, candidate, late);
    cluster.deliver(delayed_request);
    cluster.persist_all(late);
    cluster.settle();
}

/// Totals over the runs of [`survive`].
#[derive(Debug, Default)]
struct Totals {
    committed: usize,
    lost: usize,
    /// Data directories that were lost before the cluster was founded.
    lost_early: usize,
}

/// The data directories lost in a run.
struct Losses {
    /// The members whose current data directory is not a voter.
    missing: BTreeSet<u64>,
    founders: u64,
}

impl Losses {
    /// Updates `missing`, and returns whether the test may still destroy any number of data
    /// directories. That is allowed until a founder acknowledges an entry. Afterwards, only a
    /// minority may be missing at a time.
    fn update(&mut self, cluster: &Cluster) -> bool {
        let is_stored = |packet: &rig::Packet| {
            matches!(packet.envelope.message, Message::AppendAccepted { .. })
        };
        let all_blank = cluster.up().into_iter().all(|id| cluster.raft(id).is_blank());
        let is_free = all_blank
            && cluster.checker.committed.is_empty()
            && !cluster.network.iter().any(is_stored)
            && cluster.members.values().all(|member| member.disk.entries.len() < 2);

        let Some(leader) = cluster.leader() else { return is_free };
        let raft = cluster.raft(leader);
        if is_free || !raft.is_change_pending() {
            let is_voter = |number: u64| raft.membership().is_voter(cluster.current_id(number));
            if is_free {
                self.missing = (1..=self.founders).filter(|number| !is_voter(*number)).collect();
            } else {
                self.missing.retain(|number| !is_voter(*number));
            }
        }
        is_free
    }

    fn may_lose(&self, number: u64, is_free: bool) -> bool {
        let minority = usize::try_from((self.founders - 1) / 2).expect("few");
        is_free || self.missing.contains(&number) || self.missing.len() < minority
    }
}

/// Makes the leader replace lost data directories, one step per call.
fn replace(cluster: &mut Cluster, founders: u64) {
    let Some(leader) = cluster.leader() else { return };
    let membership = cluster.raft(leader).membership().clone();
    for number in 1..=founders {
        let current_id = cluster.current_id(number);
        if membership.is_voter(current_id) {
            continue;
        }

        let mut change = target(&[], &[]);
        change.voters.clone_from(&membership.incoming);
        change.learners.clone_from(&membership.learners);
        if change.learners.remove(&current_id) {
            change.voters.retain(|id| id.value() != number);
            change.voters.insert(current_id);
        } else {
            change.learners.retain(|id| id.value() != number);
            change.learners.insert(current_id);
        }
        // If the change is rejected, the next call retries it.
        if cluster.change(leader, &change).is_ok() {
            return;
        }
    }
}

/// Runs founders that start late and lose data directories at random. Checks that no acknowledged
/// entry is lost and that all founders end up as voters.
fn survive(founders: u64, seed: u64, totals: &mut Totals) {
    let guard = Seed(seed);
    let mut rng = Rng(seed.wrapping_mul(7919) + founders);
    let mut cluster = Cluster::blank(founders, seed);
    let mut losses = Losses { missing: BTreeSet::new(), founders };
    let rare = [1, 2, 8][rng.below(3)];

    for _ in 0..1200 {
        let number = rng.count(usize::try_from(founders).expect("few"));
        let id = cluster.current_id(number);
        let is_free = losses.update(&cluster);
        match rng.below(100) {
            0..55 if !cluster.network.is_empty() => {
                let at = rng.below(cluster.network.len().min(6));
                if rng.below(8) == 0 {
                    // Duplicate the message. The copy may arrive much later.
                    let late = cluster.network[at].clone();
                    cluster.network.push(late);
                }
                cluster.deliver_at(at);
            }
            0..75 if cluster.is_up(id) => {
                let count = 1 + rng.below(3);
                cluster.persist(id, count);
            }
            75..88 => {
                if let Some((_, id)) = cluster.next_deadline() {
                    cluster.time_out(id);
                }
            }
            88..91 => {
                let leader = cluster.leader().unwrap_or(id);
                cluster.propose(leader, 1);
            }
            91..94 => replace(&mut cluster, founders),
            94 if cluster.is_up(id) => cluster.crash(id),
            95 | 96 if !cluster.is_up(id) => cluster.start(id),
            97.. if rng.below(if is_free { 40 } else { rare }) == 0
                && losses.may_lose(number, is_free) =>
            {
                losses.missing.insert(number);
                totals.lost += 1;
                totals.lost_early += usize::from(is_free);
                cluster.lose(id);
            }
            _ => {}
        }
    }

    // End the faults, and wait until each founder is a voter with its current data directory.
    let end = cluster.now.after(Duration::from_mins(2));
    while cluster.now < end {
        for number in 1..=founders {
            let id = cluster.current_id(number);
            if !cluster.is_up(id) {
                cluster.start(id);
            }
        }

        cluster.advance(ms(100));
        replace(&mut cluster, founders);
        let Some(leader) = cluster.leader() else { continue };
        cluster.propose(leader, 1);
        cluster.settle();

        let raft = cluster.raft(leader);
        let is_whole =
            (1..=founders).all(|number| raft.membership().is_voter(cluster.current_id(number)));
        if is_whole && !raft.is_change_pending() && raft.commit_index() == raft.last().index {
            totals.committed += cluster.checker.committed.len();
            drop(guard);
            return;
        }
    }
    panic!("not all are members again within two minutes");
}

#[test]
fn a_cluster_keeps_all_entries_and_members_despite_lost_disks() {
    let mut totals = Totals::default();

    for seed in 0..1000 {
        survive(3, seed, &mut totals);
    }
    for seed in 0..300 {
        survive(5, seed, &mut totals);
    }

    assert!(5000 < totals.committed, "{totals:?}");
    assert!(2000 < totals.lost, "{totals:?}");
    assert!(100 < totals.lost_early, "{totals:?}");
}
