//! Executes the effects of a member's input: disk writes, messages and replies.
//!
//! A process may crash between any two steps, for example after an input, between two messages, or
//! between two replies.

use quorate_log::{MemDisk, SyncFailure};
use quorate_raft::{Index, Message, VoteResult};
use quorate_replica::{Body, Effects, Fatal, PeerMessage, Pulled, RejectReason};
use quorate_wire::Route;

use crate::checkers::promises::needs_term;
use crate::checkers::{Checker, Durable, Moment, ensure, violated};
use crate::clients::{Answer, Shared};
use crate::runner::Mark;
use crate::workload::{Response, Workload};
use crate::world::{
    CommandResponse, Event, Health, Job, Observation, RESTART, RETRY, ReplySource, SendResult,
    World, slot_of,
};

/// The number of consecutive appends for one peer that no flow control allows.
const APPENDS_MAX: usize = 100_000;

impl<W: Workload> World<W> {
    /// Decrements the number of steps until a member's pending crash. Returns true if the member
    /// crashes now.
    pub(crate) fn dies(&mut self, member: usize) -> bool {
        let Some(crash) = &mut self.members[member].crash_in else { return false };
        if let Some(left) = crash.steps.checked_sub(1) {
            crash.steps = left;
            return false;
        }

        let crash = *crash;
        self.marks.hit(Mark::CrashedMidSteps);
        self.crash(member, crash);
        true
    }

    /// Collects and executes a member's effects.
    pub(crate) fn process_effects(&mut self, member: usize) {
        if self.dies(member) {
            return;
        }

        let local = self.local(member);
        let Some(replica) = &mut self.members[member].replica else { return };
        let effects = match replica.poll(local) {
            Ok(effects) => effects,
            Err(fatal) => return self.on_fatal(member, &fatal),
        };
        self.check(member, &effects.events, &effects.notices);

        let Effects {
            messages,
            job,
            apply,
            checkpoint_jobs,
            unanswered,
            replies,
            reads,
            events: _,
            notices: notes,
            more,
        } = effects;
        for note in &notes {
            self.on_note(member, note);
        }

        if let Some(job) = job {
            self.begin_job(member, job);
        }
        if let Some(job) = apply {
            self.begin_apply(member, job);
        }
        for job in checkpoint_jobs {
            self.begin_snapshot_job(member, job);
        }

        for message in messages {
            if self.dies(member) {
                return;
            }
            self.send(member, message);
        }

        if self.dies(member) {
            return;
        }
        for peer in 0..self.members.len() {
            if peer != member && !self.replicate(member, peer) {
                return;
            }
        }

        for (sequence, reply) in replies {
            if self.dies(member) {
                return;
            }
            self.reply(member, sequence, reply);
        }
        if let Some(through) = unanswered {
            self.members[member].has_abandoned = true;
            self.on_unanswered(member, through);
        }

        if let Some(ticket) = reads {
            self.serve_reads(member, ticket);
        }

        if more {
            let incarnation = self.members[member].incarnation;
            self.queue.push(self.now, Event::Continue { member, incarnation });
        }
        self.set_timer(member);
    }

    /// Sends a peer all appends that flow control allows. Returns false if the member crashed.
    fn replicate(&mut self, member: usize, peer: usize) -> bool {
        for _ in 0..APPENDS_MAX {
            let local = self.local(member);
            let id = self.members[peer].id;
            let Some(replica) = &mut self.members[member].replica else { return false };
            if !replica.raft().is_leader() {
                return true;
            }

            match replica.pull(local, id) {
                Ok(Some(Pulled::Read(job))) => self.begin_append_read(member, job),
                Ok(Some(Pulled::Message(message))) => {
                    if self.dies(member) {
                        return false;
                    }
                    self.send(member, message);
                }
                Ok(None) => return true,
                Err(fatal) => {
                    self.on_fatal(member, &fatal);
                    return false;
                }
            }
        }

        let reason =
            format!("member {} sends appends to member {} endlessly", member + 1, peer + 1);
        violated(Checker::Liveness, reason)
    }

