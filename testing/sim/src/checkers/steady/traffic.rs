//! The limits on messages, entries, writes and wake-ups in the steady phase.

use quorate_raft::{Index, Message};
use quorate_replica::{Body, PeerMessage, RejectReason};

use super::{Stage, Steady};
use crate::checkers::ensure;
use crate::runner::MessageSummary;
use crate::schedule::{Settings, wide};
use crate::workload::Workload;
use crate::world::{CHECKS, SECOND, Time, World, has_timed_snapshots, slot_of};

/// The allowance for messages and wake-ups at the edges of a period.
const SLACK: u64 = 8;

/// The counters since the last quiet moment.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    since: Time,
    /// The leader's last index at that moment.
    last: Index,
    /// The number of client attempts until that moment.
    attempts: usize,
    /// The number of reads that have no client.
    pub(super) reads: u64,
    /// The size of the commands that were proposed.
    command_bytes: u64,
    /// The counters of each link, by sender and then by receiver.
    links: Vec<Vec<Link>>,
    /// The number of timers that fired and jobs that began, by member.
    wakes: Vec<u64>,
    /// The number of damaged value files that were found, by member.
    repairs: Vec<u64>,
    /// True if the leader has rejected proposals, which must then be resent.
    has_rejected: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Link {
    /// The number of messages, except those of a snapshot transfer.
    messages: u64,
    heartbeats: u64,
    entries: u64,
    /// The highest index sent.
    sent: Index,
    /// True if the sender has offered a snapshot, because it had compacted the next entries.
    has_offered: bool,
}

impl<W: Workload> World<W> {
    pub(super) fn reset_traffic(&mut self) {
        let all = self.members.len();
        let leader = self.steady().leader;
        let last = self.safety.seen[leader].last.index;
        self.steady().traffic = Traffic {
            since: self.now,
            last,
            attempts: self.clients.attempts(),
            links: vec![vec![Link { sent: last, ..Link::default() }; all]; all],
            wakes: vec![0; all],
            repairs: vec![0; all],
            ..Traffic::default()
        };
    }

    /// Counts a timer or a job of a member.
    pub(crate) fn count_wake(&mut self, member: usize) {
        if let Some(steady) = self.steady.as_mut().filter(|steady| steady.includes(member)) {
            steady.traffic.wakes[member] += 1;
        }
    }

    /// Counts a damaged value file that a member has found.
    pub(crate) fn count_repair(&mut self, member: usize) {
        if let Some(steady) = self.steady.as_mut().filter(|steady| steady.includes(member)) {
            steady.traffic.repairs[member] += 1;
        }
    }

    /// Counts the bytes of a proposed command.
    pub(crate) fn count_command(&mut self, bytes: u64) {
        if let Some(steady) = &mut self.steady {
            steady.traffic.command_bytes += bytes;
        }
    }

    /// Counts a message. On a working link, no message may repeat or repair an earlier one.
    pub(crate) fn count_message(&mut self, from: usize, message: &PeerMessage) {
        let is_slow = self.has_slow_disks();
        let Some(steady) = self.steady.as_mut().filter(|steady| steady.includes(from)) else {
            return;
        };

        let to = slot_of(message.to.value());
        let is_working = steady.is_working(from, to) && self.members[to].id == message.to;

        // After an offer, the leader probes for the end of the peer's log, and the peer rejects.
        let links = &mut steady.traffic.links;
        let may_probe = links[from][to].has_offered || links[to][from].has_offered;

        // A member that waits for a snapshot, or for a lost value, applies nothing. So it cannot
        // see that its proposals have been committed.
        let cannot_apply = links[to][from].has_offered || 0 < steady.traffic.repairs[from];

        let link = &mut links[from][to];
        let is_repair = match &message.body {
            Body::Append(append) => {
                let last = append.blocks.last().map_or(append.previous, |block| block.last());
                link.entries += last.index.since(append.previous.index);
                let sent = link.sent;
                link.sent = sent.max(last.index);
                (append.previous.index < sent || append.blocks.is_empty()) && !may_probe
            }
            Body::Proposals(proposals) => {
                let is_resent = (message.term, proposals.last) <= self.members[from].forwarded;
                is_resent && !steady.traffic.has_rejected && !cannot_apply
            }
            Body::ProposalsRejected { reason: RejectReason::Overloaded } => {
                let Settings { election_timeout, latency, .. } = self.schedule.settings;
                steady.overloaded_until = self.now + election_timeout / 2 + 2 * latency;
                steady.traffic.has_rejected = true;
                false
            }
            // The first proposal after abandoned ones may follow a gap, although none was lost now.
            Body::ProposalsRejected { .. } if self.members[to].has_abandoned => {
                steady.traffic.has_rejected = true;
                false
            }
            Body::ProposalsRejected { .. } => !steady.traffic.has_rejected,
            Body::Raft(Message::Heartbeat { .. }) => {
                link.heartbeats += 1;
                false
            }
            Body::Raft(Message::InstallSnapshot { .. }) => {
                link.has_offered = true;
                false
            }
            Body::Raft(body) => matches!(body, Message::AppendRejected { .. }) && !may_probe,
            Body::Lag { .. } | Body::SnapshotRequest { .. } | Body::SnapshotChunk(_) => return,
            Body::Digest { .. } | Body::Received { .. } | Body::Priority(_) => false,
        };

        link.messages += 1;
        // Timers cannot distinguish a slow disk from a lost message.
        ensure!(
            !is_repair || !is_working || is_slow,
            SteadyState,
            "member {} sends {} to member {}, although no message was lost",
            from + 1,
            MessageSummary(message),
            to + 1
        );
    }

