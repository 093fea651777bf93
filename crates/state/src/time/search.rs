//! The search for the revision or the entry at a time. All times are in seconds since 1970.
//!
//! After a jump of the cluster's time, nobody knows whether the old clock or the new one was right.
//! Each write near the jump then has an interval of possible times. A time is ambiguous if it lies
//! within such an interval.

use std::ops::RangeInclusive;

use quorate_codec::{encode_varint, take_varint};
use quorate_proto::entry::ClockJump;

use super::CLOCK_TOLERANCE;

/// The number of seconds by which an entry's time may precede that of an earlier entry, because its
/// proposal was delayed. It exceeds the default timeout of a request.
const LATENESS_MAX: u64 = 10;

/// The number of seconds for which the new time is doubted after a jump. If no second jump undoes
/// the first one by then, it is treated as a correction.
const PROBATION: u64 = 3600;

/// The maximum number of jumps. Above it, the oldest one is dropped.
const JUMPS_MAX: usize = 64;

/// The end of a doubt that applies to every recorded time.
const FOREVER: u64 = u64::MAX;

/// The shift of a jump into the past whose size is unknown. It reaches back from any time to 1970.
const SHIFT_UNBOUNDED: i128 = -(u64::MAX as i128);

/// The time of the latest entry that had one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timeline {
    /// That time, or 0.
    pub latest: u64,
}

impl Timeline {
    /// Adds the time of the next entry. A delayed proposal receives the time of its predecessor,
    /// which is nearer to its commit. Returns true if the clock went back instead.
    pub fn advance(&mut self, time: u64) -> bool {
        let is_regression = time < self.latest.saturating_sub(LATENESS_MAX);
        self.latest = if is_regression { time } else { self.latest.max(time) };
        is_regression
    }
}

/// The entries at which the cluster's time did not run evenly.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClockSteps {
    /// The jumps, oldest first.
    jumps: Vec<Jump>,
    /// The index of the last entry whose time was far before that of its predecessor, or 0. Within
    /// a term, that is a proposal of a member that was paused.
    pub(super) last_regression: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Jump {
    /// The last entry with the old time, and the revision there.
    pub(super) index: u64,
    pub(super) revision: u64,
    pub(super) from: u64,
    pub(super) to: u64,
    /// False if the time went back between two terms, as when a single member restarts with another
    /// clock. The time between the two terms is unknown, so the jump may be far larger.
    pub(super) is_measured: bool,
}

impl Jump {
    fn shift(self) -> i128 {
        i128::from(self.to) - i128::from(self.from)
    }
}

impl ClockSteps {
    /// Returns true if a search for `time` must see all entries from `index` on. Otherwise their
    /// times only rise, and it may begin at any earlier time and end at the first later one.
    #[must_use]
    pub fn affect(&self, index: u64, time: u64) -> bool {
        let is_near = |jump: &Jump| {
            let end_of_doubt = jump.from.max(jump.to).saturating_add(PROBATION);
            index <= jump.index || time <= end_of_doubt
        };
        index < self.last_regression || self.jumps.iter().any(is_near)
    }

    /// Returns the jump that the entry at `index` recorded, if it did.
    #[must_use]
    pub fn jump_at(&self, index: u64) -> Option<ClockJump> {
        let jump = self.jumps.iter().find(|jump| jump.is_measured && jump.index == index)?;
        Some(ClockJump { from: jump.from, to: jump.to })
    }

