//! One member of the simulation of space: its state, its memory, and its check of the quota.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::entry::Publish;
use quorate_proto::etcdserverpb::CompactionRequest;
use quorate_raft::{Index, Term};
use quorate_replica::{Checkpoint, Command, RawStateMachine, ReplyMode};
use quorate_state::space::{
    HostResources, MemoryLimit, Obstacles, PURGE_TIME, Resource, Sizes, Space, VIEW_CHECK_INTERVAL,
    Verdict, WriteSize,
};
use quorate_state::tasks::{AutoCompaction, Context, Event, QuotaCheck, Step, Task};
use quorate_state::{Operation, ServerState};
use quorate_store::{FlushBacklog, View};

use super::{Logged, MIB, SCALE};
use crate::checkers::ensure;
use crate::schedule::wide;

/// The number of entries that a member applies in one tick.
const BATCH_ENTRIES: usize = 8;

/// The memory of a member without data.
const PROGRAM_BYTES: u64 = 64 * MIB;

/// The time between two measurements of the resident memory.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The backlog at which a member stops applying, in flushes.
const BACKLOG_FLUSHES_MAX: u64 = 8;

pub(super) struct Member {
    pub(super) id: u64,
    pub(super) space: Space,
    state: ServerState,
    /// The number of applied entries.
    applied: usize,
    /// The growth of this member's proposals that it has yet to apply.
    pending_growth: u64,
    /// The present fault, and its end.
    fault: Option<(Fault, Duration)>,

    check: QuotaCheck,
    wait: Wait,

    /// The large values that wait for a slow checkpoint.
    backlog: u64,
    /// The part of `backlog` that this member has admitted.
    own_backlog: u64,
    /// The resident memory that no defragmentation frees.
    waste: u64,
    sample_at: Duration,
    defragmented_at: Option<Duration>,
}

/// The cause of a member's present slowness.
enum Fault {
    /// The member applies nothing.
    Stall,
    /// A checkpoint retains the history, and flushes no further values.
    Checkpoint { _held: Checkpoint },
    /// A backup retains the history from the revision `compacted` onward.
    Reader { _held: View, compacted: i64, check_at: Duration },
}

/// The step that the check of the quota waits for.
enum Wait {
    Sleep(Duration),
    /// The event follows once the member has applied this number of entries.
    Applied(usize, Event),
}

impl Member {
    pub(super) fn new(id: u64, voters: u64, limit: MemoryLimit) -> Self {
        let mut space = Space::new(id, None, HostResources::with_memory(limit));
        space.on_voters((1..=voters).collect(), true);

        Self {
            id,
            space,
            state: ServerState::default(),
            applied: 0,
            pending_growth: 0,
            fault: None,
            check: QuotaCheck::new(id, Some(AutoCompaction::default())),
            wait: Wait::Sleep(Duration::ZERO),
            backlog: 0,
            own_backlog: 0,
            waste: 0,
            sample_at: Duration::ZERO,
            defragmented_at: None,
        }
    }

    pub(super) fn host_capacity(&self) -> u64 {
        self.space.host().memory.capacity(None)
    }

    /// Returns whether the member has no fault, and has applied all entries.
    pub(super) fn is_caught_up(&self, log: &[Logged]) -> bool {
        self.fault.is_none() && self.applied == log.len()
    }

    pub(super) fn is_impaired(&self) -> bool {
        self.space.lacking_resource().is_some()
    }

    pub(super) fn stall(&mut self, until: Duration) {
        self.fault = Some((Fault::Stall, until));
    }

    pub(super) fn begin_checkpoint(&mut self, until: Duration) {
        self.fault = Some((Fault::Checkpoint { _held: self.state.checkpoint(&[]) }, until));
    }

    pub(super) fn begin_read(&mut self, now: Duration, until: Duration) {
        let reader = self.state.store().reader();
        let fault = Fault::Reader {
            _held: reader.view(),
            compacted: self.sizes().compacted,
            check_at: now + VIEW_CHECK_INTERVAL,
        };
        self.fault = Some((fault, until));
    }

