//! Appending messages, and the limits on the space that topics use.
//!
//! A topic may have its own limit. All topics together also share the space that the proposer
//! names. Each may grow only while it leaves a part of that space free, so a backlog does not stop
//! the producers of other topics (Choudhury and Hahne, "Dynamic queue length thresholds for
//! shared-memory packet switches").

use std::collections::{BTreeMap, BTreeSet};
use std::slice;

use quorate_proto::v1::{AppendRequest, AppendResponse, TransactRequest};

use crate::hash::Change;
use crate::messages::{Content, Key, Message, number};
use crate::progress::{Progress, Stage};
use crate::state::State;
use crate::topic::Amount;
use crate::{Error, Proposal, check};

/// The factor by which a topic may exceed the free space. A sole topic can therefore use seven
/// eighths of the shared space.
pub const FREE_SPACE_FACTOR: u64 = 7;

/// That factor for the texts of failures. They may use half of the last eighth, because failing
/// jobs are often the reason why a topic is full.
const ERRORS_FREE_SPACE_FACTOR: u64 = 15;

/// The messages that one command adds to a topic, and those that it removes.
#[derive(Clone, Copy, Default)]
struct Turnover {
    added: Amount,
    removed: Amount,
}

impl State {
    pub(crate) fn append(
        &mut self,
        request: &AppendRequest,
        proposal: Proposal,
    ) -> Result<AppendResponse, Error> {
        check::append(request)?;
        self.check_times(slice::from_ref(request), proposal)?;
        self.check_space(slice::from_ref(request), &BTreeSet::new(), proposal)?;
        Ok(self.append_checked(request, proposal))
    }

    /// Checks the operations of a transaction on topics. Returns the messages that it acknowledges.
    pub(crate) fn check_transaction(
        &self,
        request: &TransactRequest,
        proposal: Proposal,
    ) -> Result<BTreeSet<Key>, Error> {
        check::transact(request)?;

        let mut acknowledged = BTreeSet::new();
        for ack in &request.acks {
            let topic = self.find(&ack.topic)?;
            for delivery in &ack.deliveries {
                let key = self.find_newest(topic, *delivery).ok_or(Error::DeliveryLost)?;
                acknowledged.insert(key);
            }
        }

        self.check_times(&request.appends, proposal)?;
        self.check_space(&request.appends, &acknowledged, proposal)?;
        Ok(acknowledged)
    }

    /// Appends the messages of a checked request.
    pub(crate) fn append_checked(
        &mut self,
        request: &AppendRequest,
        proposal: Proposal,
    ) -> AppendResponse {
        let topic = self.find(&request.topic).expect("the request was checked");
        let first_id = self.topic(topic).data.next_id;
        let sent_ms = proposal.now_ms();
        let delay_ms = request.delay_ms;

        let revision = self.counters.new_revision();
        self.counters.hash.change(Change::Arrival, &[revision, sent_ms, delay_ms]);

        for body in &request.messages {
            let data = self.data_mut(topic);
            let id = data.new_id();
            let progress = if delay_ms == 0 {
                Progress::new(Stage::Waiting, data.new_position())
            } else {
                Progress::new(Stage::Delayed { due_ms: sent_ms + delay_ms }, 0)
            };

            // The copy lets the memory of the log entry go.
            let content = Content { revision, sent_ms, body: body[..].into() };
            self.counters.hash.append(topic, id, body);
            self.insert(topic, Message { id, content, progress });
        }

        AppendResponse { first_id }
    }

    /// Returns whether the texts of a topic's failures may grow by `bytes`.
    pub(crate) fn has_space_for_errors(
        &self,
        topic: u64,
        bytes: usize,
        proposal: Proposal,
    ) -> bool {
        let Some(usage_max) = proposal.usage_max else { return true };

        let free = usage_max.saturating_sub(self.usage() + number(bytes));
        let topic_usage = self.topic(topic).usage() + number(bytes);
        bytes == 0 || topic_usage <= free.saturating_mul(ERRORS_FREE_SPACE_FACTOR)
    }

    /// Fails unless all topics of `appends` exist, and each delay ends before its messages expire.
    /// A delay or a maximum age also needs an agreed time.
    fn check_times(&self, appends: &[AppendRequest], proposal: Proposal) -> Result<(), Error> {
        for append in appends {
            let max_age_ms = self.topic_named(&append.topic)?.data.settings.max_age_ms;
            if (1..=append.delay_ms).contains(&max_age_ms) {
                return Err(Error::Delay);
            }

            // With the date of a slow clock, the messages would be due or too old at once.
            let needs_date = append.delay_ms > 0 || max_age_ms > 0;
            if needs_date && proposal.is_time_estimated {
                return Err(Error::NoAgreedTime);
            }
        }
        Ok(())
    }

    /// Fails unless the topics of `appends` have space once `acknowledged` is gone.
    fn check_space(
        &self,
        appends: &[AppendRequest],
        acknowledged: &BTreeSet<Key>,
        proposal: Proposal,
    ) -> Result<(), Error> {
        let mut turnovers = BTreeMap::<u64, Turnover>::new();
        for append in appends {
            let turnover = turnovers.entry(self.find(&append.topic)?).or_default();
            append.messages.iter().for_each(|body| turnover.added.add(Amount::of_body(body)));
        }
        for key in acknowledged {
            let amount = Amount::of(self.message(*key));
            turnovers.entry(key.topic).or_default().removed.add(amount);
        }

        for (created, Turnover { added, removed }) in &turnovers {
            let topic = self.topic(*created);
            let max_bytes = topic.data.settings.max_bytes;
            let bytes = topic.totals.all.bytes - removed.bytes + added.bytes;
            if removed.bytes < added.bytes && (1..bytes).contains(&max_bytes) {
                return Err(Error::TopicFull);
            }
        }

        match proposal.usage_max {
            Some(usage_max) => self.check_shared_space(&turnovers, usage_max),
            None => Ok(()),
        }
    }

    fn check_shared_space(
        &self,
        turnovers: &BTreeMap<u64, Turnover>,
        usage_max: u64,
    ) -> Result<(), Error> {
        let added: u64 = turnovers.values().map(|turnover| turnover.added.usage()).sum();
        let removed: u64 = turnovers.values().map(|turnover| turnover.removed.usage()).sum();

        // A worker that only passes a job on must be able to drain a full topic.
        if added <= removed {
            return Ok(());
        }
        let usage = self.usage() - removed + added;
        let free = usage_max.checked_sub(usage).ok_or(Error::TopicsFull)?;

        for (created, Turnover { added, removed }) in turnovers {
            let topic = self.topic(*created);
            let topic_usage = topic.usage() - removed.usage() + added.usage();
            let grows = topic.usage() < topic_usage;
            if grows && free.saturating_mul(FREE_SPACE_FACTOR) < topic_usage {
                return Err(Error::TopicsFull);
            }
        }
        Ok(())
    }
}
