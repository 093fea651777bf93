//! Faults in single files.
//!
//! If the remaining files still hold everything, the member stays healthy and must start. Otherwise
//! the fault is damage, which the member must detect.

use quorate_log::{Disk, Log, MemDisk};
use quorate_raft::EntryId;
use quorate_replica::Replica;

use crate::runner::Mark;
use crate::schedule::Random;
use crate::workload::Workload;
use crate::world::{Database, Health, World, intact_checkpoints, setup};

/// The beginnings of the names of each kind of file. Each kind is lost equally often.
const KINDS: [&str; 5] = ["identity", "sealed", "log-", "snapshot-", "delta-"];

/// The beginning of the name of a value file. No memory has a copy of it, so only
/// [`World::rot_values`] and the faults that damage a whole disk touch it.
const VALUES: &str = "values-";

/// Returns the name and the length of a random file.
pub(crate) fn choose_file(disk: &MemDisk, random: &mut Random) -> Option<(String, u64)> {
    let files = disk.files();
    let of_kind = |kind: &&str| -> Vec<_> {
        files.iter().filter(|(name, _)| name.starts_with(*kind)).collect()
    };
    let kinds: Vec<_> = KINDS.iter().map(of_kind).filter(|files| !files.is_empty()).collect();

    let files = kinds.get(random.index(kinds.len()))?;
    // The first and the last file of a kind are special cases.
    Some(files[[0, files.len() - 1, random.index(files.len())][random.index(3)]].clone())
}

/// Corrupts a file of any checkpoint. A running member may find that on its timer or as a sender.
pub(super) fn rot_checkpoint(disk: &MemDisk, random: &mut Random) {
    let mut files = disk.files();
    files.retain(|(name, _)| name.ends_with(".snap"));
    if let Some((name, bytes)) = files.get(random.index(files.len())) {
        disk.rot(name, random.below((*bytes).max(1)), 1 << random.below(8));
    }
}

impl<W: Workload> World<W> {
    /// Removes one file, if the cluster can survive that.
    pub(crate) fn lose_file(&mut self, member: usize, salt: u32) {
        let Some(disk) = self.stopped_disk(member) else { return };
        let mut random = Random::new(u64::from(salt), 14);
        if W::ON_DISK.is_some() && random.below(3) == 0 {
            return self.lose_database(member);
        }
        let Some((name, _)) = choose_file(&disk, &mut random) else { return };

        let is_reset_durable = self.is_reset_durable(member, &disk);
        if disk.remove(&name).and_then(|()| disk.sync_dir()).is_err() {
            return;
        }
        self.trace.append(format_args!(" {name}"));

        if self.is_complete(member, &disk) {
            self.marks.hit(Mark::SpareFileLost);
        } else if self.may_damage(member) {
            self.marks.hit(Mark::NeededFileLost);
            let here = &mut self.members[member];
            here.health = Health::Damaged;
            here.lacks_only_a_file = true;
            // Until a log reset is durable, the loss of its snapshot leaves no trace.
            here.damages += if is_reset_durable { 1 } else { 2 };
        } else {
            return;
        }

        self.members[member].broken_checkpoints = self.incomplete_checkpoints(member, &disk);
        self.members[member].disk = disk;
    }

    /// Empties a state on disk beside its intact log, if the cluster can survive that.
    fn lose_database(&mut self, member: usize) {
        if !self.may_damage(member) {
            return;
        }
        self.trace.append(format_args!(" its database"));

        let here = &mut self.members[member];
        here.database = Database::default();
        here.health = Health::Damaged;
        here.lacks_only_a_file = true;
        here.damages += 1;
    }

    /// Removes a file of a running member's checkpoints, and requests a snapshot that repairs them.
    pub(crate) fn lose_checkpoint_file(&mut self, member: usize, random: &mut Random) {
        let here = &self.members[member];
        let is_due = |it: &Replica<_, _>| it.last_included().index < it.applied().index;
        let mut files = here.disk.files();
        files.retain(|(name, _)| name.ends_with(".snap") && !name.starts_with(VALUES));
        let Some((name, _)) = files.get(random.index(files.len())) else { return };

        if here.health != Health::Healthy
            || !here.replica.as_ref().is_some_and(is_due)
            || here.disk.remove(name).is_err()
        {
            return;
        }

        self.marks.hit(Mark::RunningFileLost);
        self.members[member].broken_checkpoints = self.incomplete_checkpoints(member, &here.disk);
        self.members[member].lacks_only_a_file = true;
        self.members[member].snapshots.on_disturbed();

        self.request_snapshot(member);
        self.process_effects(member);
    }

