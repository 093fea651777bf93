//! Tests of clusters whose members have leader priorities.

use quorate_sim::{Mark, Profile, Schedule};

use crate::SECOND;
use crate::membership::{ensure, run_all};

#[test]
fn the_preferred_member_leads_after_the_faults() {
    let draw = |seed| Schedule::generate(&Profile::Priorities, seed, Some(10 * SECOND));
    let marks = run_all((1..=6).map(draw));
    ensure(&marks, &[Mark::TransferForPriority, Mark::PrioritiesSuspended, Mark::PreferredInCalm]);
}