    pub(crate) fn send(&mut self, member: usize, message: PeerMessage) {
        self.observe_message(member, &message);
        self.observe(|| Observation::Sent(message.clone()));

        let to = slot_of(message.to.value());
        let now = self.now;
        let incarnation = self.members[to].incarnation;
        let mut deliveries = std::mem::take(&mut self.deliveries);
        let result = self.network.send(now, message, incarnation, &mut self.marks, &mut deliveries);

        for delivery in deliveries.drain(..) {
            if delivery.incarnation
                != self.members[slot_of(delivery.message.to.value())].incarnation
            {
                self.marks.hit(Mark::ReplayedIncarnation);
            }
            let message = delivery.message;
            let connection = delivery.connection;
            self.queue.push(delivery.at, Event::Arrive { message, connection });
        }
        self.deliveries = deliveries;

        if let SendResult::Damaged(message) = result {
            self.damage_frame(member, to, &message);
        }
    }

    /// Corrupts a message in transit, using the production code to encode and decode its frame.
    fn damage_frame(&mut self, from: usize, to: usize, message: &PeerMessage) {
        let mut bytes = quorate_wire::to_bytes(message);
        for _ in 0..self.random.between(1, 3) {
            let at = self.random.index(bytes.len());
            bytes[at] ^= 1 << self.random.below(8);
        }

        let route = Route { from: message.from, to: message.to };
        if let Ok(message) = quorate_wire::from_bytes(route, &bytes) {
            // The decoder accepted the frame, so deliver the result.
            let at = self.now + self.network.latency();
            self.queue.push(at, Event::Arrive { message, connection: None });
        } else {
            self.marks.hit(Mark::DamageRejected);
            self.reset(from, to);
        }
    }

    /// Reports an outgoing message to the checkers, the triggered faults and the coverage marks.
    fn observe_message(&mut self, member: usize, message: &PeerMessage) {
        self.count_message(member, message);

        match &message.body {
            Body::Raft(Message::Vote { by_transfer, .. }) => {
                if *by_transfer {
                    self.members[member].transfer_term = message.term;
                }
                self.safety.on_vote(message.from, message.term, message.from);
                self.on_voted(member);
            }
            Body::Raft(Message::VoteReply { granted: VoteResult::Granted }) => {
                self.safety.on_vote(message.from, message.term, message.to);
                self.on_voted(member);
            }
            Body::Raft(Message::AppendAccepted { match_index }) if Index::ZERO < *match_index => {
                self.on_stored(member, message);
            }
            Body::Raft(Message::TimeoutNow) => self.on_timeout_now(member),
            Body::Proposals(proposals) => {
                self.marks.hit(Mark::Forwarded);
                self.check_forwarded(member, proposals);
                let sent = (message.term, proposals.last);
                let before = &mut self.members[member].forwarded;
                if sent <= *before {
                    self.marks.hit(Mark::ForwardedAgain);
                }
                *before = sent.max(*before);
            }
            Body::ProposalsRejected { reason: RejectReason::Gap { .. } } => {
                self.marks.hit(Mark::ForwardGap)
            }
            Body::ProposalsRejected { reason: RejectReason::DiskFull { .. } } => {
                self.marks.hit(Mark::DiskFullReported)
            }
            Body::Received { .. } => self.marks.hit(Mark::ReceivedUnsynced),
            Body::SnapshotChunk(chunk) if chunk.is_preparing() => {
                self.members[member].snapshots.was_requested = true;
            }
            Body::SnapshotChunk(chunk) if 0 < chunk.offset => {
                self.on_snapshot_part(member, slot_of(message.to.value()));
            }
            Body::Raft(_)
            | Body::Append(_)
            | Body::ProposalsRejected { reason: RejectReason::Overloaded }
            | Body::Lag { .. }
            | Body::Priority(_)
            | Body::SnapshotRequest { .. }
            | Body::SnapshotChunk(_)
            | Body::Digest { .. } => {}
        }

        if let Some((promises, timers, sender)) = self.party(member) {
            promises.on_sent(sender, message);
            timers.on_sent(sender, message);
        }
        if needs_term(message) {
            self.safety.on_sent(member, message.term);
        }
    }

