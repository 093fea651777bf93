//! The operator's mistakes, and the recovery at the end.

use quorate_log::MemDisk;
use quorate_raft::{EntryId, Index, Term};
use quorate_replica::{RawStateMachine, bootstrap};

use super::host::Directory;
use super::ledger::Ledger;
use super::{HOSTS, RECOVERY_TIMEOUTS, Site};
use crate::checkers::ensure;
use crate::runner::Mark;
use crate::world::{id, slot_of};

/// The numbers of the two backups. No command has them.
const BACKUPS: [u32; 2] = [u32::MAX, u32::MAX - 1];

impl Site<'_> {
    /// Injects a fault about once in two election timeouts.
    pub(super) fn maybe_inject(&mut self) {
        let timeout = self.settings.election_timeout;
        if self.random.below(2 * timeout) >= self.settings.heartbeat.div_ceil(4) {
            return;
        }

        // The first host is the only one that can be a sole founder.
        let host = self.random.index(HOSTS + 1) % HOSTS;
        match self.random.below(12) {
            0..2 => self.crash(host),
            2..4 => self.wipe(host),
            4 => {
                self.wipe(host);
                self.hosts[host].cut_until = self.now + self.random.below(4 * timeout);
            }
            5 => self.hosts[host].cut_until = self.now + self.random.below(4 * timeout),
            6 => {
                let backup = BACKUPS[self.random.index(2)];
                self.restore(host % self.settings.members, backup);
            }
            7..9 => self.reinstall(),
            _ => self.mount_again(),
        }
    }

    /// Gives all founders empty or restored directories. A restore sometimes misses one founder.
    pub(super) fn reinstall(&mut self) {
        let is_restore = self.random.below(2) == 0;
        for host in 0..self.settings.members {
            match self.random.below(12) {
                0 => self.restore(host, BACKUPS[1]),
                2.. if is_restore => self.restore(host, BACKUPS[0]),
                _ => self.wipe(host),
            }
        }
    }

    /// Mounts one or two of the directories that were unmounted last.
    fn mount_again(&mut self) {
        for _ in 0..self.random.between(1, 2) {
            let count = self.unmounted.len();
            if count == 0 {
                return;
            }

            let directory = self.unmounted.remove(count - 1 - self.random.index(count.min(4)));
            self.mount(slot_of(directory.id.value()), Some(directory), "gets an earlier directory");
        }
    }

    pub(super) fn wipe(&mut self, host: usize) {
        let directory = self.empty_directory(host);
        self.mount(host, Some(directory), "gets an empty directory");
    }

    fn restore(&mut self, host: usize, backup: u32) {
        let empty = self.empty_directory(host);
        let (_, setup) = self.setup(empty.id, None);

        let ledger = Ledger(vec![backup]);
        let last_included = EntryId::new(Term::new(1), Index::new(1));
        let members = setup.founders.restored([ledger.digest()]);
        bootstrap(
            &empty.disk,
            setup.identity,
            setup.log,
            members,
            last_included,
            ledger.snapshot(),
        )
        .expect("the disk works");

        let directory = Directory { is_restored: true, is_only_founder: false, ..empty };
        self.mount(host, Some(directory), &format!("is restored from backup {backup}"));
    }

    pub(super) fn empty_directory(&mut self, host: usize) -> Directory {
        Directory {
            id: id(host).in_directory(self.next_number().into()),
            disk: MemDisk::unrecorded(),
            joined: None,
            ledger: Vec::new(),
            is_restored: false,
            is_only_founder: host == 0 && self.settings.members == 1,
        }
    }

    /// Stops a host and exchanges its directory. The former one is kept.
    pub(super) fn mount(&mut self, host: usize, directory: Option<Directory>, what: &str) {
        self.note(host, format_args!("{what}"));
        self.crash(host);
        self.unmounted.extend(std::mem::replace(&mut self.hosts[host].directory, directory));
    }

    /// Restores all founders under the same settings, and then wipes the first one.
    pub(super) fn recover(&mut self) {
        self.is_healed = true;
        for host in 0..HOSTS {
            self.hosts[host].cut_until = 0;
            self.mount(host, None, "stops");
        }

        if self.random.below(2) == 0 {
            (0..self.settings.members).for_each(|host| self.restore(host, BACKUPS[0]));
        } else {
            (0..self.settings.members).for_each(|host| self.wipe(host));
        }

        self.await_three_voters("a new history");

        self.wipe(0);
        self.await_three_voters("the loss of a founder's disk");
        self.marks.hit(Mark::FounderRejoined);
    }

    /// Runs until all hosts are voters and have applied a new command.
    fn await_three_voters(&mut self, after: &str) {
        let ends_at = self.now + RECOVERY_TIMEOUTS * self.settings.election_timeout;
        let counter = self.counter;
        let is_done = |site: &Self| {
            site.hosts.iter().all(|host| {
                let (Some(process), Some(directory)) = (&host.process, &host.directory) else {
                    return false;
                };
                let membership = &process.replica.members_applied().membership;
                let is_new = |number: &u32| counter < *number && !BACKUPS.contains(number);
                membership.is_voter(directory.id)
                    && (membership.incoming.len(), membership.is_joint()) == (HOSTS, false)
                    && directory.ledger.last().is_some_and(is_new)
            })
        };

        while !is_done(self) {
            ensure!(self.now < ends_at, Liveness, "three voters do not serve after {after}");
            self.tick();
        }
    }
}
