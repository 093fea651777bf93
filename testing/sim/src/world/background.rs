//! The jobs of the state machine, and log reads for peers. A member handles other events while they
//! run, and may crash before they finish.

use quorate_log::MemDisk;
use quorate_replica::{AppendJob, ApplyJob};

use crate::runner::Mark;
use crate::workload::Workload;
use crate::world::{Event, Machine, Time, World};

/// One job in this many is slow. With `slow_jobs`, up to three times as many are slow.
const SLOW_ODDS: u64 = 300;

impl<W: Workload> World<W> {
    pub(crate) fn begin_apply(
        &mut self,
        member: usize,
        job: ApplyJob<MemDisk, Machine<W::Machine>>,
    ) {
        let mut duration = self.job_duration(job.is_restore());
        // Small jobs must be short after the healing. Otherwise the retries of the clients could
        // arrive faster than any member applies them.
        let apply_bytes = self.schedule.settings.limits.apply_bytes;
        if self.healing.is_some() && apply_bytes < 4 * self.clients.command_bytes_max {
            duration = duration.div_ceil(4);
        }

        let at = self.now + duration;
        let here = &mut self.members[member];
        here.apply = Some(job);
        self.queue.push(at, Event::Applied { member, incarnation: here.incarnation });
        self.count_wake(member);
    }

    pub(crate) fn begin_append_read(&mut self, member: usize, job: AppendJob<MemDisk>) {
        let at = self.now + self.job_duration(false);
        let here = &mut self.members[member];
        here.append_reads.push_back(job);
        self.queue.push(at, Event::AppendRead { member, incarnation: here.incarnation });
    }

    /// Returns the duration of a job. A slow job can outlast an election.
    fn job_duration(&mut self, is_slow: bool) -> Time {
        let settings = &self.schedule.settings;
        let has_faults = self.healing.is_none() && !self.schedule.faults.is_empty();
        let odds = SLOW_ODDS - 2 * settings.slow_jobs;
        if has_faults && self.has_slow_jobs && (is_slow || self.job_random.below(odds) == 0) {
            self.slow_duration()
        } else {
            1 + self.job_random.below(settings.disk / 4 + 1)
        }
    }

    pub(crate) fn slow_duration(&mut self) -> Time {
        let timeout = self.schedule.settings.election_timeout;
        self.job_random.magnitude(timeout / 32 + 1, 4 * timeout)
    }

    pub(crate) fn on_applied(&mut self, member: usize, incarnation: u32) {
        let local = self.local(member);
        let here = &mut self.members[member];
        let Some(job) = here.apply.take_if(|_| here.incarnation == incarnation) else { return };
        let Some(replica) = &mut here.replica else { return };

        match replica.apply_done(local, job.run()) {
            Ok(()) => self.process_effects(member),
            Err(fatal) => self.on_fatal(member, &fatal),
        }
    }

    pub(crate) fn on_append_read(&mut self, member: usize, incarnation: u32) {
        let here = &mut self.members[member];
        let job = here.append_reads.pop_front_if(|_| here.incarnation == incarnation);
        let (Some(job), Some(replica)) = (job, &mut here.replica) else { return };

        match replica.append_read(job.run()) {
            Ok(Some(append)) => self.send(member, append),
            Ok(None) => self.marks.hit(Mark::AppendReadObsolete),
            Err(fatal) => return self.on_fatal(member, &fatal),
        }
        self.process_effects(member);
    }
}