    /// Records an acknowledgement, if it is for a founding entry.
    fn on_stored(&mut self, member: usize, message: &PeerMessage) {
        let replica = self.members[member].replica.as_ref();
        if replica.is_some_and(|replica| replica.raft().is_blank()) {
            self.losses.on_founding_stored(message.to, message.term);
        }
    }

    /// Starts a log write on a member's disk.
    fn begin_job(&mut self, member: usize, job: quorate_log::SyncJob<MemDisk>) {
        let latency = self.schedule.settings.disk;
        let here = &mut self.members[member];
        let replica = here.replica.as_ref().expect("a job comes from a process");
        let covers = Durable { last: replica.log().last(), hard_state: replica.log().hard_state() };
        ensure!(here.job.is_none(), Assertion, "member {} has two jobs", member + 1);

        let before = self.safety.seen[member].durable;
        if before.hard_state.term < covers.hard_state.term && before.last < covers.last {
            self.on_new_term(member);
        }

        let here = &mut self.members[member];
        here.jobs += 1;
        let number = here.jobs;
        here.job = Some(Job { job, number, covers });
        here.is_rewriting |= std::mem::take(&mut here.has_lost_entries);

        let usual = if self.schedule.settings.even || self.steady.is_some() {
            latency
        } else {
            latency / 2 + self.random.exponential(latency / 2)
        };
        let at = match here.disk_factor {
            0 => here.disk_until.max(self.now) + usual,
            factor => self.now + usual * factor,
        };
        self.queue.push(at + here.write_delay, Event::Synced { member, number });
        self.count_wake(member);
    }

    /// Completes a log write.
    pub(crate) fn on_synced(&mut self, member: usize, number: u64) {
        let local = self.local(member);
        let here = &mut self.members[member];
        let Some(Job { job, number, covers }) = here.job.take_if(|job| job.number == number) else {
            return;
        };

        match job.run() {
            Ok(synced) => {
                self.on_durable(member, covers);
                let is_rewritten = std::mem::take(&mut self.members[member].is_rewriting);
                let moment = if is_rewritten { Moment::Rewritten } else { Moment::Written };
                self.maybe_rehearse(member, moment);

                let Some(replica) = &mut self.members[member].replica else { return };
                replica.synced(local, synced);
                self.process_effects(member);
                if std::mem::take(&mut self.members[member].is_fresh) {
                    self.check_disk(member);
                }
            }
            Err(SyncFailure::Full { job, .. }) => {
                self.marks.hit(Mark::JobFull);
                here.job = Some(Job { job: *job, number, covers });
                self.queue.push(self.now + RETRY, Event::Synced { member, number });
            }
            Err(SyncFailure::Failed { file, error }) => {
                self.marks.hit(Mark::SyncFailed);
                self.trace.append(format_args!(" failed: {file}: {error}"));
                self.die(member, RESTART);
            }
        }
    }

    /// Records that the state covered by a log write is durable.
    pub(crate) fn on_durable(&mut self, member: usize, covers: Durable) {
        let Some(replica) = &self.members[member].replica else { return };
        let held = replica.raft().term_at(covers.last.index);
        ensure!(
            held == Some(covers.last.term),
            LogMatching,
            "member {} has synced {}, but holds an entry of term {held:?} there without having \
             truncated",
            member + 1,
            covers.last
        );

        self.safety.on_synced(member, covers);
    }

    pub(crate) fn on_fatal(&mut self, member: usize, fatal: &Fatal) {
        if let Fatal::Version(error) = fatal {
            self.marks.hit(Mark::StoppedOldProgram);
            let down = self.on_unsupported(member, *error);
            return self.die(member, down);
        }

        let reason = fatal.to_string();
        // A damaged disk cannot cause this error.
        assert!(!matches!(fatal, Fatal::UnexpectedProposal { .. }), "{reason}");

        // The single errors in checkpoints have the same text, but must not stop a member.
        let here = &self.members[member];
        let is_device_error = here.had_device_error && reason.contains("input/output");
        ensure!(
            here.health != Health::Healthy || is_device_error,
            Durability,
            "member {} stopped, though its disk is undamaged: {reason}",
            member + 1
        );

        self.marks.hit(Mark::ReadDamaged);
        self.trace.append(format_args!(" stopped: {reason}"));
        self.die(member, RESTART);
    }

