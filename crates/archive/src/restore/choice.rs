//! The choice of the branch that a restore uses.
//!
//! **Invariant:** the reader never guesses. It chooses one of several branches only if it can read
//! all of them, and no other one has the requested point. Two archives of which neither follows the
//! other may belong to different clusters, so the user must choose between those.

use super::branch::{Branch, Found};
use super::{Executor, Moment, Reader, Source};
use crate::{Error, Target};

impl<'a, T: Target, E: Executor> Reader<'a, T, E> {
    /// Returns the URL of the archive or the branch that a restore to `at` uses.
    ///
    /// # Errors
    /// Fails if the target fails, or if the user must choose.
    pub fn chosen_url(&self, source: &Source, at: Option<Moment>) -> Result<String, Error> {
        Ok(self.choose(source, at)?.url)
    }

    /// Returns the branch that a restore to `at` uses.
    pub(super) fn choose(
        &self,
        source: &Source,
        at: Option<Moment>,
    ) -> Result<Branch<'a, T>, Error> {
        let mut found = self.find(source)?;

        // Even an archive that this reader cannot restore may be the current one. The other one
        // would then give an obsolete state.
        if found.notes.is_empty() && found.branches.len() == 1 {
            return Ok(found.branches.remove(0));
        }

        let url = self.target.url();
        let Some(moment) = at else { return Err(found.list_choices(url, "")) };
        if !found.is_readable() {
            return Err(found.list_choices(url, ", and not all of them can be read"));
        }

        let has_point = |position: &usize| may_have(&found.branches[*position], moment);
        let candidates = Vec::from_iter((0..found.branches.len()).filter(has_point));
        match candidates[..] {
            [only] if found.has_unrelated_archive(&found.branches[only]) => {
                Err(found.list_choices(url, ", which different clusters may have written"))
            }
            [only] => Ok(found.branches.remove(only)),
            [] => Err(found.list_choices(url, ", but none has that point")),
            [..] => Err(found.list_choices(url, ", and more than one may have that point")),
        }
    }
}

impl<T: Target> Found<'_, T> {
    /// Returns true if the first and the last point of each archive are known.
    fn is_readable(&self) -> bool {
        let has_known_range =
            |branch: &Branch<'_, T>| !branch.checkpoints.is_empty() && branch.has_intact_end();
        self.notes.is_empty() && self.branches.iter().all(has_known_range)
    }

    /// Returns true if another archive neither precedes nor follows `branch`. An idle cluster's
    /// archive ends some minutes ago, so a recent point could select another cluster's data.
    fn has_unrelated_archive(&self, branch: &Branch<'_, T>) -> bool {
        let mut others =
            self.branches.iter().filter(|other| other.archive.name() != branch.archive.name());
        others.any(|other| !follows(branch, other) && !follows(other, branch))
    }

    /// Returns the error that asks the user to choose. It has a line for each choice.
    fn list_choices(&self, url: &str, reason: &str) -> Error {
        let newest = self.branches.last().expect("a search finds a branch, or fails");
        let is_in_newest = |branch: &Branch<'_, T>| branch.archive.name() == newest.archive.name();
        let is_one_archive = self.notes.is_empty() && self.branches.iter().all(is_in_newest);
        let what = if is_one_archive { "branches" } else { "archives" };

        let mut choices = Vec::from_iter(self.branches.iter().map(Branch::describe));
        let mark = if self.is_readable() { "the newest" } else { "the newest that can be read" };
        if let Some(last) = choices.last_mut().filter(|_| !newest.is_unreadable()) {
            *last = format!("{last}; it is {mark}");
        }

        let mut lines = vec![format!("{url} has several {what}{reason}. Pass the URL of one:")];
        for (number, choice) in (1..).zip(choices.iter().chain(&self.notes)) {
            lines.push(format!("({number}) {choice}"));
        }
        Error::new(lines.join("\n"))
    }
}

/// Returns true if `later` begins after the end of `earlier`, and at a higher revision. That is so
/// after a restore or a forced start, because both raise the revision.
fn follows<T>(later: &Branch<'_, T>, earlier: &Branch<'_, T>) -> bool {
    let Some(checkpoint) = later.checkpoints.first() else { return false };
    let first = checkpoint.point();
    earlier.end.time <= first.time && earlier.end.revision < first.revision
}

/// Returns false if a moment is known to lie outside of a branch.
fn may_have<T>(branch: &Branch<'_, T>, moment: Moment) -> bool {
    let Some(checkpoint) = branch.checkpoints.first() else { return false };
    let first = checkpoint.point();
    let end = &branch.end;

    match moment {
        Moment::Revision(revision) => (first.revision..=end.revision).contains(&revision),
        // If the recorded time has gone back, the two ends do not bound the times between them.
        Moment::Time(_) if first.index < end.last_regression => true,
        Moment::Time(time) => {
            let range = first.time.unwrap_or(0)..=end.time.unwrap_or(u64::MAX);
            range.contains(&time)
        }
    }
}
