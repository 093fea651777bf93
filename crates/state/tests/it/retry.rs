//! The decision whether a member proposes an entry again.

use quorate_auth::Error::PermissionDenied;
use quorate_proto::entry::Empty;
use quorate_state::retry::{Attempt, NextStep, Retries};
use quorate_state::{Error, Principal, Reply, Response};

use crate::fixture::user;

const DONE: Reply = Ok(Response::Done(Empty {}));
const DENIED: Reply = Err(Error::Denied(PermissionDenied));
const NO_TIME: Reply = Err(Error::Queue(quorate_queue::Error::NoAgreedTime));
const UNDERESTIMATED: Reply = Err(Error::Store(quorate_store::Error::Underestimated));
const LARGE_REPLY: Reply = Err(Error::LargeSavedReply { bytes: 500 });

const ANONYMOUS: Attempt<'_> =
    Attempt { principal: &Principal::Anonymous, has_compared_clocks: true };

#[test]
fn a_first_attempt_is_repeated_only_if_its_proposer_lacked_a_fact() {
    let ann = user("ann", 1);
    let as_user = Attempt { principal: &ann, ..ANONYMOUS };
    let at_start = Attempt { has_compared_clocks: false, ..ANONYMOUS };

    for (attempt, reply, expected) in [
        (ANONYMOUS, DONE, NextStep::Answer),
        (at_start, DONE, NextStep::Answer),
        (at_start, NO_TIME, NextStep::RetryWithTime),
        (ANONYMOUS, NO_TIME, NextStep::Answer),
        (at_start, Err(quorate_queue::Error::Exists.into()), NextStep::Answer),
        (ANONYMOUS, UNDERESTIMATED, NextStep::RetryWithMoreSteps),
        (ANONYMOUS, Err(quorate_store::Error::Compacted.into()), NextStep::Answer),
        (as_user, LARGE_REPLY, NextStep::RetryWithSavedBytes(500)),
        (ANONYMOUS, DENIED, NextStep::RetryWithCredentials),
        (as_user, DENIED, NextStep::Deny(PermissionDenied)),
        (ANONYMOUS, Err(Error::Auth(PermissionDenied)), NextStep::Answer),
        (ANONYMOUS, Err(Error::NoSpace), NextStep::Answer),
    ] {
        let step = Retries::default().on_reply(attempt, &reply);
        assert_eq!(step, expected, "{attempt:?} has received {reply:?}");
    }
}

#[test]
fn later_attempts_repeat_a_denial_once_and_remember_that_the_request_is_applied() {
    let mut retries = Retries::default();

    for (reply, expected, is_applied) in [
        (DENIED, NextStep::RetryWithCredentials, false),
        (UNDERESTIMATED, NextStep::RetryWithMoreSteps, false),
        (UNDERESTIMATED, NextStep::RetryWithMoreSteps, false),
        (LARGE_REPLY, NextStep::RetryWithSavedBytes(500), true),
        (DENIED, NextStep::Deny(PermissionDenied), true),
    ] {
        assert_eq!(retries.on_reply(ANONYMOUS, &reply), expected);
        assert_eq!(retries.is_applied(), is_applied, "after {reply:?}");
    }
}
