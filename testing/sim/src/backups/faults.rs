//! The faults of the clusters, of their clocks, and of the target.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use quorate_proto::etcdserverpb::CompactionRequest;
use quorate_state::Request;

use super::Site;
use super::cluster::Cluster;
use super::names::{Kind, MANIFEST, Name};
use super::target::{Aim, BlindSpot, Phase, Symptom};
use crate::world::{SECOND, Time};

const CLUSTERS_MAX: usize = 3;

/// The largest error of a clock, in seconds.
const SKEW_MAX: u64 = 30 * 86_400;

/// The phases at which faults are aimed.
const PHASES: [Phase; 9] = [
    Phase::Upload(Kind::Values),
    Phase::Upload(Kind::Checkpoint),
    Phase::Listing(Kind::Values),
    Phase::Manifest(Kind::Checkpoint),
    Phase::Manifest(Kind::Segment),
    Phase::Upload(Kind::Segment),
    Phase::Deletion(Kind::Checkpoint),
    Phase::Deletion(Kind::Segment),
    Phase::Deletion(Kind::Values),
];

impl Site<'_> {
    /// Injects a fault about every third second.
    pub(super) fn maybe_inject(&mut self) {
        let world = self.world.clone();
        if !world.one_in(12) {
            return;
        }

        let cluster = self.clusters[world.index(self.clusters.len())].clone();
        match world.below(23) {
            0..4 => self.depose(&cluster),
            4..7 => self.set_clock(&mut cluster.borrow_mut()),
            7 => self.compact_log(&mut cluster.borrow_mut(), world.below(8)),
            8 => cluster.borrow_mut().is_idle ^= true,
            9 | 10 => self.impair_target(),
            11..14 => self.heal_target(),
            14 => self.forge_object(),
            15 if self.has_copies => self.copy(&cluster),
            16 => self.change_flag(&mut cluster.borrow_mut()),
            17 | 18 => self.hide_objects(),
            19 if self.is_lossy && world.one_in(2) => self.break_sector(),
            _ if self.is_lossy => self.lose_objects(),
            _ => self.heal_target(),
        }
    }

    /// Aims at a phase of the uploads, or injects faults if a leader has reached that phase.
    pub(super) fn maybe_inject_aimed(&mut self) {
        let world = self.world.clone();
        let aim = world.storage.borrow().aim;
        let Aim::Reached(phase) = aim else {
            if world.one_in(20) {
                world.storage.borrow_mut().aim = Aim::At(PHASES[world.index(PHASES.len())]);
            }
            return;
        };

        world.storage.borrow_mut().aim = Aim::Idle;
        self.note(format_args!("a request stalls in the phase {phase:?}"));

        let cluster = self.clusters[world.index(self.clusters.len())].clone();
        for _ in 0..=world.below(2) {
            match world.below(6) {
                0 | 1 => self.depose(&cluster),
                2 => self.compact_all(&mut cluster.borrow_mut()),
                3 => self.impair_target(),
                _ => self.hide_objects(),
            }
        }
    }

    fn compact_log(&mut self, cluster: &mut Cluster, kept_entries: u64) {
        cluster.compacted = (cluster.log.len() as u64).saturating_sub(kept_entries);
        self.note(format_args!("the log is compacted up to {}", cluster.compacted));
    }

    /// Compacts the whole history, and then the log including that entry.
    fn compact_all(&mut self, cluster: &mut Cluster) {
        let revision = cluster.state.store().status().revision;
        let request = CompactionRequest { revision, physical: false };
        cluster.propose(&self.world, 0, request.into_operation());
        self.compact_log(cluster, 0);
    }

    /// Hides an object, a folder or a kind of objects from the leaders for a while.
    fn hide_objects(&mut self) {
        let world = self.world.clone();
        let Some(path) = self.random_path() else { return };
        let Some(name) = Name::parse(&path) else { return };

        let newest = self.newest_checkpoint();
        let patterns = [&*path, name.folder, &newest, MANIFEST, "-values-", "/000000000", "/"];
        let pattern = patterns[world.index(patterns.len())].to_owned();

        // Only a listing can reveal a copy of the cluster, so none may omit its objects.
        let symptoms = [Symptom::Unreadable, Symptom::Unlisted, Symptom::Missing];
        let symptom = symptoms[if self.has_copies { 0 } else { world.index(symptoms.len()) }];

        let until = world.now.get() + world.magnitude(SECOND, 15 * SECOND);
        let spot = BlindSpot { pattern, symptom, until };
        self.note(format_args!("target: {spot:?}"));
        world.storage.borrow_mut().blind_spot = Some(spot);
    }

    /// Returns a text in the paths of the original cluster's newest checkpoint.
    fn newest_checkpoint(&self) -> String {
        let announced = self.clusters[0].borrow().record().and_then(|record| record.announced);
        format!("-checkpoint-{}-", announced.unwrap_or(0))
    }

    /// Fills the target, either in the middle of an upload, or while it omits a checkpoint.
    pub(super) fn fill_target(&mut self) {
        let world = self.world.clone();
        if world.one_in(2) {
            self.interrupt_checkpoint();
        } else {
            let pattern = self.newest_checkpoint();
            let until = world.now.get() + 3 * SECOND;
            let spot = BlindSpot { pattern, symptom: Symptom::Missing, until };
            world.storage.borrow_mut().blind_spot = Some(spot);
        }

        world.storage.borrow_mut().is_full = true;
        self.note(format_args!("the target stays full"));
    }

    /// Writes until the leader has uploaded the value files of a checkpoint, and then crashes it.
    fn interrupt_checkpoint(&mut self) {
        let world = self.world.clone();
        let cluster = self.clusters[0].clone();
        cluster.borrow_mut().is_idle = false;

        let aim = Aim::At(Phase::Upload(Kind::Checkpoint));
        world.storage.borrow_mut().aim = aim;
        let deadline = world.monotonic() + self.retention;
        while world.storage.borrow().aim == aim && world.monotonic() < deadline {
            (0..3).for_each(|_| self.maybe_write());
            self.tick();
        }

        world.storage.borrow_mut().aim = Aim::Idle;
        self.end_term(&cluster, 0);
    }

    /// Flips a bit in the last log object. An earlier loss is often hidden by a later gap.
    pub(super) fn damage_last_log(&mut self) {
        let world = self.world.clone();
        let objects = &mut world.storage.borrow_mut().objects;
        let last_entry = |path: &str| Some(*Name::parse(path)?.entries()?.end());

        let real = objects.iter_mut().filter(|(_, content)| !content.is_empty());
        let Some((path, content)) = real.max_by_key(|(path, _)| last_entry(path)) else { return };
        let mut damaged = content.to_vec();
        damaged[0] ^= 1;
        *content = damaged.into();
        self.note(format_args!("{path} has a wrong bit"));
    }

    /// Makes an object or a folder unreadable for good. That repairs the previous one.
    fn break_sector(&mut self) {
        let Some(path) = self.random_path() else { return };
        let folder = Name::parse(&path).filter(|_| self.world.one_in(4)).map(|name| name.folder);
        let path = folder.unwrap_or(&path);

        self.note(format_args!("{path} has a bad sector"));
        self.world.storage.borrow_mut().bad_sector = Some(path.to_owned());
    }

    /// Ends the term. The leader either crashes, or continues without a quorum.
    fn depose(&mut self, cluster: &Rc<RefCell<Cluster>>) {
        let world = self.world.clone();
        let is_single = cluster.borrow().hosts.len() == 1;

        let has_crashed = is_single || world.one_in(2);
        let ends_at = world.now.get() + if has_crashed { 0 } else { world.below(20 * SECOND) };
        let Some(term) = self.end_term(cluster, ends_at) else { return };
        self.note(format_args!("term {term} ends; its leader runs until {ends_at} us"));

        let mut cluster = cluster.borrow_mut();
        cluster.elects_at = world.now.get() + world.below(3 * SECOND);
        if has_crashed {
            let host = world.index(cluster.hosts.len());
            cluster.restart(&world, host);
        }
        if is_single && world.one_in(2) {
            self.set_clock(&mut cluster);
        }
    }

    /// Returns the term that has ended, if the cluster had a leader.
    fn end_term(&mut self, cluster: &Rc<RefCell<Cluster>>, ends_at: Time) -> Option<u64> {
        let mut processes = self.processes.iter_mut();
        let process = processes
            .find(|it| Rc::ptr_eq(&it.runner.cluster, cluster) && it.runner.is_leader())?;

        process.runner.freeze();
        process.ends_at = ends_at;
        Some(cluster.borrow_mut().leader.take()?.term)
    }

    /// Removes a member's retention, or shortens it. The first member never shortens it.
    fn change_flag(&mut self, cluster: &mut Cluster) {
        let host = self.world.index(cluster.hosts.len());
        let flag = (0 < host && self.world.one_in(2)).then(|| self.retention / 8);
        cluster.set_retention(&self.world, host, flag);
        self.note(format_args!("the retention of m{} is {flag:?}", host + 1));
    }

    /// Corrects the wrong clock, or else makes one wrong.
    fn set_clock(&mut self, cluster: &mut Cluster) {
        if let Some(host) = cluster.hosts.iter_mut().find(|host| host.skew != 0) {
            host.skew = 0;
            return self.note(format_args!("the clock is corrected"));
        }

        let seconds = self.world.magnitude(1, SKEW_MAX).cast_signed();
        let skew = if self.world.one_in(2) { seconds } else { -seconds };
        let host = self.world.index(cluster.hosts.len());
        cluster.hosts[host].skew = skew;
        cluster.has_wrong_times |= cluster.hosts.len() == 1;
        self.note(format_args!("the clock of m{} is wrong by {skew} s", host + 1));
    }

    /// Starts a copy of the directories. Half of the time, it replaces the original.
    fn copy(&mut self, original: &Rc<RefCell<Cluster>>) {
        let world = self.world.clone();
        if self.clusters.len() == CLUSTERS_MAX {
            return;
        }

        let length = original.borrow().log.len();
        let size = original.borrow().hosts.len();
        let lost = if world.one_in(2) { 0 } else { world.index(length - size) };
        let copy = original.borrow().copy(&world, length - lost);
        world.ledger.borrow_mut().has_copies = true;
        self.clusters.push(Rc::new(copy.into()));
        self.note(format_args!("a copy starts at entry {}, {lost} before the end", length - lost));

        if world.one_in(2) {
            self.end_term(original, 0);
            original.borrow_mut().elects_at = Time::MAX;
            self.note(format_args!("its original stops"));
        }
    }

    fn impair_target(&mut self) {
        let world = self.world.clone();
        let mut storage = world.storage.borrow_mut();
        match world.below(3) {
            0 => storage.delay_max = world.magnitude(SECOND / 10, 2 * SECOND),
            1 => storage.failures = world.magnitude(5, 200),
            _ => storage.is_full = true,
        }

        let delay = storage.delay_max;
        let failures = storage.failures;
        let is_full = storage.is_full;
        self.note(format_args!("target: delay {delay} us, {failures}% fail, full: {is_full}"));
    }

    pub(super) fn heal_target(&mut self) {
        let world = self.world.clone();
        let mut storage = world.storage.borrow_mut();
        storage.delay_max = 0;
        storage.failures = 0;
        storage.is_full = false;
        self.note(format_args!("the target works"));
    }

    /// Adds an empty object whose name resembles that of a real one.
    fn forge_object(&mut self) {
        let Some(real) = self.random_path() else { return };
        let Some((archive, rest)) = real.split_once('/') else { return };

        let digits = Vec::from_iter(rest.match_indices(|it: char| it.is_ascii_digit()));
        let (position, digit) = digits[self.world.index(digits.len())];
        let other = if digit == "1" { "9" } else { "1" };
        let forged = format!("{archive}/{}{other}{}", &rest[..position], &rest[position + 1..]);

        self.note(format_args!("{forged} is forged"));
        self.world.storage.borrow_mut().objects.entry(forged).or_default();
    }

    fn lose_objects(&mut self) {
        let world = self.world.clone();
        let (Some(path), Some(other)) = (self.random_path(), self.random_path()) else { return };
        let objects = &mut world.storage.borrow_mut().objects;
        let mut content = objects[&path].to_vec();

        let what = match world.below(12) {
            0..3 => {
                objects.remove(&path);
                "is lost"
            }
            3..7 if !content.is_empty() => {
                let position = world.index(content.len());
                content[position] ^= 1;
                objects.insert(path.clone(), content.into());
                "has a wrong bit"
            }
            7 => {
                content.resize(world.index(2 * content.len()), 0);
                objects.insert(path.clone(), content.into());
                "has another size"
            }
            8 => {
                objects.insert(path.clone(), Bytes::clone(&objects[&other]));
                "has the content of another object"
            }
            9 => {
                let folder = path.rsplit_once('/').map_or("", |(folder, _)| folder);
                objects.retain(|name, _| !name.starts_with(folder));
                "is lost with its whole folder"
            }
            _ => {
                std::mem::swap(objects, &mut self.swapped);
                if world.one_in(2) {
                    objects.clone_from(&self.swapped);
                }
                "may be gone, because the target is swapped or copied"
            }
        };
        self.note(format_args!("{path} {what}"));
    }

    fn random_path(&self) -> Option<String> {
        let storage = self.world.storage.borrow();
        storage.objects.keys().nth(self.world.index(storage.objects.len())).cloned()
    }
}
