//! Cluster-wide safety properties (Figure 3 of the paper).
//!
//! - Election safety: a term has one leader.
//! - Log matching: two logs that share an entry are identical up to it.
//! - Leader completeness: a leader has all entries committed in earlier terms.
//! - State machine safety: all members commit the same entry at an index.
//! - Durability: committed entries are on the disks of a quorum.
//! - Linearizable reads: a read index covers all entries committed before the read started.

use std::collections::BTreeMap;

use quorate_raft::{Index, NodeId, ReadReady, ReadTicket, RoleName, Term};

use super::member::{Entry, Member};

pub struct Checker {
    /// True if the test forges messages, so that reports of misbehaviour are expected.
    pub is_forging: bool,
    leaders: BTreeMap<Term, NodeId>,
    /// The committed entries, each with the term in which it was first committed.
    pub committed: Vec<(Entry, Term)>,
    seen: BTreeMap<NodeId, Seen>,
    /// The number of reads served.
    pub served: u64,
    /// The number of stale reads, or `None` if a stale read fails the test.
    pub stale: Option<u64>,
}

/// The observed state of one incarnation of a member.
#[derive(Default)]
struct Seen {
    commit_index: Index,
    /// The reads that wait: ticket, and the commit index that an answer must cover.
    reads: Vec<(ReadTicket, usize)>,
    /// The first ticket of this incarnation.
    first_ticket: Option<ReadTicket>,
    leads: Option<Term>,
}

impl Checker {
    pub fn new() -> Self {
        Self {
            is_forging: false,
            leaders: BTreeMap::new(),
            committed: Vec::new(),
            seen: BTreeMap::new(),
            served: 0,
            stale: None,
        }
    }

    pub fn on_start(&mut self, id: NodeId) {
        self.seen.insert(id, Seen::default());
    }

    pub fn on_crash(&mut self, id: NodeId) {
        self.seen.remove(&id);
    }

    pub fn on_read(&mut self, id: NodeId, ticket: ReadTicket) {
        let needed = self.committed.len();
        let seen = self.seen.entry(id).or_default();
        seen.first_ticket.get_or_insert(ticket);
        seen.reads.push((ticket, needed));
    }

    /// Returns the ordinal of a read in its incarnation, because tickets start at a random number.
    pub fn read_number(&self, id: NodeId, ticket: ReadTicket) -> u64 {
        let first = self.seen.get(&id).and_then(|seen| seen.first_ticket);
        first.map_or(0, |first| ticket.0 - first.0 + 1)
    }

    /// Returns the commit index that `id` had at its last check.
    pub fn commit_of(&self, id: NodeId) -> Index {
        self.seen.get(&id).map_or(Index::ZERO, |seen| seen.commit_index)
    }

    /// Checks the properties after `id` has processed an input.
    pub fn check(&mut self, members: &BTreeMap<NodeId, Member>, id: NodeId, reads: &[ReadReady]) {
        let member = &members[&id];
        let raft = member.raft.as_ref().expect("the member runs");
        assert_eq!(
            raft.last().index.value(),
            u64::try_from(member.log.len()).expect("logs of tests are small")
        );

        // Skip a leader that is still founding the cluster. During the founding, tests may destroy
        // all disks and their votes, so a term can have two leaders.
        if raft.role() == RoleName::Leader && !raft.is_blank() {
            self.check_leader(member, id, raft.term());
        }

        self.check_commit(members, id, raft.commit_index(), raft.term());
        self.check_reads(id, reads);
    }

    /// Checks election safety, and checks leader completeness once for each new leader.
    fn check_leader(&mut self, member: &Member, id: NodeId, term: Term) {
        let leader = *self.leaders.entry(term).or_insert(id);
        assert_eq!(leader, id, "election safety: two leaders in term {term}");

        let seen = self.seen.entry(id).or_default();
        if seen.leads == Some(term) {
            return;
        }
        seen.leads = Some(term);

        for (position, (entry, committed_in)) in self.committed.iter().enumerate() {
            if *committed_in < term {
                assert_eq!(
                    member.log.get(position),
                    Some(entry),
                    "leader completeness: leader {id} of term {term} lacks entry {}",
                    position + 1
                );
            }
        }
    }

    /// Checks state machine safety and durability for the entries that `id` has newly committed.
    fn check_commit(
        &mut self,
        members: &BTreeMap<NodeId, Member>,
        id: NodeId,
        commit_index: Index,
        term: Term,
    ) {
        let log = &members[&id].log;
        let seen = self.seen.entry(id).or_default();
        assert!(seen.commit_index <= commit_index, "the commit index of {id} fell");

        for index in seen.commit_index.value() + 1..=commit_index.value() {
            let position = usize::try_from(index - 1).expect("logs of tests are small");
            if let Some((entry, _)) = self.committed.get(position) {
                assert_eq!(entry, &log[position], "state machine safety: {id} at {index}");
                continue;
            }

            let entry = log[position];
            // A membership entry must be durable on a quorum of the membership that it contains,
            // even if a later one is in effect. For other entries, use the current membership of
            // the member that commits them first.
            let raft = members[&id].raft.as_ref().expect("the member runs");
            let own = raft.membership_at(Index::new(index));
            let membership = own.unwrap_or_else(|| raft.membership());
            for half in [&membership.incoming, &membership.outgoing] {
                let durable = half
                    .iter()
                    .filter(|voter| members[voter].disk.durable(position) == Some(&entry));
                let is_quorum = half.len() < 2 * durable.count() || half.is_empty();
                assert!(
                    is_quorum || self.is_forging,
                    "durability: {index} is committed by {id} in term {term}"
                );
            }

            self.committed.push((entry, term));
        }

        seen.commit_index = commit_index;
    }

    /// Checks that each confirmed read covers all entries that were committed before it started.
    fn check_reads(&mut self, id: NodeId, reads: &[ReadReady]) {
        let seen = self.seen.entry(id).or_default();
        for read in reads {
            let waiting = seen.reads.len();
            seen.reads.retain(|&(ticket, needed)| {
                let is_served = ticket <= read.ticket;
                let index = usize::try_from(read.index.value()).expect("logs of tests are small");
                let is_stale = is_served && index < needed;
                if let Some(stale) = &mut self.stale {
                    *stale += u64::from(is_stale);
                } else {
                    assert!(!is_stale, "linearizability: a stale read at {id}");
                }
                !is_served
            });
            assert!(seen.reads.len() < waiting, "a ticket is served once");
            self.served += 1;
        }
    }

    /// Checks log matching for all pairs of logs.
    pub fn check_logs(members: &BTreeMap<NodeId, Member>) {
        let logs: Vec<&Vec<Entry>> = members
            .values()
            .map(|member| if member.raft.is_some() { &member.log } else { &member.disk.entries })
            .collect();

        for (position, one) in logs.iter().enumerate() {
            for other in &logs[position + 1..] {
                let agree = one.iter().zip(other.iter()).rposition(|(a, b)| a.term == b.term);
                let end = agree.map_or(0, |agree| agree + 1);
                assert_eq!(one[..end], other[..end], "log matching");
            }
        }
    }
}