    /// Returns the number of data directories of `member` among the peers of `leader`.
    fn directories_of(&self, member: usize, leader: usize) -> u64 {
        let peers = self.members[leader].replica.iter().flat_map(|replica| replica.peers());
        wide(peers.filter(|id| slot_of(id.value()) == member).count())
    }

    /// Checks the counters since the last quiet moment.
    pub(super) fn check_traffic(&self) {
        let Some(steady) = &self.steady else { return };
        let Traffic { since, last, attempts, reads, command_bytes, links, wakes, .. } =
            &steady.traffic;
        let beats = (self.now - since) / self.schedule.settings.heartbeat;
        let entries = self.safety.seen[steady.leader].last.index.since(*last);
        let requests = wide(self.clients.attempts() - attempts);
        let is_idle = steady.stage == Stage::Idle;

        let limit = |count: u64, limit: u64, subject: std::fmt::Arguments<'_>| {
            ensure!(
                count <= limit,
                SteadyState,
                "{subject} is {count} until the end of the stage {:?}, but {limit} suffice for \
                 {requests} requests, {entries} entries and {beats} heartbeat intervals",
                steady.stage
            );
        };

        // A consistency check adds one entry, and one for each member. A restart causes a check.
        let checks = 3 + requests / CHECKS.entries + command_bytes / CHECKS.bytes;
        let own = if is_idle { 0 } else { 1 + checks * (wide(steady.members.len()) + 1) };
        limit(entries, requests + own, format_args!("the number of entries"));

        for from in steady.members.iter().copied() {
            for (to, link) in links[from].iter().enumerate() {
                let name = format_args!("from member {} to member {}", from + 1, to + 1);
                let is_working = steady.is_working(from, to) && !self.has_slow_disks();
                let needed = if is_working && from != steady.leader && to != steady.leader {
                    0
                } else {
                    // A peer that does not acknowledge also receives probes.
                    let timed = if is_working { beats } else { 3 * beats };
                    timed + 2 * entries + 3 * (requests + reads) + if is_idle { 2 } else { SLACK }
                };

                // The leader also sends to the lost data directories that it could not replace yet.
                let ids = self.directories_of(to, steady.leader).max(1);
                limit(link.messages, ids * needed, format_args!("the number of messages {name}"));
                let needed = ids * (2 * entries + 2 * beats + SLACK);
                limit(link.entries, needed, format_args!("the number of entries {name}"));

                let is_due = is_idle && from == steady.leader && steady.is_working(from, to);
                ensure!(
                    !is_due || from == to || beats <= link.heartbeats + 1,
                    SteadyState,
                    "{} heartbeats were sent {name} in {beats} idle intervals",
                    link.heartbeats
                );
            }

            if is_idle {
                // A leader has a timer for each peer, and may read a probe's entry for it.
                let ids = (0..self.members.len()).map(|to| self.directories_of(to, from).max(1));
                let peers = if from == steady.leader { 3 * ids.sum::<u64>() } else { 0 };
                let subject = format_args!("the number of wake-ups of member {}", from + 1);
                // The verification of checkpoints makes a step after each pause.
                let pause = self.schedule.settings.election_timeout.min(SECOND);
                let steps = 1 + (self.now - since) / pause;
                // A member reports its lag for one election timeout after its last slow write.
                let reports = if self.has_slow_disks() { 10 } else { 0 };
                // The age of the last entries may cause one more snapshot.
                let is_timed = has_timed_snapshots(&self.schedule.settings, self.schedule.seed);
                let aged = if is_timed { SLACK } else { 0 };
                // The verification may find an earlier fault's damage, whose repair is a snapshot.
                let repairs = SLACK * steady.traffic.repairs[from];
                limit(
                    wakes[from],
                    beats * peers + steps + reports + aged + repairs + SLACK,
                    subject,
                );
            }
        }
    }
}

impl Steady {
    /// Returns whether a link loses no message.
    fn is_working(&self, from: usize, to: usize) -> bool {
        [from, to].iter().all(|end| self.members.contains(end) && self.absent != Some(*end))
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use quorate_replica::Append;

    use super::*;
    use crate::{Script, ServerWorkload};

    /// A leader may compact the entries that a slow follower needs next. It then offers a snapshot
    /// and probes, although no message was lost.
    #[test]
    fn a_probe_is_expected_only_after_the_offer_of_a_snapshot() {
        let script = Script::parse("settings.members = 2").expect("the script is valid");
        let mut world = World::new(ServerWorkload::default(), script.schedule(1), None, 0);
        while world.steady.as_ref().is_none_or(|steady| steady.stage != Stage::Load) {
            assert!(!world.is_over, "the stage was not reached");
            world.run_until(world.now + SECOND / 10);
        }

        let leader = world.steady().leader;
        let follower = 1 - leader;
        let last = world.safety.seen[leader].last;
        let mut is_accepted = |from: usize, body: &Body| {
            let sender = &world.members[from];
            let message = PeerMessage {
                from: sender.id,
                to: world.members[1 - from].id,
                term: last.term,
                history: sender.replica.as_ref().expect("it runs").history(),
                body: body.clone(),
            };
            catch_unwind(AssertUnwindSafe(|| world.count_message(from, &message))).is_ok()
        };

        let probe =
            Body::Append(Append { previous: last, blocks: Vec::new(), commit_index: last.index });
        let rejection = Body::Raft(Message::AppendRejected { rejected: last.index, hint: last });
        assert!(!is_accepted(leader, &probe));
        assert!(!is_accepted(follower, &rejection));

        assert!(is_accepted(leader, &Body::Raft(Message::InstallSnapshot { last })));
        assert!(is_accepted(leader, &probe));
        assert!(is_accepted(follower, &rejection));
    }
}
