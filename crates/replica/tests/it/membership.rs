//! Tests of membership changes, including the replacement of lost data directories.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_log::{Identity, MemDisk};
use quorate_raft::{Config, EntryId, Index, Instant, Membership, MembershipChange, NodeId, Term};
use quorate_replica::{ChangeOutcome, ChangeRejected, Members, Replica, Setup};

use crate::{ELECTION_TIMEOUT, IDENTITY, Stateless};

const STEP: Duration = Duration::from_millis(5);

/// A scripted cluster with in-order delivery and instant disks.
struct Cluster {
    members: BTreeMap<NodeId, Replica<MemDisk, Stateless>>,
    disks: BTreeMap<NodeId, MemDisk>,
    founders: Members,
    now: Instant,
}

/// Returns the id of the member `number` with this data directory.
const fn member(number: u64, directory: u64) -> NodeId {
    NodeId::new(number).in_directory(directory)
}

fn context(number: u64) -> Bytes {
    Bytes::from(format!("member {number}"))
}

impl Cluster {
    /// Returns a newly founded cluster in which every member uses data directory 1.
    fn founded(count: u64) -> Self {
        let numbers = 1..=count;
        let contexts = numbers.clone().map(|number| (NodeId::new(number), context(number)));
        let founders = Membership::of_voters(numbers.clone().map(NodeId::new));
        let mut cluster = Self {
            members: BTreeMap::new(),
            disks: BTreeMap::new(),
            founders: Members { contexts: contexts.collect(), ..founders.into() },
            now: Instant::default(),
        };

        for number in numbers {
            cluster.start(member(number, 1));
        }
        let is_founded = |leader: &Replica<_, _>| Index::ZERO < leader.raft().commit_index();
        while !cluster.leader().is_some_and(is_founded) {
            cluster.step();
        }
        cluster
    }

    fn start(&mut self, id: NodeId) {
        let identity = Identity { member: id.value(), directory: id.directory(), ..IDENTITY };
        let defaults = crate::setup([]);
        let raft =
            Config { id, seed: self.now.since_epoch().as_secs() + id.value(), ..defaults.raft };

        // A founder starts with the list of founders, and any other member with the leader's
        // members.
        let (founders, bootstrap) = if self.founders.membership.is_member(NodeId::new(id.value())) {
            (self.founders.clone(), Members::default())
        } else {
            (Members::default(), self.leader().expect("a leader").members_applied().clone())
        };
        let setup = Setup { identity, raft, founders, bootstrap, ..defaults };

        let disk = self.disks.entry(id).or_default().clone();
        let opened = Replica::open(setup, disk, Stateless, self.now);
        let (mut replica, _) = opened.expect("the disk is intact");

        for (other, peer) in &mut self.members {
            replica.connected(self.now, *other);
            peer.connected(self.now, id);
        }
        self.members.insert(id, replica);
    }

    fn stop(&mut self, id: NodeId) {
        self.members.remove(&id);
        for peer in self.members.values_mut() {
            peer.disconnected(self.now, id);
        }
    }

    /// Advances the clock and processes all pending work.
    fn step(&mut self) {
        self.now = self.now.after(STEP);
        let now = self.now;

        let mut messages = Vec::new();
        for replica in self.members.values_mut() {
            if replica.deadline() <= now {
                replica.timeout(now);
            }
            let effects = replica.poll_blocking(now).expect("the log can be read");
            messages.extend(effects.messages);
            if let Some(job) = effects.job {
                replica.synced(now, job.run().expect("the disk works"));
            }
            for peer in replica.peers().collect::<Vec<_>>() {
                while let Some(message) =
                    replica.pull_blocking(now, peer).expect("the log can be read")
                {
                    messages.push(message);
                }
            }
        }

        for message in messages {
            // A founder does not know the data directories of the others yet. It addresses them
            // with directory 0, which matches any directory.
            let is_any = message.to.directory() == 0;
            let is_for =
                |id: &NodeId| *id == message.to || is_any && id.value() == message.to.value();
            if let Some((_, replica)) = self.members.iter_mut().find(|(id, _)| is_for(id)) {
                replica.receive(now, message);
            }
        }
    }

    fn step_times(&mut self, count: u64) {
        for _ in 0..count {
            self.step();
        }
    }

    fn leader_mut(&mut self) -> &mut Replica<MemDisk, Stateless> {
        let leader = self.members.values_mut().find(|replica| replica.raft().is_leader());
        leader.expect("there is a leader")
    }

    /// Asks the leader to change the learners, and to keep the voters.
    fn set_learners(&mut self, learners: &[NodeId]) -> Result<EntryId, ChangeRejected> {
        let voters = self.membership().incoming;
        let learners = learners.iter().copied().collect();
        let target = MembershipChange { voters, learners, expected: None };

        let now = self.now;
        self.leader_mut().change_membership(now, &target, BTreeMap::new())
    }

    fn leader(&self) -> Option<&Replica<MemDisk, Stateless>> {
        self.members.values().find(|replica| replica.raft().is_leader())
    }

    /// Returns the leader's current membership, which may be uncommitted.
    fn membership(&self) -> Membership {
        self.leader().map_or_else(Membership::default, |leader| leader.raft().membership().clone())
    }

