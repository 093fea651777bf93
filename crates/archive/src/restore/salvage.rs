//! The restore of whatever a damaged archive still has, through [`quorate_state::salvage`].

use std::io::{self, Read};
use std::ops::Range;

use bytes::{Buf, Bytes};
use quorate_log::Block;
use quorate_raft::Index;
use quorate_replica::{RawStateMachine, ValueFile, Version};
use quorate_state::salvage::{Loss, Remains, Salvage, Salvaged};
use quorate_store::{Spool, identify_value_file};

use super::branch::{Branch, StoredCheckpoint};
use super::download::Logs;
use super::replay::Goal;
use super::{Executor, Moment, Point, Reader, Restored, Source, too_early};
use crate::objects::Archive;
use crate::objects::content::{Content, Log};
use crate::objects::names::Folder;
use crate::{Error, Target};

impl<'a, T: Target, E: Executor> Reader<'a, T, E> {
    /// Works like [`Self::restore`]. If that fails, skips the damaged objects, and lists the
    /// consequences in [`Restored::missing`].
    ///
    /// # Errors
    /// Fails if the whole target fails, if `source` has several archives or branches, or if the
    /// moment lies outside of the archive.
    pub fn salvage(&self, source: &Source, at: Option<Moment>) -> Result<Restored, Error> {
        let refusal = match self.restore(source, at) {
            Ok(restored) => return Ok(restored),
            Err(error) => error,
        };

        let reader = Reader::new(self.target, self.executor, self.key, self.new_state);
        let reader = Reader { is_tolerant: true, ..reader.with_progress(self.on_progress) };

        let branch = reader.only_branch(source)?;
        if at.is_some_and(|at| follows_intact_end(&branch, at)) {
            return Err(refusal);
        }

        let salvaged = reader.salvage_branch(&branch, at);
        salvaged.map_err(|error| Error::new(format!("{}: {error}", branch.url)))
    }

    fn salvage_branch(
        &self,
        branch: &Branch<'a, T>,
        at: Option<Moment>,
    ) -> Result<Restored, Error> {
        let (goal, is_certain) = match at {
            None => (Goal::Index(branch.last_index()), !branch.may_lack_end),
            Some(Moment::Revision(revision)) => (Goal::Revision(revision), true),
            Some(Moment::Time(time)) => {
                let bounds = self.bounds_of(branch, time)?;
                (Goal::Index(bounds.lower().unwrap_or(0)), bounds.lower() == bounds.upper())
            }
        };

        let checkpoint = last_checkpoint(branch, goal)?;
        let mut salvage = match self.load_after_gap(branch, checkpoint.folder, goal) {
            Some(salvage) => salvage,
            None => self.load_or_replace(branch, checkpoint, goal)?,
        };

        let is_at_checkpoint =
            matches!(goal, Goal::Revision(at) if at == checkpoint.folder.revision);
        if !is_at_checkpoint {
            self.apply_remains(branch, &mut salvage, goal)?;
        }
        if !is_certain {
            salvage.skip_rest();
        }

        let index = salvage.index().value();
        let Salvaged { state, missing } = salvage.finish();
        let revision = state.store().status().revision;
        let point = Point { index, revision, time: state.times().current() };
        Ok(Restored { state, point, warnings: Vec::new(), missing })
    }

    /// Loads a checkpoint that has lost only its manifest, if the log from `last_complete` does not
    /// lead there. An interrupted upload could cost more than that gap, so it is never used.
    fn load_after_gap(
        &self,
        branch: &Branch<'a, T>,
        last_complete: Folder,
        goal: Goal,
    ) -> Option<Salvage> {
        let later = branch.incomplete.iter().filter(|folder| last_complete.index < folder.index);

        for &folder in later.filter(|folder| goal.follows(**folder)).rev() {
            if self.replay(branch, Goal::Index(folder.index)).is_ok() {
                return None;
            }

            let loaded = self.load_remains(branch, &StoredCheckpoint { folder, manifest: None });
            if let Some(salvage) = loaded.ok().filter(Salvage::is_complete) {
                return Some(salvage);
            }
        }
        None
    }

