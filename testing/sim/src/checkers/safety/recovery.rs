//! Rehearses the recovery of a running member on a copy of its disk.
//!
//! A real crash seldom falls into the few steps between a snapshot and the reset of the log. The
//! loss of one particular file at that moment is rarer still. A rehearsal does not affect the run,
//! so it can occur at exactly such a [`Moment`], even if the cluster could not survive the fault.

use quorate_log::{Choices, Disk, MemDisk, identity};
use quorate_raft::{EntryId, Index, NodeId, Raft};
use quorate_replica::{Notice, OpenError, Replica};

use crate::checkers::{SafetyChecker, ensure};
use crate::faults::{NEWEST, choose_file};
use crate::runner::Mark;
use crate::schedule::Random;
use crate::workload::Workload;
use crate::world::{Database, Health, Machine, RESTORE_OPERATIONS, World};

/// An occasion for a rehearsal.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Moment {
    /// A log write has completed.
    Written,
    /// The first log write after a truncation or a reset has completed.
    Rewritten,
    /// A snapshot job has made a step.
    Stepped,
    /// A local checkpoint is complete, or older ones were removed.
    Checkpointed,
    /// A fetched checkpoint is complete, but not yet installed.
    Fetched,
    /// A snapshot has reset the log in memory.
    Reset,
}

impl Moment {
    const COUNT: usize = Self::Reset as usize + 1;

    /// Returns the chance of a rehearsal at the first occurrence, in percent. It falls with each
    /// further occurrence, so that long runs stay cheap.
    const fn percent(self) -> u64 {
        match self {
            Self::Written | Self::Stepped => 15,
            Self::Checkpointed => 30,
            Self::Rewritten | Self::Fetched | Self::Reset => 150,
        }
    }
}

/// The state that selects the rehearsals.
#[derive(Debug)]
pub(crate) struct Rehearsals {
    random: Random,
    occurrences: [u64; Moment::COUNT],
}

impl Rehearsals {
    pub(crate) fn new(seed: u64) -> Self {
        Self { random: Random::new(seed, 43), occurrences: [0; Moment::COUNT] }
    }
}

/// The copy of a member's files.
struct Files {
    disk: MemDisk,
    database: Database,
}

impl Files {
    /// Returns the files that a power failure would leave.
    fn crash(disk: &MemDisk, database: &Database, seed: u64) -> Self {
        Self { disk: disk.crash(&mut Choices::seeded(seed)), database: database.crash(seed) }
    }
}

/// A file that a rehearsal has removed or corrupted.
struct Loss {
    name: String,
    /// The disk right after the loss.
    disk: MemDisk,
    /// True if the file held no data: it was the seal or an empty segment.
    is_spare: bool,
    /// True if the file belonged to a checkpoint, and the last reset of the log was not durable.
    /// The entries of that checkpoint may then disappear without a trace.
    is_traceless: bool,
}

type Opened<M> = Result<(Replica<MemDisk, Machine<M>>, Vec<Notice>), OpenError>;

impl<W: Workload> World<W> {
    /// May rehearse a power failure of a member, and up to three starts after it.
    pub(crate) fn maybe_rehearse(&mut self, member: usize, moment: Moment) {
        let Rehearsals { random, occurrences } = &mut self.rehearsals;
        let occurrences = &mut occurrences[moment as usize];
        *occurrences += 1;

        let here = &self.members[member];
        if moment.percent() <= random.below(100 * *occurrences) || here.health != Health::Healthy {
            return;
        }

        let random = &mut Random::new(random.next(), 44);
        if here.lacks_only_a_file {
            // The member has lost a file of its checkpoints, and may not have repaired them yet.
            return;
        }

        let mut copy = Files::crash(&here.disk, &here.database, random.next());
        let loss =
            if random.below(3) > 0 { self.lose_one(member, &copy.disk, random) } else { None };
        let may_rejoin = random.below(2) == 0;
        self.marks.hit(Mark::Rehearsed);

        if random.below(3) == 0 {
            copy.disk.cut_power_after(random.magnitude(1, 40) - 1);
            let seed = random.next();
            copy.database.cut_power_after(seed % RESTORE_OPERATIONS);

            drop(self.open_copy(member, &copy, may_rejoin));
            copy = Files::crash(&copy.disk, &copy.database, seed);
        }

        // The second start reads the records that the first one has written.
        for _ in 0..random.between(1, 2) {
            let opened = self.open_copy(member, &copy, may_rejoin);
            self.check_opened(member, &opened, loss.as_ref());
            copy = Files::crash(&copy.disk, &copy.database, random.next());
        }
    }

