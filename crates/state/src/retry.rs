//! The decision whether a member proposes a client's entry again.
//!
//! Apply rejects some entries only because their proposer lacked a fact. The member then proposes
//! the entry again with that fact, so that the client never sees the rejection.

use crate::{Error, Principal, Reply};

/// The step that follows an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextStep {
    /// The client receives the reply.
    Answer,
    /// The client receives this denial.
    Deny(quorate_auth::Error),
    /// The entry needs the cluster's time. Just after a start, that may be unknown only because no
    /// voter has answered yet, so the member waits for its first comparison of the clocks.
    RetryWithTime,
    /// The transaction has exceeded its reserved steps. Each attempt reserves more, and the last
    /// one has no reservation to exceed.
    RetryWithMoreSteps,
    /// An earlier attempt was applied. The member must reserve this size for the saved reply.
    RetryWithSavedBytes(u64),
    /// Users were enabled after the member's check, so the caller's credentials now matter.
    RetryWithCredentials,
}

/// The facts with which an entry was proposed.
#[derive(Clone, Copy, Debug)]
pub struct Attempt<'a> {
    /// The caller that the entry named.
    pub principal: &'a Principal,
    /// True if the member had compared the clocks before it proposed the entry.
    pub has_compared_clocks: bool,
}

/// The results of a request's earlier attempts.
#[derive(Clone, Copy, Debug, Default)]
pub struct Retries {
    is_applied: bool,
    has_retried_denial: bool,
}

impl Retries {
    /// Records the reply to an attempt, and returns the step that follows it.
    pub fn on_reply(&mut self, attempt: Attempt<'_>, reply: &Reply) -> NextStep {
        let Err(rejection) = reply else { return NextStep::Answer };
        let is_anonymous = *attempt.principal == Principal::Anonymous;

        match *rejection {
            Error::Queue(quorate_queue::Error::NoAgreedTime) if !attempt.has_compared_clocks => {
                NextStep::RetryWithTime
            }
            Error::Store(quorate_store::Error::Underestimated) => NextStep::RetryWithMoreSteps,
            Error::LargeSavedReply { bytes } => {
                self.is_applied = true;
                NextStep::RetryWithSavedBytes(bytes)
            }
            Error::Denied(_) if is_anonymous && !self.has_retried_denial => {
                self.has_retried_denial = true;
                NextStep::RetryWithCredentials
            }
            Error::Denied(denial) => NextStep::Deny(denial),
            Error::Malformed
            | Error::Unknown
            | Error::Session(_)
            | Error::NoSpace
            | Error::Store(_)
            | Error::Queue(_)
            | Error::Auth(_) => NextStep::Answer,
        }
    }

    /// Returns whether the request is known to be applied. No later error may then claim that
    /// nothing was changed.
    #[must_use]
    pub fn is_applied(self) -> bool {
        self.is_applied
    }
}
