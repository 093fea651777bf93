//! Hand-written cases for every rule of the services.

mod hashes;
mod leases;
mod locks;
mod misc;
mod ranges;
mod txn_checks;
mod txns;
mod watches;
mod writes;

use super::session::Session;

pub(crate) async fn run(s: &mut Session) {
    // The first cases need an empty store.
    misc::members(s).await;
    misc::an_empty_store(s).await;
    writes::puts(s).await;
    writes::removals(s).await;
    ranges::revisions(s).await;
    ranges::chunks(s).await;
    txns::fill(s).await;
    txns::effects(s).await;
    txns::nesting(s).await;
    txns::reads_at_revisions(s).await;
    txn_checks::operations(s).await;
    txn_checks::counts(s).await;
    txn_checks::duplicates(s).await;
    txn_checks::the_first_error(s).await;
    misc::sizes(s).await;
    misc::downgrades(s).await;
    misc::compactions(s).await;
    hashes::revisions(s).await;
    leases::calls(s).await;
    leases::keys(s).await;
    watches::forms(s).await;
    watches::ids(s).await;
    watches::revisions(s).await;
    watches::streams(s).await;
    locks::calls(s).await;
    locks::waits(s).await;
}

/// Sends every combination of the options of a range, and of the parts of a condition.
pub(crate) async fn run_combinations(s: &mut Session) {
    // The ranges also cover the unusual keys of these puts.
    writes::puts(s).await;
    ranges::forms(s).await;
    ranges::limits(s).await;
    ranges::sortings(s).await;
    ranges::filters(s).await;
    txns::conditions(s).await;
    txns::conditions_on_ranges(s).await;
    txns::odd_conditions(s).await;
}
