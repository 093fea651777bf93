//! Removing messages without delivering them.

use quorate_proto::v1::{PurgeRequest, PurgeResponse};

use crate::Error;
use crate::check::{self, MESSAGES_MAX};
use crate::hash::Change;
use crate::messages::{Key, Messages, number};
use crate::state::State;
use crate::topic::{Topic, TopicData};

impl State {
    /// Replaces a topic with an empty one that has the same settings, and continues its IDs.
    /// Returns the old one.
    pub(crate) fn purge_all(&mut self, request: &PurgeRequest) -> Result<Topic, Error> {
        check::purge(request)?;
        let created = self.find(&request.topic)?;

        let old = self.remove_topic(created);
        let name = old.data.name.clone();
        self.add_topic(TopicData { name, messages: Messages::default(), ..old.data });

        self.counters.hash.change(Change::Purge, &[created, old.totals.all.messages]);
        Ok(old)
    }

    /// Removes the messages with the request's state and IDs, up to [`MESSAGES_MAX`].
    pub(crate) fn purge_selected(
        &mut self,
        request: &PurgeRequest,
    ) -> Result<PurgeResponse, Error> {
        check::purge(request)?;
        let topic = self.find(&request.topic)?;

        let state = request.state.map(|_| request.state());
        let selected = self.topic(topic).select(state, &request.ids, 0);
        let ids: Vec<u64> = selected.take(MESSAGES_MAX).collect();
        for &id in &ids {
            self.remove_unconsumed(Key { topic, id });
        }

        // A list of IDs always fits into one request.
        let remaining = match state {
            Some(state) if request.ids.is_empty() => self.topic(topic).count_in(state),
            Some(_) | None => 0,
        };
        Ok(PurgeResponse { purged: number(ids.len()), remaining })
    }

    pub(crate) fn remove_unconsumed(&mut self, key: Key) {
        self.counters.hash.change(Change::Removal, &[key.topic, key.id]);
        self.remove(key);
    }
}
