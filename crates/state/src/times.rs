//! The times of the revisions, to the second.
//!
//! An entry has the time of its proposer's clock. The state keeps one mark for each second in which
//! the revision changed. No result of an operation depends on these times.
//!
//! **Invariant:** if a time is ambiguous, [`Times::revision_at`] selects the earlier revision. A
//! revert therefore never keeps a write that followed its time.

use std::io::{self, Read, Write};

use quorate_codec::{encode_varint, fold, take_varint};
use quorate_replica::Release;

/// The first release whose entries may have a time.
pub const RELEASE_WITH_TIMES: Release = Release { major: 0, minor: 3 };

/// The maximum number of marks. Above it, old marks are merged.
const MARKS_MAX: usize = 1 << 14;

/// The number of seconds by which an entry's time may precede the last mark, because of a delay or
/// of unequal clocks. A larger step means that a clock was corrected.
const LATENESS_MAX: u64 = 60;

/// The times of the retained revisions. All times are in seconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Times(Vec<Mark>);

/// The time of the revisions from `revision` up to the next mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Mark {
    revision: i64,
    first: u64,
    /// The latest time of these revisions. It differs from `first` only after a merge.
    last: u64,
}

impl Times {
    /// Returns the time at which a revision was written. For an old one, it may be earlier.
    #[must_use]
    pub fn time_of(&self, revision: i64) -> Option<u64> {
        let after = self.0.partition_point(|mark| mark.revision <= revision);
        Some(self.0[after.checked_sub(1)?].first)
    }

    /// Returns the revision at the start of the second `time`, or `None` if that is before all
    /// marks. `current` is the store's revision.
    #[must_use]
    pub fn revision_at(&self, time: u64, current: i64) -> Option<i64> {
        match self.0.iter().position(|mark| time <= mark.last) {
            None => (!self.0.is_empty() || current == 1).then_some(current),
            // Only the revision of the empty store is known to precede every time.
            Some(0) => (self.0[0].revision == 2).then_some(1),
            Some(at) => Some(self.0[at].revision - 1),
        }
    }

    /// Returns whether a revision with this time needs a mark.
    pub(crate) fn is_new(&self, time: u64) -> bool {
        let known = |mark: &Mark| mark.last.saturating_sub(LATENESS_MAX)..=mark.last;
        self.0.last().is_none_or(|mark| !known(mark).contains(&time))
    }

    /// Adds a mark, and drops those that no revision from `compacted` on needs.
    pub(crate) fn record(&mut self, revision: i64, time: u64, compacted: i64) {
        let unneeded = self.0.partition_point(|mark| mark.revision <= compacted).saturating_sub(1);
        self.0.drain(..unneeded);
        if self.0.len() == MARKS_MAX {
            let merge = |[one, two]: &[Mark; 2]| Mark { last: one.last.max(two.last), ..*one };
            let merged = Vec::from_iter(self.0[..MARKS_MAX / 2].as_chunks().0.iter().map(merge));
            self.0.splice(..MARKS_MAX / 2, merged);
        }
        self.0.push(Mark { revision, first: time, last: time });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the contribution to the digest, which is 0 without marks.
    pub(crate) fn digest(&self) -> u64 {
        let count = self.0.len() as u64;
        self.0.last().map_or(0, |mark| fold(mark.revision.cast_unsigned() ^ count << 48, mark.last))
    }

    /// Writes three varints for each mark: its revision, its first time, and its duration.
    pub(crate) fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut bytes = Vec::new();
        for Mark { revision, first, last } in &self.0 {
            for number in [revision.cast_unsigned(), *first, last - first] {
                encode_varint(number, |byte| bytes.push(byte));
            }
        }
        out.write_all(&bytes)
    }

    pub(crate) fn read(from: &mut dyn Read) -> io::Result<Self> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        let (mut rest, mut marks) = (&bytes[..], Vec::<Mark>::new());
        let mark = |rest: &mut &[u8]| {
            let (revision, first) = (i64::try_from(take_varint(rest)?).ok()?, take_varint(rest)?);
            Some(Mark { revision, first, last: first.checked_add(take_varint(rest)?)? })
        };
        while !rest.is_empty() {
            let previous = marks.last().map_or(1, |mark| mark.revision);
            let next =
                mark(&mut rest).filter(|it| previous < it.revision && marks.len() < MARKS_MAX);
            let invalid = "the section of the times is invalid";
            marks.push(next.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, invalid))?);
        }
        Ok(Self(marks))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the times of a store whose revisions from 2 on have these times.
    fn of(times: impl IntoIterator<Item = u64>) -> Times {
        let mut marks = Times::default();
        for (revision, time) in (2..).zip(times) {
            if marks.is_new(time) {
                marks.record(revision, time, -1);
            }
        }
        marks
    }

    #[test]
    fn a_time_selects_the_revision_before_the_writes_of_its_second() {
        let times = of([100, 100, 103, 102, 110]);
        let found = [99, 100, 101, 103, 104, 110, 111].map(|time| times.revision_at(time, 6));
        assert_eq!(found, [1, 1, 3, 3, 5, 5, 6].map(Some));
        assert_eq!([1, 3, 5].map(|it| times.time_of(it)), [None, Some(100), Some(103)]);
    }

    #[test]
    fn revisions_from_before_the_first_mark_have_no_time() {
        let mut times = Times::default();
        assert_eq!([1, 9].map(|current| times.revision_at(5, current)), [Some(1), None]);
        times.record(10, 100, -1);
        times.record(20, 200, -1);
        assert_eq!([100, 101].map(|time| times.revision_at(time, 20)), [None, Some(19)]);
        times.record(30, 300, 25);
        assert_eq!([200, 201].map(|time| times.revision_at(time, 30)), [None, Some(29)]);
    }

    #[test]
    fn a_clock_in_the_future_does_not_stop_the_marks() {
        assert_eq!(of([100, 1 << 40, 101, 102]).time_of(5), Some(102));
    }

    #[test]
    fn merged_marks_are_bounded_and_never_select_a_later_write() {
        let count = 4 * MARKS_MAX as u64;
        let times = of(2..count);
        assert!(times.0.len() <= MARKS_MAX);
        for time in (2..count).rev().step_by(97) {
            let (found, exact) = (times.revision_at(time, 0).unwrap(), time.cast_signed() - 1);
            assert!(found <= exact && (found == exact || time + 8000 < count), "{time}: {found}");
        }
        let mut bytes = Vec::new();
        times.write(&mut bytes).unwrap();
        assert_eq!(Times::read(&mut &bytes[..]).unwrap(), times);
        assert!(Times::read(&mut &bytes[..bytes.len() - 1]).is_err());
    }
}
