//! The inputs of a replica: timers, peers, finished jobs, and the requests of clients.

use std::time::Duration;

use quorate_log::{Disk, Synced};
use quorate_raft::{Envelope, Input, Instant, Message, NodeId, ReadTicket, Term};

use crate::checkpoint::job::CheckpointDone;
use crate::checkpoint::serve::PartRequest;
use crate::consistency::DigestReport;
use crate::error::EnqueueError;
use crate::message::{Append, Body, PeerMessage, Proposals, RejectReason};
use crate::proposals::Proposal;
use crate::proposals::slow_disk::maybe_report_received;
use crate::reads::BoundedRead;
use crate::replica::{Replica, context};
use crate::state_machine::RawStateMachine;

/// The sender, the receiver and the term of a message.
#[derive(Clone, Copy, Debug)]
struct Header {
    from: NodeId,
    to: NodeId,
    term: Term,
}

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    /// Returns the time at which [`Self::timeout`] must be called.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        let deadlines = [
            self.proposer.deadline(),
            self.proposer.admission.deadline(self.log().disk_space()),
            self.checkpoints.deadline(self.lacks_state()),
            self.checks.deadline(self.raft(), &self.machine.members().membership),
            self.monitor.deadline(),
        ];
        deadlines.into_iter().flatten().fold(self.raft().deadline(), Instant::min)
    }

    /// Handles expired timers. Calling it before the deadline is harmless.
    pub fn timeout(&mut self, now: Instant) {
        self.step(now, Input::Timeout);
        self.proposer.maybe_resend(now);
    }

    /// Handles a message from a peer.
    pub fn receive(&mut self, now: Instant, message: PeerMessage) {
        let PeerMessage { from, to, term, history, body } = message;
        let header = Header { from, to, term };
        if history == self.history() {
            self.on_message(now, header, body);
            return;
        }

        // The sender has another history id. Handle its message only if the two histories are
        // compatible, as when one of the members is still empty.
        let is_compatible = self.contacted(now, from, history);
        if is_compatible {
            self.on_message(now, header, body);
            self.consensus.maybe_follow_history(from, history, &mut self.outbox);
        }
    }

    /// Handles a new connection to `peer`.
    pub fn connected(&mut self, now: Instant, peer: NodeId) {
        self.peer_directories.on_connected(peer);
        self.consensus.record_cluster_of(peer, false);
        self.step(now, Input::Connected(peer));

        // Resend the proposals that were forwarded to the leader, because the old connection may
        // have lost them.
        if self.raft().leader() == Some(peer) {
            self.proposer.own.rewind();
        }
    }

    /// Handles the loss of the connection to `peer`.
    pub fn disconnected(&mut self, now: Instant, peer: NodeId) {
        self.versions.on_disconnected(now, peer);
        self.step(now, Input::Disconnected(peer));
    }

    /// Handles the completion of [`crate::Effects::job`].
    pub fn synced(&mut self, now: Instant, synced: Synced<D>) {
        let durable = self.consensus.log.finish_sync(synced);

        // Report a full disk before acknowledging the write, so that the leader knows of the full
        // disk before the client's next proposal.
        self.maybe_report_disk_full(now);

        self.consensus.on_durable(now, durable);
        self.process_ready();
    }

    /// Handles the result of a job from [`crate::Effects::checkpoint_jobs`].
    pub fn checkpoint_done(&mut self, now: Instant, done: CheckpointDone<D>) {
        let context = context(now, &self.consensus, &self.machine);
        let admission = &self.proposer.admission;
        let effect = self.checkpoints.on_done(&context, admission, done, &mut self.outbox);
        self.execute(effect);
    }

    /// Requests a snapshot. The request is ignored if a snapshot is being written or no entry was
    /// applied since the last one.
    pub fn take_snapshot(&mut self) {
        self.checkpoints.request();
    }

    /// Requests a snapshot if a restart would otherwise replay a long log. Call this before a clean
    /// stop, and then wait for a limited time while [`Self::is_taking_snapshot`].
    pub fn prepare_stop(&mut self) {
        self.checkpoints.prepare_stop();
    }

    /// Queues client commands, which [`Self::poll`] then proposes in order. The commands get
    /// consecutive sequence numbers, which identify them in [`crate::Effects::replies`]. Returns
    /// the first number.
    ///
    /// Commands wait while there is no leader, and are resent after a leader change. Each is
    /// applied at most once. Unless it is [abandoned](Self::abandon) or this member stops, each
    /// gets a reply or is covered by [`crate::Effects::unanswered`]. Retries use up sequence
    /// numbers too, so there may be a gap between two calls.
    ///
    /// # Errors
    /// Fails if this member or the leader is overloaded, or if disk space is lacking. No command is
    /// queued in that case.
    pub fn enqueue(
        &mut self,
        now: Instant,
        commands: impl IntoIterator<Item: Into<Proposal>>,
    ) -> Result<u64, EnqueueError> {
        let context = context(now, &self.consensus, &self.machine);
        self.proposer.enqueue(&context, commands.into_iter().map(Into::into))
    }

    /// Reports that nobody wants a queued command any more, for example after a timeout.
    ///
    /// The command is then neither sent nor sent again. If a leader has it or is about to receive
    /// it, it may still be applied, and then gets a reply. Unknown sequence numbers are ignored.
    pub fn abandon(&mut self, sequence: u64) {
        self.proposer.abandon(sequence);
    }

    /// Requests a linearizable read (thesis 6.4). One ticket covers all reads that are waiting now.
    /// They may be served once [`crate::Effects::reads`] reaches the ticket.
    ///
    /// `now` must be read from the clock after all these reads have arrived
    /// (docs/internals/raft.md, *Leases*).
    pub fn read(&mut self, now: Instant) -> ReadTicket {
        let ticket = self.consensus.raft.read(now);
        self.reads.on_requested(ticket, now);
        self.process_ready();
        ticket
    }

    /// Requests a read that reflects every write acknowledged at least `staleness` before `now`.
    /// Falls back to [`Self::read`] unless the state is known to be fresh enough. `now` must be
    /// read from the clock after the read has arrived.
    pub fn read_within(&mut self, now: Instant, staleness: Duration) -> BoundedRead {
        if self.is_fresh(now, staleness) {
            BoundedRead::Fresh
        } else {
            BoundedRead::Ticket(self.read(now))
        }
    }

    /// Returns whether the state is known to reflect every write acknowledged at least `staleness`
    /// before `now`. A driver that batches reads can use this instead of [`Self::read_within`].
    #[must_use]
    pub fn is_fresh(&self, now: Instant, staleness: Duration) -> bool {
        self.reads.is_within(now, staleness)
    }

    /// Passes a message to the part that owns it.
    fn on_message(&mut self, now: Instant, header: Header, body: Body) {
        let Header { from, to, term } = header;
        let is_current_term = term == self.raft().term();
        if is_current_term {
            self.peer_directories.on_message(from, term);
        }

        let context = context(now, &self.consensus, &self.machine);
        match body {
            // Ignore a leadership transfer if this member is impaired and the leader is not. The
            // leader repeats this message until its transfer times out, so the transfer still
            // succeeds if this member recovers in time.
            Body::Raft(Message::TimeoutNow) if !self.monitor.can_take_over(&context, from) => {}
            Body::Raft(message) => {
                self.step(now, Input::Receive(Envelope { from, to, term, message }))
            }
            Body::Append(append) => self.on_append(now, header, append),
            Body::Proposals(proposals) => self.on_proposals(now, header, proposals),
            // Ignore these messages from another term, because they concern another leader's log or
            // load.
            Body::Received { .. } | Body::ProposalsRejected { .. } if !is_current_term => {}
            Body::Received { index } => {
                self.consensus.raft.on_received(now, from, index);
                self.process_ready();
            }
            Body::ProposalsRejected { reason } => self.on_rejected(now, header, reason),
            Body::Lag { lag, wants_reply } => {
                if !wants_reply {
                    self.priorities.on_answer(&context, from, term);
                }
                let reply = self.monitor.on_lag(&context, from, lag, wants_reply);
                if let Some(reply) = reply {
                    self.outbox.send(&context, from, reply);
                }
            }
            Body::Priority(report) => {
                let reply = self.priorities.on_report(&context, from, term, &report);
                if let Some(reply) = reply {
                    self.outbox.send(&context, from, reply);
                }
            }
            Body::SnapshotRequest { last_included, delta, offset, accepts_damage } => {
                let request = PartRequest { last_included, delta, offset, accepts_damage };
                self.checkpoints.on_request(&context, from, request, &mut self.outbox);
            }
            Body::SnapshotChunk(chunk) => {
                self.checkpoints.on_chunk(&context, from, chunk, &mut self.outbox)
            }
            Body::Digest { index, digest } => {
                let report = DigestReport { member: from, index, digest };
                let entry = self.checks.on_digest(&context, &self.proposer.admission, report);
                if let Some(entry) = entry {
                    self.append_as_leader(now, entry.to_block());
                }
            }
        }
    }

    fn on_append(&mut self, now: Instant, Header { from, to, term }: Header, append: Append) {
        // Record the leader's commit index first. It shows how far this member lags, even if the
        // append is dropped below.
        let context_before = context(now, &self.consensus, &self.machine);
        if context_before.is_from_leader(from, term) {
            self.monitor.on_append(term, append.commit_index);
        }

        let is_admitted =
            self.proposer.admission.admit_append(&context_before, &self.consensus.log, &append);
        if !is_admitted {
            return;
        }

        let Some(append) = self.consensus.receive_append(append) else { return };
        let message = Message::Append(append);
        self.step(now, Input::Receive(Envelope { from, to, term, message }));

        let context_after = context(now, &self.consensus, &self.machine);
        maybe_report_received(&context_after, from, self.monitor.write_time(now), &mut self.outbox);
    }

    fn on_proposals(&mut self, now: Instant, header: Header, proposals: Proposals) {
        let context = context(now, &self.consensus, &self.machine);
        match self.proposer.on_forwarded(&context, header.from, header.term, proposals) {
            Ok(Some(block)) => {
                self.append_as_leader(now, block);
                self.consensus.raft.on_forwarded(header.from);
                self.process_ready();
            }
            Ok(None) => {}
            Err(reason) => {
                self.outbox.send(&context, header.from, Body::ProposalsRejected { reason })
            }
        }
    }

    fn on_rejected(&mut self, now: Instant, header: Header, reason: RejectReason) {
        let context = context(now, &self.consensus, &self.machine);
        self.proposer.on_rejected(&context, header.from, reason);

        // If the leader is full or overloaded, do not count the wait of the proposals as a fault of
        // this member, because its clients would wait at any other member too. The wait after a gap
        // does count, because a gap means that messages of this member were lost.
        let is_gap = matches!(reason, RejectReason::Gap { .. });
        if context.is_from_leader(header.from, header.term) && !is_gap {
            self.monitor.on_proposals_delayed();
        }
    }

    fn step(&mut self, now: Instant, input: Input) {
        self.consensus.raft.step(now, input);
        self.process_ready();
    }
}
