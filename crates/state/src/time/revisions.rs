//! The times of the revisions, in seconds since 1970.
//!
//! The state keeps one mark for each second in which the revision changed.

use std::io::{self, Read, Write};

use quorate_codec::{encode_varint, fold, take_varint};
use quorate_raft::Index;

use super::Bounds;

/// The number of seconds by which an entry's time may precede that of an earlier entry, because its
/// proposal was delayed. It exceeds the default timeout of a request.
const LATENESS_MAX: u64 = 10;

/// The maximum number of marks. Above it, old marks are merged.
const MARKS_MAX: usize = 1 << 14;

/// The end of a mark whose entries had no time, until a later entry has one.
const OPEN: u64 = u64::MAX;

/// The revision of an empty store.
const FIRST_REVISION: i64 = 1;

/// The position of the number of marks in the input of the digest.
const DIGEST_COUNT_SHIFT: u32 = 48;

/// The recorded time, which follows the times in the entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timeline {
    /// The recorded time of the last entry that had one, or 0.
    latest: u64,
}

impl Timeline {
    /// Returns the recorded time of the next entry. A delayed proposal receives the time of its
    /// predecessor, because the time would otherwise go back if proposals overtake each other.
    pub fn record(&mut self, time: u64) -> u64 {
        let delayed = self.latest.saturating_sub(LATENESS_MAX)..self.latest;
        if !delayed.contains(&time) {
            self.latest = time;
        }
        self.latest
    }
}

/// The times of the retained revisions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Times {
    marks: Vec<Mark>,
    timeline: Timeline,
    /// True if the last command had a time.
    is_current: bool,
    /// The index of the last command at which the recorded time went back, or 0.
    last_regression: u64,
}

/// The time of the revisions from `revision` up to the next mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Mark {
    revision: i64,
    /// The time at which these revisions began, or 0 if it is unknown.
    first: u64,
    /// The time at which they ended. It differs from `first` after a merge, and if their entries
    /// had no time. It precedes `first` if the time went back among them.
    last: u64,
}