    /// Sends the reply to an applied proposal to its client.
    fn reply(&mut self, member: usize, sequence: u64, response: CommandResponse) {
        let here = &mut self.members[member];
        // Removing the proposal ensures that a second reply is detected.
        let mut pending = here.proposed.remove(&sequence).map(|(attempt, _)| attempt);
        let shared = here.shared.remove(&sequence);
        if let Some(Shared::AbandonedRetry { attempt }) = shared {
            pending = Some(attempt);
        }

        let Some(attempt) = pending.or_else(|| self.on_abandoned_applied(member, sequence)) else {
            violated(
                Checker::AtMostOnce,
                format!(
                    "member {} answers its proposal {sequence}, which is not pending: {response:?}",
                    member + 1
                ),
            );
        };

        let operation = self.clients.operation_of(attempt);
        let number = u64::try_from(operation).expect("operations are few");
        ensure!(
            response.result.is_err() || response.result == Ok(number),
            AtMostOnce,
            "member {} answers operation {operation}, its proposal {sequence}, with {response:?}",
            member + 1
        );

        if let Some(stage) = shared {
            self.on_shared_reply(operation, stage, response);
        }

        self.mark_retry(member, operation, response.source);
        if response.source != ReplySource::New {
            self.observe(|| Observation::Repeated);
        }

        let answer = match response.result {
            Ok(_) => {
                let reply = self.applied_log.borrow().reply_to(operation).cloned();
                Answer::Response(Response::Reply(reply.expect("the reply was recorded")))
            }
            Err(error) => Answer::Rejection(error),
        };
        self.answer(member, attempt, answer);
    }

    fn mark_retry(&mut self, member: usize, operation: usize, source: ReplySource) {
        let is_repeated = match source {
            ReplySource::New => false,
            ReplySource::Repeated => true,
            ReplySource::FromSnapshot => {
                self.marks.hit(Mark::RetryFromSnapshot);
                true
            }
        };

        if is_repeated {
            self.marks.hit(Mark::RetryAnswered);
            if self.clients.first_term_of(operation) < self.safety.seen[member].term {
                self.marks.hit(Mark::RetryAfterLeader);
            }
        }
    }

    /// Notifies clients that the proposals up to sequence `through` have an unknown outcome.
    fn on_unanswered(&mut self, member: usize, through: u64) {
        // A snapshot may cover only a part of a batch, which is then resent whole. The leader has
        // accepted it, so its abandoned proposals cannot take effect again.
        let here = &mut self.members[member];
        here.abandoned.retain(|sequence, _| through < *sequence);

        // The member itself retries the commands in its shared sessions.
        for (_, stage) in here.shared.range_mut(..=through) {
            if *stage == Shared::Proposed {
                *stage = Shared::Retried;
            }
        }

        let is_lost = |sequence: &u64, _: &mut _| !here.shared.contains_key(sequence);
        let unanswered = Vec::from_iter(here.proposed.extract_if(..=through, is_lost));
        for (_, (attempt, _)) in unanswered {
            let at = self.now + self.network.latency();
            self.maybe_schedule_retry(self.clients.operation_of(attempt), at);
        }
    }

    /// Sends the answer to an attempt.
    pub(crate) fn answer(&mut self, member: usize, attempt: usize, answer: Answer<W>) {
        let Some(replica) = &self.members[member].replica else { return };
        let index = replica.applied().index;

        if let Answer::Response(response) = &answer {
            let request = self.clients.request_of(self.clients.operation_of(attempt));
            if let Some(mark) = self.clients.workload().mark(request, response) {
                self.marks.hit(mark);
            }
        }

        self.observe(|| Observation::Answered { attempt });
        self.clients.on_answer_sent(attempt, answer, index);
        let at = self.now + self.network.latency();
        self.queue.push(at, Event::Answer { attempt });
    }
}