    /// Removes a file, or corrupts a file of a checkpoint.
    fn lose_one(&self, member: usize, disk: &MemDisk, random: &mut Random) -> Option<Loss> {
        let (name, bytes) = choose_file(disk, random)?;
        let is_traceless = name.ends_with(".snap") && !self.is_reset_durable(member, disk);
        let is_empty = || disk.content(&name).is_some_and(|it| it.iter().all(|byte| *byte == 0));
        let is_spare = name == "sealed" || name.starts_with("log-") && is_empty();

        if name.ends_with(".snap") && random.below(3) == 0 {
            disk.rot(&name, random.magnitude(1, bytes.max(1)) - 1, 1 << random.below(8));
        } else {
            disk.remove(&name).and_then(|()| disk.sync_dir()).ok()?;
        }

        Some(Loss { name, disk: disk.fork(), is_spare, is_traceless })
    }

    fn open_copy(&self, member: usize, copy: &Files, may_rejoin: bool) -> Opened<W::Machine> {
        let Files { disk, database } = copy;
        let here = &self.members[member];
        let directory = identity(disk).ok().flatten().map(|found| found.directory);
        let id = directory.map_or(here.id, |directory| here.id.in_directory(directory));
        let next = (may_rejoin && id == here.id).then(|| here.next_id().directory());

        // The disk may hold a snapshot that the member's own program must reject.
        let machine = self.machine_of(member, NEWEST, self.machine_on(database));
        let setup = self.setup_of(member, id, NEWEST);
        let now = self.local(member);
        Replica::open_or_replace(setup, disk.clone(), machine, now, &mut |_, _| next)
    }

    /// Checks that a copy has recovered everything, or has reported a loss that is real.
    fn check_opened(&mut self, member: usize, opened: &Opened<W::Machine>, loss: Option<&Loss>) {
        let id = self.members[member].id;
        let name = loss.map(|loss| &loss.name);
        let is_complete = |(replica, _): &(Replica<_, _>, _)| {
            let has_state = replica.machine().is_some()
                && replica.log().base().index <= replica.applied().index;
            replica.raft().id() == id && has_state
        };
        ensure!(
            opened.as_ref().is_ok_and(is_complete)
                || loss.is_some_and(|loss| !loss.is_spare && !self.is_complete(member, &loss.disk)),
            Durability,
            "after a power failure and the loss of {name:?}, the files of member {id} hold \
             everything, but it does not recover: {:?}",
            opened.as_ref().map(|(_, notices)| notices)
        );

        let Ok((replica, notices)) = opened else { return };
        let raft = replica.raft();
        let seen = &self.safety.seen[member];
        if raft.id() != id {
            self.marks.hit(Mark::RehearsedQuarantine);
            ensure!(
                raft.status().voted_for.is_none() && raft.last() == raft.base(),
                Durability,
                "member {id} replaces its log after the loss of {name:?}, but keeps {:?}",
                raft.status()
            );
        } else if let Some(loss) = loss {
            let mut required = seen.durable;
            if loss.is_traceless {
                required.last = EntryId::ZERO;
            }
            if is_vote_lost_harmlessly(raft, notices) {
                required.hard_state.voted_for = None;
            }

            ensure!(
                SafetyChecker::has(required, raft),
                Durability,
                "member {id} does not notice the loss of {}: it recovers {:?}, but {:?} was synced",
                loss.name,
                raft.status(),
                seen.durable
            );
        } else {
            self.safety.check_durable_kept(member, raft);
        }

        self.check_recovered(member, id, replica);
    }

