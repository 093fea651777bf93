//! Checks that each acknowledged increment has counted exactly once.
//!
//! All increments are positive, so the sums give their order. Each sum must be the previous one
//! plus its own increment. A lost increment and a doubled one can therefore not cancel.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};

/// The acknowledged increments of one counter.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    /// The number that each increment has added, by the sum that it has returned.
    added: BTreeMap<i64, i64>,
}

/// An acknowledged increment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Increment {
    /// The highest sum that any client had received when this increment began.
    pub(crate) known: i64,
    pub(crate) by: i64,
    pub(crate) sum: i64,
}

impl Tally {
    pub(crate) fn count(&self) -> usize {
        self.added.len()
    }

    /// Returns the highest sum that a client has received.
    pub(crate) fn highest(&self) -> i64 {
        self.added.last_key_value().map_or(0, |(sum, _)| *sum)
    }

    /// Adds an increment. Fails if its sum is not new, or omits an earlier increment.
    pub(crate) fn record(&mut self, Increment { known, by, sum }: Increment) -> Result<()> {
        ensure!(!self.added.contains_key(&sum), "two increments have returned the sum {sum}");
        ensure!(known + by <= sum, "an increment by {by} has returned {sum} after the sum {known}");

        self.added.insert(sum, by);
        Ok(())
    }

    /// Fails unless the increments explain each sum, and the final `value` of the counter.
    pub(crate) fn check(&self, value: i64) -> Result<()> {
        let mut expected = 0;
        for (&sum, by) in &self.added {
            expected += by;
            ensure!(sum == expected, "an increment by {by} has returned {sum}, not {expected}");
        }

        ensure!(value == expected, "its value is {value}, but the increments add up to {expected}");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks concurrent increments, which are pairs of a number and a sum.
    fn check(increments: &[(i64, i64)], value: i64) -> Result<()> {
        let mut tally = Tally::default();
        for &(by, sum) in increments {
            tally.record(Increment { known: 0, by, sum })?;
        }
        tally.check(value)
    }

    fn refusal(increments: &[(i64, i64)], value: i64) -> String {
        check(increments, value).unwrap_err().to_string()
    }

    #[test]
    fn the_order_of_the_responses_is_irrelevant() {
        check(&[(3, 6), (1, 1), (2, 3)], 6).unwrap();
    }

    #[test]
    fn a_lost_increment_is_refused() {
        assert_eq!(refusal(&[(1, 1), (1, 1)], 1), "two increments have returned the sum 1");
        assert_eq!(refusal(&[(1, 1), (2, 2)], 2), "an increment by 2 has returned 2, not 3");
        assert!(refusal(&[(1, 1), (2, 3)], 1).starts_with("its value is 1"));
    }

    #[test]
    fn a_doubled_increment_is_refused() {
        assert_eq!(refusal(&[(1, 1), (2, 5)], 5), "an increment by 2 has returned 5, not 3");
        assert!(refusal(&[(1, 1), (2, 3)], 5).starts_with("its value is 5"));
    }

    #[test]
    fn an_increment_must_follow_those_that_returned_before_it_began() {
        let stale = Increment { known: 3, by: 1, sum: 1 };
        Tally::default().record(stale).unwrap_err();
    }
}
