//! The times of the revisions, in seconds since 1970.
//!
//! The state keeps one mark for each second in which the revision changed.

use std::io::{self, Read, Write};

use quorate_codec::{encode_varint, fold, take_varint};
use quorate_proto::entry::ClockJump;
use quorate_raft::EntryId;

use super::search::Jump;
use super::{Candidates, ClockSteps, Scale, Search, Timeline};

/// The maximum number of marks. Above it, old marks are merged.
const MARKS_MAX: usize = 1 << 14;

/// The end of a mark whose entries had no time, until a later entry has one.
const OPEN: u64 = u64::MAX;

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
    first: u64,
    /// The latest time of these revisions. It differs from `first` after a merge, and if their
    /// entries had no time.
    last: u64,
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
        let after = self.marks.partition_point(|mark| mark.revision <= revision);
        Some(self.marks[after.checked_sub(1)?].first).filter(|time| *time != 0)
    }

    /// Returns the revision at the start of the second `time`. `current` is the store's revision.
    #[must_use]
    pub fn revision_at(&self, time: u64, current: i64) -> Selection {
        let start = self.marks.first().map_or(current, |mark| mark.revision - 1);
        let mut search = Search::new(time, &self.steps, Scale::Revision, start.cast_unsigned());

        let ends = self.marks.iter().skip(1).map(|next| next.revision - 1).chain([current]);
        for (mark, end) in self.marks.iter().zip(ends) {
            search.add(mark.revision.cast_unsigned()..=end.cast_unsigned(), mark.first..=mark.last);
        }

        let Candidates { lowest, highest } = search.candidates();
        let [lowest, highest] = [lowest, highest].map(u64::cast_signed);
        if lowest != highest {
            return Selection::Ambiguous { lowest, highest };
        }

        // Only the revision of the empty store is known to precede every time.
        if lowest == start && start != 1 { Selection::Unknown } else { Selection::Exact(lowest) }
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
            return self.marks.last().is_none_or(|mark| mark.last != OPEN);
        };

        let from = self.timeline.latest;
        let is_new_term = std::mem::replace(&mut self.term, id.term.value()) != id.term.value();
        if self.timeline.advance(time) {
            self.steps.last_regression = id.index.value();
            if is_new_term {
                let index = id.index.value() - 1;
                let revision = revision().cast_unsigned();
                self.steps.push(Jump { index, revision, from, to: time, is_measured: false });
            }
        }

        let now = self.timeline.latest;
        self.close_mark(now);

        // The revisions before a jump and after it have different doubts.
        let follows_jump = |mark: &Mark| self.steps.last_revision() < mark.revision.cast_unsigned();
        let is_fitting = |mark: &Mark| mark.first == now && mark.last == now && follows_jump(mark);
        !self.marks.last().is_some_and(is_fitting)
    }

    /// Adds the jump that the command at `index` records. `revision` is the store's revision.
    pub(crate) fn on_jump(&mut self, index: u64, revision: i64, ClockJump { from, to }: ClockJump) {
        self.close_mark(from);
        self.steps.push(Jump {
            index,
            revision: revision.cast_unsigned(),
            from,
            to,
            is_measured: true,
        });
        self.timeline.latest = to;
        self.is_current = true;
    }

    /// Adds a mark for the last command, and drops those that no revision from `compacted` needs.
    pub(crate) fn add_mark(&mut self, revision: i64, compacted: i64) {
        let covered = self.marks.partition_point(|mark| mark.revision <= compacted);
        self.marks.drain(..covered.saturating_sub(1));
        if self.marks.len() == MARKS_MAX {
            self.merge_older_half();
        }

        let first = self.timeline.latest;
        let last = if self.is_current { first } else { OPEN };
        self.marks.push(Mark { revision, first, last });
    }

    /// Ends the mark of entries without a time, because they precede an entry at `now`.
    fn close_mark(&mut self, now: u64) {
        if let Some(mark) = self.marks.last_mut().filter(|mark| mark.last == OPEN) {
            mark.last = mark.first.max(now);
            mark.first = mark.first.min(now);
        }
    }

    fn merge_older_half(&mut self) {
        let merge = |[one, two]: &[Mark; 2]| Mark {
            revision: one.revision,
            first: one.first.min(two.first),
            last: one.last.max(two.last),
        };
        let (pairs, _) = self.marks[..MARKS_MAX / 2].as_chunks();
        let merged = Vec::from_iter(pairs.iter().map(merge));
        self.marks.splice(..MARKS_MAX / 2, merged);
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the contribution to the digest, which is 0 without marks. It omits the latest time,
    /// so that the digest of an idle cluster stays the same.
    pub(crate) fn digest(&self) -> u64 {
        let Some(mark) = self.marks.last() else { return 0 };
        let count = self.marks.len() as u64;
        fold(mark.revision.cast_unsigned() ^ count << 48, mark.last)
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
        for Mark { revision, first, last } in &self.marks {
            [revision.cast_unsigned(), *first, last - first].into_iter().for_each(&mut add);
        }
        out.write_all(&bytes)
    }

    pub(crate) fn read(from: &mut dyn Read) -> io::Result<Self> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;

        let invalid = "the section of the times is invalid";
        Self::decode(&bytes).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, invalid))
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        let steps = ClockSteps::decode(&mut bytes)?;
        let timeline = Timeline { latest: take_varint(&mut bytes)? };
        let term = take_varint(&mut bytes)?;
        let is_current = take_varint(&mut bytes)? != 0;

        let mut marks = Vec::<Mark>::new();
        while !bytes.is_empty() {
            let revision = i64::try_from(take_varint(&mut bytes)?).ok()?;
            let first = take_varint(&mut bytes)?;
            let last = first.checked_add(take_varint(&mut bytes)?)?;

            let previous = marks.last().map_or(1, |mark| mark.revision);
            if revision <= previous || marks.len() == MARKS_MAX {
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
    struct Store(Times, i64);

    impl Store {
        /// Returns a store whose revisions from 2 on have these times.
        fn of(times: impl IntoIterator<Item = u64>) -> Self {
            let mut store = Self(Times::default(), 1);
            times.into_iter().for_each(|time| store.write(Some(time)));
            store
        }

        fn write(&mut self, time: Option<u64>) {
            self.write_in(self.0.term, time);
        }

        fn write_in(&mut self, term: u64, time: Option<u64>) {
            if self.command(term, time) {
                self.0.add_mark(self.1 + 1, -1);
            }
            self.1 += 1;
        }

        fn command(&mut self, term: u64, time: Option<u64>) -> bool {
            let id = EntryId::new(Term::new(term), Index::new(self.1.cast_unsigned() + 1));
            self.0.on_command(id, time, || self.1)
        }

        fn jump(&mut self, from: u64, to: u64) {
            self.0.on_jump(self.1.cast_unsigned(), self.1, ClockJump { from, to });
        }

        fn at(&self, time: u64) -> Selection {
            self.0.revision_at(time, self.1)
        }
    }

    #[test]
    fn a_time_selects_the_revision_before_the_writes_of_its_second() {
        let store = Store::of([100, 100, 103, 102, 110]);
        let found = [99, 100, 101, 103, 104, 110, 111].map(|time| store.at(time));
        assert_eq!(found, [1, 1, 3, 3, 5, 5, 6].map(Exact));
        assert_eq!([1, 3, 5].map(|it| store.0.time_of(it)), [None, Some(100), Some(103)]);
    }

    #[test]
    fn revisions_from_before_the_first_mark_have_no_time() {
        let mut store = Store(Times::default(), 9);
        assert_eq!(store.at(5), Unknown);

        store.write(Some(100));
        store.write(Some(200));
        assert_eq!([100, 101].map(|time| store.at(time)), [Unknown, Exact(10)]);

        store.command(0, Some(300));
        store.0.add_mark(12, 11);
        assert_eq!([200, 201].map(|time| store.0.revision_at(time, 12)), [Unknown, Exact(11)]);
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
        assert!(store.0.marks.len() <= MARKS_MAX);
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
        store.0.write(&mut bytes).unwrap();
        assert_eq!(Times::read(&mut &bytes[..]).unwrap(), store.0);
        assert!(Times::read(&mut &bytes[..bytes.len() - 1]).is_err());
    }
}
