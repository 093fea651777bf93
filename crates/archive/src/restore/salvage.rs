//! The restore of whatever a damaged archive still has.
//!
//! It uses the same branch and the same replay as any restore. In addition, it can load a damaged
//! checkpoint through [`quorate_state::salvage`], and it accepts a replay that ends early.

use std::io::{self, Read};
use std::ops::Range;

use bytes::{Buf, Bytes};
use quorate_codec::Survey;
use quorate_raft::Index;
use quorate_replica::{RawStateMachine, ValueFile, Version};
use quorate_state::salvage::{Loss, Remains, Salvage};
use quorate_store::{Spool, identify_value_file};

use super::branch::{Branch, Doubt, StoredCheckpoint};
use super::replay::{Fault, Goal, Replay, ReplayError};
use super::{Executor, Moment, Point, Reader, Restored, Source, describe_shared_entry, too_early};
use crate::objects::Archive;
use crate::objects::content::Content;
use crate::objects::names::Folder;
use crate::{Error, Target};

/// The state with which a salvage begins.
enum Start {
    /// A checkpoint that lacks nothing, except perhaps for large values.
    Exact(Replay),
    /// The readable part of a checkpoint, to which no entry may be applied.
    Partial(Restored),
}

impl<'a, T: Target, E: Executor> Reader<'a, T, E> {
    /// Works like [`Self::restore`]. If that fails, returns the last state before that point that
    /// the archive still has, and lists the difference in [`Restored::missing`].
    ///
    /// # Errors
    /// Fails if the whole target fails, if `at` selects none of several archives or branches, if it
    /// lies outside of the archive, or if the archive needs a later release.
    pub fn salvage(&self, source: &Source, at: Option<Moment>) -> Result<Restored, Error> {
        let branch = self.choose(source, at)?;
        let url = branch.url.clone();

        let restored = match self.restore_branch(&branch, at) {
            Err(_) if !follows_intact_end(&branch, at) => self.salvage_branch(branch, at),
            restored => restored,
        };
        restored.map_err(|error| Error::new(format!("{url}: {error}")))
    }

    fn salvage_branch(
        &self,
        mut branch: Branch<'a, T>,
        at: Option<Moment>,
    ) -> Result<Restored, Error> {
        // If all manifests are lost, the oldest folder is the last resort, even if it is not whole.
        if let ([], [folder, ..]) = (&branch.checkpoints[..], &branch.incomplete[..]) {
            branch.checkpoints.push(StoredCheckpoint { folder: *folder, manifest: None });
        }

        let (goal, is_certain) = match at {
            None => (Goal::Index(branch.last_index()), branch.unknown_end().is_none()),
            Some(Moment::Revision(revision)) => (Goal::Revision(revision), true),
            Some(Moment::Time(time)) => {
                let bounds = self.bounds_of(&branch, time)?;
                (Goal::Index(bounds.lower().unwrap_or(0)), bounds.lower() == bounds.upper())
            }
        };

        let Restored { url, state, point, mut warnings, missing } = self.approach(&branch, goal)?;
        warnings.extend(branch.doubts.iter().map(Doubt::to_string));
        warnings.extend(branch.empty_end.clone());

        let mut salvage = Salvage { state, index: Index::new(point.index), missing };
        let is_at_goal = match goal {
            Goal::Index(index) => point.index == index,
            Goal::Revision(revision) => {
                let warning = describe_shared_entry(&salvage.state, revision);
                let is_in_last_entry = warning.is_some();
                warnings.extend(warning);
                point.revision == revision || is_in_last_entry
            }
        };
        if !is_at_goal || !is_certain {
            salvage.report_later_entries();
        }

        salvage.remove_lost_values();
        Ok(Restored { url, state: salvage.state, point, warnings, missing: salvage.missing })
    }

