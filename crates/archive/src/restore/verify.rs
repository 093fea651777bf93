//! The verification of a whole branch.
//!
//! A fault is an error if it costs a point of the latest period. If the cluster has noticed it and
//! has begun a new period, or if other objects replace the damaged one, it is only a warning.

use super::branch::{Branch, Found, StoredCheckpoint};
use super::replay::{Fault, Goal, Replay};
use super::{Executor, Point, Reader, Source};
use crate::{Error, Target};

/// The number of seconds by which the end of a live archive may seem to be in the future.
const SKEW_MAX: u64 = 600;

/// The result of [`Reader::verify`].
#[derive(Debug, Default)]
pub struct Verified {
    /// The URL of the archive or the branch.
    pub url: String,
    /// The first and the last point of each period that can be restored, oldest first.
    pub periods: Vec<[Point; 2]>,
    /// The number of digests that matched.
    pub digests: u64,
    /// The faults that cost points. An intact archive has none.
    pub errors: Vec<String>,
    /// The other faults, and the archives that were not verified.
    pub warnings: Vec<String>,
}

/// The state of a verification between two checkpoints.
#[derive(Default)]
struct Verification {
    result: Verified,
    /// The first point of the current period, and the replay that has continued it.
    current: Option<(Point, Replay)>,
    /// The faults that have ended or prevented a period, each with the last index before it.
    losses: Vec<(u64, String)>,
}

impl Verification {
    /// Ends the current replay, and keeps its findings.
    fn take_replay(&mut self) -> Option<(Point, Replay)> {
        let (first, mut replay) = self.current.take()?;
        self.result.digests += replay.digests;
        self.result.warnings.append(&mut replay.warnings);
        Some((first, replay))
    }

    /// Records a fault. A different digest is always an error, because no new period explains it.
    fn on_fault(&mut self, index: u64, fault: &Fault, text: String) {
        match fault {
            Fault::Differs(_) => self.result.errors.push(text),
            Fault::Gap(_) | Fault::Unusable { .. } => self.losses.push((index, text)),
        }
    }
}

impl<'a, T: Target, E: Executor> Reader<'a, T, E> {
    /// Reads every object of a branch, replays the log, and compares the digests.
    ///
    /// If `source` has several branches with this reader's key, the result describes the one that
    /// was written last before `now`, in seconds since 1970. Each other one that may be the latest
    /// is verified too, and adds its errors.
    ///
    /// # Errors
    /// Fails if the target fails, or has no archive. The archive's faults are part of the result.
    pub fn verify(&self, source: &Source, now: u64) -> Result<Verified, Error> {
        let Found { mut branches, mut notes } = self.find(source)?;

        let has_known_age = |branch: &Branch<'a, T>| {
            !branch.is_unreadable() && branch.end.time <= Some(now.saturating_add(SKEW_MAX))
        };
        let position = branches.iter().rposition(has_known_age).unwrap_or(branches.len() - 1);
        let latest = branches.remove(position);
        let mut result = self.verify_branch(&latest)?;

        // The latest archive may only seem so because of a fast clock, within that tolerance.
        let obsolete_before = latest.end.time.map(|time| time.saturating_sub(SKEW_MAX));
        for other in &branches {
            if has_known_age(other) && other.end.time < obsolete_before {
                notes.push(format!("{}; it is older, and not verified", other.describe()));
                continue;
            }

            notes.push(format!("{}; it may be in use, so it is verified too", other.describe()));
            let advice = "if that archive is obsolete, delete it";
            let errors = self.verify_branch(other)?.errors.into_iter();
            result.errors.extend(errors.map(|error| format!("{}: {error}; {advice}", other.url)));
        }

