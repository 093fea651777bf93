//! Differential tests: quorate and a real etcd must send the same response to each request.
//!
//! The comparison covers the gRPC code, the error text and all fields except cluster id, member id
//! and term. [`comparison::Exception`] lists the other exceptions. Each request is sent to one etcd
//! member, one quorate member and a three-member cluster. The cluster's members are used in turn,
//! which also tests forwarding.
//!
//! The tests use the etcd in `QUORATE_TEST_ETCD` or on the path, and were written against 3.5.1.
//! Without an etcd they are skipped with a message.

mod build;
mod comparison;
mod hashes;
mod misc;
mod random;
mod ranges;
mod session;
mod target;
mod txn_checks;
mod txns;
mod writes;

use self::random::{Generator, Revisions};
use self::session::Session;

/// Hand-written cases for every rule of the KV service.
#[tokio::test]
async fn hand_written_requests_match_etcd() {
    let Some(mut session) = Session::start().await else { return };
    // The first cases need an empty store.
    misc::members(&mut session).await;
    misc::an_empty_store(&mut session).await;
    writes::puts(&mut session).await;
    writes::removals(&mut session).await;
    ranges::forms(&mut session).await;
    ranges::limits(&mut session).await;
    ranges::sortings(&mut session).await;
    ranges::revisions(&mut session).await;
    ranges::filters(&mut session).await;
    txns::conditions(&mut session).await;
    txns::conditions_on_ranges(&mut session).await;
    txns::odd_conditions(&mut session).await;
    txns::effects(&mut session).await;
    txns::nesting(&mut session).await;
    txns::reads_at_revisions(&mut session).await;
    txn_checks::operations(&mut session).await;
    txn_checks::counts(&mut session).await;
    txn_checks::duplicates(&mut session).await;
    txn_checks::the_first_error(&mut session).await;
    misc::sizes(&mut session).await;
    misc::compactions(&mut session).await;
    hashes::revisions(&mut session).await;
    session.finish("the rules", |_| String::new());
}

/// Random requests. `QUORATE_DIFF_SEED` and `QUORATE_DIFF_STEPS` set their seed and number.
#[tokio::test]
async fn random_requests_match_etcd() {
    let number = |variable, default| match std::env::var(variable) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{variable} is not a number: {text}")),
        Err(_) => default,
    };
    let (seed, steps) = (number("QUORATE_DIFF_SEED", 1), number("QUORATE_DIFF_STEPS", 6000));
    let Some(mut session) = Session::start().await else { return };
    let mut generator = Generator::new(seed);
    for _ in 0..steps {
        let revisions = Revisions { revision: session.revision(), compacted: session.compacted() };
        session.send(generator.request(revisions)).await;
        if session.is_over() {
            break;
        }
    }
    session.finish("random requests", |step| {
        format!(
            "To stop at the first difference: QUORATE_DIFF_SEED={seed} QUORATE_DIFF_STEPS={step}. \
             Then check the earlier steps that changed its keys."
        )
    });
}
