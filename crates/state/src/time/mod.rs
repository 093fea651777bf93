//! The cluster's time, and the times of entries (`docs/internals/time.md`).
//!
//! Each member has a [`Clock`], which follows the wall clocks of the voters. A proposer writes that
//! time into its entry. [`Times`] keeps those times for the revisions, and [`Bounds`] selects the
//! revision or the entry at a time.
//!
//! **Invariants**
//! - No result of an operation on keys depends on a time.
//! - If the recorded time has gone back, the times that this affects select no single state.

mod bounds;
mod clock;
mod revisions;

pub use self::bounds::Bounds;
pub use self::clock::{CLOCK_TOLERANCE, Clock, Reading, Voters};
pub use self::revisions::{Selection, Timeline, Times};
