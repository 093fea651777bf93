//! The processes of the hosts.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_log::{Choices, MemDisk, SyncJob};
use quorate_raft::{MembershipChange, NodeId};
use quorate_replica::{Fatal, Members, OpenError, Replica, Setup};

use super::ledger::Ledger;
use super::{HOSTS, Site};
use crate::checkers::{Checker, ensure, has_number, violated};
use crate::runner::Mark;
use crate::world::{Time, id, setup};

#[derive(Default)]
pub(super) struct Host {
    pub(super) directory: Option<Directory>,
    pub(super) process: Option<Process>,
    pub(super) down_until: Time,
    pub(super) cut_until: Time,
}

/// A data directory, and the facts about it that the checks need.
pub(super) struct Directory {
    pub(super) id: NodeId,
    pub(super) disk: MemDisk,
    /// The members at the time of joining, for a directory that was added to a cluster.
    pub(super) joined: Option<Members>,
    /// The longest ledger that the directory has had.
    pub(super) ledger: Vec<u32>,
    /// True from a restore until the directory has a committed entry.
    pub(super) is_restored: bool,
    /// True if the directory began empty as the only founder's, and has never known another.
    pub(super) is_only_founder: bool,
}

pub(super) struct Process {
    pub(super) replica: Replica<MemDisk, Ledger>,
    pub(super) incarnation: u32,
    job: Option<SyncJob<MemDisk>>,
    /// The incarnation of each peer that this process has connected to.
    pub(super) connected: [u32; HOSTS],
    /// The time of the first call from another founded history.
    pub(super) called_at: Option<Time>,
}

