//! The cluster's time, and the times of entries (`docs/internals/time.md`).
//!
//! Each member has a [`Clock`], which follows the wall clocks of a majority. A proposer writes that
//! time into its entry. [`Times`] keeps those times for the revisions, and a [`Search`] finds the
//! revision or the entry at a time.
//!
//! **Invariants**
//! - No result of an operation depends on a time.
//! - A search never guesses. If a jump of the clock leaves doubt, it returns two candidates.

mod clock;
mod revisions;
mod search;

pub use self::clock::{BootTime, CLOCK_TOLERANCE, Clock, Reading};
pub use self::revisions::{Selection, Times};
pub use self::search::{Candidates, ClockSteps, Scale, Search, Timeline};
