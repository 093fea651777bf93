//! The verification of a whole branch.
//!
//! A fault is an error if it costs a point of the latest period. If the cluster has noticed it and
//! has begun a new period, or if other objects replace the damaged one, it is only a warning.
//!
//! **Invariant:** if there is no error, a restore of the end needs no consent. That restore is a
//! part of each verification.

use super::branch::{Branch, Doubt, Found, StoredCheckpoint};
use super::replay::{Fault, Goal, Replay, ReplayError};
use super::{Executor, PARTIAL_RESTORE, Point, Reader, Source};
use crate::{Error, Target};

/// The number of seconds by which the end of a live archive may seem to be in the future.
const SKEW_MAX: u64 = 600;

/// The result of [`Reader::verify`].
#[derive(Debug, Default)]
pub struct Verified {
    /// The URL with which a restore selects the archive or the branch.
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
    current: Option<Period>,
    losses: Vec<Loss>,
}

/// A period whose end is not known yet.
struct Period {
    first: Point,
    replay: Replay,
}

/// A fault that has ended or prevented a period.
struct Loss {
    /// The last index before the fault.
    index: u64,
    text: String,
}

impl Verification {
    /// Removes the current period, and keeps the findings of its replay.
    fn take_period(&mut self) -> Option<Period> {
        let mut period = self.current.take()?;
        self.result.digests += period.replay.digests;
        self.result.warnings.append(&mut period.replay.warnings);
        Some(period)
    }

    /// Adds the current period to the result, with `last` as its end.
    fn end_period(&mut self, last: Point) {
        let Some(period) = self.take_period() else { return };
        self.result.periods.push([period.first, last]);
    }

    /// Records an unusable checkpoint at `index`. It costs no point if the log leads past it.
    fn on_checkpoint_fault(&mut self, index: u64, fault: &Fault) {
        if matches!(fault, Fault::Unusable { .. }) && self.current.is_some() {
            self.result.warnings.push(format!("{fault}, but the log replaces it"));
        } else {
            self.on_fault(index.saturating_sub(1), fault, fault.to_string());
        }
    }