    /// Loads the last checkpoint before `goal`. If it is exact, applies the log up to `goal`, or up
    /// to the first entry that is lost or needs a lost value.
    fn approach(&self, branch: &Branch<'a, T>, goal: Goal) -> Result<Restored, Error> {
        let checkpoint = last_checkpoint(branch, goal)?;
        let start = match self.load_after_gap(branch, checkpoint.folder, goal) {
            Some(start) => start,
            None => self.load_or_replace(branch, checkpoint, goal)?,
        };
        let mut replay = match start {
            Start::Exact(replay) => replay,
            Start::Partial(restored) => return Ok(restored),
        };

        let fault = match self.advance(branch, &mut replay, goal) {
            Ok(()) => return self.confirm(branch, replay),
            Err(ReplayError::Fault(fault)) => fault,
            Err(ReplayError::Failed(error)) => return Err(error),
        };
        let mut restored = match fault {
            Fault::Gap(_) | Fault::Unusable { .. } => self.confirm(branch, replay)?,
            Fault::Unsupported { .. } => return Err(Error::new(fault)),
            // The cluster has never had this state, so a second replay ends at the last digest that
            // has matched. Two states may not fit into the memory.
            Fault::Differs(_) => {
                let confirmed = replay.last_good_point(&fault);
                drop(replay);
                self.approach(branch, Goal::Index(confirmed.index))?
            }
        };
        restored.warnings.push(fault.to_string());
        Ok(restored)
    }

    /// Loads a checkpoint that has lost only its manifest, if the log from `last_complete` does not
    /// lead there. An interrupted upload could cost more than that gap, so it is never used.
    fn load_after_gap(
        &self,
        branch: &Branch<'a, T>,
        last_complete: Folder,
        goal: Goal,
    ) -> Option<Start> {
        let later = branch.incomplete.iter().filter(|folder| last_complete.index < folder.index);

        for &folder in later.filter(|folder| goal.follows(**folder)).rev() {
            if let Ok(replay) = self.replay(branch, Goal::Index(folder.index)) {
                return Some(Start::Exact(replay));
            }

            let loaded = self.load_remains(branch, &StoredCheckpoint { folder, manifest: None });
            if let Ok(start @ Start::Exact(_)) = loaded {
                return Some(start);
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
    ) -> Result<Start, Error> {
        // An older checkpoint and its log may replace a damaged one without any loss.
        let intact = self.replay(branch, Goal::Index(checkpoint.folder.index));

        self.expect_downloads(branch.bytes_between(checkpoint, goal));
        match intact {
            Ok(replay) => Ok(Start::Exact(replay)),
            Err(_) => self.load_remains(branch, checkpoint),
        }
    }

    /// Loads the intact parts of a checkpoint.
    fn load_remains(
        &self,
        branch: &Branch<'a, T>,
        checkpoint: &StoredCheckpoint,
    ) -> Result<Start, Error> {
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
        let survey = Survey::of(self.parts(branch, content));
        remains.read(&mut survey.for_salvage(self.parts(branch, content))).map_err(Error::new)?;

        let mut salvage = remains.finish(Index::new(folder.index)).map_err(Error::new)?;
        let version = manifest.as_ref().map_or(Version::FIRST, |manifest| manifest.version);
        salvage.set_version(version).map_err(Error::new)?;
        salvage.raise_revision(folder.revision);

        let digest = salvage.state.digest();
        let differs = manifest.as_ref().is_some_and(|manifest| manifest.state.digest != digest);
        if salvage.is_exact() && differs {
            let text = "unknown data: the checkpoint differs from the leader's state";
            salvage.missing.push(Loss::Recorded(text.to_owned()));
        }

        let point = Point { time: salvage.state.times().current(), ..checkpoint.point() };
        if salvage.is_exact() {
            return Ok(Start::Exact(Replay::new(salvage.state, point)));
        }

        let Salvage { state, missing, .. } = salvage;
        let path = branch.archive.folder_path(*folder);
        let mut warnings = vec![format!("{path} is damaged, so the log after it was not applied")];

        // Only the user can know whether an older, complete state is the better choice.
        if branch.checkpoints.iter().any(|other| other.folder.index < folder.index) {
            let text = "an earlier point may be complete, and may have more data; 'snapshot \
                        status' lists the points, and --at selects one";
            warnings.push(text.to_owned());
        }
        Ok(Start::Partial(Restored { url: branch.url.clone(), state, point, warnings, missing }))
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

    fn parts<'r>(&'r self, branch: &'r Branch<'a, T>, content: Content) -> Parts<'r, 'a, T, E> {
        let waiting = 0..content.size.parts();
        Parts { reader: self, archive: &branch.archive, content, waiting, unread: Bytes::new() }
    }
}

/// Returns whether a moment is too late even without damage. A mistyped revision must not restore
/// the end, which has the very mistake that the user wants to undo.
fn follows_intact_end<T>(branch: &Branch<'_, T>, at: Option<Moment>) -> bool {
    let follows_end = match at {
        None => false,
        Some(Moment::Revision(revision)) => branch.end.revision < revision,
        Some(Moment::Time(time)) => branch.end.time < Some(time),
    };
    follows_end && branch.has_intact_end()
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
