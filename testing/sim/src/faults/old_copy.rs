//! Starts from an old copy of a data directory.
//!
//! No protocol can detect an old copy before a member with proof reaches it. Until then, the copy
//! could vote with a log that lacks its promises. The fault therefore occurs only if a leader with
//! proof reaches the copy first.
//!
//! The copy runs apart from the cluster while its member is down. It receives the member's
//! messages, and its own messages are only checked. If it stops with proof, the operator empties
//! the directory. Otherwise the member restarts from its real disk.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_log::{Choices, MemDisk};
use quorate_raft::{Instant, Message, NodeId, Term};
use quorate_replica::{Body, Fatal, OpenError, PeerMessage, Replica};

use crate::checkers::ensure;
use crate::faults::NEWEST;
use crate::runner::Mark;
use crate::workload::Workload;
use crate::world::{Crash, Database, Health, Machine, Tested, Time, World};

/// The downtime in which a leader may reach the copy, in election timeouts.
const DOWN_TIMEOUTS: Time = 3;

/// The old copies of a run.
pub(crate) struct OldCopies<M: Tested> {
    /// The copies that have not started yet, by the number of their fault.
    stored: BTreeMap<usize, (NodeId, MemDisk, Database)>,
    /// The running copies, by member.
    running: BTreeMap<usize, OldCopy<M>>,
}

impl<M: Tested> OldCopies<M> {
    pub(crate) fn new() -> Self {
        Self { stored: BTreeMap::new(), running: BTreeMap::new() }
    }
}

struct OldCopy<M: Tested> {
    replica: Replica<MemDisk, Machine<M>>,
    disk: MemDisk,
    database: Database,
    /// The member's last incarnation. The next one ends the copy.
    incarnation: u32,
    /// The term and the time of the first heartbeat with proof since the copy's last response.
    proof: Option<(Term, Time)>,
}

impl<W: Workload> World<W> {
    /// Copies a member's data directory, as the snapshot of a virtual machine's disk would.
    pub(crate) fn copy_directory(&mut self, number: usize, member: usize, salt: u32) {
        let here = &self.members[member];
        if here.is_up() && here.health == Health::Healthy && !here.lacks_only_a_file {
            let disk = here.disk.crash(&mut Choices::seeded(u64::from(salt)));
            disk.recover();
            disk.limit_space(None);
            self.old_copies
                .stored
                .insert(number, (here.id, disk, here.database.crash(u64::from(salt))));
        }
    }

    /// Crashes a member, and starts its old copy.
    pub(crate) fn start_old_copy(&mut self, number: usize, member: usize, salt: u32) {
        let Some((id, disk, database)) = self.old_copies.stored.remove(&number) else { return };
        if self.members[member].id != id || !self.members[member].is_up() {
            return;
        }

        let down = DOWN_TIMEOUTS * self.schedule.settings.election_timeout;
        self.crash(member, Crash { steps: 0, down, salt });

        let replica = self.open_old_copy(member, &disk, &database).expect("the copy is undamaged");
        let incarnation = self.members[member].incarnation;
        let copy = OldCopy { replica, disk, database, incarnation, proof: None };
        self.old_copies.running.insert(member, copy);
    }

    fn open_old_copy(
        &self,
        member: usize,
        disk: &MemDisk,
        database: &Database,
    ) -> Result<Replica<MemDisk, Machine<W::Machine>>, OpenError> {
        let machine = self.machine_of(member, NEWEST, self.machine_on(database));
        let mut setup = self.setup_of(member, self.members[member].id, NEWEST);
        setup.incarnation = !setup.incarnation;

        Replica::open(setup, disk.clone(), machine, instant(self.now)).map(|(replica, _)| replica)
    }

    /// Delivers a message to the old copy of a member, if one is running.
    pub(crate) fn reach_old_copy(&mut self, member: usize, message: &PeerMessage) {
        let Some(mut copy) = self.old_copies.running.remove(&member) else { return };
        let here = &self.members[member];
        if (here.incarnation, here.id) != (copy.incarnation, copy.replica.raft().id()) {
            return;
        }

        let raft = copy.replica.raft();
        // A copy from an abandoned founding has another history, and ignores the leader.
        let has_proof = copy.replica.history().conflict(message.history).is_none()
            && raft.term() <= message.term
            && matches!(message.body, Body::Raft(Message::Heartbeat { commit_index, .. })
                if raft.last().index < commit_index);

        let has_responded = match copy.receive(instant(self.now), message.clone()) {
            Ok(has_responded) => has_responded,
            Err(fatal) => return self.on_old_copy_stopped(member, copy, &fatal),
        };

        copy.proof.take_if(|(term, _)| has_responded || *term < message.term);
        if has_proof {
            let (_, since) = *copy.proof.get_or_insert((message.term, self.now));
            ensure!(
                !has_responded && self.now - since <= 2 * self.schedule.settings.heartbeat,
                Durability,
                "an old copy of member {} continues, although its leader has proof",
                member + 1
            );
        }

        let raft = copy.replica.raft();
        self.safety.check_recovered_log(member, raft);
        self.old_copies.running.insert(member, copy);
    }

    /// Checks that a stopped copy stays down. Empties its directory, if the cluster survives that.
    fn on_old_copy_stopped(&mut self, member: usize, copy: OldCopy<W::Machine>, fatal: &Fatal) {
        assert!(matches!(fatal, Fatal::EntriesLost { .. }), "an old copy stops: {fatal}");

        let disk = copy.disk.crash(&mut Choices::first());
        let opened = self.open_old_copy(member, &disk, &copy.database.synced());
        ensure!(
            matches!(opened, Err(OpenError::Superseded { .. })),
            Durability,
            "member {} starts under its old id, although it knows that it has lost entries",
            member + 1
        );

        let is_healthy = self.members[member].health == Health::Healthy;
        if self.healing.is_some() || !is_healthy || !self.may_lose(member) {
            return;
        }

        self.marks.hit(Mark::OldCopyStopped);
        self.trace.append(format_args!(" its old copy stopped: {fatal}"));
        self.lose_disk(member);
    }
}

impl<M: Tested> OldCopy<M> {
    /// Handles a message and its writes. Returns whether the copy confirms its leader in response.
    fn receive(&mut self, now: Instant, message: PeerMessage) -> Result<bool, Fatal> {
        self.replica.receive(now, message);

        let mut has_responded = false;
        loop {
            let effects = self.replica.poll_blocking(now)?;
            has_responded |= effects.messages.iter().any(|sent| {
                matches!(
                    sent.body,
                    Body::Raft(Message::HeartbeatReply { .. } | Message::AppendAccepted { .. })
                )
            });

            let Some(job) = effects.job else { return Ok(has_responded) };
            self.replica.synced(now, job.run().expect("the copy's disk has no faults"));
        }
    }
}

/// Returns the time of a copy, whose clock has no faults.
fn instant(now: Time) -> Instant {
    Instant::new(Duration::from_micros(now))
}
