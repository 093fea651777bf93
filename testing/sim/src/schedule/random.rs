//! Independent streams of random numbers derived from one seed.
//!
//! Each use has its own stream, so removing one fault from a schedule affects the others as little
//! as possible. The code avoids floating point, so all platforms produce the same numbers.

/// A deterministic stream of random numbers.
#[derive(Clone, Debug)]
pub struct Random(u64);

/// The denominator of all probabilities.
pub(crate) const MILLION: u32 = 1_000_000;

impl Random {
    /// Creates the random stream that `seed` and the number `stream` identify.
    #[doc(hidden)]
    pub fn new(seed: u64, stream: u64) -> Self {
        Self(mix(seed ^ mix(stream)))
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix(self.0)
    }

    /// Returns a number below `bound`, or 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        let (_, high) = self.next().carrying_mul(bound, 0);
        high
    }

    /// Returns a number from `first` to `last`, inclusive.
    pub fn between(&mut self, first: u64, last: u64) -> u64 {
        first + self.below(last - first + 1)
    }

    /// Returns an index below `length`, or 0 if `length` is 0.
    ///
    /// # Panics
    /// Never panics, because the result is at most `length`.
    pub fn index(&mut self, length: usize) -> usize {
        let bound = u64::try_from(length).expect("lengths fit into 64 bits");
        usize::try_from(self.below(bound)).expect("it is below a length")
    }

    /// Returns true with a probability of `in_a_million` per million.
    pub fn chance(&mut self, in_a_million: u32) -> bool {
        in_a_million > 0 && self.below(u64::from(MILLION)) < u64::from(in_a_million)
    }

    /// Returns a delay with an approximately exponential distribution and the mean `mean`.
    pub(crate) fn exponential(&mut self, mean: u64) -> u64 {
        // Approximate -log2 of a number in (0, 1] from its leading zeros, with linear
        // interpolation.
        let number = self.next() | 1;
        let zeros = number.leading_zeros();
        let rest = (number << zeros) >> 54;
        let log = (u64::from(zeros) << 9) + (1024 - rest);

        // `log` is in units of 1/512. Multiplying by ln 2, about 710 / 1024, converts it to a
        // natural logarithm.
        mean.saturating_mul(log) / 512 * 710 / 1024
    }

    /// Returns a number from `first` to `last`, with all orders of magnitude equally likely.
    pub fn magnitude(&mut self, first: u64, last: u64) -> u64 {
        let doublings = (last / first.max(1)).max(1).ilog2();
        let low = first << self.below(u64::from(doublings) + 1);
        self.between(low.min(last), (low * 2).min(last))
    }
}

/// Applies the finalizer of SplitMix64, in which every input bit affects every output bit.
pub(crate) const fn mix(mut number: u64) -> u64 {
    number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_times_have_their_mean_and_a_tail() {
        let mut random = Random::new(1, 1);
        let times: Vec<u64> = (0..100_000).map(|_| random.exponential(1000)).collect();
        let mean = times.iter().sum::<u64>() / 100_000;
        assert!((900..1150).contains(&mean), "{mean}");
        assert!(times.iter().filter(|time| **time > 3000).count() > 2000);
        assert!(times.iter().any(|time| *time < 50));
    }

    #[test]
    fn magnitudes_stay_in_their_range() {
        let mut random = Random::new(1, 2);
        let numbers: Vec<u64> = (0..10_000).map(|_| random.magnitude(100, 30_000)).collect();
        assert!(numbers.iter().all(|number| (100..=30_000).contains(number)));
        assert!(numbers.iter().filter(|number| **number < 1000).count() > 2000);
    }

    #[test]
    fn chance_has_the_requested_probability() {
        let mut random = Random::new(1, 3);
        let hits = (0..100_000).filter(|_| random.chance(MILLION / 10)).count();
        assert!((9500..10_500).contains(&hits), "{hits}");
        assert!(!random.chance(0));
    }

    #[test]
    fn streams_differ() {
        assert_ne!(Random::new(1, 1).next(), Random::new(1, 2).next());
        assert_ne!(Random::new(1, 1).next(), Random::new(2, 1).next());
    }
}
