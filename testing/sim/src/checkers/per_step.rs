//! Runs the checkers after every step of a member, and the disk check periodically.

use quorate_log::{Block, Choices, DiskSpace, EntryKind, Log, MemDisk};
use quorate_raft::{
    CampaignCause, EntryId, Event as CoreEvent, IgnoreReason, Index, NodeId, ProbeCause, Refusal,
    Run, StepDownCause, invariants,
};
use quorate_replica::{Availability, Notice};

use crate::checkers::{Checker, Party, Promises, Timers, ensure, violated};
use crate::runner::Mark;
use crate::schedule::{Action, Fault, Rates, Schedule, wide};
use crate::workload::Workload;
use crate::world::{Event, Health, INSPECT_INTERVAL, Observation, World, setup};

/// The lag, in entries, above which a member is considered far behind.
const FAR_BEHIND: u64 = 300;

/// The number of proposals that a leader may hold, as a multiple of `settings.proposals`. The
/// leader admits forwarded proposals up to twice that setting. The last forwarded batch and the
/// leader's own clients may each add that setting once more.
const HELD_SHARES: u64 = 4;

/// The allowance for a leader's own entries: membership changes and consistency checks.
const OWN_ENTRIES: u64 = 16;

/// The number of consistency checks for which a leader accepts a report from each member. Members
/// that catch up report all of them.
const RECENT_CHECKS: u64 = 8;

/// The allowance for the size of the leader's own entries, and of the reports.
const OWN_BYTES: u64 = 8 << 10;

impl<W: Workload> World<W> {
    /// Runs the checkers after a member's step, and records the coverage marks.
    pub(crate) fn check(&mut self, member: usize, events: &[CoreEvent], notes: &[Notice]) {
        for event in events {
            self.on_core_event(member, event);
        }

        let Some(replica) = &self.members[member].replica else { return };
        let raft = replica.raft();
        let applied = replica.applied().index;
        let installed = notes.iter().find_map(|note| {
            let Notice::Installed { last_included } = note else { return None };
            Some(*last_included)
        });

        let changes = self.safety.on_event(member, raft, applied, installed);
        invariants::check_state(raft);

        let new_memberships =
            if changes.committed { self.safety.commit_memberships() } else { Vec::new() };
        if changes.committed {
            self.safety.check_durable(raft.membership(), &new_memberships, &mut self.marks);
        }

        self.check_memory(member);
        self.check_membership(member, events);
        for key in new_memberships {
            self.on_membership_committed(key);
        }
        self.check_readiness(member);

        if changes.of_earlier_term {
            self.marks.hit(Mark::EarlierTermCommitted);
        }
        if !self.safety.holds(self.members[member].id, applied) {
            self.marks.hit(Mark::AppliedUnsynced);
        }

        let behind = self.safety.commit().since(applied);
        if behind > FAR_BEHIND {
            self.members[member].is_behind = true;
        } else if behind == 0 && std::mem::take(&mut self.members[member].is_behind) {
            self.marks.hit(Mark::CaughtUp);
        }
    }

    /// Checks that a member that serves as a voter has a vote in a committed membership, in each
    /// of its halves. A rolling replacement relies on that before it stops the next member.
    fn check_readiness(&mut self, member: usize) {
        let here = &self.members[member];
        let Some(replica) = &here.replica else { return };
        let committed = &self.safety.memberships.last_committed().membership;
        let has_vote = committed.incoming.contains(&here.id)
            && (!committed.is_joint() || committed.outgoing.contains(&here.id));
        if has_vote {
            self.members[member].voted_as = Some(here.id);
            return;
        }

        // A member that has lost its vote may not know that yet.
        let is_new = here.voted_as != Some(here.id);
        let is_listed = |voter: &NodeId| voter.value() == here.id.value();
        let is_voter = replica.raft().membership().incoming.iter().any(is_listed);
        ensure!(
            !(is_new && is_voter && replica.availability() == Availability::Serving),
            Readiness,
            "member {} serves as the voter {}, but the committed membership is {committed:?}",
            member + 1,
            here.id
        );
    }

