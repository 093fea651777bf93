//! Selection of the unsynced writes that survive a simulated crash, exhaustively or by seed.

/// A sequence of choices that determines the outcome of [`crate::MemDisk::crash`].
#[derive(Clone, Debug)]
pub struct Choices {
    source: Source,
    /// The choices already made, each with its number of possibilities.
    given: Vec<(usize, usize)>,
    /// The number of choices made in the current round.
    at: usize,
}

#[derive(Clone, Debug)]
enum Source {
    First,
    Last,
    /// Random choices from the generator `state`. `first` and `last` are the chances, out of 256,
    /// of forcing the first or the last possibility.
    Random {
        state: u64,
        first: u64,
        last: u64,
    },
}

impl Choices {
    /// Always picks the first possibility, so a crash loses all unsynced data. [`Self::advance`]
    /// enumerates the other outcomes.
    #[must_use]
    pub const fn first() -> Self {
        Self { source: Source::First, given: Vec::new(), at: 0 }
    }

    /// Always picks the last possibility, so a crash loses nothing.
    #[must_use]
    pub const fn last() -> Self {
        Self { source: Source::Last, given: Vec::new(), at: 0 }
    }

    /// Picks at random. A third of the seeds favour the first possibility, and a third the last.
    #[must_use]
    pub const fn seeded(seed: u64) -> Self {
        let (first, last) = match seed % 3 {
            0 => (0, 0),
            1 => (160, 16),
            _ => (16, 160),
        };
        Self { source: Source::Random { state: seed, first, last }, given: Vec::new(), at: 0 }
    }

    /// Returns a number in `0..possibilities`.
    pub fn pick(&mut self, possibilities: usize) -> usize {
        assert!(possibilities > 0, "there is nothing to choose from");

        let answer = match self.given.get(self.at) {
            Some(&(answer, before)) => {
                assert_eq!(before, possibilities, "each round must offer the same choices");
                answer
            }
            None => {
                let answer = self.fresh(possibilities);
                self.given.push((answer, possibilities));
                answer
            }
        };

        self.at += 1;
        answer
    }

    /// Starts a round with the next combination of choices. Returns false once all combinations
    /// have been tried. Use it with [`Self::first`].
    pub fn advance(&mut self) -> bool {
        self.given.truncate(self.at);
        self.at = 0;

        while let Some((answer, possibilities)) = self.given.pop() {
            if answer + 1 < possibilities {
                self.given.push((answer + 1, possibilities));
                return true;
            }
        }

        false
    }

    fn fresh(&mut self, possibilities: usize) -> usize {
        match &mut self.source {
            Source::First => 0,
            Source::Last => possibilities - 1,
            Source::Random { state, first, last } => {
                let number = random(state);
                let bias = number & 0xff;
                if bias < *first {
                    0
                } else if bias < *first + *last {
                    possibilities - 1
                } else {
                    let range = crate::format::wide(possibilities);
                    crate::format::narrow((number >> 8) % range)
                }
            }
        }
    }
}

/// Returns the next SplitMix64 number.
fn random(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut number = *state;
    number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}
