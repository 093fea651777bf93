//! The times of the revisions, in seconds since 1970.
//!
//! The state keeps one mark for each second in which the revision changed.

use std::io::{self, Read, Write};

use quorate_codec::{encode_varint, fold, take_varint};
use quorate_proto::entry::ClockJump;
use quorate_raft::EntryId;

use super::search::Jump;
use super::{ClockSteps, Scale, Search, Timeline};

/// The maximum number of marks. Above it, old marks are merged.
const MARKS_MAX: usize = 1 << 14;

/// The end of a mark whose entries had no time, until a later entry has one.
const OPEN: u64 = u64::MAX;

/// The revision of an empty store.
const FIRST_REVISION: i64 = 1;

/// The position of the number of marks in the input of the digest.
const DIGEST_COUNT_SHIFT: u32 = 48;

/// The times of the retained revisions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Times {
    marks: Vec<Mark>,
    timeline: Timeline,
    /// The term of the last command that had a time.
    term: u64,
    /// True if the last command had a time.
    is_current: bool,
    steps: ClockSteps,
}

/// The time of the revisions from `revision` up to the next mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Mark {
    revision: i64,
    /// The earliest time of these revisions, or 0 if it is unknown.
    first: u64,
    /// The latest time of these revisions. It differs from `first` after a merge, and if their
    /// entries had no time.
    last: u64,
}

impl Mark {
    /// Returns one mark for the revisions of this mark and of the `next` one.
    fn merge(self, next: Self) -> Self {
        Self {
            revision: self.revision,
            first: self.first.min(next.first),
            last: self.last.max(next.last),
        }
    }
}

/// The revision that the store had at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Selection {
    /// The only possible revision.
    Exact(i64),
    /// The recorded times allow several revisions.
    Ambiguous {
        /// The lowest of them.
        lowest: i64,
        /// The highest of them.
        highest: i64,
    },
    /// The time precedes the recorded ones.
    Unknown,
}

impl Times {
    /// Returns the time at which a revision was written. For an old one, it may be earlier.
    #[must_use]
    pub fn time_of(&self, revision: i64) -> Option<u64> {
        let end = self.marks.partition_point(|mark| mark.revision <= revision);
        let mark = self.marks[..end].last()?;

        if mark.first == 0 { None } else { Some(mark.first) }
    }

    /// Returns the revision at the start of the second `time`. `current` is the store's revision.
    #[must_use]
    pub fn revision_at(&self, time: u64, current: i64) -> Selection {
        // The search begins at the last revision that has no mark.
        let start = self.marks.first().map_or(current, |mark| mark.revision - 1);
        let mut search = Search::new(time, &self.steps, Scale::Revision, start.cast_unsigned());

        // A mark has the times of all revisions up to the next mark.
        for (position, mark) in self.marks.iter().enumerate() {
            let end = self.marks.get(position + 1).map_or(current, |next| next.revision - 1);
            let revisions = mark.revision.cast_unsigned()..=end.cast_unsigned();
            search.add(revisions, mark.first..=mark.last);
        }

        let candidates = search.candidates();
        let lowest = candidates.lowest.cast_signed();
        let highest = candidates.highest.cast_signed();
        if lowest != highest {
            return Selection::Ambiguous { lowest, highest };
        }

        // Only the revision of the empty store is known to precede every time.
        if lowest == start && start != FIRST_REVISION {
            return Selection::Unknown;
        }
        Selection::Exact(lowest)
    }

    /// Returns the time of the last command, if it had one.
    #[must_use]
    pub fn current(&self) -> Option<u64> {
        self.is_current.then_some(self.timeline.latest)
    }

    /// Returns the entries at which the time did not run evenly.
    #[must_use]
    pub fn steps(&self) -> &ClockSteps {
        &self.steps
    }