    /// Runs until `is_reached` holds. Panics after 50 election timeouts.
    fn await_membership(&mut self, is_reached: impl Fn(&Membership) -> bool) {
        let end = self.now.after(50 * ELECTION_TIMEOUT);
        while !is_reached(&self.membership()) {
            assert!(self.now < end, "the members are still {:?}", self.membership());
            self.step();
        }
    }

    /// Runs until the membership consists of exactly these voters.
    fn await_voters(&mut self, voters: impl IntoIterator<Item = NodeId>) {
        let expected = Membership::of_voters(voters);
        self.await_membership(|membership| *membership == expected);
    }
}

#[test]
fn the_new_directory_inherits_the_vote_and_context() {
    let mut cluster = Cluster::founded(3);

    cluster.stop(member(3, 1));
    cluster.start(member(3, 2));

    cluster.await_voters([member(1, 1), member(2, 1), member(3, 2)]);
    let members = cluster.leader().expect("there is one").members();
    assert_eq!(members.contexts.get(&member(3, 2)), Some(&context(3)));
}

#[test]
fn only_a_member_that_has_lost_its_directory_reports_another_one() {
    let mut cluster = Cluster::founded(3);
    cluster.stop(member(3, 1));
    cluster.start(member(3, 2));

    cluster.await_voters([member(1, 1), member(2, 1), member(3, 2)]);

    assert!(cluster.members[&member(3, 2)].has_other_directory());
    assert!(!cluster.members[&member(1, 1)].has_other_directory());
}

#[test]
fn a_new_directory_of_a_voter_awaits_its_vote_but_a_learner_does_not() {
    let mut cluster = Cluster::founded(3);
    cluster.step_times(50);
    let learner = member(4, 1);
    cluster.set_learners(&[learner]).expect("the learner can be added");
    cluster.start(learner);
    cluster.step_times(200);
    assert!(!cluster.members[&learner].awaits_vote());

    let next = member(3, 2);
    cluster.stop(member(3, 1));
    cluster.start(next);
    cluster.await_membership(|membership| membership.incoming.contains(&next));
    assert!(cluster.members[&next].awaits_vote(), "the change is not committed");

    cluster.step_times(200);
    assert!(!cluster.members[&next].awaits_vote());
}

/// A second process starts with the number of a running member and a new data directory. The
/// membership must not change.
#[test]
fn a_responsive_directory_is_not_replaced() {
    let mut cluster = Cluster::founded(3);
    let founders = cluster.membership();

    cluster.start(member(3, 2));
    for _ in 0..200 {
        cluster.step();
        assert_eq!(cluster.membership(), founders);
    }
}

/// Members 4 and 5 lose their data directories. Member 5 stops again while its new directory is
/// still a learner, but member 4 must still regain its vote.
#[test]
fn a_stalled_replacement_does_not_delay_another_one() {
    let mut cluster = Cluster::founded(5);
    cluster.stop(member(4, 1));
    cluster.stop(member(5, 1));

    cluster.start(member(5, 2));
    cluster.await_membership(|membership| membership.learners.contains(&member(5, 2)));
    cluster.stop(member(5, 2));

    cluster.start(member(4, 2));
    cluster.await_membership(|membership| membership.incoming.contains(&member(4, 2)));
}

/// A member is started with the wrong data directory, and then again with the original one. The
/// original membership must be restored.
#[test]
fn a_directory_that_returns_keeps_its_vote() {
    let mut cluster = Cluster::founded(3);
    let founders = cluster.membership();

    cluster.stop(member(3, 1));
    cluster.start(member(3, 2));
    cluster.await_membership(|membership| membership.learners.contains(&member(3, 2)));

    cluster.stop(member(3, 2));
    cluster.start(member(3, 1));
    cluster.await_membership(|membership| *membership == founders);
}

#[test]
fn a_learner_is_not_promoted_and_cannot_rejoin_after_its_removal() {
    let mut cluster = Cluster::founded(3);
    cluster.step_times(50);
    let new = member(4, 1);

    // The learner catches up, and still remains a learner.
    cluster.set_learners(&[new]).expect("the learner can be added");
    cluster.start(new);
    cluster.step_times(200);
    assert_eq!(cluster.members[&new].applied(), cluster.members[&member(1, 1)].applied());
    assert_eq!(cluster.membership().learners, [new].into());

    cluster.set_learners(&[]).expect("the learner can be removed");
    cluster.step_times(200);
    assert!(cluster.membership().learners.is_empty());

    let rejected = cluster.set_learners(&[new]);
    assert_eq!(rejected, Err(ChangeRejected::WasRemoved { member: new }));
}

/// Until the replacing entry is committed, a later leader can still restore the original one
/// (Figure 8 of the Raft paper).
#[test]
fn a_change_is_lost_only_after_another_entry_is_committed_at_its_index() {
    let mut cluster = Cluster::founded(3);
    cluster.step_times(50);

    // `replaced` stands for a change of an earlier leader, which `entry` has overwritten.
    let entry = cluster.set_learners(&[member(4, 1)]).expect("the learner can be added");
    let replaced = EntryId::new(Term::new(entry.term.value() - 1), entry.index);
    assert_eq!(cluster.leader_mut().change_outcome(replaced), ChangeOutcome::Pending);

    cluster.step_times(50);
    let leader = cluster.leader().expect("a leader");
    assert_eq!(leader.change_outcome(replaced), ChangeOutcome::Lost);
    assert_eq!(leader.change_outcome(entry), ChangeOutcome::Done);
}
