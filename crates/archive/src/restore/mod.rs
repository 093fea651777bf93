//! Reading an archive: a checkpoint is loaded, and the later entries are applied to it.
//!
//! **Invariant:** a restore returns exactly the state of the requested point, or an error. The one
//! exception is a value that the leader had lost. A salvage may return less. Both list what is
//! missing.

mod branch;
mod choice;
mod download;
mod replay;
mod salvage;
mod time;
mod verify;

use std::cell::Cell;
use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use quorate_raft::Index;
use quorate_state::ServerState;
use quorate_state::salvage::{Loss, Salvage};

use self::branch::{Branch, StoredCheckpoint};
use self::replay::{Fault, Goal, Replay, ReplayError};
pub use self::verify::Verified;
use crate::{Error, Key, Target};

/// The command that follows [`quorate_log::EARLIER_RELEASE`] in each text for an operator.
pub const EARLIER_RELEASE_ADVICE: &str = "Save that data with \
    'quorate snapshot save --format etcd FILE', and restore the file with this release; \
    this keeps the keys, leases and users, but no topics";

/// The advice after damage.
const PARTIAL_RESTORE: &str =
    "'snapshot restore --allow-partial' or --initial-restore-allow-partial restores the rest";

/// The part of a target that a user has named.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Source {
    /// The name of one archive.
    pub archive: Option<String>,
    /// The id of a term, which selects the branch that ends with that term.
    pub term: Option<u64>,
}

/// A point in the past.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// The state directly after the entry that created this revision. If several leases expire in
    /// one entry, that state has the revision of the last one.
    Revision(i64),
    /// The state at the start of this second since 1970.
    Time(u64),
}

/// A point that can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Point {
    /// The index of the last entry.
    pub index: u64,
    /// The revision.
    pub revision: i64,
    /// The time of the last entry that had one, in seconds since 1970.
    pub time: Option<u64>,
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = self.time.map_or_else(|| "time unknown".to_owned(), format_time);
        write!(f, "revision {} ({time})", self.revision)
    }
}

/// The result of [`Reader::end`].
#[derive(Clone, Debug)]
pub struct End {
    /// The URL with which a user selects that archive.
    pub url: String,
    /// Its last point.
    pub point: Point,
    /// The notes about archives that the reader could not compare.
    pub notes: Vec<String>,
}

/// The result of [`Reader::restore`].
#[derive(Debug)]
pub struct Restored {
    /// The URL of the archive or the branch that was used.
    pub url: String,
    /// The state.
    pub state: ServerState,
    /// The point of that state.
    pub point: Point,
    /// The faults that the restore has bypassed, and the limits of its result.
    pub warnings: Vec<String>,
    /// The parts that the state lacks. Unless this is empty, the user must consent to its use.
    pub missing: Vec<Loss>,
}

impl Restored {
    /// Deletes the keys whose values are unreadable, and lists them as missing.
    fn without_lost_values(self) -> Self {
        let index = Index::new(self.point.index);
        let mut salvage = Salvage { state: self.state, index, missing: self.missing };
        salvage.remove_lost_values();
        Self { state: salvage.state, missing: salvage.missing, ..self }
    }
}

/// A way to wait for the target, because a state is loaded from a blocking reader.
pub trait Executor {
    /// Runs a future to its end.
    fn block_on<F: Future>(&self, future: F) -> F::Output;
}

/// The reader of the archives in a target. Each file of this module has some of its methods.
pub struct Reader<'a, T, E> {
    target: &'a T,
    executor: &'a E,
    key: &'a dyn Key,
    new_state: &'a dyn Fn() -> ServerState,
    on_progress: &'a dyn Fn(u64, u64),
    /// The bytes that were downloaded, and the most that will be.
    done: Cell<u64>,
    total: Cell<u64>,
}

impl<T: Target, E> fmt::Debug for Reader<'_, T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Reader").field(&self.target.url()).finish()
    }
}

impl<'a, T: Target, E: Executor> Reader<'a, T, E> {
    /// Creates a reader. `new_state` returns the empty state into which a checkpoint is loaded.
    pub fn new(
        target: &'a T,
        executor: &'a E,
        key: &'a dyn Key,
        new_state: &'a dyn Fn() -> ServerState,
    ) -> Self {
        let on_progress = &|_, _| {};
        Self { target, executor, key, new_state, on_progress, done: 0.into(), total: 0.into() }
    }

    /// Sets the function that receives the bytes that were downloaded, and the most that will be.
    #[must_use]
    pub fn with_progress(self, on_progress: &'a dyn Fn(u64, u64)) -> Self {
        Self { on_progress, ..self }
    }