    /// Ends the fault, and frees the waste as a restart would.
    pub(super) fn heal(&mut self) {
        self.fault = None;
        self.waste = 0;
    }

    pub(super) fn verdict(&self, now: Duration, size: WriteSize) -> Verdict {
        self.space.gate(now, Obstacles::default()).verdict(size)
    }

    /// Decides about a client's write. Returns `None` if the member is impaired, or has too many
    /// pending proposals.
    pub(super) fn admit(&mut self, now: Duration, size: WriteSize) -> Option<Verdict> {
        let is_busy = self.space.pending_growth_max() < self.pending_growth + size.growth;
        if is_busy || self.is_impaired() {
            return None;
        }

        let verdict = self.verdict(now, size);
        match verdict {
            Verdict::Admitted => self.pending_growth += size.growth,
            Verdict::Delayed => self.space.on_writes_waiting(),
            Verdict::Refused(_) => {}
        }
        Some(verdict)
    }

    /// Applies the next entries, and measures the state. Returns whether the member has instead
    /// waited for its checkpoint to free memory.
    pub(super) fn apply(&mut self, now: Duration, log: &[Logged], has_leak: bool) -> bool {
        self.fault.take_if(|(_, until)| *until <= now);
        self.maybe_drop_view(now);

        match self.fault {
            Some((Fault::Stall, _)) => return false,
            Some((Fault::Checkpoint { .. }, _)) => {
                if self.space.must_stop_applying() || self.is_backlog_full(self.backlog) {
                    return true;
                }
            }
            Some((Fault::Reader { .. }, _)) | None => {
                self.backlog = 0;
                self.own_backlog = 0;
            }
        }

        for logged in log[self.applied..].iter().take(BATCH_ENTRIES) {
            self.apply_entry(logged);
            if has_leak {
                self.waste += logged.size.growth;
            }
        }
        while self.state.maintain() {}

        self.measure_state(now);
        false
    }

    /// Ends a backup for whose history the member has no memory.
    fn maybe_drop_view(&mut self, now: Duration) {
        let Some((Fault::Reader { compacted, check_at, .. }, _)) = &mut self.fault else { return };
        if now < *check_at {
            return;
        }
        *check_at = now + VIEW_CHECK_INTERVAL;

        if self.space.must_drop_view(*compacted) {
            self.fault = None;
        }
    }

    fn apply_entry(&mut self, logged: &Logged) {
        self.applied += 1;
        let command = Command {
            index: Index::new(wide(self.applied)),
            term: Term::new(1),
            incarnation: 1,
            body: logged.body.clone(),
            reply_mode: ReplyMode::NoReply,
        };
        self.state.apply(&[command], &mut Vec::new());

        self.backlog += logged.size.large_values;
        if logged.proposer == self.id {
            self.own_backlog += logged.size.large_values;
            self.pending_growth -= logged.size.growth;
        }
    }

    /// Passes the changes of the state to the space, as the server does after each batch.
    fn measure_state(&mut self, now: Duration) {
        let changes = self.state.take_changes();
        if let Some(growth_max) = changes.pause {
            self.space.on_pause(now, growth_max);
        }
        if changes.alarms {
            self.space.on_alarms(self.state.alarms().clone());
        }

        let is_check_due = self.space.on_sizes(now, self.sizes()).count() != 0;
        if let Wait::Sleep(until) = &mut self.wait
            && is_check_due
        {
            *until = now;
        }
    }

    fn sizes(&self) -> Sizes {
        let real = Sizes::of(&self.state);
        Sizes {
            data: SCALE * real.data,
            history: SCALE * real.history,
            tombstones: SCALE * real.tombstones,
            compacted_tombstones: SCALE * real.compacted_tombstones,
            unflushed: self.backlog,
            backlog: FlushBacklog { bytes: self.backlog, flush_bytes: self.flush_bytes() },
            ..real
        }
    }

