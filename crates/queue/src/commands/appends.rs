//! Appending messages, and the limits on the space that topics use.
//!
//! A topic may have its own limit. All topics together also share the space that the proposer
//! names. One without its own limit may grow only while it leaves a part of that space free, so a
//! backlog does not stop the producers of other topics (Choudhury and Hahne, "Dynamic queue length
//! thresholds for shared-memory packet switches"). That rule always applies to the dead letters of
//! a topic, because no limit of a topic stops them.

use std::collections::{BTreeMap, BTreeSet};
use std::slice;

use quorate_proto::v1::{AppendRequest, AppendResponse, TransactRequest};

use crate::hash::Change;
use crate::messages::{Content, Key, Message, Progress, Stage, number};
use crate::state::State;
use crate::topic::Amount;
use crate::{Error, check};

/// The factor by which a topic without its own limit may exceed the free space. A sole topic can
/// therefore use seven eighths of the shared space.
pub const FREE_SPACE_FACTOR: u64 = 7;

/// The facts that the proposer has added to the entry of an append.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Proposal {
    /// The cluster's time, in seconds since 1970. It is stored, but decides nothing.
    pub time: Option<u64>,
    /// The usage that all topics together may reach.
    pub usage_max: Option<u64>,
}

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
        self.check_delays(slice::from_ref(request))?;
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
                let key = self.find_delivery(topic, *delivery).ok_or(Error::DeliveryLost)?;
                acknowledged.insert(key);
            }
        }

        self.check_delays(&request.appends)?;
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
        let sent_at = proposal.time.unwrap_or(0);
        let delay_ms = request.delay_ms;

        let revision = self.counters.new_revision();
        self.counters.hash.change(Change::Arrival, &[revision, sent_at, delay_ms]);

        for body in &request.messages {
            let data = self.data_mut(topic);
            let id = data.new_id();
            let progress = if delay_ms == 0 {
                Progress::waiting_at(data.new_position())
            } else {
                let stage = Stage::Unstarted { revision, delay_ms };
                Progress { stage, position: 0, delivery_count: 0, delivery: 0 }
            };

            // The copy lets the memory of the log entry go.
            let content = Content { revision, sent_at, origin: None, body: body[..].into() };
            self.counters.hash.append(topic, id, body);
            self.insert(topic, Message { id, content, progress });
        }

        AppendResponse { first_id }
    }

    /// Fails unless all topics of `appends` exist, and each delay ends before its messages expire.
    fn check_delays(&self, appends: &[AppendRequest]) -> Result<(), Error> {
        for append in appends {
            let max_age_ms = self.topic_named(&append.topic)?.data.settings.max_age_ms;
            if (1..=append.delay_ms).contains(&max_age_ms) {
                return Err(Error::Delay);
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
            append.messages.iter().for_each(|body| turnover.added.add(number(body.len())));
        }
        for key in acknowledged {
            let bytes = number(self.message(*key).content.body.len());
            turnovers.entry(key.topic).or_default().removed.add(bytes);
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
            if topic_usage <= topic.usage() {
                continue;
            }

            let has_own_limit = topic.data.settings.max_bytes > 0;
            let unlimited_usage = if has_own_limit { 0 } else { topic_usage };
            let charged = unlimited_usage + topic.totals.dead.usage();
            if free.saturating_mul(FREE_SPACE_FACTOR) < charged {
                return Err(Error::TopicsFull);
            }
        }
        Ok(())
    }
}