    /// Adds the time of a command, before it runs. Returns true if a revision of that command would
    /// need [`Self::add_mark`]. `revision` returns the store's revision.
    pub(crate) fn on_command(
        &mut self,
        id: EntryId,
        time: Option<u64>,
        revision: impl FnOnce() -> i64,
    ) -> bool {
        self.is_current = time.is_some();
        let Some(time) = time else {
            // Consecutive commands without a time share one open mark.
            return self.marks.last().is_none_or(|mark| mark.last != OPEN);
        };

        self.advance_timeline(id, time, revision);
        let now = self.timeline.latest;
        self.close_mark(now);

        !self.can_share_last_mark(now)
    }

    /// Moves the timeline to the time of a command, and records it if that time went back.
    fn advance_timeline(&mut self, id: EntryId, time: u64, revision: impl FnOnce() -> i64) {
        let is_new_term = self.term != id.term.value();
        self.term = id.term.value();

        let previous_time = self.timeline.latest;
        let is_regression = self.timeline.advance(time);
        if !is_regression {
            return;
        }
        self.steps.last_regression = id.index.value();

        // Within a term, this is the late proposal of a member that was paused. Between two terms,
        // a member may have restarted with another clock, and no leader has measured that jump.
        if is_new_term {
            self.steps.push(Jump {
                index: id.index.value() - 1,
                revision: revision().cast_unsigned(),
                from: previous_time,
                to: time,
                is_measured: false,
            });
        }
    }

    /// Returns whether the last mark also describes a revision that is written at `now`.
    fn can_share_last_mark(&self, now: u64) -> bool {
        let Some(mark) = self.marks.last() else { return false };
        let has_same_time = mark.first == now && mark.last == now;

        // The revisions before a jump and after it have different doubts.
        has_same_time && self.steps.last_revision() < mark.revision.cast_unsigned()
    }

    /// Adds the jump that the command at `index` records. `revision` is the store's revision.
    pub(crate) fn on_jump(&mut self, index: u64, revision: i64, jump: ClockJump) {
        let ClockJump { from, to } = jump;
        self.close_mark(from);

        let revision = revision.cast_unsigned();
        self.steps.push(Jump { index, revision, from, to, is_measured: true });

        self.timeline.latest = to;
        self.is_current = true;
    }

    /// Adds a mark for the last command, and drops those that no revision from `compacted` needs.
    pub(crate) fn add_mark(&mut self, revision: i64, compacted: i64) {
        // The last mark up to the compacted revision remains, because that revision is readable.
        let compacted_marks = self.marks.partition_point(|mark| mark.revision <= compacted);
        self.marks.drain(..compacted_marks.saturating_sub(1));

        if self.marks.len() == MARKS_MAX {
            self.merge_older_half();
        }

        let first = self.timeline.latest;
        let last = if self.is_current { first } else { OPEN };
        self.marks.push(Mark { revision, first, last });
    }

    /// Ends the mark of entries without a time, because they precede an entry at `now`.
    fn close_mark(&mut self, now: u64) {
        if let Some(mark) = self.marks.last_mut()
            && mark.last == OPEN
        {
            // The time may have gone back, so `now` can be either end of the interval.
            mark.last = mark.first.max(now);
            mark.first = mark.first.min(now);
        }
    }

    /// Merges the older half of the marks in pairs, so that only old revisions lose precision.
    fn merge_older_half(&mut self) {
        let half = MARKS_MAX / 2;
        let (pairs, _) = self.marks[..half].as_chunks::<2>();
        let merged: Vec<Mark> = pairs.iter().map(|[older, newer]| older.merge(*newer)).collect();

        self.marks.splice(..half, merged);
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the contribution to the digest, which is 0 without marks. It omits the latest time,
    /// so that the digest of an idle cluster stays the same.
    pub(crate) fn digest(&self) -> u64 {
        let Some(mark) = self.marks.last() else { return 0 };

        let count = self.marks.len() as u64;
        let revision_and_count = mark.revision.cast_unsigned() ^ (count << DIGEST_COUNT_SHIFT);
        fold(revision_and_count, mark.last)
    }

    /// Writes the steps, the latest time with its term and its flag, and three varints for each
    /// mark: its revision, its first time, and its duration.
    pub(crate) fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut bytes = Vec::new();
        self.steps.encode(&mut bytes);

        let mut add = |number| encode_varint(number, |byte| bytes.push(byte));
        add(self.timeline.latest);
        add(self.term);
        add(self.is_current.into());

        for mark in &self.marks {
            add(mark.revision.cast_unsigned());
            add(mark.first);
            add(mark.last - mark.first);
        }

        out.write_all(&bytes)
    }

