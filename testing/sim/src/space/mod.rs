//! The decisions about space, in clusters whose members have little memory.
//!
//! The main simulation has too little data to reach the margins of the throttle. This small one
//! counts each byte of a real state as a kibibyte, and reduces the cluster to a committed log.
//! Each member runs the server's `Space` and `QuotaCheck`. Clients write as fast as their members
//! admit, while members stall, and while slow checkpoints and readers retain the history.
//!
//! **Checks**
//! - An alarm is raised only if no majority can hold the data.
//! - The members that are not impaired always form a majority.
//! - The usage exceeds the quota and a member's capacity only by the margin for writes in progress.
//! - A member's own clients never cause a backlog that stops it.
//! - No member exceeds its memory limit, even if the allocator never returns its waste.
//! - Finally, a delete ends each alarm, and every member admits writes again.

mod member;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::entry::Publish;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
use quorate_state::space::{MemoryLimit, Refusal, Resource, Verdict, WriteSize};
use quorate_state::{Entry, Operation, Principal};

use self::member::Member;
use crate::checkers::ensure;
use crate::runner::{Mark, Marks, Trace};
use crate::schedule::{Random, wide};

/// The number of bytes for which one byte of the state stands.
const SCALE: u64 = 1024;

const MIB: u64 = 1 << 20;

/// The capacities from which each member draws its own.
const CAPACITIES: [u64; 4] = [96 * MIB, 160 * MIB, 170 * MIB, 300 * MIB];

/// The usage by which a member may exceed its quota. A pause needs a moment to begin.
const OVERSHOOT_MAX: u64 = 80 * MIB;

const TICK: Duration = Duration::from_millis(10);

/// The length of the fault phase, and the limit on the recovery.
const FAULT_TIME: Duration = Duration::from_secs(20);
const RECOVERY_TIME: Duration = Duration::from_secs(20);

/// The mean number of ticks after which the clients change their load.
const LOAD_TICKS: u64 = 400;

/// The members, their log, and their clients.
struct Cluster<'a> {
    now: Duration,
    members: Vec<Member>,
    log: Vec<Logged>,
    /// The capacities that the members have published.
    published: BTreeMap<u64, Publish>,
    load: Load,
    /// The number of the next new key.
    next_key: u64,
    /// True if all members are equal, and each put leaves waste in their memory.
    has_leak: bool,
    random: Random,
    marks: &'a mut Marks,
    trace: &'a mut Trace,
}

/// A committed entry.
struct Logged {
    body: Bytes,
    /// The id of the member that has proposed it.
    proposer: u64,
    size: WriteSize,
}

/// The puts that the clients send.
#[derive(Clone, Copy, Debug)]
enum Load {
    /// Each put creates a key, so only an alarm ends the growth.
    NewKeys,
    /// Each put replaces a value, so the history grows.
    Overwrites,
    /// Like `Overwrites`, with values that only a checkpoint removes from the memory.
    LargeValues,
}

/// Runs the simulation. Panics if a check fails.
pub(crate) fn run(seed: u64, marks: &mut Marks, trace: &mut Trace) {
    let mut random = Random::new(seed, 90);
    let count = [1, 2, 3, 3, 5][random.index(5)];
    let has_leak = random.below(4) == 0;

    let start = |id| {
        let capacity = if has_leak { 160 * MIB } else { CAPACITIES[random.index(4)] };
        Member::new(id, count, MemoryLimit::for_usage(capacity))
    };
    let members = (1..=count).map(start).collect();

    let mut cluster = Cluster {
        now: Duration::ZERO,
        members,
        log: Vec::new(),
        published: BTreeMap::new(),
        load: Load::Overwrites,
        next_key: 0,
        has_leak,
        random,
        marks,
        trace,
    };

    // A member publishes its capacity before it serves clients.
    cluster.tick();
    cluster.tick();

    while cluster.now < FAULT_TIME {
        cluster.maybe_change_load();
        cluster.maybe_inject();
        cluster.maybe_write();
        cluster.tick();
    }
    cluster.recover();
}