    /// Checks that a leader limits the entries of its term that it holds in memory. It holds an
    /// entry until the entry is both durable and committed.
    fn check_memory(&self, member: usize) {
        let Some(replica) = &self.members[member].replica else { return };
        let raft = replica.raft();
        if !raft.is_leader() {
            return;
        }

        let term_start = self.safety.start_of(raft.term()).unwrap_or(raft.last().index);
        let settled = raft.commit_index().min(raft.durable_index()).max(term_start);
        let held = raft.last().index.since(settled);
        let proposals = self.schedule.settings.proposals;
        let held_max = HELD_SHARES * proposals + OWN_ENTRIES;

        // The log is read only if the count alone is too high, which is rare.
        let reports_max = RECENT_CHECKS * wide(self.members.len());
        let reports = || count_check_entries(replica.log(), settled).min(reports_max);
        ensure!(
            held <= held_max || held <= held_max + reports(),
            Memory,
            "the leader of term {}, member {}, holds {held} entries in memory, although the limit \
             is {proposals} proposals per member",
            raft.term(),
            member + 1
        );

        let limit = self.schedule.settings.limits.proposal_bytes;
        let share = limit + self.clients.command_bytes_max;
        if HELD_SHARES * limit < held * self.clients.command_bytes_max {
            let (_, bytes) = replica.log().fit(settled.next(), held, u64::MAX);
            ensure!(
                bytes <= HELD_SHARES * share + OWN_BYTES,
                Memory,
                "the leader of term {}, member {}, holds {bytes} bytes of entries in memory, \
                 although the limit is {limit} bytes per member",
                raft.term(),
                member + 1
            );
        }
    }

    fn on_core_event(&mut self, member: usize, event: &CoreEvent) {
        self.observe(|| Observation::Core(event.clone()));
        if self.trace.is_enabled() {
            self.trace.append(format_args!(" {event:?}"));
        }

        self.check_leadership(member, event);
        if let Some((_, timers, party)) = self.party(member) {
            timers.on_event(party, event);
        }

        if let CoreEvent::Truncated { first, .. } = event {
            self.on_truncated(member, *first);
        }
        if let CoreEvent::SnapshotInstalled { last_included, .. } = event {
            self.on_reset(member, *last_included);
        }

        // No member is malicious here. An invalid message was either forged by `maybe_forge` or
        // caused by a bug.
        ensure!(
            self.is_forged || !matches!(event, CoreEvent::PeerMisbehaved { .. }),
            Assertion,
            "member {} received an invalid message: {event:?}",
            member + 1
        );

        // Old copies of a directory run apart from the cluster (`old_copy.rs`).
        ensure!(
            !matches!(event, CoreEvent::AcknowledgedEntryMissing { .. }),
            Durability,
            "member {} reports {event:?}, although it has lost nothing",
            member + 1
        );

        if let CoreEvent::SteppedDown { cause: StepDownCause::QuorumLost, .. }
        | CoreEvent::BecamePreCandidate { cause: CampaignCause::LeaderSilent { .. }, .. } = event
        {
            ensure!(
                self.healing.is_some() || !self.has_only_slow_links(),
                Liveness,
                "member {} lost contact with its peers, although slow links are the only fault: \
                 {event:?}",
                member + 1
            );
        }

        if let CoreEvent::SteppedDown { .. } = event {
            self.on_deposed(member);
        }
        if let CoreEvent::TransferBegan { to } = event {
            let replica = self.members[member].replica.as_ref();
            if replica.is_some_and(|replica| replica.log().disk_space() == DiskSpace::Full) {
                self.marks.hit(Mark::TransferForSpace);
            }
            self.on_leadership_transfer(member, *to);
        }

        if let CoreEvent::BecamePreCandidate { .. } = event {
            self.on_pre_candidate(member);
        }
        if let CoreEvent::BecameCandidate { .. } = event
            && self.safety.seen[member].is_candidate
        {
            self.marks.hit(Mark::CandidateAgain);
        }

        if let CoreEvent::BecameLeader { term } = event {
            if self.members[member].transfer_term == *term {
                self.marks.hit(Mark::TransferTaken);
            }

            self.on_elected(member);
            if self.members[member].replica.as_ref().is_some_and(|r| r.raft().is_blank()) {
                self.on_founding(member);
            }

            if self.members.iter().filter(|member| member.is_leader()).count() > 1 {
                self.marks.hit(Mark::TwoLeaders);
            }
        }

        if let Some(mark) = mark_of(event) {
            self.marks.hit(mark);
        }
    }