    /// Reads the output of [`Self::write`]. Fails if it is invalid, or if `from` fails.
    pub(crate) fn read(from: &mut dyn Read) -> io::Result<Self> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;

        let invalid = "the section of the times is invalid";
        Self::decode(&bytes).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, invalid))
    }

    /// Decodes the output of [`Self::write`]. Returns `None` if it is invalid.
    fn decode(mut bytes: &[u8]) -> Option<Self> {
        let steps = ClockSteps::decode(&mut bytes)?;
        let timeline = Timeline { latest: take_varint(&mut bytes)? };
        let term = take_varint(&mut bytes)?;
        let is_current = take_varint(&mut bytes)? != 0;

        let mut marks = Vec::<Mark>::new();
        while !bytes.is_empty() {
            let revision = i64::try_from(take_varint(&mut bytes)?).ok()?;
            let first = take_varint(&mut bytes)?;
            let duration = take_varint(&mut bytes)?;
            let last = first.checked_add(duration)?;

            // The searches rely on ascending revisions, and `add_mark` relies on the bound.
            let previous_revision = marks.last().map_or(FIRST_REVISION, |mark| mark.revision);
            if revision <= previous_revision || marks.len() == MARKS_MAX {
                return None;
            }
            marks.push(Mark { revision, first, last });
        }

        Some(Self { marks, timeline, term, is_current, steps })
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::{Index, Term};

    use super::Selection::{Ambiguous, Exact, Unknown};
    use super::*;

    /// The times of a store, and its revision.
    struct Store {
        times: Times,
        revision: i64,
    }

    impl Store {
        /// Returns a store whose revisions from 2 on have these times.
        fn of(times: impl IntoIterator<Item = u64>) -> Self {
            let mut store = Self { times: Times::default(), revision: 1 };
            times.into_iter().for_each(|time| store.write(Some(time)));
            store
        }

        fn write(&mut self, time: Option<u64>) {
            self.write_in(self.times.term, time);
        }

        fn write_in(&mut self, term: u64, time: Option<u64>) {
            if self.command(term, time) {
                self.times.add_mark(self.revision + 1, -1);
            }
            self.revision += 1;
        }

        fn command(&mut self, term: u64, time: Option<u64>) -> bool {
            let id = EntryId::new(Term::new(term), Index::new(self.revision.cast_unsigned() + 1));
            self.times.on_command(id, time, || self.revision)
        }

        fn jump(&mut self, from: u64, to: u64) {
            self.times.on_jump(
                self.revision.cast_unsigned(),
                self.revision,
                ClockJump { from, to },
            );
        }

        fn at(&self, time: u64) -> Selection {
            self.times.revision_at(time, self.revision)
        }
    }

    #[test]
    fn a_time_selects_the_revision_before_the_writes_of_its_second() {
        let store = Store::of([100, 100, 103, 102, 110]);
        let found = [99, 100, 101, 103, 104, 110, 111].map(|time| store.at(time));
        assert_eq!(found, [1, 1, 3, 3, 5, 5, 6].map(Exact));

        let times = [1, 3, 5].map(|revision| store.times.time_of(revision));
        assert_eq!(times, [None, Some(100), Some(103)]);
    }

    #[test]
    fn revisions_from_before_the_first_mark_have_no_time() {
        let mut store = Store { times: Times::default(), revision: 9 };
        assert_eq!(store.at(5), Unknown);

        store.write(Some(100));
        store.write(Some(200));
        assert_eq!([100, 101].map(|time| store.at(time)), [Unknown, Exact(10)]);

        store.command(0, Some(300));
        store.times.add_mark(12, 11);
        assert_eq!([200, 201].map(|time| store.times.revision_at(time, 12)), [Unknown, Exact(11)]);
    }

    #[test]
    fn one_time_in_the_future_makes_the_times_before_it_ambiguous() {
        let store = Store::of([100, 7300, 101, 102, 200]);
        assert_eq!(store.at(150), Ambiguous { lowest: 2, highest: 5 });
        assert_eq!(store.at(7301), Exact(6));
    }

    #[test]
    fn a_jump_casts_doubt_on_both_sides_until_the_clock_returns() {
        let mut store = Store::of([1000]);
        store.jump(1100, 1070);
        store.write(Some(1075));
        assert_eq!(store.at(1090), Ambiguous { lowest: 2, highest: 3 });
        assert_eq!(store.at(990), Ambiguous { lowest: 1, highest: 2 });

        store.jump(1170, 1200);
        store.write(Some(1210));
        assert_eq!(store.at(1090), Ambiguous { lowest: 2, highest: 3 });
        assert_eq!([990, 1106, 1211].map(|time| store.at(time)), [1, 3, 4].map(Exact));
    }

    #[test]
    fn a_jump_that_lasts_an_hour_counts_as_a_correction() {
        let mut store = Store::of([1000]);
        store.jump(1100, 1070);
        store.write(Some(5000));
        assert_eq!([5000, 5001].map(|time| store.at(time)), [2, 3].map(Exact));
    }

    #[test]
    fn a_time_that_two_writes_may_precede_stays_ambiguous_after_the_probation() {
        let mut store = Store::of([900_000, 900_100]);
        store.write_in(2, Some(10));
        store.write(Some(5000));
        store.write_in(3, Some(906_000));
        assert_eq!(store.at(900_050), Ambiguous { lowest: 2, highest: 5 });
    }

    #[test]
    fn a_restart_with_an_earlier_clock_casts_doubt_on_all_earlier_writes() {
        let mut store = Store::of([4600, 4601]);
        store.write_in(2, Some(2000));
        assert_eq!(store.at(1005), Ambiguous { lowest: 1, highest: 3 });
        assert_eq!(store.at(4602), Exact(4));
    }

    #[test]
    fn a_corrected_start_in_the_past_casts_doubt_only_on_its_own_writes() {
        let mut store = Store::of([4600, 4700]);
        store.write_in(2, Some(10));
        store.jump(20, 5020);
        store.write(Some(5030));
        assert_eq!([5031, 5011].map(|time| store.at(time)), [5, 4].map(Exact));
        assert_eq!(store.at(4650), Ambiguous { lowest: 2, highest: 4 });
    }

    #[test]
    fn a_write_without_a_time_lies_between_its_neighbours() {
        let mut store = Store::of([100]);
        store.write(None);
        assert_eq!(store.at(500), Ambiguous { lowest: 2, highest: 3 });

        store.command(0, Some(200));
        assert_eq!(store.at(150), Ambiguous { lowest: 2, highest: 3 });
        assert_eq!(store.at(201), Exact(3));
    }

    #[test]
    fn merged_marks_are_bounded_and_enclose_the_right_revision() {
        let count = 4 * MARKS_MAX as u64;
        let mut store = Store::of(2..count);
        assert!(store.times.marks.len() <= MARKS_MAX);

        for time in (2..count).rev().step_by(997) {
            let exact = time.cast_signed() - 1;
            match store.at(time) {
                Ambiguous { lowest, highest } => {
                    assert!((lowest..=highest).contains(&exact) && time + 8000 < count, "{time}");
                }
                found @ (Exact(_) | Unknown) => assert_eq!(found, Exact(exact)),
            }
        }

        store.jump(count, 5);
        store.write(None);
        let mut bytes = Vec::new();
        store.times.write(&mut bytes).unwrap();
        assert_eq!(Times::read(&mut &bytes[..]).unwrap(), store.times);
        assert!(Times::read(&mut &bytes[..bytes.len() - 1]).is_err());
    }
}
