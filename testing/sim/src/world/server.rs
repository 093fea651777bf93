//! The parts of the world that reach into the server's state, through [`Workload::SERVER`].
//!
//! They have no effect with any other workload. Without the feature `server`, `no_server.rs`
//! replaces this file and `coordination.rs`.

use std::io;

use quorate_store::{Store, ValueLimits};

use crate::checkers::ensure;
use crate::runner::Mark;
use crate::schedule::{Random, Schedule, Settings, wide};
use crate::workload::Workload;
use crate::world::World;

pub(crate) use crate::coordination::Coordination;

impl<W: Workload> World<W> {
    /// Returns the tasks that generate all operations, if the settings enable them.
    pub(super) fn new_coordination(settings: &Settings, seed: u64) -> Option<Coordination> {
        let is_coordinated = settings.coordination && settings.clients > 0 && W::SERVER.is_some();
        is_coordinated.then(|| Coordination::new(settings, seed))
    }

    /// Runs the simulations that precede the main one, because they need clusters of their own.
    pub(crate) fn run_small_simulations(&mut self) {
        // They do not use the workload, so they would only slow down the test of another one.
        if W::SERVER.is_none() {
            return;
        }

        let Schedule { settings, seed, .. } = &self.schedule;
        if settings.histories {
            crate::histories::run(settings, *seed, &mut self.marks, &mut self.trace);
        }
        if settings.backups {
            crate::backups::run(*seed, &mut self.marks, &mut self.trace);
        }
        if settings.space {
            crate::space::run(*seed, &mut self.marks, &mut self.trace);
        }
    }

    /// Returns the server's state for a starting member. `seed` selects the limits of its store.
    pub(super) fn server_machine(&mut self, member: usize, seed: u64) -> Option<W::Machine> {
        let access = W::SERVER?;
        let limits = self.schedule.settings.value_limits(&mut Random::new(seed, 74));
        let store = Store::with_value_limits(limits);

        let Some(coordination) = &mut self.coordination else {
            return Some((access.machine)(store));
        };
        let machine = (access.machine)(store.with_watch_limits(coordination.watch_limits()));
        coordination.on_start(member, (access.state)(&machine));
        Some(machine)
    }

    /// Returns whether a member knows of a damaged value file.
    pub(crate) fn has_found_damage(&self, member: usize) -> bool {
        let here = &self.members[member];
        let (Some(access), Some(machine)) = (W::SERVER, here.machine()) else { return false };
        let store = (access.state)(machine.inner()).store().reader();
        here.was_damaged && 0 < store.files_status().damaged_files
    }

    /// Returns whether a member has every readable value. A search for them reveals any damage to
    /// the member, which then repairs it.
    pub(crate) fn has_all_values(&self, member: usize) -> bool {
        let here = &self.members[member];
        let (Some(access), Some(machine)) = (W::SERVER, here.machine()) else { return true };
        if !here.was_damaged {
            return true;
        }

        let store = (access.state)(machine.inner()).store().reader();
        store.view().find_lost_values().is_empty() && store.files_status().damaged_files == 0
    }

    /// Checks that a member whose disk was never damaged can read all its values.
    pub(super) fn check_values(&mut self, member: usize) {
        let here = &self.members[member];
        let (Some(access), Some(machine)) = (W::SERVER, here.machine()) else { return };
        let store = (access.state)(machine.inner()).store().reader();
        if 0 < store.activity().file_reads.value() {
            self.marks.hit(Mark::ValuesRead);
        }

        // A search at each checkpoint would double the time of a run.
        if here.was_damaged || !store.has_files() || self.job_random.below(8) > 0 {
            return;
        }
        let lost = store.view().find_lost_values();
        ensure!(lost.is_empty(), Durability, "member {} has lost the values {lost:?}", member + 1);
    }

    /// Checks that a state machine can read all its values after it has loaded a checkpoint.
    pub(crate) fn check_restored_values(machine: &W::Machine) -> io::Result<()> {
        let Some(access) = W::SERVER else { return Ok(()) };
        let store = (access.state)(machine).store().reader();
        let lost = store.view().find_lost_values();
        if lost.is_empty() {
            return Ok(());
        }
        Err(io::Error::other(format!("it lacks the values {lost:?}")))
    }
}

impl Settings {
    /// Returns the limits of one store's large values. Only the threshold is equal for all stores.
    pub(crate) fn value_limits(&self, random: &mut Random) -> ValueLimits {
        let Some(inline_bytes_max) = self.inline_bytes else { return ValueLimits::STANDARD };
        let value_bytes = wide(self.value_bytes);

        // A flush sometimes makes a checkpoint urgent, but not after every few entries.
        let flush_bytes_min = (self.snapshot_bytes / 4).max(16 * value_bytes);
        let has_cache = random.below(3) > 0;

        ValueLimits {
            inline_bytes_max,
            block_bytes: usize::try_from(random.magnitude(1, 8 * value_bytes))
                .expect("it is small"),
            file_bytes: random.magnitude(16 * value_bytes, 256 * value_bytes),
            unflushed_bytes_max: random.magnitude(flush_bytes_min, 16 * flush_bytes_min),
            cache_bytes: if has_cache { random.magnitude(1, 64) * (value_bytes + 200) } else { 0 },
        }
    }
}