        result.warnings.append(&mut notes);
        Ok(result)
    }

    fn verify_branch(&self, branch: &Branch<'a, T>) -> Result<Verified, Error> {
        let mut verification = Verification::default();
        let unknown = branch.unknown.iter().map(|name| format!("{name} is unknown, and ignored"));
        verification.result.warnings.extend(unknown);

        let checkpoints = branch.checkpoints.iter().map(StoredCheckpoint::bytes);
        let sizes = checkpoints.chain(branch.logs.iter().map(|log| log.bytes));
        self.expect_downloads(sizes.fold(0, u64::saturating_add));

        for checkpoint in &branch.checkpoints {
            self.verify_log(branch, &mut verification, checkpoint.folder.index)?;
            self.verify_checkpoint(branch, &mut verification, checkpoint)?;
        }
        self.verify_log(branch, &mut verification, branch.last_index())?;
        if let Some((first, replay)) = verification.take_replay() {
            verification.result.periods.push([first, replay.point()]);
        }

        self.conclude(branch, verification)
    }

    /// Continues the current period up to `end`, or ends it at a fault.
    fn verify_log(
        &self,
        branch: &Branch<'a, T>,
        verification: &mut Verification,
        end: u64,
    ) -> Result<(), Error> {
        let Some((first, replay)) = &mut verification.current else { return Ok(()) };
        let Err(fault) = self.advance(branch, replay, Goal::Index(end))? else { return Ok(()) };

        let last = replay.last_good_point(&fault);
        verification.result.periods.push([*first, last]);
        verification.take_replay();

        let text = format!("{fault}; the last point before that is {last}");
        verification.on_fault(last.index, &fault, text);
        Ok(())
    }

    /// Compares a checkpoint with the current replay, or begins a period with it.
    fn verify_checkpoint(
        &self,
        branch: &Branch<'a, T>,
        verification: &mut Verification,
        checkpoint: &StoredCheckpoint,
    ) -> Result<(), Error> {
        let loaded = match self.load(branch, checkpoint)? {
            Ok(loaded) => loaded,
            Err(fault @ Fault::Unusable { .. }) if verification.current.is_some() => {
                verification.result.warnings.push(format!("{fault}, but the log replaces it"));
                return Ok(());
            }
            Err(fault) => {
                let before = checkpoint.folder.index.saturating_sub(1);
                verification.on_fault(before, &fault, fault.to_string());
                return Ok(());
            }
        };

        let mut first = loaded.point();
        if let Some((start, replayed)) = verification.take_replay() {
            first = start;
            if replayed.digest() != loaded.digest() {
                let path = branch.archive.folder_path(checkpoint.folder);
                verification.result.errors.push(format!("{path} differs from the log"));
            }
        }
        verification.current = Some((first, loaded));
        Ok(())
    }

    /// Sorts the losses into errors and warnings.
    fn conclude(
        &self,
        branch: &Branch<'a, T>,
        verification: Verification,
    ) -> Result<Verified, Error> {
        let Verification { mut result, losses, .. } = verification;
        result.url.clone_from(&branch.url);

        let begins =
            |it: &&StoredCheckpoint| it.manifest.as_ref().is_some_and(|it| it.begins_period);
        let latest_period = branch.checkpoints.iter().rfind(begins).map(|it| it.folder.index);

        // The leader may have deleted expired objects since the listing.
        let listing = self.executor.block_on(branch.archive.list())?;
        let oldest = listing.checkpoints.first().map(|folder| folder.index);
        let has_expired = branch.checkpoints.first().map(|it| it.folder.index) < oldest;

        for (index, text) in losses {
            if has_expired && Some(index) < oldest {
                result.warnings.push(format!("a part has expired meanwhile: {text}"));
            } else if Some(index) < latest_period {
                result.warnings.push(text);
            } else {
                result.errors.push(text);
            }
        }

        let reaches_end =
            result.periods.last().is_some_and(|it| it[1].index == branch.last_index());
        if !reaches_end && result.errors.is_empty() {
            result.errors.push("the end of the archive has no usable checkpoint".to_owned());
        }
        Ok(result)
    }
}