    fn flush_bytes(&self) -> u64 {
        self.space.host().value_limits().unflushed_bytes_max
    }

    fn is_backlog_full(&self, bytes: u64) -> bool {
        BACKLOG_FLUSHES_MAX * self.flush_bytes() <= bytes
    }

    fn resident_bytes(&self) -> u64 {
        let Sizes { data, tombstones, unflushed, .. } = self.sizes();
        PROGRAM_BYTES + data + tombstones + unflushed + self.waste
    }

    /// Takes a sample if one is due, and runs a defragmentation that frees nothing.
    pub(super) fn measure_resident(&mut self, now: Duration) {
        if now < self.sample_at {
            return;
        }
        self.sample_at = now + SAMPLE_INTERVAL;

        if self.defragmented_at.take_if(|end| *end <= now).is_some() {
            self.space.on_defragmented(now);
        }

        self.space.on_resident(now, self.resident_bytes(), 0);
        if self.space.is_defragmenting() {
            self.defragmented_at.get_or_insert(now + PURGE_TIME);
        }
    }

    pub(super) fn exchange_capacities(&mut self, published: &mut BTreeMap<u64, Publish>) {
        let mut own = published.get(&self.id).cloned().unwrap_or_default();
        if self.space.exchange_capacities(published, &[], &mut own) {
            published.insert(self.id, own);
        }
    }

    /// Lets the check of the quota take one step. Returns its proposal, which must become the next
    /// of the log's `entries`.
    pub(super) fn check_quota(&mut self, now: Duration, entries: usize) -> Option<Operation> {
        let event = match self.wait {
            Wait::Sleep(until) => (until <= now).then_some(Event::Woken)?,
            Wait::Applied(count, event) => (count <= self.applied).then_some(event)?,
        };

        let context = Context {
            clock: &|| now,
            time: None,
            agreed_time: None,
            leader_term: None,
            store: &self.state.store().reader(),
            topics: &self.state.topics().reader(),
            lessor: &self.state.store().lessor(Duration::ZERO),
            alarms: self.space.alarms(),
            usage: self.space.usage(Resource::Memory),
            tombstones: self.space.tombstones(now),
            is_learner: false,
            has_replaced_files: false,
        };

        let (wait, proposal) = match self.check.step(event, &context) {
            Step::Sleep(until) => (Wait::Sleep(until.unwrap_or(Duration::MAX)), None),
            Step::Linearize => (Wait::Applied(entries, Event::Linearized), None),
            Step::Propose(operation) => {
                (Wait::Applied(entries + 1, Event::Applied), Some(operation))
            }
            Step::CompactEarly(revision) => {
                let operation = Operation::Compact(CompactionRequest { revision, physical: false });
                (Wait::Applied(entries + 1, Event::Applied), Some(operation))
            }
            Step::TakeCheckpoint => {
                // A checkpoint without earlier deltas lets the store free all compacted tombstones.
                drop(self.state.checkpoint(&[]));
                (Wait::Sleep(now), None)
            }
            Step::FreeTimers(_) => unreachable!("the check of the quota has no timers"),
        };

        self.wait = wait;
        proposal
    }

    /// Checks the backlog of this member's own clients, and the resident memory of a leak.
    pub(super) fn check_memory(&self) {
        let Self { id, own_backlog, .. } = *self;
        ensure!(
            !self.is_backlog_full(own_backlog),
            Space,
            "member {id} has admitted a backlog of {own_backlog} bytes, which stops it"
        );

        // Without a leak, the members may be unequal, and the cluster may outgrow a small one.
        let resident = self.resident_bytes();
        let limit = self.space.host().memory.bytes();
        ensure!(
            self.waste == 0 || resident <= limit,
            Space,
            "member {id} uses {resident} bytes, and so exceeds its memory limit of {limit}"
        );
    }
}