    /// Reproduces the state at a moment, or at the end of the archive.
    ///
    /// # Errors
    /// Fails if `at` selects none of several archives or branches, if a time is ambiguous, or if
    /// the archive cannot reproduce that state. The error names what can be restored instead.
    pub fn restore(&self, source: &Source, at: Option<Moment>) -> Result<Restored, Error> {
        let branch = self.choose(source, at)?;
        let restored = self.restore_branch(&branch, at);
        restored.map_err(|error| Error::new(format!("{}: {error}", branch.url)))
    }

    fn restore_branch(
        &self,
        branch: &Branch<'a, T>,
        at: Option<Moment>,
    ) -> Result<Restored, Error> {
        let replayed = match at {
            None => self.replay(branch, Goal::Index(branch.last_index())),
            Some(Moment::Revision(revision)) => self.replay_revision(branch, revision),
            Some(Moment::Time(time)) => self.replay_time(branch, time),
        };

        // If the replay has failed, a doubt about any part of the branch may be the cause.
        let index = at.and(replayed.as_ref().ok()).map(|replay| replay.point().index);
        if let Some(doubt) = branch.doubts.iter().find(|doubt| doubt.affects(index)) {
            return Err(Error::new(match replayed {
                Ok(_) => format!("{doubt}; {PARTIAL_RESTORE}"),
                Err(error) => format!("{doubt}; {error}"),
            }));
        }

        let mut restored = self.confirm(branch, replayed?)?;
        if at.is_none() {
            restored.warnings.extend(branch.empty_end.clone());
        }

        // The leader may have uploaded its checkpoint without a value that it had lost.
        Ok(restored.without_lost_values())
    }

    /// Reproduces the state directly after the entry that created `revision`.
    fn replay_revision(&self, branch: &Branch<'a, T>, revision: i64) -> Result<Replay, Error> {
        // Topics and users change without a revision, so a checkpoint with it can be too late.
        // It is used only if the log does not lead there.
        let mut replay = match self.replay(branch, Goal::Revision(revision)) {
            Ok(replay) => replay,
            Err(error) => self.replay_checkpoint_of(branch, revision)?.ok_or(error)?,
        };

        let point = replay.point();
        if point.revision < revision {
            return Err(unreachable_point(&format!("it ends before revision {revision}"), point));
        }
        if let Some(warning) = describe_shared_entry(replay.state(), revision) {
            replay.warnings.push(warning);
        } else if revision < point.revision {
            let text = format!("a restore or a forced start has skipped revision {revision}");
            return Err(Error::new(text));
        }
        Ok(replay)
    }

    /// Reproduces the first checkpoint with `revision`, if the branch has one.
    fn replay_checkpoint_of(
        &self,
        branch: &Branch<'a, T>,
        revision: i64,
    ) -> Result<Option<Replay>, Error> {
        let found = branch.checkpoints.iter().find(|stored| stored.folder.revision == revision);
        let Some(checkpoint) = found else { return Ok(None) };
        let mut replay = self.replay(branch, Goal::Index(checkpoint.folder.index))?;

        // An empty store has revision 1, which no write has created.
        if 1 < revision {
            replay.warnings.push(format!(
                "only a checkpoint has revision {revision}, so topics, leases and users may be \
                 newer than that write"
            ));
        }
        Ok(Some(replay))
    }

    /// Loads a checkpoint before `goal`, and applies the log up to there.
    fn replay(&self, branch: &Branch<'a, T>, goal: Goal) -> Result<Replay, Error> {
        let earlier = branch.checkpoints.iter().filter(|stored| goal.follows(stored.folder));
        let candidates = Vec::from_iter(earlier);

        // An older checkpoint and its log may have the values that the leader has lost since.
        if candidates.last().is_some_and(|newest| 0 < newest.lost_values()) {
            let mut complete = candidates.clone();
            complete.retain(|stored| stored.lost_values() == 0);
            if let Ok(replay) = self.replay_newest(branch, &complete, goal) {
                return Ok(replay);
            }
        }
        self.replay_newest(branch, &candidates, goal)
    }

