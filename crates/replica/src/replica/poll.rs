//! The main loop: lets each part act on the inputs, and collects the resulting [`Effects`].

use std::mem;

use quorate_log::{Block, Disk};
use quorate_raft::{Envelope, Instant, Ready};

use crate::checkpoint::CheckpointEffect;
use crate::context::Outbox;
use crate::effects::Effects;
use crate::error::Fatal;
use crate::message::{Body, PeerMessage};
use crate::replica::{Replica, context};
use crate::state_machine::RawStateMachine;

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    /// Processes the inputs since the last call and returns the work for the driver.
    ///
    /// # Errors
    /// Fails if the log cannot be read or has lost entries, if the state has diverged, or if the
    /// cluster version is too new. The member must then stop.
    pub fn poll(&mut self, now: Instant) -> Result<Effects<D, M>, Fatal> {
        self.poll_with(now, false)
    }

    /// Works like [`Self::poll`], but runs [`Effects::apply`] on this thread.
    ///
    /// # Errors
    /// Fails like [`Self::poll`].
    pub fn poll_blocking(&mut self, now: Instant) -> Result<Effects<D, M>, Fatal> {
        self.poll_with(now, true)
    }

    fn poll_with(&mut self, now: Instant, is_blocking: bool) -> Result<Effects<D, M>, Fatal> {
        // Check first whether this member must stop, so that it applies and sends nothing more in
        // that case.
        self.process_ready();
        self.check_version()?;
        self.consensus.check_superseded()?;
        self.consensus.check_lost_entries(&self.effects.events)?;

        self.maybe_install(now)?;
        self.poll_fetch(now);

        self.maybe_report_disk_full(now);
        self.maybe_transfer_from_slow_disk(now);
        self.maybe_replace(now);
        self.maybe_finalize_upgrade(now);

        self.send_proposals(now);
        self.poll_machine(now, is_blocking)?;
        self.poll_checks(now);
        // Applying an entry of a new term requeues the unapplied proposals of older terms, so send
        // again.
        self.send_proposals(now);

        // Begin a snapshot that has become due in this same poll. On an idle member, no further
        // input may arrive to cause another poll.
        self.poll_checkpoints(now);
        if self.checkpoints.is_requested() {
            self.poll_machine(now, is_blocking)?;
        }

        // Release the reads before updating the availability, which is derived from the work that
        // is still waiting.
        self.effects.reads = self.reads.release(self.machine.applied().index);
        self.poll_availability(now);
        self.poll_priorities(now);

        Ok(self.take_effects())
    }

    /// Collects the output since the last poll, and starts the next jobs of the checkpoints and the
    /// log.
    fn take_effects(&mut self) -> Effects<D, M> {
        let Outbox { messages, notices } = mem::take(&mut self.outbox);
        let mut effects = Effects { messages, notices, ..mem::take(&mut self.effects) };

        let log = &mut self.consensus.log;
        effects.checkpoint_jobs.extend(self.checkpoints.next_job(log));
        effects.job = log.begin_sync();
        if effects.job.is_none() {
            let wants_space = self.proposer.admission.take_space_request();
            effects.job = if wants_space { log.begin_allocate() } else { None };
        }

        effects.more = self.has_machine_work();
        effects
    }

    /// Processes all pending output of the core. This must follow each input of the core.
    pub(super) fn process_ready(&mut self) {
        while self.raft().has_ready() {
            let Ready { write, messages, reads, wanted, events } = self.consensus.raft.ready();
            if let Some(write) = write {
                let blocks = self.consensus.write(write, &self.versions);
                let incarnation = self.proposer.own.incarnation();
                self.proposer.positions.on_write(
                    &blocks,
                    incarnation,
                    self.machine.applied().index,
                );
            }

            // Read the history id after the write: writing the cluster's first entry sets it, and
            // these messages must carry the new id.
            let history = self.history();
            for Envelope { from, to, term, message } in messages {
                let body = Body::Raft(message);
                self.outbox.messages.push(PeerMessage { from, to, term, history, body });
            }

            self.reads.on_confirmed(reads);
            self.wanted = wanted.or(self.wanted);
            self.effects.events.extend(events);
        }

        self.consensus.discard_staged();
        if self.raft().leader().is_none() {
            self.proposer.admission.on_no_leader();
        }
    }

    /// Appends a block to this leader's log.
    pub(super) fn append_as_leader(&mut self, now: Instant, block: Block) {
        let block = self.consensus.append_as_leader(now, block);
        self.proposer.admission.on_appended(block.term(), block);
        self.process_ready();
    }

    /// Executes the change that the checkpoints have requested from another part, if any.
    pub(super) fn execute(&mut self, effect: Option<CheckpointEffect>) {
        match effect {
            Some(CheckpointEffect::Compact(through)) => {
                // Compact only entries that are durable. A member may have applied entries that it
                // has not persisted yet.
                let durable = self.raft().status().durable_index;
                self.consensus.compact(through.min(durable));
            }
            Some(CheckpointEffect::Unsupported(version)) => self.versions.announce(version),
            Some(CheckpointEffect::NoRepair) => self.machine.abandon_repair(),
            None => {}
        }
    }

    /// Appends the queued proposals if this member is the leader, and otherwise forwards them.
    fn send_proposals(&mut self, now: Instant) {
        loop {
            let context = context(now, &self.consensus, &self.machine);
            let Some(block) = self.proposer.poll(&context, &mut self.outbox) else { return };
            self.append_as_leader(now, block);
        }
    }

    /// Passes on the core's request for a peer's snapshot, and continues the current fetch.
    fn poll_fetch(&mut self, now: Instant) {
        let context = context(now, &self.consensus, &self.machine);
        if let Some(wanted) = self.wanted.take() {
            self.checkpoints.want_snapshot(
                &context,
                wanted.from,
                wanted.last.index,
                &mut self.outbox,
            );
        }
        self.checkpoints.poll_fetch(&context, &mut self.outbox);
    }

    /// Sends or appends the requests and reports of consistency checks that are due.
    fn poll_checks(&mut self, now: Instant) {
        let context_before = context(now, &self.consensus, &self.machine);
        self.checks.maybe_ask_for_check(&context_before, &mut self.outbox);
        if let Some(request) = self.checks.poll_request(&context_before, &self.proposer.admission) {
            self.append_as_leader(now, request.to_block());
        }

        let context_after = context(now, &self.consensus, &self.machine);
        let admission = &self.proposer.admission;
        if let Some(report) = self.checks.poll_report(&context_after, admission, &mut self.outbox) {
            self.append_as_leader(now, report.to_block());
        }
    }

    fn poll_checkpoints(&mut self, now: Instant) {
        let context_before = context(now, &self.consensus, &self.machine);
        let effect = self.checkpoints.maybe_release_held(&context_before, &self.proposer.admission);
        self.execute(effect);

        let context_after = context(now, &self.consensus, &self.machine);
        let effect =
            self.checkpoints.poll(&context_after, &self.proposer.admission, &mut self.outbox);
        self.execute(effect);
    }
}
