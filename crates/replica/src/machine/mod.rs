//! The owner of the state machine. It knows where the state machine is, and whether it is usable.
//!
//! The state machine has one owner at a time. It moves between [`Machine`] and an apply job, so two
//! jobs cannot overlap.
//!
//! **Invariant.** Entries are recorded as applied only when their job has finished. Whenever the
//! state machine is idle and not discarded, its state therefore reflects exactly `applied`. The
//! only exception is a state on disk, which a start may find *ahead* of its checkpoint.

pub(crate) mod apply_job;

use std::collections::VecDeque;
use std::mem;

use quorate_log::{Block, Disk, EntryKind};
use quorate_raft::{EntryId, Index, Instant};

use crate::checkpoint::meta::Meta;
use crate::context::{MachineStatus, Outbox};
use crate::machine::apply_job::{ApplyDone, ApplyJob, ApplyOptions, BackupRequest, Outcome, Task};
use crate::membership::Members;
use crate::notice::Notice;
use crate::proposals::dedup::AppliedProposals;
use crate::proposals::own::Awaited;
use crate::state_machine::{OnDiskStatus, RawStateMachine, ResourceStatus};

/// The state machine, with the replicated state that the replica keeps beside it.
#[derive(Debug)]
pub(crate) struct Machine<M> {
    state: State<M>,
    /// The last applied entry.
    applied: EntryId,
    /// The last applied membership, and the index of its entry.
    members: Members,
    members_index: Index,
    applied_proposals: AppliedProposals,
    /// The last entry that could not be applied, for example because it needs a lost value. Readers
    /// may have seen the effects of all earlier entries, so a replacement for the state must not be
    /// older.
    failed_index: Index,
    /// The last entry that no longer waits for the repair of a value file, because this member has
    /// no peer that could send the value.
    abandoned_index: Index,
    report: Report,
    /// The start of the current or the last job.
    job_began: Instant,
    /// The backups that wait for a job.
    backups: VecDeque<BackupRequest>,
    loan: Loan,
    /// The status of a state on disk after its last job.
    on_disk: Option<OnDiskStatus>,
}

/// The stage of a job that only lends the state machine to the application's queries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Loan {
    None,
    Requested,
    Running,
}

/// The facts about the retained checkpoints that a job needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RetainedCheckpoints {
    /// The index of the oldest checkpoint that a start may need, or zero if a start may need the
    /// whole log.
    pub(crate) first_index: Index,
    /// True if the newest checkpoint has any value file.
    pub(crate) has_value_files: bool,
}

/// The location of the state machine.
#[derive(Debug)]
enum State<M> {
    /// No job runs, so the next one can begin.
    Idle(Box<M>, Condition),
    /// A job owns the state machine. The condition stays in effect until the job returns it.
    InJob(Condition),
    /// The state is that of a peer's checkpoint, which the core has not accepted yet. It is ahead
    /// of `applied`, so no job may use it.
    Installing(Box<M>),
}

/// The ability of a state to take the next entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    Ready,
    /// The next entry has had no effect, and waits until a damaged value file is repaired.
    AwaitingValues,
    /// The state is gone. Only a peer's checkpoint ends this condition.
    Discarded,
}

/// The status that the state machine reported after its last job. This copy stays readable while
/// the next job owns the state machine.
#[derive(Clone, Copy, Debug, Default)]
struct Report {
    has_digest: bool,
    needs_maintenance: bool,
    resources: ResourceStatus,
}

impl<M: RawStateMachine> Machine<M> {
    /// Takes a state machine that reflects the entries up to `applied`.
    pub(crate) fn new(machine: M, applied: EntryId, meta: Meta) -> Self {
        let (members_index, members) = meta.membership;
        let on_disk = machine.on_disk();
        let is_usable = on_disk.is_none_or(|state| state.is_usable);
        let condition = if is_usable { Condition::Ready } else { Condition::Discarded };

        Self {
            state: State::Idle(Box::new(machine), condition),
            applied,
            members,
            members_index,
            applied_proposals: meta.applied_proposals,
            failed_index: Index::ZERO,
            abandoned_index: Index::ZERO,
            report: Report::default(),
            job_began: Instant::default(),
            backups: VecDeque::new(),
            loan: Loan::None,
            on_disk,
        }
    }

    /// Returns the state machine, or `None` while it is busy or its state is discarded.
    pub(crate) fn get(&self) -> Option<&M> {
        match &self.state {
            State::Idle(machine, Condition::Ready | Condition::AwaitingValues) => Some(machine),
            State::Idle(_, Condition::Discarded) | State::InJob(_) | State::Installing(_) => None,
        }
    }

    pub(crate) fn applied(&self) -> EntryId {
        self.applied
    }

    pub(crate) fn members(&self) -> &Members {
        &self.members
    }

    pub(crate) fn incarnation_count(&self) -> usize {
        self.applied_proposals.incarnations.len()
    }

