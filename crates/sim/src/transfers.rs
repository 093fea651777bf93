//! Faults of snapshots: a transfer that is interrupted in the middle, and a newest snapshot that is
//! damaged while the one before it is sound.

use quorate_log::{Log, MemDisk, snapshots};

use crate::runner::marks::Mark;
use crate::schedule::fault::Action;
use crate::schedule::random::Random;
use crate::workload::Workload;
use crate::world::World;
use crate::world::member::{Crash, Health, setup};

/// The state of a fault that interrupts snapshot transfers to a member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CutTransfer {
    /// The fault's number in the schedule.
    number: usize,
    member: usize,
    /// True while the member is cut off, which lasts until it needs a snapshot.
    is_cut: bool,
    /// The number of interruptions so far.
    hits: u32,
}

impl<W: Workload> World<W> {
    /// Cuts a member off from all others.
    pub(crate) fn cut_until_behind(&mut self, number: usize, member: usize) {
        if self.triggers.transfer.is_some() {
            return;
        }
        self.triggers.transfer = Some(CutTransfer { number, member, is_cut: true, hits: 0 });
        for other in (0..self.members.len()).filter(|other| *other != member) {
            self.network.cut(member, other);
            self.network.cut(other, member);
        }
    }

    /// Reconnects the isolated member once the leader has compacted the entries that it needs.
    pub(crate) fn maybe_reconnect_lagging(&mut self) {
        let Some(fault) = self.triggers.transfer.filter(|fault| fault.is_cut) else { return };
        let raft = |member: usize| self.members[member].replica.as_ref().map(|r| r.raft());
        let base = self.leader().and_then(raft).map(|leader| leader.base().index);
        let last = raft(fault.member).map(|raft| raft.last().index);
        if base > last && last.is_some() {
            self.reconnect_lagging(fault);
        }
    }

    /// Ends the fault, and reconnects the member if it is still cut off.
    pub(crate) fn end_cut_transfer(&mut self, number: usize) {
        let Some(fault) = self.triggers.transfer.filter(|fault| fault.number == number) else {
            return;
        };
        if fault.is_cut {
            self.reconnect_lagging(fault);
        }
        self.triggers.transfer = None;
    }

    fn reconnect_lagging(&mut self, fault: CutTransfer) {
        for other in (0..self.members.len()).filter(|other| *other != fault.member) {
            self.restore_link(fault.member, other);
            self.restore_link(other, fault.member);
        }
        self.triggers.transfer = Some(CutTransfer { is_cut: false, ..fault });
    }

    /// May interrupt a snapshot transfer. Called for each part except the first.
    pub(crate) fn on_snapshot_part(&mut self, sender: usize, receiver: usize) {
        let Some(fault) = self.triggers.transfer.filter(|fault| fault.member == receiver) else {
            return;
        };
        let Action::CutTransfer { times, down, .. } = self.schedule.faults[fault.number].action
        else {
            return;
        };
        if self.healing.is_some() || fault.hits == times || self.random.below(4) > 0 {
            return;
        }
        self.triggers.transfer = Some(CutTransfer { hits: fault.hits + 1, ..fault });
        self.marks.hit(Mark::TransferBroken);
        let down = self.random.between(1, down.max(1));
        let salt = u32::try_from(self.random.below(1 << 32)).expect("32 bits");
        let crash = Crash { steps: 0, down, salt };
        match self.random.below(4) {
            0 => self.reset(sender, receiver),
            1 => self.network.clog(sender, receiver, self.now + down),
            2 => _ = self.members[sender].crash_in.get_or_insert(crash),
            _ => _ = self.members[receiver].crash_in.get_or_insert(crash),
        }
    }

    /// Corrupts the newest snapshot of a stopped member, if it can recover from an older one. No
    /// data is lost, so the member remains healthy.
    pub(crate) fn rot_newest_snapshot(&mut self, member: usize, salt: u32) {
        let here = &self.members[member];
        if here.is_up() || here.health != Health::Healthy {
            return;
        }
        let setup = setup(&self.schedule.settings, 0, here.id, 0);
        let Ok((log, _)) = Log::open(here.disk.fork(), setup.identity, setup.log) else { return };
        let found = snapshots(&here.disk.fork(), setup.identity).unwrap_or_default();
        let is_usable = |file: &quorate_log::SnapshotFile<MemDisk>| {
            log.base().index <= file.point().index && file.verify().is_ok()
        };
        let usable: Vec<_> =
            found.into_iter().filter_map(|found| found.file.ok()).filter(is_usable).collect();
        if let [newest, _, ..] = &usable[..] {
            let mut random = Random::new(u64::from(salt), 12);
            let offset = random.below(newest.file_bytes());
            here.disk.rot(newest.name(), offset, 1 << random.below(8));
            self.members[member].needs_older_snapshot = true;
        }
    }
}
