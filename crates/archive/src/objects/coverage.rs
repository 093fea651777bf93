//! The set of entries that some log objects have.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// Ranges of indexes, as the last index by the first one. They neither overlap nor touch.
#[derive(Debug, Default)]
pub(crate) struct Coverage(BTreeMap<u64, u64>);

impl Coverage {
    pub(crate) fn add(&mut self, range: RangeInclusive<u64>) {
        let (mut first, mut last) = range.into_inner();

        // `end_after` reads only one range, so the new one absorbs all that it overlaps or touches.
        while let Some((&other_first, &other_last)) = self.0.range(..=last + 1).next_back()
            && first <= other_last + 1
        {
            self.0.remove(&other_first);
            first = first.min(other_first);
            last = last.max(other_last);
        }
        self.0.insert(first, last);
    }

    /// Returns the last index that the entries after `index` reach without a gap.
    pub(crate) fn end_after(&self, index: u64) -> u64 {
        let range = self.0.range(..=index + 1).next_back();
        range.map_or(index, |(_, last)| index.max(*last))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_join_in_any_order_and_a_gap_ends_them() {
        let mut coverage = Coverage::default();
        for range in [8..=9, 1..=2, 12..=20, 5..=5, 3..=4, 4..=8, 14..=15] {
            coverage.add(range);
        }

        let ends = [0, 4, 9, 10, 11, 20, 30].map(|index| coverage.end_after(index));
        assert_eq!(ends, [9, 9, 9, 10, 20, 20, 30]);
    }
}