    pub(crate) fn job_began(&self) -> Instant {
        self.job_began
    }

    /// Returns the metadata for a checkpoint at the last applied entry, still without its deltas.
    pub(crate) fn meta(&self) -> Meta {
        Meta {
            membership: (self.members_index, self.members.clone()),
            applied_proposals: self.applied_proposals.clone(),
            deltas: Vec::new(),
            is_local: false,
        }
    }

    /// Returns the status of the state machine. `base` is the index after which the log begins.
    pub(crate) fn status(&self, base: Index) -> MachineStatus<'_> {
        let applied = self.applied.index;
        MachineStatus {
            applied: self.applied,
            members: &self.members,
            lacks_state: self.lacks_state(base),
            is_ahead: self.is_ahead(),
            is_lent: self.loan == Loan::Running,
            failed_index: (applied < self.failed_index).then_some(self.failed_index),
            replacement_index_min: applied.max(base).max(self.failed_index),
            has_digest: self.report.has_digest,
            is_full: self.report.resources.is_full,
            wants_checkpoint: self.report.resources.wants_checkpoint,
        }
    }

    /// Returns whether the member needs a peer's snapshot. Either its state is discarded, or it has
    /// started without a usable snapshot of the entries up to the log's `base`.
    pub(crate) fn lacks_state(&self, base: Index) -> bool {
        self.is_discarded() || self.applied.index < base
    }

    /// Returns whether the state has its own files.
    pub(crate) fn is_on_disk(&self) -> bool {
        self.on_disk.is_some()
    }

    fn is_ahead(&self) -> bool {
        self.on_disk.is_some_and(|state| self.applied.index < state.last_index)
    }

    pub(crate) fn is_idle(&self) -> bool {
        matches!(self.state, State::Idle(..))
    }

    pub(crate) fn is_installing(&self) -> bool {
        matches!(self.state, State::Installing(_))
    }

    pub(crate) fn is_discarded(&self) -> bool {
        matches!(
            self.state,
            State::Idle(_, Condition::Discarded) | State::InJob(Condition::Discarded)
        )
    }

    /// Returns whether the next entry must wait, although the member has a state.
    pub(crate) fn must_wait(&self, is_writing_checkpoint: bool) -> bool {
        let awaits_values = matches!(self.state, State::Idle(_, Condition::AwaitingValues));

        // Wait for memory only while a checkpoint or deferred work is freeing some. Otherwise the
        // wait would never end.
        let frees_memory = is_writing_checkpoint || self.report.needs_maintenance;
        awaits_values || (frees_memory && self.report.resources.retains_too_much)
    }

    /// Asks an idle state machine whether it is full, or retains too much. The answers can change
    /// even if no entry is applied.
    pub(crate) fn poll_fullness(&mut self) {
        if let Some(machine) = self.get() {
            let status = machine.resource_status();
            self.report.resources.is_full = status.is_full;
            self.report.resources.retains_too_much = status.retains_too_much;
        }
    }

    pub(crate) fn needs_maintenance(&self) -> bool {
        self.report.needs_maintenance
    }

    pub(crate) fn request_backup(&mut self, request: BackupRequest) {
        self.backups.push_back(request);
    }

    /// Returns whether a backup waits, and the state is that of the last applied entry.
    pub(crate) fn can_back_up(&self) -> bool {
        !self.backups.is_empty() && !self.is_ahead()
    }

    /// Requests a job that lends the state machine to slow queries. A request during such a job is
    /// ignored, so that consecutive loans cannot keep entries from being applied.
    pub(crate) fn request_loan(&mut self) {
        if self.loan == Loan::None {
            self.loan = Loan::Requested;
        }
    }

    pub(crate) fn wants_loan(&self) -> bool {
        self.loan == Loan::Requested
    }

    /// Returns the task for the oldest of the waiting backups.
    pub(crate) fn next_backup<D: Disk>(&mut self) -> Option<Task<D>> {
        let request = self.backups.pop_front()?;
        Some(Task::Backup(self.applied, self.members.version, request))
    }

    /// Informs the idle state machine whether the member has no peer.
    pub(crate) fn set_sole_member(&mut self, is_sole_member: bool) {
        if let State::Idle(machine, Condition::Ready | Condition::AwaitingValues) = &mut self.state
            && let Some(values) = machine.values()
        {
            values.set_sole_member(is_sole_member);
        }
    }

    /// Moves the idle state machine into a job.
    pub(crate) fn begin_job<D: Disk>(
        &mut self,
        now: Instant,
        task: Task<D>,
        awaited: Awaited,
        checkpoints: RetainedCheckpoints,
    ) -> ApplyJob<D, M> {
        let State::Idle(machine, condition) = self.take_state() else {
            unreachable!("only an idle state machine gets a task")
        };
        self.state = State::InJob(condition);
        self.job_began = now;
        if matches!(task, Task::Lend) {
            self.loan = Loan::Running;
        }

        // A short job runs on the driver's thread. Treat no job as short while the state machine
        // has deferred work, because that work runs at the end of each job and would delay the
        // thread.
        let is_short = !self.report.needs_maintenance && task.is_short(&*machine);
        let can_repair =
            checkpoints.has_value_files && self.applied.index.next() != self.abandoned_index;
        ApplyJob {
            machine,
            task,
            // Short commands read no value files, so nothing needs to be loaded for them.
            options: ApplyOptions {
                awaited,
                loads_values: can_repair && !is_short,
                first_checkpoint: checkpoints.first_index,
            },
            has_digest: self.report.has_digest,
            is_discarded: condition == Condition::Discarded,
            is_short,
        }
    }

    /// Takes the state machine back from its job, and returns the job's outcome.
    pub(crate) fn finish_job(&mut self, done: ApplyDone<M>) -> Outcome<M::Reply> {
        let State::InJob(condition) = self.state else {
            unreachable!("a job has the state machine")
        };
        let ApplyDone { machine, outcome, has_digest, needs_maintenance, is_discarded } = done;
        if self.loan == Loan::Running {
            self.loan = Loan::None;
        }

        // If the state is discarded, do not ask the state machine for its status. The report keeps
        // its default resources.
        self.report = Report { has_digest, needs_maintenance, ..Report::default() };
        if is_discarded {
            self.state = State::Idle(machine, Condition::Discarded);
            return outcome;
        }

        self.report.resources = machine.resource_status();
        self.on_disk = machine.on_disk();

        self.state = if matches!(outcome, Outcome::Restored(Ok(()))) {
            State::Installing(machine)
        } else if matches!(&outcome, Outcome::Applied(applied) if applied.blocked.is_some()) {
            State::Idle(machine, Condition::AwaitingValues)
        } else {
            State::Idle(machine, condition)
        };
        outcome
    }

    /// Records that the entry at `index` could not be applied. Returns false if the last failure
    /// was at the same entry.
    pub(crate) fn on_failed(&mut self, index: Index) -> bool {
        mem::replace(&mut self.failed_index, index) != index
    }

    /// Lets the next job try the entry that waits for a lost value, if there is one.
    pub(crate) fn retry_entry(&mut self) {
        if let State::Idle(_, condition) | State::InJob(condition) = &mut self.state
            && *condition == Condition::AwaitingValues
        {
            *condition = Condition::Ready;
        }
    }

    /// Stops waiting for a repair. The next job applies the waiting entry, which fails if its value
    /// is still lost.
    pub(crate) fn abandon_repair(&mut self) {
        self.abandoned_index = self.failed_index;
        self.retry_entry();
    }

    /// Continues from the restored checkpoint, which the core has accepted.
    pub(crate) fn on_installed(&mut self, last_included: EntryId, meta: Meta) {
        let State::Installing(machine) = self.take_state() else {
            unreachable!("a checkpoint is installed only after its restore")
        };

        self.state = State::Idle(machine, Condition::Ready);
        self.applied = last_included;
        (self.members_index, self.members) = meta.membership;
        self.applied_proposals = meta.applied_proposals;
    }

    /// Records an applied membership entry.
    pub(crate) fn on_membership(&mut self, index: Index, body: &[u8], outbox: &mut Outbox) {
        let members = Members::decode(body).expect("it was decoded when appended");

        // Report a change of the version as an upgrade, unless this entry founds the cluster and
        // only sets its first version.
        let is_founding = self.members_index == Index::ZERO && members.history.is_some();
        if self.members.version != members.version && !is_founding {
            outbox.notify(Notice::Upgraded { version: members.version });
        }

        self.members = members;
        self.members_index = index;
    }

    /// Records an applied block.
    pub(crate) fn on_block(&mut self, block: &Block) {
        assert_eq!(block.first(), self.applied.index.next(), "entries are applied in order");
        self.applied = block.last();

        // Record only the last of each series of commands from one incarnation. The table of
        // applied proposals keeps only the last sequence number anyway.
        let entries = block.borrowed_entries();
        let mut commands = entries.filter(|entry| entry.kind == EntryKind::Command).peekable();
        while let Some(entry) = commands.next() {
            if commands.peek().is_none_or(|next| next.incarnation != entry.incarnation) {
                self.applied_proposals.record(
                    entry.incarnation,
                    entry.sequence,
                    self.applied.index,
                );
            }
        }
    }

    /// Forgets the least recently active proposers until at most `count_max` remain.
    pub(crate) fn evict_incarnations(&mut self, count_max: usize) {
        self.applied_proposals.evict(count_max);
    }

    /// Moves the state out. The caller must set the next one.
    fn take_state(&mut self) -> State<M> {
        mem::replace(&mut self.state, State::InJob(Condition::Discarded))
    }
}
