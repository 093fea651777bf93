//! Applying the log of a branch to one of its checkpoints.

use std::io::{self, Read};

use quorate_codec::{Survey, escape_frames, is_decode_error};
use quorate_log::{Block, Entry, EntryKind, is_full};
use quorate_replica::{Command, Members, RawStateMachine, ReplyMode, ValueFile, Version};
use quorate_state::ServerState;
use quorate_store::Spool;

use super::branch::{Branch, StoredCheckpoint};
use super::download::{Downloaded, Logs, Parts};
use super::{Executor, Point, Reader};
use crate::objects::content::{Checkpoint, Content, Summary};
use crate::objects::names::{Folder, LogObject};
use crate::{Error, Target};

/// The point at which a replay ends.
#[derive(Clone, Copy, Debug)]
pub(super) enum Goal {
    /// This entry.
    Index(u64),
    /// The entry that creates this revision, or else the end of the log.
    Revision(i64),
}

impl Goal {
    /// Returns true if a replay can begin at this checkpoint.
    pub(super) fn follows(self, checkpoint: Folder) -> bool {
        match self {
            Self::Index(index) => checkpoint.index <= index,
            Self::Revision(revision) => checkpoint.revision < revision,
        }
    }
}

/// A reason why a replay cannot continue.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReplayError {
    /// The target or this host has failed. That proves no damage, and ends the command.
    #[error(transparent)]
    Failed(#[from] Error),
    /// The archive has a fault, which another checkpoint may bypass.
    #[error(transparent)]
    Fault(#[from] Fault),
}

/// A defect of an archive.
#[derive(Debug, thiserror::Error)]
pub(super) enum Fault {
    #[error("the log has a gap after entry {0}")]
    Gap(u64),
    #[error("the replay differs from the digest in {0}")]
    Differs(String),
    #[error("{path} is unusable: {cause}")]
    Unusable { path: String, cause: String },
    /// An intact entry that only a later release can apply.
    #[error("{path} is unusable: {cause}")]
    Unsupported { path: String, cause: String },
}

impl Fault {
    fn damaged(path: String) -> Self {
        Self::Unusable { path, cause: "it is missing, unreadable, damaged or forged".to_owned() }
    }
}

/// A state, and its position in the log.
pub(super) struct Replay {
    state: ServerState,
    index: u64,
    time: Option<u64>,
    /// The last point at which a digest matched.
    confirmed: Point,
    /// The next digest, if commands were applied after that point.
    expected: Option<Digest>,
    /// The number of digests that have matched.
    pub(super) digests: u64,
    pub(super) warnings: Vec<String>,
}

/// The digest of the leader's state after the command at an index, and the object that has it.
struct Digest {
    index: u64,
    value: u64,
    path: String,
}

/// The encoding of a state, and the files with its large values.
pub(super) struct Saved {
    version: Version,
    values: Vec<ValueFile>,
    bytes: Vec<u8>,
}

impl Saved {
    pub(super) fn load(self, empty: ServerState) -> Result<ServerState, Error> {
        load_state(empty, self.version, self.values, &mut &self.bytes[..]).map_err(Error::new)
    }
}

impl<'a, T: Target, E: Executor> Reader<'a, T, E> {
    /// Loads a checkpoint, and compares it with the digest in its manifest.
    pub(super) fn load(
        &self,
        branch: &Branch<'a, T>,
        checkpoint: &StoredCheckpoint,
    ) -> Result<Replay, ReplayError> {
        let path = branch.archive.folder_path(checkpoint.folder);
        let Some(manifest) = &checkpoint.manifest else { return Err(Fault::damaged(path).into()) };

        // The state refers to its large values, so their files are needed first.
        let empty = (self.new_state)();
        let values = self.load_values(branch, manifest, &*empty.store().spool())?;

        let content = Content { folder: checkpoint.folder, size: manifest.size };
        let mut parts = Parts::new(self, &branch.archive, content);
        let loaded = load_whole(empty, manifest.version, values.clone(), &mut parts);

        // The parts may be intact, but unescaped. Each pass over them records its own failure.
        let is_intact = parts.failure.is_none() && !parts.is_damaged;
        let loaded = match loaded {
            Err(error) if is_intact && is_decode_error(&error) => {
                parts = Parts::new(self, &branch.archive, content);
                Survey::of(&mut parts).retry(error, || {
                    parts = Parts::new(self, &branch.archive, content);
                    let from = &mut escape_frames(&mut parts);
                    load_whole((self.new_state)(), manifest.version, values, from)
                })
            }
            result => result,
        };

        // An outage of the target also fails the decoder, but must not be reported as damage.
        if let Some(error) = parts.failure {
            return Err(error.into());
        }

        // Neither must a lack of space on this host.
        let state = match loaded {
            Ok(state) => state,
            Err(error) if is_full(&error) => return Err(Error::new(error).into()),
            Err(error) => return Err(Fault::Unusable { path, cause: error.to_string() }.into()),
        };
        if state.digest() != manifest.state.digest {
            return Err(Fault::Differs(path).into());
        }
        Ok(Replay::new(state, checkpoint.point()))
    }

    /// Copies the value files of a checkpoint to a spool.
    fn load_values(
        &self,
        branch: &Branch<'a, T>,
        checkpoint: &Checkpoint,
        spool: &dyn Spool,
    ) -> Result<Vec<ValueFile>, ReplayError> {
        let mut files: Vec<ValueFile> = Vec::new();

        for stored in &checkpoint.values {
            // The manifest has only the end of each range, because the files leave no gaps.
            let after = files.last().map_or(0, |file| file.through);

            let mut parts = Parts::new(self, &branch.archive, stored.content);
            match spool.copy(after, stored.through.cast_unsigned(), &mut parts) {
                Ok(file) => files.push(file),
                Err(error) if parts.is_damaged => {
                    let path = branch.archive.folder_path(stored.content.folder);
                    return Err(Fault::Unusable { path, cause: error.to_string() }.into());
                }
                // The target or the spool has failed, so another checkpoint would not help.
                Err(error) => {
                    let cause = parts.failure.unwrap_or_else(|| Error::new(error));
                    return Err(cause.into());
                }
            }
        }

        Ok(files)
    }

    /// Applies the log until the replay has reached `goal`.
    pub(super) fn advance(
        &self,
        branch: &Branch<'a, T>,
        replay: &mut Replay,
        goal: Goal,
    ) -> Result<(), ReplayError> {
        let end = match goal {
            Goal::Index(index) => index,
            Goal::Revision(_) => branch.last_index(),
        };

        let damaged = self.apply_logs(branch, replay, goal, end)?;
        let is_done = replay.has_reached(goal) || end <= replay.index;

        // Objects may overlap, so a damaged one is a fault only if no other has its entries.
        for object in damaged {
            let fault = Fault::damaged(branch.archive.log_path(object));
            if !is_done && replay.index < object.last {
                return Err(fault.into());
            }
            replay.warnings.push(format!("{fault}, but another object has its entries"));
        }

        if !is_done {
            return Err(Fault::Gap(replay.index).into());
        }
        Ok(())
    }

    /// Applies the intact objects up to `goal`, the index `end` or a gap. Returns the damaged ones.
    fn apply_logs(
        &self,
        branch: &Branch<'a, T>,
        replay: &mut Replay,
        goal: Goal,
        end: u64,
    ) -> Result<Vec<LogObject>, ReplayError> {
        let mut logs = Logs::new(self, &branch.archive, branch.logs_between(replay.index, end));
        let mut damaged = Vec::new();

        while !replay.has_reached(goal) {
            let Some(Downloaded { object, log }) = logs.next()? else { break };

            // The objects are ordered by their first entries, so no later one can fill this gap.
            if replay.index + 1 < object.first {
                break;
            }

            let Some(log) = log else {
                damaged.push(object);
                continue;
            };
            let state = Some(&log.state).filter(|state| branch.has_state(object, state));
            replay.apply(&log.blocks, state, &branch.archive.log_path(object), goal)?;

            // A replay takes no checkpoints, so its large values would otherwise fill the memory.
            replay.state.spill().map_err(Error::new)?;
        }
        Ok(damaged)
    }
}

impl Replay {
    /// Begins at a checkpoint that lacks nothing, except perhaps for large values.
    pub(super) fn new(mut state: ServerState, point: Point) -> Self {
        // The replay ends exactly where a single member with these lost values would stop.
        state.continue_without_peers();

        Self {
            state,
            index: point.index,
            time: point.time,
            confirmed: point,
            expected: None,
            digests: 1,
            warnings: Vec::new(),
        }
    }

    pub(super) fn point(&self) -> Point {
        Point { index: self.index, revision: self.state.store().status().revision, time: self.time }
    }

    /// Returns the last point that a fault does not put in doubt.
    pub(super) fn last_good_point(&self, fault: &Fault) -> Point {
        match fault {
            Fault::Differs(_) => self.confirmed,
            Fault::Gap(_) | Fault::Unusable { .. } | Fault::Unsupported { .. } => self.point(),
        }
    }

    pub(super) fn digest(&self) -> u64 {
        self.state.digest()
    }

    /// Returns true if a digest has confirmed the current state.
    pub(super) fn is_confirmed(&self) -> bool {
        self.confirmed.index == self.index
    }

    /// Returns the index of the next digest, if it is known and the current state awaits it.
    pub(super) fn unconfirmed_until(&self) -> Option<u64> {
        self.expected.as_ref().map(|digest| digest.index)
    }

    pub(super) fn save(&self) -> Result<Saved, Error> {
        let values = self.state.store().value_files();
        let covered = values.last().map_or(0, |file| file.through.cast_signed());

        let mut bytes = Vec::new();
        self.state.snapshot_after(covered)(&mut bytes).map_err(Error::new)?;
        Ok(Saved { version: self.state.cluster_version(), values, bytes })
    }

    pub(super) const fn state(&self) -> &ServerState {
        &self.state
    }

    pub(super) fn into_state(self) -> ServerState {
        self.state
    }

    fn has_reached(&self, goal: Goal) -> bool {
        match goal {
            Goal::Index(index) => index <= self.index,
            Goal::Revision(revision) => revision <= self.point().revision,
        }
    }

    /// Applies the new entries of the object at `path`, up to `goal`. `state` has the digest that
    /// confirms them, unless it is the digest of another branch.
    fn apply(
        &mut self,
        blocks: &[Block],
        state: Option<&Summary>,
        path: &str,
        goal: Goal,
    ) -> Result<(), Fault> {
        for entry in blocks.iter().flat_map(Block::entries) {
            if self.has_reached(goal) {
                break;
            }

            // An object may overlap the checkpoint, or an object of another leader.
            let index = entry.id.index.value();
            if index <= self.index {
                continue;
            }

            self.apply_entry(entry, path)?;
            self.index = index;

            // Of two digests ahead, the nearer one confirms this entry sooner.
            if let Some(&Summary { index, digest, .. }) = state
                && self.unconfirmed_until().is_none_or(|known| index < known)
            {
                self.expected = Some(Digest { index, value: digest, path: path.to_owned() });
            }
            self.compare_digest()?;
        }

        // A compaction frees its memory only in these steps.
        while self.state.maintain() {}
        Ok(())
    }

    fn apply_entry(&mut self, entry: Entry, path: &str) -> Result<(), Fault> {
        let unsupported = |cause| Fault::Unsupported { path: path.to_owned(), cause };

        if entry.kind == EntryKind::Membership {
            let members = Members::decode(&entry.body);
            let members =
                members.ok_or_else(|| unsupported("a membership is unknown".to_owned()))?;
            self.state.set_version(supported(members.version).map_err(unsupported)?);
        } else if entry.kind == EntryKind::Command {
            let command = Command {
                index: entry.id.index,
                term: entry.id.term,
                incarnation: entry.incarnation,
                body: entry.body,
                reply_mode: ReplyMode::NoReply,
            };
            if self.state.try_apply(&command).is_err() {
                let index = command.index;
                let Some(failure) = self.state.failure() else {
                    return Err(unsupported(format!(
                        "entry {index} has a command that is unknown"
                    )));
                };

                let cause = format!("entry {index} cannot be applied, because {}", failure.cause);
                return Err(Fault::Unusable { path: path.to_owned(), cause });
            }
            self.time = self.state.times().current().or(self.time);
        }
        Ok(())
    }

    fn compare_digest(&mut self) -> Result<(), Fault> {
        let Some(digest) = self.expected.take_if(|digest| digest.index <= self.index) else {
            return Ok(());
        };
        if self.state.digest() != digest.value {
            return Err(Fault::Differs(digest.path));
        }

        self.confirmed = self.point();
        self.digests += 1;
        Ok(())
    }
}

/// Works like [`load_state`], but fails if a section with values is invalid. The store only marks
/// such a file, and the digest does not reveal it.
fn load_whole(
    empty: ServerState,
    version: Version,
    values: Vec<ValueFile>,
    from: &mut dyn Read,
) -> io::Result<ServerState> {
    let state = load_state(empty, version, values, from)?;
    if 0 < state.store().reader().files_status().damaged_files {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "a section with values is invalid"));
    }
    Ok(state)
}

fn load_state(
    mut state: ServerState,
    version: Version,
    values: Vec<ValueFile>,
    from: &mut dyn Read,
) -> io::Result<ServerState> {
    let version = supported(version).map_err(io::Error::other)?;
    state.restore_spooled(values, from)?;
    state.set_version(version);
    Ok(state)
}

fn supported(version: Version) -> Result<Version, String> {
    if Version::CURRENT.covers(version) {
        return Ok(version);
    }
    Err(format!("it needs quorate {version} or later, which is newer than this program"))
}