impl Mark {
    /// Returns one mark for the revisions of this mark and of the `next` one.
    fn merge(self, next: Self) -> Self {
        let mut times = [self.first, self.last, next.first, next.last];

        // If the time went back, the merged mark must still contradict the same other marks.
        if !times.is_sorted() {
            times.sort_unstable();
            times.reverse();
        }

        let [first, .., last] = times;
        Self { revision: self.revision, first, last }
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
    /// Returns the time at which a revision was written. For an old one, it may be imprecise.
    #[must_use]
    pub fn time_of(&self, revision: i64) -> Option<u64> {
        let end = self.marks.partition_point(|mark| mark.revision <= revision);
        let mark = self.marks[..end].last()?;

        if mark.first == 0 { None } else { Some(mark.first) }
    }

    /// Returns the revision at the start of the second `time`. `current` is the store's revision,
    /// and `now` is the cluster's time.
    #[must_use]
    pub fn revision_at(&self, time: u64, current: i64, now: Option<u64>) -> Selection {
        let mut bounds = Bounds::new(time);
        for (position, mark) in self.marks.iter().enumerate() {
            let end = self.marks.get(position + 1).map_or(current, |next| next.revision - 1);
            bounds.add(mark.revision - 1, mark.first);
            if mark.last != OPEN {
                bounds.add(end, mark.last);
            }
        }

        // Without this sample, the correction of a fast clock would show only after the next write.
        if let Some(now) = now {
            let mut timeline = self.timeline;
            bounds.add(current, timeline.record(now));
        }

        // The last revision without a mark stands for all earlier ones.
        let start = self.marks.first().map_or(current, |mark| mark.revision - 1);
        let lowest = bounds.lower().unwrap_or(start);
        let highest = bounds.upper().unwrap_or(current);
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

    /// Returns the index of the last command at which the recorded time went back, or 0.
    #[must_use]
    pub fn last_regression(&self) -> u64 {
        self.last_regression
    }

    /// Adds the time of a command, before it runs. Returns true if a revision of that command would
    /// need [`Self::add_mark`].
    pub(crate) fn on_command(&mut self, index: Index, time: Option<u64>) -> bool {
        self.is_current = time.is_some();
        let Some(time) = time else {
            // Consecutive commands without a time share one open mark.
            return self.marks.last().is_none_or(|mark| mark.last != OPEN);
        };

        let previous = self.timeline.latest;
        let now = self.timeline.record(time);
        if now < previous {
            self.last_regression = index.value();
        }

        // The entries without a time precede this one, so their mark ends here.
        let Some(mark) = self.marks.last_mut() else { return true };
        if mark.last == OPEN {
            mark.last = now;
        }
        mark.first != now || mark.last != now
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

    /// Writes the last regression, the latest time with its flag, and three varints for each
    /// mark: its revision, its first time, and its duration.
    pub(crate) fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut bytes = Vec::new();

        let mut add = |number| encode_varint(number, |byte| bytes.push(byte));
        add(self.last_regression);
        add(self.timeline.latest);
        add(self.is_current.into());

        for mark in &self.marks {
            add(mark.revision.cast_unsigned());
            add(mark.first);
            add(mark.last.wrapping_sub(mark.first));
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
        let last_regression = take_varint(&mut bytes)?;
        let timeline = Timeline { latest: take_varint(&mut bytes)? };
        let is_current = take_varint(&mut bytes)? != 0;

        let mut marks = Vec::<Mark>::new();
        while !bytes.is_empty() {
            let revision = i64::try_from(take_varint(&mut bytes)?).ok()?;
            let first = take_varint(&mut bytes)?;
            let duration = take_varint(&mut bytes)?;
            let last = first.wrapping_add(duration);

            // The searches rely on ascending revisions, and `add_mark` relies on the bound.
            let previous_revision = marks.last().map_or(FIRST_REVISION, |mark| mark.revision);
            if revision <= previous_revision || marks.len() == MARKS_MAX {
                return None;
            }
            marks.push(Mark { revision, first, last });
        }

        Some(Self { marks, timeline, is_current, last_regression })
    }
}

#[cfg(test)]
mod tests {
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
            if self.command(time) {
                self.times.add_mark(self.revision + 1, -1);
            }
            self.revision += 1;
        }

        fn command(&mut self, time: Option<u64>) -> bool {
            self.times.on_command(Index::new(self.revision.cast_unsigned() + 1), time)
        }

        fn at(&self, time: u64) -> Selection {
            self.times.revision_at(time, self.revision, None)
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

        store.command(Some(300));
        store.times.add_mark(12, 11);
        assert_eq!(
            [200, 201].map(|time| store.times.revision_at(time, 12, None)),
            [Unknown, Exact(11)]
        );
    }

    #[test]
    fn only_the_times_around_writes_that_are_out_of_order_are_ambiguous() {
        let store = Store::of([100, 200, 400, 300, 500, 600]);
        let refused = (1..700).filter(|time| !matches!(store.at(*time), Exact(_)));
        assert_eq!(Vec::from_iter(refused), Vec::from_iter(201..=500));
        assert_eq!(store.at(350), Ambiguous { lowest: 3, highest: 5 });
    }

    #[test]
    fn the_correction_of_a_fast_clock_counts_before_the_next_write() {
        let store = Store::of([100, 4000]);
        let found = [500, 3995].map(|now| store.times.revision_at(450, 3, Some(now)));
        assert_eq!(found, [Ambiguous { lowest: 2, highest: 3 }, Exact(2)]);
    }

    #[test]
    fn a_merge_never_narrows_the_candidates() {
        let candidates = |store: &Store, time| match store.at(time) {
            Exact(revision) => revision..=revision,
            Ambiguous { lowest, highest } => lowest..=highest,
            Unknown => panic!("all revisions have a mark"),
        };
        let wanted = [50, 150, 250, 350, 450];

        for number in 0..4_u64.pow(5) {
            let times = [0, 1, 2, 3, 4].map(|digit| 100 + number / 4_u64.pow(digit) % 4 * 100);
            let mut store = Store::of(times);

            while let [_, older, newer, ..] = store.times.marks[..] {
                let before = wanted.map(|time| candidates(&store, time));
                store.times.marks.splice(1..3, [older.merge(newer)]);

                for (time, mut revisions) in wanted.into_iter().zip(before) {
                    let after = candidates(&store, time);
                    assert!(revisions.all(|revision| after.contains(&revision)), "{times:?}");
                }
            }
        }
    }

    #[test]
    fn a_write_without_a_time_lies_between_its_neighbours() {
        let mut store = Store::of([100]);
        store.write(None);
        assert_eq!(store.at(500), Ambiguous { lowest: 2, highest: 3 });

        store.command(Some(200));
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

        store.write(None);
        store.write(Some(5));
        store.write(None);
        let mut bytes = Vec::new();
        store.times.write(&mut bytes).unwrap();
        assert_eq!(Times::read(&mut &bytes[..]).unwrap(), store.times);
        assert!(Times::read(&mut &bytes[..bytes.len() - 1]).is_err());
    }
}