    /// Returns whether slow links are the only fault of the run. In such a run, no leader may be
    /// deposed. Returns false for a schedule without faults, because the partition tests start from
    /// one and cut links later.
    fn has_only_slow_links(&self) -> bool {
        let is_slow_link = |fault: &Fault| matches!(fault.action, Action::SlowLink { .. });
        let Schedule { rates, faults, .. } = &self.schedule;
        *rates == Rates::default() && !faults.is_empty() && faults.iter().all(is_slow_link)
    }

    /// Returns a running member, together with the checkers of its messages.
    pub(crate) fn party(&mut self, slot: usize) -> Option<(&mut Promises, &mut Timers, Party<'_>)> {
        let here = &self.members[slot];
        let raft = here.replica.as_ref()?.raft();
        let now = here.clock.monotonic(self.now);
        let safety = &self.safety;
        let settings = &self.schedule.settings;
        Some((&mut self.promises, &mut self.timers, Party { slot, raft, now, safety, settings }))
    }

    pub(crate) fn on_truncated(&mut self, member: usize, first: Index) {
        let Some(replica) = &self.members[member].replica else { return };
        let kept = first.previous();
        if first <= self.safety.seen[member].durable.last.index {
            self.marks.hit(Mark::TruncatedDurable);
        }

        // The entry at `first` has been replaced, but its predecessor is unchanged.
        let kept = EntryId::new(replica.raft().term_at(kept).unwrap_or_default(), kept);
        self.safety.on_truncated(member, kept);
        self.members[member].has_lost_entries = true;
        if let Some(job) = &mut self.members[member].job
            && kept.index < job.covers.last.index
        {
            job.covers.last = kept;
        }
    }

    fn on_deposed(&mut self, member: usize) {
        let here = &self.members[member];
        if !here.readers.is_empty() {
            self.marks.hit(Mark::DeposedWithReads);
        }
        if self.safety.commit()
            < here.replica.as_ref().map_or(Index::ZERO, |r| r.raft().last().index)
        {
            self.marks.hit(Mark::DeposedWithProposals);
        }
    }

    /// Runs the expensive checks on a member and schedules the next inspection.
    pub(crate) fn inspect(&mut self, member: usize) {
        self.check_disk(member);
        self.queue.push(self.now + INSPECT_INTERVAL, Event::Inspect { member });
    }

    /// Checks that a member's disk matches its state in memory.
    pub(crate) fn check_disk(&self, member: usize) {
        let here = &self.members[member];
        let Some(replica) = &here.replica else { return };
        let log = replica.log();
        if here.health != Health::Healthy || here.job.is_some() || log.appended() != log.durable() {
            return;
        }

        let setup = setup(&self.schedule.settings, 0, here.id, 0);
        // Simulate the worst crash, which loses all unsynced writes.
        let disk = here.disk.crash(&mut Choices::first());
        let (found, recovered) = match Log::open(disk.clone(), setup.identity, setup.log) {
            Ok(opened) => opened,
            Err(error) => violated(
                Checker::DiskEqualsMemory,
                format!("cannot open the log of member {}: {error}", member + 1),
            ),
        };

        let raft = replica.raft();
        self.check_snapshots(member, &disk, found.base().index);
        // The disk may still contain entries that were compacted in memory.
        let starts = starts_of(recovered.base, &recovered.runs, raft.base());
        ensure!(
            recovered.hard_state == log.hard_state()
                && found.last() == raft.last()
                && found.base().index <= raft.base().index
                && starts == raft.term_starts(),
            DiskEqualsMemory,
            "member {} has {:?} and a log up to {} on its disk, and {:?} and {} in memory",
            member + 1,
            recovered.hard_state,
            found.last(),
            log.hard_state(),
            raft.last()
        );
    }
}

/// Returns the first entry of each term after `from`. `runs` describes the log after `base`.
fn starts_of(base: EntryId, runs: &[Run], from: EntryId) -> Vec<EntryId> {
    let mut next = base.index.next();
    let mut starts: Vec<EntryId> = Vec::new();
    for run in runs {
        let first = next.max(from.index.next());
        let end = next.plus(run.count);
        if first < end && starts.last().is_none_or(|start| start.term < run.term) {
            starts.push(EntryId::new(run.term, first));
        }
        next = end;
    }

    starts
}

