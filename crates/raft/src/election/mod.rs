//! Elections. This file has the randomized timers; the candidate is in `roles/candidate.rs`.

mod founding;
pub(crate) mod rng;
pub(crate) mod term_jump;
pub(crate) mod transfer;
mod vote;

use core::time::Duration;

use crate::Instant;
use crate::core::Core;

/// The number of candidacies after which a member falls back to normal election timeouts. The
/// fallback ensures that a slow network still elects a leader.
const FAST_CANDIDACIES_MAX: u32 = 8;

/// The retry policy of a member that has no leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ElectionBackoff {
    /// Fast elections: retry after about a heartbeat interval, with exponential backoff. This
    /// policy applies after startup and after the connection to the leader breaks.
    Fast {
        /// The number of candidacies left before the policy becomes `Normal`.
        candidacies_left: u32,
    },
    /// Retry after an election timeout, as in the paper. This applies once a leader is known.
    Normal,
}

impl ElectionBackoff {
    /// The fast policy with all its candidacies left.
    pub(crate) const FAST: Self = Self::Fast { candidacies_left: FAST_CANDIDACIES_MAX };
}

impl Core {
    /// Returns a randomized election deadline (§5.2).
    pub(crate) fn random_election_deadline(&mut self) -> Instant {
        let min = self.config.election_timeout_min;
        let max = self.config.election_timeout_max;
        self.random_deadline(min, max)
    }

    /// Returns the time at which to retry a pre-vote round. With fast elections, the delay doubles
    /// for each `unanswered` round, so that an isolated member does not flood its peers.
    pub(crate) fn random_pre_vote_deadline(&mut self, unanswered: u32) -> Instant {
        match self.backoff {
            ElectionBackoff::Fast { .. } => {
                let longest = self.config.election_timeout_min;
                let wait = doubled(self.config.heartbeat_interval, unanswered).min(longest);
                self.random_deadline(wait / 2, wait)
            }
            ElectionBackoff::Normal => self.random_election_deadline(),
        }
    }

    /// Returns the time at which to retry if the current election has no winner. With fast
    /// elections, the delay doubles with each candidacy, because short timeouts may be the reason
    /// that elections fail.
    pub(crate) fn random_candidacy_deadline(&mut self) -> Instant {
        match self.backoff {
            ElectionBackoff::Fast { candidacies_left } => {
                let config = &self.config;
                let min = config.election_timeout_min;
                let max = config.election_timeout_max;

                let candidacies = FAST_CANDIDACIES_MAX - candidacies_left;
                let wait = doubled(config.heartbeat_interval, candidacies);
                self.random_deadline((wait / 2).min(min), wait.saturating_mul(2).min(max))
            }
            ElectionBackoff::Normal => self.random_election_deadline(),
        }
    }

    /// Counts one candidacy against the limit of fast elections, and returns to normal timeouts
    /// once the limit is reached.
    pub(crate) const fn count_candidacy(&mut self) {
        self.backoff = match self.backoff {
            ElectionBackoff::Fast { candidacies_left: 0 | 1 } | ElectionBackoff::Normal => {
                ElectionBackoff::Normal
            }
            ElectionBackoff::Fast { candidacies_left } => {
                ElectionBackoff::Fast { candidacies_left: candidacies_left - 1 }
            }
        };
    }

    /// Returns a random deadline between `least` and `most` from now.
    pub(crate) fn random_deadline(&mut self, least: Duration, most: Duration) -> Instant {
        let delay = self.rng.between(least, most);
        self.timer_set_at = self.now;
        self.now.after(delay)
    }
}

/// Returns an early election deadline for use after a peer has connected. Returns `NEVER` unless
/// fast elections are in effect.
pub(crate) fn deadline_after_connect(core: &mut Core) -> Instant {
    match core.backoff {
        ElectionBackoff::Fast { .. } => {
            core.random_deadline(Duration::ZERO, core.config.heartbeat_interval / 4)
        }
        ElectionBackoff::Normal => Instant::NEVER,
    }
}

/// Returns `duration` multiplied by two to the power of `times`.
const fn doubled(duration: Duration, times: u32) -> Duration {
    duration.saturating_mul(2_u32.saturating_pow(times))
}