impl Site<'_> {
    /// Returns the settings of a directory's next process. Only the first hosts are founders.
    pub(super) fn setup(&mut self, id: NodeId, joined: Option<Members>) -> (u32, Setup) {
        let incarnation = self.next_number();
        let mut setup = setup(&self.settings, self.random.next(), id, incarnation);
        if joined.is_some() || !has_number(&setup.founders.membership, id) {
            setup.founders = Members::default();
            setup.bootstrap = joined.unwrap_or_default();
        }

        (incarnation, setup)
    }

    pub(super) fn maybe_start(&mut self, host: usize) {
        let Host { directory: Some(directory), process: None, down_until, .. } = &self.hosts[host]
        else {
            return;
        };
        if self.now < *down_until {
            return;
        }

        let disk = directory.disk.clone();
        let (incarnation, setup) = self.setup(directory.id, directory.joined.clone());
        match Replica::open(setup, disk, Ledger::default(), self.instant()) {
            Ok((replica, _)) => {
                let connected = [0; HOSTS];
                self.hosts[host].process =
                    Some(Process { replica, incarnation, job: None, connected, called_at: None });
            }
            // The error advises the operator to move the directory away.
            Err(OpenError::Superseded { .. }) => self.wipe(host),
            Err(error) => {
                violated(Checker::History, format!("m{} cannot start: {error}", host + 1))
            }
        }
    }

    /// Cuts a host's power. The host restarts within about an election timeout.
    pub(super) fn crash(&mut self, host: usize) {
        let here = &mut self.hosts[host];
        here.process = None;
        here.down_until = self.now + self.random.below(self.settings.election_timeout);
        if let Some(Directory { disk, .. }) = &mut here.directory {
            *disk = disk.crash(&mut Choices::seeded(self.random.next()));
        }
    }

    /// Runs a host's timers and jobs, sends its messages, and checks its ledger.
    pub(super) fn poll(&mut self, host: usize) {
        let now = self.instant();
        let is_synced = self.is_healed || self.random.below(4) > 0;
        let Host { process: Some(process), directory: Some(directory), .. } = &mut self.hosts[host]
        else {
            return;
        };

        let replica = &mut process.replica;
        if let Some(job) = process.job.take_if(|_| is_synced) {
            replica.synced(now, job.run().expect("the disk works"));
        }
        if replica.deadline() <= now {
            replica.timeout(now);
        }

        let effects = match replica.poll_blocking(now) {
            Ok(effects) => effects,
            Err(fatal) => return self.on_fatal(host, &fatal),
        };

        process.job = process.job.take().or(effects.job);
        self.messages.extend(effects.messages);
        for job in effects.checkpoint_jobs {
            replica.checkpoint_done(now, job.run());
        }

        for peer in replica.peers().collect::<Vec<_>>() {
            while let Some(message) = replica.pull_blocking(now, peer).expect("the disk works") {
                self.messages.push(message);
            }
        }

        // A crash undoes a change of the membership that is not durable yet.
        let raft = replica.raft();
        if raft.membership_index() <= raft.durable_index() {
            directory.is_only_founder &= raft.membership().members().all(|id| id == directory.id);
        }

        if directory.is_restored && !replica.raft().is_blank() {
            directory.is_restored = false;
            self.marks.hit(Mark::RestoredFounded);
            ensure!(
                replica.raft().membership().is_voter(directory.id),
                History,
                "the restored directory of member {} joined an existing history",
                host + 1
            );
        }

        if let Some(ledger) = replica.machine() {
            self.ledgers.check(host, &mut directory.ledger, ledger);
        }
    }

    fn on_fatal(&mut self, host: usize, fatal: &Fatal) {
        let may_stop = self.hosts[host].directory.as_ref().is_some_and(|it| it.is_only_founder);
        ensure!(
            may_stop && matches!(fatal, Fatal::Superseded { .. }),
            History,
            "member {} stopped: {fatal}",
            host + 1
        );

        self.marks.hit(Mark::FounderSuperseded);
        self.note(host, format_args!("stops: {fatal}"));
        self.crash(host);
    }

    /// Sometimes proposes a command at a leader.
    pub(super) fn maybe_propose(&mut self, host: usize) {
        let now = self.instant();
        let command = self.next_number();
        if let Some(Process { replica, .. }) = &mut self.hosts[host].process
            && replica.raft().can_propose().is_ok()
            && self.random.below(10) == 0
        {
            replica.enqueue(now, [Bytes::copy_from_slice(&command.to_le_bytes())]).ok();
        }
    }

    /// Lets a leader promote a learner, or add a missing host with a new directory.
    pub(super) fn maybe_grow(&mut self, host: usize) {
        let now = self.instant();
        let new = self.random.index(HOSTS);
        let here = &mut self.hosts[host];
        let Some(Process { replica, called_at, .. }) = &mut here.process else { return };

        // A founder that adds a member need not stop any more, so that would end its check.
        let is_only_founder = here.directory.as_ref().is_some_and(|it| it.is_only_founder);
        if is_only_founder && (called_at.is_some() || self.now < here.cut_until) {
            return;
        }
        // A founder that waits has time to meet its former cluster.
        if !replica.raft().is_leader() || !self.is_healed && self.random.below(8) > 0 {
            return;
        }

        let members = replica.members_applied().clone();
        let mut voters = members.membership.incoming.clone();
        let mut learners = members.membership.learners.clone();
        let is_new = |learner: &NodeId| !voters.iter().any(|id| id.value() == learner.value());
        let learner = learners.iter().copied().find(|id| id.directory() != 0 && is_new(id));
        match learner {
            _ if members != *replica.members() => return,
            Some(learner) => _ = learners.remove(&learner) && voters.insert(learner),
            None if has_number(&members.membership, id(new)) => return,
            None => _ = learners.insert(id(new)),
        }

        let change = MembershipChange { voters, learners, expected: None };
        if replica.change_membership(now, &change, BTreeMap::new()).is_ok() && learner.is_none() {
            let directory = Directory { joined: Some(members), ..self.empty_directory(new) };
            self.mount(new, Some(directory), "joins");
        }
    }
}