/// Returns the coverage mark for an event of the core.
fn mark_of(event: &CoreEvent) -> Option<Mark> {
    Some(match event {
        CoreEvent::BecameLeader { .. } => Mark::Elected,
        CoreEvent::BecamePreCandidate { cause, .. } => match cause {
            CampaignCause::NoLeader => Mark::PreVoteNoLeader,
            CampaignCause::LeaderSilent { .. } => Mark::PreVoteLeaderSilent,
            CampaignCause::LeaderDisconnected { .. } => Mark::PreVoteDisconnected,
        },
        CoreEvent::BecameCandidate { .. } => Mark::Candidate,
        CoreEvent::TermRaised { .. } => Mark::TermRaised,
        CoreEvent::SteppedDown { cause, .. } => match cause {
            StepDownCause::HigherTerm { .. } => Mark::DeposedByTerm,
            StepDownCause::QuorumLost => Mark::DeposedByQuorum,
            StepDownCause::NotAVoter => Mark::RemovedLeaderSteppedDown,
        },
        CoreEvent::TransferBegan { .. } => Mark::TransferBegan,
        CoreEvent::TransferFailed { .. } => Mark::TransferFailed,
        CoreEvent::VoteGranted { .. } => Mark::VoteGranted,
        CoreEvent::VoteRefused { reason, .. } => match reason {
            Refusal::LeaderAlive { .. } => Mark::VoteLeaderAlive,
            Refusal::VotedFor { .. } => Mark::VoteTaken,
            Refusal::LogBehind { .. } => Mark::VoteLogBehind,
            Refusal::Promised { .. } => Mark::Promised,
            Refusal::TermBehind { .. } | Refusal::NotAFounder => return None,
        },
        CoreEvent::PreVoteGranted { .. } => Mark::PreVoteGranted,
        CoreEvent::PreVoteRefused { reason, .. } => match reason {
            Refusal::LeaderAlive { .. } => Mark::PreVoteLeaderAlive,
            Refusal::LogBehind { .. } => Mark::PreVoteLogBehind,
            Refusal::TermBehind { .. } => Mark::PreVoteTermBehind,
            Refusal::Promised { .. } => Mark::Promised,
            Refusal::VotedFor { .. } | Refusal::NotAFounder => return None,
        },
        CoreEvent::Truncated { .. } => Mark::Truncated,
        CoreEvent::AppendRejected { .. } => Mark::AppendRejected,
        CoreEvent::PeerProbed { cause, .. } => match cause {
            ProbeCause::Rejected { .. } => Mark::ProbedRejected,
            ProbeCause::NoProgress => Mark::ProbedNoProgress,
            ProbeCause::Connection => Mark::ProbedConnection,
        },
        CoreEvent::PeerReplicates { .. } => Mark::Replicates,
        CoreEvent::MessageIgnored { reason, .. } => match reason {
            IgnoreReason::LowerTerm { .. } => Mark::IgnoredLowerTerm,
            IgnoreReason::Stale => Mark::IgnoredStale,
            IgnoreReason::Role => Mark::IgnoredRole,
            IgnoreReason::NotAMember => Mark::IgnoredNonMember,
            IgnoreReason::TermTooHigh { .. } => return None,
        },
        CoreEvent::SnapshotWanted { .. } => Mark::SnapshotWanted,
        // These events have no mark here. `membership.rs` records the marks for membership changes.
        CoreEvent::MembershipChanged { .. }
        | CoreEvent::MembershipCommitted { .. }
        | CoreEvent::Removed { .. }
        | CoreEvent::SnapshotInstalled { .. }
        | CoreEvent::BecameFollower { .. }
        | CoreEvent::AcknowledgedEntryMissing { .. }
        | CoreEvent::PeerMisbehaved { .. } => return None,
    })
}

/// Returns the number of requests and reports of consistency checks after the index `after`.
fn count_check_entries(log: &Log<MemDisk>, after: Index) -> u64 {
    let blocks = log.read(after.next(), log.last().index.next(), u64::MAX).unwrap_or_default();
    let entries = blocks.iter().flat_map(Block::borrowed_entries);
    wide(entries.filter(|entry| entry.kind == EntryKind::Check).count())
}
