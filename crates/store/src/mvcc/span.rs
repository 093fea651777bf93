//! Key ranges.

use std::ops::Range;

/// A key range, as defined by etcd's `key` and `range_end` fields.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span<'a> {
    /// The first key.
    pub(crate) start: &'a [u8],
    pub(crate) end: End<'a>,
}

/// The end of a [`Span`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum End<'a> {
    /// The span contains only its first key: `range_end` is empty.
    One,
    /// The span has no upper bound: `range_end` is one zero byte.
    Open,
    /// The span ends before this key. If the key is not after `start`, the span is empty.
    Before(&'a [u8]),
}

/// The order in which keys are visited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Ascending,
    Descending,
}

impl Direction {
    /// Returns the positions of sorted items in this order.
    pub(crate) fn order(self, mut slots: Range<usize>) -> impl Iterator<Item = usize> {
        std::iter::from_fn(move || match self {
            Self::Ascending => slots.next(),
            Self::Descending => slots.next_back(),
        })
    }
}

impl<'a> Span<'a> {
    pub(crate) fn new(key: &'a [u8], range_end: &'a [u8]) -> Self {
        let end = match range_end {
            [] => End::One,
            [0] => End::Open,
            _ => End::Before(range_end),
        };
        Self { start: key, end }
    }

    /// Returns whether the span has no bounds.
    pub(crate) fn is_all(&self) -> bool {
        self.start.is_empty() && matches!(self.end, End::Open)
    }

    /// Returns the part that remains for a scan that has arrived at `bound`.
    pub(crate) fn rest(self, direction: Direction, bound: &'a [u8]) -> Self {
        match direction {
            Direction::Ascending => Self { start: bound, ..self },
            Direction::Descending => Self { end: End::Before(bound), ..self },
        }
    }

    /// Returns whether the span contains `key`.
    pub(crate) fn has(&self, key: &[u8]) -> bool {
        self.start <= key && self.reaches(key)
    }

    /// Returns whether `key` is before the end of the span. `key` must not be before `start`.
    pub(crate) fn reaches(&self, key: &[u8]) -> bool {
        match self.end {
            End::One => key == self.start,
            End::Open => true,
            End::Before(end) => key < end,
        }
    }
}
