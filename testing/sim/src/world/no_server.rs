//! Replaces `server.rs` and `coordination.rs` in a build without the feature `server`.
//!
//! Each method behaves as its original does with a user's workload. A seed therefore produces the
//! same run with and without the feature.

use std::io;

use quorate_raft::ReadTicket;

use crate::runner::Marks;
use crate::schedule::Settings;
use crate::workload::Workload;
use crate::world::World;

/// The tasks of the server's clients, which cannot exist in this build.
pub(crate) enum Coordination {}

impl Coordination {
    pub(crate) fn on_installed(&mut self, _member: usize) {
        match *self {}
    }

    pub(crate) fn on_reads_confirmed(&mut self, _member: usize, _ticket: ReadTicket) {
        match *self {}
    }

    pub(crate) fn marks(&self) -> &Marks {
        match *self {}
    }

    pub(crate) fn unfinished(&self) -> Option<String> {
        match *self {}
    }
}

impl<W: Workload> World<W> {
    pub(super) fn new_coordination(_settings: &Settings, _seed: u64) -> Option<Coordination> {
        None
    }

    pub(crate) fn on_tick(&mut self) {}

    pub(crate) fn update_coordination(&mut self) {}

    pub(crate) fn run_small_simulations(&mut self) {}

    pub(super) fn server_machine(&mut self, _member: usize, _seed: u64) -> Option<W::Machine> {
        None
    }

    pub(crate) fn has_found_damage(&self, _member: usize) -> bool {
        false
    }

    pub(crate) fn has_all_values(&self, _member: usize) -> bool {
        true
    }

    pub(super) fn check_values(&mut self, _member: usize) {}

    pub(crate) fn check_restored_values(_machine: &W::Machine) -> io::Result<()> {
        Ok(())
    }
}