    /// Checks that the log, the memberships and the state of a copy match the cluster's history.
    fn check_recovered(
        &mut self,
        member: usize,
        id: NodeId,
        replica: &Replica<MemDisk, Machine<W::Machine>>,
    ) {
        let raft = replica.raft();
        let log = replica.log();
        let applied = replica.applied();
        self.safety.check_recovered_log(member, raft);

        let is_readable = |index: Index| log.read(index, index.next(), 1).is_ok();
        ensure!(
            (raft.base(), raft.last()) == (log.base(), log.last())
                && (log.base() == log.last()
                    || is_readable(log.base().index.next()) && is_readable(log.last().index)),
            DiskEqualsMemory,
            "member {id} recovers a core from {} to {}, but cannot read that from its log, which \
             reaches from {} to {}",
            raft.base(),
            raft.last(),
            log.base(),
            log.last()
        );

        let memberships = &self.safety.memberships;
        if !raft.is_blank() {
            memberships.check_held(member, memberships.key_in(raft), raft, replica.members());
        }

        if applied.index == Index::ZERO || replica.machine().is_none() {
            return;
        }

        let key = memberships.key_at(applied.index);
        memberships.check_applied(member, key, replica.members_applied());
        let machine = replica.machine().expect("no job has begun");
        self.check_version_of(member, machine, applied.index);

        let digest = self.applied_log.borrow().digest_at(applied.index, machine.cluster_version());
        let digests = digest.zip(machine.state_digest(applied.index));
        ensure!(
            self.safety.is_committed(applied)
                && digests.is_none_or(|(expected, recovered)| expected == recovered),
            StateMachineSafety,
            "member {id} recovers a state at {applied} that no member had there"
        );
    }
}

/// Returns whether the only voter has skipped damage that held its vote, and can do without it.
///
/// Its log has an entry of the current term. Each candidate of that term has an older log, so it
/// cannot get a second vote (§5.4.1).
fn is_vote_lost_harmlessly(raft: &Raft, notices: &[Notice]) -> bool {
    let has_skipped = notices.iter().any(|notice| matches!(notice, Notice::DamageCovered { .. }));
    let membership = raft.membership();
    let is_only_voter = !membership.is_joint() && membership.incoming.iter().eq([&raft.id()]);

    has_skipped
        && is_only_voter
        && raft.status().voted_for.is_none()
        && raft.last().term == raft.term()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Script;
    use crate::workloads::server::ServerWorkload;
    use crate::world::SECOND;

    /// A single member whose log keeps several segments before its newest snapshot.
    const ONLY_VOTER: &str = "
        reaches = []
        faults = []

        [settings]
        members = 1
        segment_bytes = 4_096
        snapshot_bytes = 2_048
        trailing_bytes = 8_192
    ";

    /// Starts a copy of the member that lacks the file `name`, and checks the result. Returns
    /// whether the copy has started without its vote.
    fn loses_vote_with(world: &mut World<ServerWorkload>, name: String) -> bool {
        let here = &world.members[0];
        let copy = Files::crash(&here.disk, &here.database, 1);
        if copy.disk.remove(&name).and_then(|()| copy.disk.sync_dir()).is_err() {
            // The crash has already lost this new file.
            return false;
        }

        let loss = Loss { name, disk: copy.disk.fork(), is_spare: false, is_traceless: false };
        let opened = world.open_copy(0, &copy, false);
        world.check_opened(0, &opened, Some(&loss));
        opened.is_ok_and(|(replica, _)| replica.raft().status().voted_for.is_none())
    }

    #[test]
    fn the_only_voter_keeps_its_entries_or_reports_the_loss_of_any_segment() {
        let schedule = Script::parse(ONLY_VOTER).unwrap().schedule(1);
        let mut world = World::new(ServerWorkload::default(), schedule, None, 0);

        let mut lost_votes = 0;
        for time in (2 * SECOND..5 * SECOND).step_by(50_000) {
            world.run_until(time);

            let names = world.members[0].disk.files().into_iter().map(|(name, _)| name);
            for name in names.filter(|name| name.starts_with("log-")) {
                lost_votes += u32::from(loses_vote_with(&mut world, name));
            }
        }
        assert!(0 < lost_votes, "no copy has skipped the segment with its vote");
    }
}