    /// Appends the last regression, the number of jumps, and five numbers for each, as varints.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut add = |number| encode_varint(number, |byte| out.push(byte));
        add(self.last_regression);
        add(self.jumps.len() as u64);
        for jump in &self.jumps {
            let Jump { index, revision, from, to, is_measured } = *jump;
            [index, revision, from, to, is_measured.into()].into_iter().for_each(&mut add);
        }
    }

    /// Removes the output of [`Self::encode`] from `bytes`. Returns `None` if it is invalid.
    pub fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let last_regression = take_varint(bytes)?;
        let count = take_varint(bytes).filter(|count| *count <= JUMPS_MAX as u64)?;

        let mut jumps = Vec::new();
        for _ in 0..count {
            jumps.push(Jump {
                index: take_varint(bytes)?,
                revision: take_varint(bytes)?,
                from: take_varint(bytes)?,
                to: take_varint(bytes)?,
                is_measured: take_varint(bytes)? != 0,
            });
        }
        Some(Self { jumps, last_regression })
    }

    pub(super) fn push(&mut self, jump: Jump) {
        if self.jumps.len() == JUMPS_MAX {
            self.jumps.remove(0);
        }
        self.jumps.push(jump);
    }

    /// Returns the index of the last jump, or 0.
    pub(super) fn last_index(&self) -> u64 {
        self.jumps.last().map_or(0, |jump| jump.index)
    }

    /// Returns the seconds that the measured jumps after `index` have added to the time.
    pub(super) fn shift_after(&self, index: u64) -> i64 {
        let later = self.jumps.iter().filter(|jump| jump.is_measured && index < jump.index);
        let shift: i128 = later.map(|jump| jump.shift()).sum();
        i64::try_from(shift).unwrap_or(0)
    }

    /// Returns the revision at the last jump, or 0.
    pub(super) fn last_revision(&self) -> u64 {
        self.jumps.last().map_or(0, |jump| jump.revision)
    }

    /// Returns the ranges of writes whose recorded times may be wrong because of the jumps, each
    /// with its possible error. `scale` selects indexes or revisions as their positions.
    fn doubts(&self, scale: Scale) -> Vec<Doubt> {
        let position = |jump: Jump| match scale {
            Scale::Index => jump.index,
            Scale::Revision => jump.revision,
        };
        let mut doubts = Vec::new();

        // If the clock returned to an earlier time, it was wrong only in between.
        let mut lasting = Vec::<Jump>::new();
        for &jump in &self.jumps {
            let Some(first) = undone_from(&lasting, jump) else {
                lasting.push(jump);
                continue;
            };
            for undone in lasting.drain(first..) {
                let positions = position(undone).saturating_add(1)..=position(jump);
                // If the first jump was not measured, its correction shows the size of the error.
                let shift = if undone.is_measured { -undone.shift() } else { jump.shift() };
                doubts.push(Doubt { positions, shift, until: FOREVER });
            }
        }

        // Any other jump either corrected the earlier times, or made the later ones wrong.
        for jump in lasting {
            let earlier = 0..=position(jump);
            let shift = if jump.is_measured { jump.shift() } else { SHIFT_UNBOUNDED };
            doubts.push(Doubt { positions: earlier, shift, until: FOREVER });

            let later = position(jump).saturating_add(1)..=u64::MAX;
            let until = jump.to.saturating_add(PROBATION);
            doubts.push(Doubt { positions: later, shift: -jump.shift(), until });
        }

        doubts.retain(|doubt| !doubt.positions.is_empty());
        doubts
    }
}

/// Returns the position from which `next` undoes the earlier jumps, if it does.
fn undone_from(earlier: &[Jump], next: Jump) -> Option<usize> {
    let tolerance = CLOCK_TOLERANCE.as_secs();
    let mut sum = next.shift();

    for (position, jump) in earlier.iter().enumerate().rev().filter(|_| next.is_measured) {
        // A member that starts with a clock in the past usually corrects it soon.
        if !jump.is_measured {
            let is_corrected = jump.from.saturating_sub(tolerance) <= next.to && 0 < next.shift();
            return (is_corrected && position + 1 == earlier.len()).then_some(position);
        }

        sum += jump.shift();
        if sum.unsigned_abs() <= tolerance.into() {
            return Some(position);
        }
    }
    None
}

/// The possibility that some writes happened `shift` seconds after their recorded times.
#[derive(Debug)]
struct Doubt {
    positions: RangeInclusive<u64>,
    shift: i128,
    /// The recorded time from which the doubt no longer applies.
    until: u64,
}

/// The kind of the positions in a [`Search`].
#[derive(Clone, Copy, Debug)]
pub enum Scale {
    /// The indexes of entries.
    Index,
    /// The revisions of the store.
    Revision,
}

/// The lowest and the highest position that may have been the last one before a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Candidates {
    /// The last position up to which all writes certainly precede the time.
    pub lowest: u64,
    /// The last position that may precede the time. It equals `lowest` if there is no doubt.
    pub highest: u64,
}

/// A search for the state at the start of one second.
#[derive(Debug)]
pub struct Search {
    time: i128,
    doubts: Vec<Doubt>,
    candidates: Candidates,
    has_passed: bool,
}

impl Search {
    /// Begins a search after the position `start`. That position is also the result if all later
    /// writes follow `time`.
    #[must_use]
    pub fn new(time: u64, steps: &ClockSteps, scale: Scale, start: u64) -> Self {
        let candidates = Candidates { lowest: start, highest: start };
        Self { time: time.into(), doubts: steps.doubts(scale), candidates, has_passed: false }
    }

    /// Adds the next positions, which were written within the recorded `times`.
    pub fn add(&mut self, positions: RangeInclusive<u64>, times: RangeInclusive<u64>) {
        let mut earliest = i128::from(*times.start());
        let mut latest = i128::from(*times.end());
        for Doubt { positions: doubted, shift, until } in &self.doubts {
            let overlaps = doubted.start() <= positions.end() && positions.start() <= doubted.end();
            if overlaps && times.start() < until {
                earliest += shift.min(&0);
                latest += shift.max(&0);
            }
        }

        self.has_passed |= self.time <= latest;
        if !self.has_passed {
            self.candidates.lowest = *positions.end();
        }
        if earliest < self.time {
            self.candidates.highest = *positions.end();
        }
    }

    /// Returns the result for the positions that were added.
    #[must_use]
    pub fn candidates(&self) -> Candidates {
        self.candidates
    }
}
