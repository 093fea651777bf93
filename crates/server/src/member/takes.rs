//! The memory of the messages that a *take* removes from a topic.
//!
//! Admission charges a reply by its estimate, but a take may find messages that arrive later. Its
//! charge is therefore corrected after apply, and the messages may have to wait for their memory.

use std::sync::Arc;

use quorate_proto::v1::{Message, TakeResponse};
use quorate_queue::check::REPLY_BYTES_MAX;
use quorate_replica::sessions::RequestHeader;
use quorate_state::{Entry, Request, Response, TopicChange};

use super::Call;
use crate::common::Error;
use crate::limits::responses::PAIR_BYTES;

/// The takes whose messages wait for their memory. Each holds a clone of this token.
#[derive(Clone, Debug, Default)]
pub(super) struct WaitingTakes(Arc<()>);

impl WaitingTakes {
    /// Returns the least memory that admission must charge for the reply to an entry. While a take
    /// waits, it holds messages without a charge, and further takes must not add to those.
    pub(super) fn reply_bytes_min(&self, entry: &Entry) -> usize {
        let is_take = matches!(entry.topic_change(), Some(TopicChange::Take(_)));
        if is_take && 1 < Arc::strong_count(&self.0) { REPLY_BYTES_MAX } else { 0 }
    }
}

impl Call {
    /// Proposes a take like [`Self::propose`], and charges the messages that it has found.
    pub(crate) async fn propose_take(
        &self,
        session: Option<RequestHeader>,
        request: impl Request<Response = TakeResponse>,
    ) -> Result<TakeResponse, Error> {
        let taken = self.propose(session, request).await?;
        self.charge_taken(&taken.messages, 0).await;
        Ok(taken)
    }

    /// Corrects the charge of a reply that has `messages`, and `other_bytes` beside them.
    pub(crate) async fn charge_taken(&self, messages: &[Message], other_bytes: usize) {
        let mut bytes = other_bytes;
        for message in messages {
            bytes += PAIR_BYTES + message.body.len() + message.last_error.len();
        }

        let delivery = self.delivery();
        delivery.shrink_to(bytes);
        if !delivery.try_reserve(bytes) {
            // This wait has no timeout, because the messages have already left their topic.
            let _waiting = self.member.resources.admission.waiting_takes.clone();
            delivery.reserve(bytes).await;
        }
    }
}

/// Returns whether a consumer continues to wait after this response, which then needs no charge.
pub(super) fn continues_waiting(response: &Response) -> bool {
    matches!(response, Response::TakeWait(taken) if taken.messages.is_empty())
}