    /// Returns as much of a checkpoint's state as the archive has.
    fn load_or_replace(
        &self,
        branch: &Branch<'a, T>,
        checkpoint: &StoredCheckpoint,
        goal: Goal,
    ) -> Result<Salvage, Error> {
        // An older checkpoint and its log may replace a damaged one without any loss.
        let index = checkpoint.folder.index;
        let intact = self.replay(branch, Goal::Index(index));

        self.expect_downloads(branch.bytes_between(checkpoint, goal));
        match intact {
            Ok(replay) => Ok(Salvage::new(replay.into_state(), Index::new(index))),
            Err(_) => self.load_remains(branch, checkpoint),
        }
    }

    /// Loads the intact parts of a checkpoint.
    fn load_remains(
        &self,
        branch: &Branch<'a, T>,
        checkpoint: &StoredCheckpoint,
    ) -> Result<Salvage, Error> {
        let StoredCheckpoint { folder, manifest } = checkpoint;
        let empty = (self.new_state)();
        let spool = empty.store().spool();

        let mut remains = Remains::new(empty);
        for file in self.value_files(branch, checkpoint, &*spool)? {
            remains.add_value_file(file);
        }

        let content = match manifest {
            Some(manifest) => Content { folder: *folder, size: manifest.size },
            None => self.executor.block_on(branch.archive.measure(*folder))?,
        };
        remains.read(&mut self.parts(branch, content)).map_err(Error::new)?;

        let mut salvage = remains.finish(Index::new(folder.index)).map_err(Error::new)?;
        let version = manifest.as_ref().map_or(Version::FIRST, |manifest| manifest.version);
        salvage.set_version(version).map_err(Error::new)?;
        salvage.raise_revision(folder.revision);
        Ok(salvage)
    }

    /// Copies the value files of a checkpoint to a spool.
    fn value_files(
        &self,
        branch: &Branch<'a, T>,
        checkpoint: &StoredCheckpoint,
        spool: &dyn Spool,
    ) -> Result<Vec<ValueFile>, Error> {
        let Some(manifest) = &checkpoint.manifest else {
            return self.unlisted_value_files(branch, checkpoint.folder, spool);
        };

        let mut files: Vec<ValueFile> = Vec::new();
        for stored in &manifest.values {
            let after = files.last().map_or(0, |file| file.through);
            let through = stored.through.cast_unsigned();
            let mut parts = self.parts(branch, stored.content);
            files.push(spool.copy(after, through, &mut parts).map_err(Error::new)?);
        }
        Ok(files)
    }

    /// Copies all value files that a checkpoint without a manifest may have listed.
    fn unlisted_value_files(
        &self,
        branch: &Branch<'a, T>,
        checkpoint: Folder,
        spool: &dyn Spool,
    ) -> Result<Vec<ValueFile>, Error> {
        let mut folders = self.executor.block_on(branch.archive.list())?.values;
        folders.retain(|folder| folder.index <= checkpoint.index);

        let mut files = Vec::new();
        for folder in folders.into_iter().rev() {
            let content = self.executor.block_on(branch.archive.measure(folder))?;
            let copy =
                spool.copy(0, folder.revision.cast_unsigned(), &mut self.parts(branch, content));
            files.extend(identify_value_file(copy.map_err(Error::new)?.body));
        }
        Ok(files)
    }

    /// Applies the intact log objects up to `goal`.
    fn apply_remains(
        &self,
        branch: &Branch<'a, T>,
        salvage: &mut Salvage,
        goal: Goal,
    ) -> Result<(), Error> {
        let objects = branch.logs_between(salvage.index().value(), u64::MAX);
        let mut logs = Logs::new(self, &branch.archive, objects);

        while let Some(downloaded) = logs.next()? {
            let Some(log) = downloaded.log else { continue };
            if !apply_log(salvage, &log, goal).map_err(Error::new)? {
                break;
            }
        }

        match goal {
            Goal::Index(last) => salvage.skip_through(Index::new(last)),
            Goal::Revision(revision) if salvage.exact_revision() == Some(revision) => {}
            Goal::Revision(_) => salvage.skip_rest(),
        }
        Ok(())
    }