    /// Corrupts a file that only the newest checkpoint uses, if an older one suffices.
    pub(crate) fn rot_newest_snapshot(&mut self, member: usize, salt: u32) {
        let Some(disk) = self.stopped_disk(member) else { return };
        let identity = setup(&self.schedule.settings, 0, self.members[member].id, 0).identity;
        let mut intact = intact_checkpoints(&disk, identity);
        let (Some(newest), Some(older)) = (intact.next(), intact.next()) else { return };

        let mut random = Random::new(u64::from(salt), 12);
        let is_shared = |name: &str| older.files().any(|file| file.name() == name);
        let is_own = |name: &str| !is_shared(name) && !name.starts_with(VALUES);
        let own: Vec<_> = newest.files().filter(|file| is_own(file.name())).collect();
        let file = own[random.index(own.len())];
        disk.rot(file.name(), random.below(file.file_bytes()), 1 << random.below(8));

        if self.is_complete(member, &disk) {
            let here = &mut self.members[member];
            here.disk = disk.clone();
            here.needs_older_snapshot = true;
        }
    }

    /// Damages one value file, if the cluster can survive the loss of the member's disk.
    pub(crate) fn rot_values(&mut self, member: usize, salt: u32) {
        let mut random = Random::new(u64::from(salt), 73);
        let mut files = self.members[member].disk.files();
        files.retain(|(name, _)| name.starts_with(VALUES) && name.ends_with(".snap"));

        let Some((name, bytes)) = files.get(random.index(files.len())) else { return };
        if !self.may_damage(member) || self.members[member].health == Health::Removed {
            return;
        }

        let here = &mut self.members[member];
        here.lacks_only_a_file |= here.health == Health::Healthy;
        here.health = Health::Damaged;
        here.has_only_given_way = false;
        here.was_damaged = true;

        // A removal can only fail on a disk that has another fault.
        match random.below(6) {
            0 => drop(here.disk.remove(name)),
            1 => here.disk.break_sector(name, random.below(bytes.div_ceil(512))),
            _ => _ = here.disk.rot(name, random.below(*bytes), 1 << random.below(8)),
        }
        self.trace.append(format_args!(" {name}"));
    }

    /// Returns a copy of the disk of a member that is stopped and healthy.
    fn stopped_disk(&self, member: usize) -> Option<MemDisk> {
        let here = &self.members[member];
        (!here.is_up() && here.health == Health::Healthy).then(|| here.disk.fork())
    }

    /// Returns the base of the log on `disk`, and whether the log has all durable entries.
    fn log_of(&self, member: usize, disk: &MemDisk) -> Option<(EntryId, bool)> {
        let setup = setup(&self.schedule.settings, 0, self.members[member].id, 0);
        let (log, recovered) = Log::open(disk.fork(), setup.identity, setup.log).ok()?;

        let durable = self.safety.seen[member].durable;
        let is_current = durable.hard_state.term < log.hard_state().term
            || durable.hard_state == log.hard_state();
        let has_all = durable.last.index < log.base().index
            || log.term_at(durable.last.index) == Some(durable.last.term);

        (is_current && !recovered.created).then_some((log.base(), has_all))
    }

    /// Returns whether the log on `disk` includes the member's last reset.
    pub(crate) fn is_reset_durable(&self, member: usize, disk: &MemDisk) -> bool {
        self.log_of(member, disk).is_some_and(|(_, has_all)| has_all)
    }

    /// Returns whether the log and the intact checkpoints on `disk` hold all durable state.
    pub(crate) fn is_complete(&self, member: usize, disk: &MemDisk) -> bool {
        let Some((base, has_all)) = self.log_of(member, disk) else { return false };
        let identity = setup(&self.schedule.settings, 0, self.members[member].id, 0).identity;
        let last_included =
            intact_checkpoints(disk, identity).next().map(|newest| newest.last_included());
        let last_included = last_included.unwrap_or(EntryId::ZERO);

        // The restore of a peer's checkpoint has made the older ones of a state on disk useless.
        let mut newer = intact_checkpoints(&self.members[member].disk, identity)
            .take_while(|checkpoint| last_included < checkpoint.last_included());
        if W::ON_DISK.is_some() && newer.any(|checkpoint| !checkpoint.is_local()) {
            return false;
        }

        base.index <= last_included.index
            && (has_all || self.safety.seen[member].durable.last <= last_included)
    }
}