    /// Records a fault. A different digest is always an error, because no new period explains it.
    fn on_fault(&mut self, index: u64, fault: &Fault, text: String) {
        match fault {
            Fault::Differs(_) => self.result.errors.push(text),
            Fault::Gap(_) | Fault::Unusable { .. } | Fault::Unsupported { .. } => {
                self.losses.push(Loss { index, text });
            }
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

        // A branch that ends in the future would otherwise hide the one that is in use.
        let position = branches.iter().rposition(|branch| has_plausible_end(branch, now));
        let latest = branches.remove(position.unwrap_or(branches.len() - 1));
        let mut result = self.verify_branch(&latest)?;

        // The latest archive may only seem so because of a fast clock, within that tolerance.
        let obsolete_before = latest.end.time.map(|time| time.saturating_sub(SKEW_MAX));
        for other in &branches {
            let has_known_end = has_plausible_end(other, now) && other.unknown_end().is_none();
            if has_known_end && other.end.time < obsolete_before {
                notes.push(format!("{}; it is older, and not verified", other.describe()));
                continue;
            }

            notes.push(format!("{}; it may be in use, so it is verified too", other.describe()));
            let advice = "if that archive is obsolete, move it away";
            for error in self.verify_branch(other)?.errors {
                result.errors.push(format!("{}: {error}; {advice}", other.url));
            }
        }

        // A script that restores the end with the same URL would fail, although this check passes.
        if !notes.is_empty() {
            notes.push(format!(
                "to restore the newest archive, pass the URL {} (if `quorate doctor` warns of \
                 newer data, use the archive that the leader's log names instead)",
                latest.url
            ));
        }

        result.warnings.append(&mut notes);
        Ok(result)
    }

    fn verify_branch(&self, branch: &Branch<'a, T>) -> Result<Verified, Error> {
        // This comes first, because the listed objects may expire during a long verification.
        let refusal = self.find_refusal(branch);

        let mut verification = Verification::default();
        let unknown = branch.unknown.iter().map(|name| format!("{name} is unknown, and ignored"));
        verification.result.warnings.extend(unknown);
        verification.result.warnings.extend(branch.empty_end.clone());

        let checkpoints = branch.checkpoints.iter().map(StoredCheckpoint::bytes);
        let sizes = checkpoints.chain(branch.logs.iter().map(|log| log.bytes));
        self.expect_downloads(sizes.fold(0, u64::saturating_add));

        for checkpoint in &branch.checkpoints {
            self.verify_log(branch, &mut verification, checkpoint.folder.index)?;
            self.verify_checkpoint(branch, &mut verification, checkpoint)?;
        }
        self.verify_log(branch, &mut verification, branch.last_index())?;
        if let Some(period) = &verification.current {
            verification.end_period(period.replay.point());
        }

        // Even if every fault is only a warning, the latest writes must be restorable. Otherwise
        // the errors already name the cause.
        let mut result = self.conclude(branch, verification)?;
        if result.errors.is_empty() {
            result.errors.extend(refusal);
        }
        Ok(result)
    }

    /// Restores the end of a branch. Returns the reason if that fails, or needs consent.
    fn find_refusal(&self, branch: &Branch<'a, T>) -> Option<String> {
        let missing = match self.restore_branch(branch, None) {
            Ok(restored) => restored.missing,
            Err(error) => return Some(format!("the newest point cannot be restored: {error}")),
        };

        let first = missing.first()?;
        Some(format!(
            "the newest point is incomplete: it lacks {first}. 'quorate doctor' shows the members \
             that have lost values; {PARTIAL_RESTORE}"
        ))
    }

    /// Continues the current period up to `end`, or ends it at a fault.
    fn verify_log(
        &self,
        branch: &Branch<'a, T>,
        verification: &mut Verification,
        end: u64,
    ) -> Result<(), Error> {
        let Some(Period { replay, .. }) = &mut verification.current else { return Ok(()) };
        let fault = match self.advance(branch, replay, Goal::Index(end)) {
            Ok(()) => return Ok(()),
            Err(ReplayError::Fault(fault)) => fault,
            Err(ReplayError::Failed(error)) => return Err(error),
        };

        let last = replay.last_good_point(&fault);
        verification.end_period(last);

        // A leader uploads its checkpoints and its log independently, so the newest checkpoint may
        // be ahead. If an earlier one is too, the log has stopped or is lost.
        let is_end_of_log = branch.logs.iter().all(|log| log.last <= last.index);
        if matches!(fault, Fault::Gap(_)) && is_end_of_log && end == branch.last_index() {
            let text = format!("the log after {last} is not uploaded, but a later checkpoint is");
            verification.result.warnings.push(text);
            return Ok(());
        }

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
        let loaded = match self.load(branch, checkpoint) {
            Ok(loaded) => loaded,
            Err(ReplayError::Fault(fault)) => {
                verification.on_checkpoint_fault(checkpoint.folder.index, &fault);
                return Ok(());
            }
            Err(ReplayError::Failed(error)) => return Err(error),
        };

        let lost_values = checkpoint.lost_values();
        if 0 < lost_values {
            let path = branch.archive.folder_path(checkpoint.folder);
            let text =
                format!("{path} omits {lost_values} of its values, which the leader had lost");
            verification.result.warnings.push(text);
        }

        let Some(Period { first, replay }) = verification.take_period() else {
            verification.current = Some(Period { first: loaded.point(), replay: loaded });
            return Ok(());
        };

        if replay.digest() != loaded.digest() {
            let path = branch.archive.folder_path(checkpoint.folder);
            verification.result.errors.push(format!("{path} differs from the log"));
        }

        // A restore of a later point begins at this checkpoint, so the verification does too.
        verification.current = Some(Period { first, replay: loaded });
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

        // The cluster promises only its latest period, without the part that has expired.
        let expired_before = self.expired_before(branch)?;
        let latest_period = branch.checkpoints.iter().rfind(|stored| stored.begins_period());
        for Loss { index, text } in losses {
            if expired_before.is_some_and(|oldest| index < oldest) {
                result.warnings.push(format!("a part has expired meanwhile: {text}"));
            } else if latest_period.is_some_and(|start| index < start.folder.index) {
                result.warnings.push(text);
            } else {
                result.errors.push(text);
            }
        }

        // Each doubt makes a restore of the end fail.
        result.errors.extend(branch.doubts.iter().map(Doubt::to_string));
        Ok(result)
    }

    /// Lists the archive again. If the leader has deleted the start of the branch meanwhile,
    /// returns the index of the oldest remaining checkpoint.
    fn expired_before(&self, branch: &Branch<'a, T>) -> Result<Option<u64>, Error> {
        let listing = self.executor.block_on(branch.archive.list())?;
        let Some(oldest) = listing.checkpoints.first() else { return Ok(None) };

        let has_expired =
            branch.checkpoints.first().is_none_or(|first| first.folder.index < oldest.index);
        Ok(has_expired.then_some(oldest.index))
    }
}

/// Returns true if the end of a branch is readable, and not in the future.
fn has_plausible_end<T>(branch: &Branch<'_, T>, now: u64) -> bool {
    let is_in_future = branch.end.time.is_some_and(|time| now.saturating_add(SKEW_MAX) < time);
    !branch.is_unreadable() && !is_in_future
}