    /// Loads the last intact one of the `candidates`, and applies the log up to `goal`.
    fn replay_newest(
        &self,
        branch: &Branch<'a, T>,
        candidates: &[&StoredCheckpoint],
        goal: Goal,
    ) -> Result<Replay, Error> {
        let mut faults = Vec::new();
        let Some(mut replay) = self.load_newest(branch, candidates, goal, &mut faults)? else {
            let alternative = match branch.checkpoint_after(goal) {
                Some(later) => too_early(later.point()),
                None => "no point can be restored in full".to_owned(),
            };
            let has_lost_manifests = branch.checkpoints.is_empty() && !branch.incomplete.is_empty();
            if !faults.is_empty() || has_lost_manifests {
                faults.push(PARTIAL_RESTORE.to_owned());
            }
            faults.push(alternative);
            return Err(Error::new(faults.join("; ")));
        };

        match self.advance(branch, &mut replay, goal) {
            Ok(()) => {
                replay.warnings.append(&mut faults);
                Ok(replay)
            }
            // An older checkpoint would need the same part of the log, so none is tried.
            Err(ReplayError::Fault(fault)) => {
                faults.extend([fault.to_string(), PARTIAL_RESTORE.to_owned()]);
                Err(unreachable_point(&faults.join("; "), replay.last_good_point(&fault)))
            }
            Err(ReplayError::Failed(error)) => Err(error),
        }
    }

    /// Loads the last intact one of the `candidates`. Describes each skipped one in `faults`.
    fn load_newest(
        &self,
        branch: &Branch<'a, T>,
        candidates: &[&StoredCheckpoint],
        goal: Goal,
        faults: &mut Vec<String>,
    ) -> Result<Option<Replay>, Error> {
        for checkpoint in candidates.iter().rev() {
            self.expect_downloads(branch.bytes_between(checkpoint, goal));
            match self.load(branch, checkpoint) {
                Ok(replay) => return Ok(Some(replay)),
                Err(ReplayError::Fault(fault)) => faults.push(fault.to_string()),
                Err(ReplayError::Failed(error)) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Continues a replay until the next digest of the leader has confirmed it.
    fn confirm(&self, branch: &Branch<'a, T>, mut replay: Replay) -> Result<Restored, Error> {
        let url = branch.url.clone();
        let point = replay.point();
        let mut warnings = std::mem::take(&mut replay.warnings);
        let Some(index) = replay.unconfirmed_until() else {
            if !replay.is_confirmed() {
                let cause = "the next one belongs to another copy of the cluster";
                warnings.push(format!("no digest confirms this state: {cause}"));
            }

            let state = replay.into_state();
            return Ok(Restored { url, state, point, warnings, missing: Vec::new() });
        };

        // Only a later state has a digest, so the wanted one is saved meanwhile.
        let saved = replay.save()?;
        match self.advance(branch, &mut replay, Goal::Index(index)) {
            Ok(()) => {}
            Err(ReplayError::Fault(fault @ Fault::Differs(_))) => {
                return Err(unreachable_point(&fault.to_string(), replay.last_good_point(&fault)));
            }
            // Damage after the wanted point does not make its state wrong.
            Err(ReplayError::Fault(fault)) => {
                warnings.push(format!("no digest confirms this state: {fault}"));
            }
            Err(ReplayError::Failed(error)) => return Err(error),
        }

        // Two loaded states may not fit into the memory.
        drop(replay);
        let state = saved.load((self.new_state)())?;
        Ok(Restored { url, state, point, warnings, missing: Vec::new() })
    }

    fn expect_downloads(&self, bytes: u64) {
        self.done.set(0);
        self.total.set(bytes);
    }

    fn on_download(&self, bytes: u64) {
        let done = self.done.get().saturating_add(bytes);
        self.done.set(done);
        (self.on_progress)(done, self.total.get().max(done));
    }
}

/// Returns a warning if the entry that created `revision` has created later ones too. `state` is
/// the first one of a replay that has reached that revision.
fn describe_shared_entry(state: &ServerState, revision: i64) -> Option<String> {
    let status = state.store().status();
    let last = status.revision;

    // A bump also passes several revisions, but it compacts them, and they have never existed.
    (status.compacted < revision && revision < last).then(|| {
        format!(
            "revision {revision} is the expiry of one of several leases that expired together, so \
             the state is that after the last one, at revision {last}"
        )
    })
}

fn unreachable_point(cause: &str, last: Point) -> Error {
    Error::new(format!("{cause}; the last point that can be restored is {last}"))
}

fn too_early(first: Point) -> String {
    format!("no checkpoint precedes that point; the first one that can be restored is {first}")
}

/// Formats a time in seconds since 1970 as UTC, such as `2027-01-15T08:00:00Z`.
#[must_use]
pub fn format_time(seconds: u64) -> String {
    const YEAR_9999: u64 = 253_402_300_799;
    let time = UNIX_EPOCH + Duration::from_secs(seconds.min(YEAR_9999));
    humantime::format_rfc3339_seconds(time).to_string()
}
