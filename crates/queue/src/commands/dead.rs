//! Dead messages, and their redrive.
//!
//! A dead message stays in its topic, as in Oban and River. It thus keeps its ID, its permissions
//! and its share of the topic's space.
//!
//! **Invariant:** no setting connects two topics. Messages could otherwise keep flowing into a
//! topic after the permission for it was revoked.

use quorate_proto::v1::{DeadReason, MessageState, RedriveRequest, RedriveResponse};

use crate::check::{self, MESSAGES_MAX};
use crate::messages::{Key, number};
use crate::progress::{Attempts, Progress, Stage};
use crate::state::State;
use crate::{Error, Proposal};

impl State {
    /// Makes a message dead, or removes it if its topic discards dead messages.
    pub(crate) fn make_dead(&mut self, key: Key, progress: Progress, reason: DeadReason) {
        if self.topic(key.topic).data.settings.discards_dead {
            self.remove_unconsumed(key);
        } else {
            self.advance(key, Progress { stage: Stage::Dead(reason), ..progress });
        }
    }

    /// Lets dead messages wait behind all others, in the order of their IDs.
    pub(crate) fn redrive(
        &mut self,
        request: &RedriveRequest,
        proposal: Proposal,
    ) -> Result<RedriveResponse, Error> {
        check::redrive(request)?;
        let topic = self.find(&request.topic)?;

        // A redrive resets the ages, so a slow clock would make the messages too old at once.
        let has_max_age = self.topic(topic).data.settings.max_age_ms > 0;
        if has_max_age && proposal.is_time_estimated {
            return Err(Error::NoAgreedTime);
        }

        let count_max = match usize::try_from(request.max) {
            Ok(count @ 1..MESSAGES_MAX) => count,
            Ok(_) | Err(_) => MESSAGES_MAX,
        };
        let first = request.after_id.saturating_add(1);
        let selected = self.topic(topic).select(Some(MessageState::Dead), &request.ids, first);
        let ids: Vec<u64> = selected.take(count_max).collect();

        for &id in &ids {
            let key = Key { topic, id };
            let failure = self.message(key).progress.failure().cloned();

            // The operator wants another run, so no earlier delivery may acknowledge the message.
            let mut progress = Progress::new(Stage::Waiting, self.data_mut(topic).new_position());
            *progress.attempts_mut() =
                Attempts { failure, redriven_ms: Some(proposal.now_ms()), superseded: None };
            self.advance(key, progress);
        }

        let remaining = self.topic(topic).totals.dead.messages;
        let last_id = ids.last().copied().unwrap_or(0);
        Ok(RedriveResponse { moved: number(ids.len()), remaining, last_id })
    }
}