    fn parts<'r>(&'r self, branch: &'r Branch<'a, T>, content: Content) -> Parts<'r, 'a, T, E> {
        let waiting = 0..content.size.parts();
        Parts { reader: self, archive: &branch.archive, content, waiting, unread: Bytes::new() }
    }
}

/// Returns whether a moment is too late even without damage. A mistyped revision must not restore
/// the end, which has the very mistake that the user wants to undo.
fn follows_intact_end<T>(branch: &Branch<'_, T>, at: Moment) -> bool {
    let follows_end = match at {
        Moment::Revision(revision) => branch.end.revision < revision,
        Moment::Time(time) => branch.end.time < Some(time),
    };
    follows_end && branch.last_index() <= branch.end.index && !branch.may_lack_end
}

/// Returns the newest checkpoint that does not follow `goal`.
fn last_checkpoint<'b, T>(
    branch: &'b Branch<'_, T>,
    goal: Goal,
) -> Result<&'b StoredCheckpoint, Error> {
    let Some(first) = branch.checkpoints.first() else {
        return Err(Error::new("no point can be restored"));
    };

    match branch.checkpoints.iter().rfind(|stored| goal.follows(stored.folder)) {
        Some(checkpoint) => Ok(checkpoint),
        None if matches!(goal, Goal::Revision(at) if at == first.folder.revision) => Ok(first),
        None => Err(Error::new(too_early(first.point()))),
    }
}

/// Applies the entries of one object. Returns false at the first one that may follow `goal`.
fn apply_log(salvage: &mut Salvage, log: &Log, goal: Goal) -> io::Result<bool> {
    for entry in log.blocks.iter().flat_map(Block::entries) {
        let index = entry.id.index;
        if index <= salvage.index() {
            continue;
        }

        // After a loss, only the leader's summary shows that an entry precedes a revision. Going
        // too far could repeat the very mistake that the user wants to undo.
        let revision = salvage.exact_revision().filter(|_| index == salvage.index().next());
        let is_wanted = match (goal, revision) {
            (Goal::Index(last), _) => index.value() <= last,
            (Goal::Revision(last), Some(revision)) => revision < last,
            (Goal::Revision(last), None) => log.state.revision <= last,
        };
        if !is_wanted {
            return Ok(false);
        }

        salvage.apply(entry)?;
        if index.value() == log.state.index {
            compare_with_leader(salvage, log);
        }
    }
    Ok(true)
}

fn compare_with_leader(salvage: &mut Salvage, log: &Log) {
    if salvage.is_complete() && salvage.state().digest() != log.state.digest {
        let revision = log.state.revision;
        let text =
            format!("unknown data: the replay differs from the leader at revision {revision}");
        salvage.add_loss(Loss::Recorded(text));
    }

    if salvage.exact_revision().is_none() {
        salvage.raise_revision(log.state.revision);
    }
}

/// The content of a folder, with zeros for each lost part.
struct Parts<'r, 'a, T, E> {
    reader: &'r Reader<'a, T, E>,
    archive: &'r Archive<'a, T>,
    content: Content,
    waiting: Range<u64>,
    unread: Bytes,
}

impl<T: Target, E: Executor> Read for Parts<'_, '_, T, E> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty()
            && let Some(number) = self.waiting.next()
        {
            let bytes = self.content.size.bytes_of(number);
            let length = usize::try_from(bytes).map_err(io::Error::other)?;

            let part = self.reader.executor.block_on(self.archive.get_part(self.content, number));
            self.unread = part.map_err(io::Error::other)?.unwrap_or_else(|| vec![0; length].into());
            self.reader.on_download(bytes);
        }
        (&mut self.unread).reader().read(buffer)
    }
}