impl Cluster<'_> {
    fn maybe_change_load(&mut self) {
        if self.random.below(LOAD_TICKS) != 0 {
            return;
        }

        // A large state would raise the alarm, and so hide the last resort against the leak.
        let loads = [Load::Overwrites, Load::LargeValues, Load::NewKeys];
        self.load = loads[self.random.index(if self.has_leak { 2 } else { 3 })];
        if self.random.below(2) == 0 {
            self.delete_all();
        }
    }

    fn maybe_inject(&mut self) {
        let slot = self.random.index(self.members.len());
        let member = &mut self.members[slot];
        if self.random.below(50) != 0 || !member.is_caught_up(&self.log) {
            return;
        }

        let until = self.now + Duration::from_millis(self.random.magnitude(100, 5000));
        match self.random.below(3) {
            0 => member.stall(until),
            1 => member.begin_checkpoint(until),
            _ => member.begin_read(self.now, until),
        }
    }

    /// Sends one put to a random member, which proposes it only if its space admits it.
    fn maybe_write(&mut self) {
        let key = match self.load {
            Load::NewKeys => self.next_key,
            Load::Overwrites | Load::LargeValues => self.random.below(10),
        };
        self.next_key += 1;

        let value = vec![0; 1 + self.random.index(400)].into();
        let put = PutRequest { key: format!("k{key}").into(), value, ..PutRequest::default() };
        let entry = Entry::new(put);

        let mut size =
            entry.write_size(if matches!(self.load, Load::LargeValues) { 0 } else { 400 });
        size.growth *= SCALE;
        size.large_values *= SCALE;

        let slot = self.random.index(self.members.len());
        let member = &mut self.members[slot];
        match member.admit(self.now, size) {
            Some(Verdict::Admitted) => {
                self.log.push(Logged { body: entry.encode(), proposer: member.id, size });
            }
            Some(Verdict::Delayed) => self.marks.hit(Mark::WriteDelayed),
            Some(Verdict::Refused(Refusal::Quota)) => self.marks.hit(Mark::WriteOverQuota),
            Some(Verdict::Refused(Refusal::Memory)) => self.marks.hit(Mark::WriteOverMemory),
            None => {}
        }
    }

    fn delete_all(&mut self) {
        let range =
            DeleteRangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
        self.propose(1, Operation::DeleteRange(range));
    }

    fn propose(&mut self, proposer: u64, operation: Operation) {
        let now = self.now;
        let what = format_args!("space, at {now:?}: m{proposer} proposes {operation:?}");
        self.trace.begin(0, "-", what);
        self.trace.add(wide(self.log.len()));
        self.trace.end();

        let entry = Entry { principal: Principal::System, ..operation.into() };
        self.log.push(Logged { body: entry.encode(), proposer, size: WriteSize::default() });
    }

    /// Lets each member apply, measure and check its quota.
    fn tick(&mut self) {
        self.now += TICK;

        for slot in 0..self.members.len() {
            let member = &mut self.members[slot];
            if member.apply(self.now, &self.log, self.has_leak) {
                self.marks.hit(Mark::ApplyAwaitedMemory);
            }
            if self.has_leak {
                member.measure_resident(self.now);
            }
            member.exchange_capacities(&mut self.published);

            let id = member.id;
            if let Some(operation) = member.check_quota(self.now, self.log.len()) {
                self.check_proposal(slot, &operation);
                self.propose(id, operation);
            }
        }

        self.check_members();
    }

    /// Returns the largest usage that more than half of the hosts can hold.
    fn quota(&self) -> u64 {
        let capacities = || self.members.iter().map(Member::host_capacity);
        let has_majority = |usage: &u64| {
            self.members.len() < 2 * capacities().filter(|capacity| usage <= capacity).count()
        };
        capacities().filter(has_majority).max().expect("all members can hold the smallest capacity")
    }

    fn check_proposal(&self, slot: usize, operation: &Operation) {
        // A leak lowers the capacities, which then differ from those of the hosts.
        if self.has_leak || !matches!(operation, Operation::RaiseAlarm(_)) {
            return;
        }

        let member = &self.members[slot];
        let used = member.space.usage(Resource::Memory).used();
        let quota = self.quota();
        ensure!(
            quota < used,
            Space,
            "member {} raises the alarm at {used} bytes, but a majority can hold {quota}",
            member.id
        );
    }

    fn check_members(&mut self) {
        let quota = self.quota();
        for member in &self.members {
            // The history that a slow checkpoint retains may fill a large member too.
            let used_max = quota.max(member.host_capacity()) + OVERSHOOT_MAX;
            let used = member.space.usage(Resource::Memory).used();
            ensure!(
                used <= used_max,
                Space,
                "member {} uses {used} bytes, far more than its capacity and the quota of {quota}",
                member.id
            );
            member.check_memory();
        }

        let impaired = self.members.iter().filter(|member| member.is_impaired()).count();
        ensure!(
            self.has_leak || 2 * impaired < self.members.len(),
            Space,
            "{impaired} of {} members are impaired for their space",
            self.members.len()
        );
        if 0 < impaired {
            self.marks.hit(Mark::MemberLacksSpace);
        }
    }

    /// Ends the faults and deletes the keys. Every member must then admit a large write.
    fn recover(&mut self) {
        self.members.iter_mut().for_each(Member::heal);
        self.delete_all();

        let deadline = self.now + RECOVERY_TIME;
        let size = WriteSize { growth: MIB, large_values: MIB };
        loop {
            self.tick();

            let Self { now, members, log, .. } = self;
            let mut unready = members.iter().filter(|member| {
                !member.is_caught_up(log) || member.verdict(*now, size) != Verdict::Admitted
            });
            let Some(member) = unready.next() else { return };

            ensure!(
                *now < deadline,
                Liveness,
                "member {} admits no write, although all keys are deleted: {:?}",
                member.id,
                member.space
            );
        }
    }
}
