//! The defragmentation, which moves the topics to new allocations.
//!
//! A few dead, delayed or running messages would otherwise keep the memory of all finished jobs
//! resident, because they share the allocator's pages with them.
//!
//! **Invariant:** it changes nothing that a command, a read or a snapshot can observe.

use std::ops::Range;
use std::sync::Arc;

use quorate_codec::{StepBudget, TreeCursor};

use crate::messages::Message;
use crate::progress::{Attempts, Failure};
use crate::state::{Deadline, State};
use crate::topic::{Dated, Position, Topic};

/// The progress of a [defragmentation](crate::Reader::defragment). The default is its start.
#[derive(Debug, Default)]
pub struct Defragmentation {
    /// The creation number of the current topic, or 0 before the first.
    created: u64,
    topic: TopicCursor,
    names: TreeCursor<Arc<str>>,
    topics: TreeCursor<u64>,
    age_ends: TreeCursor<Deadline>,
    timers: TreeCursor<u64>,
    deliveries: TreeCursor<u64>,
    windows: TreeCursor<u64>,
    delays: TreeCursor<Deadline>,
}

/// The progress in one topic.
#[derive(Debug, Default)]
struct TopicCursor {
    /// The messages that have yet to move. It omits new ones, or a producer could prolong the pass
    /// without end.
    ids: Range<u64>,
    pages: TreeCursor<u64>,
    waiting: TreeCursor<Position>,
    delayed: TreeCursor<u64>,
    running: TreeCursor<u64>,
    dead: TreeCursor<u64>,
    ages: TreeCursor<Dated>,
    run_times: TreeCursor<Dated>,
}

impl Defragmentation {
    /// Runs one step. Returns `None` after the last one.
    pub(crate) fn step(mut self, state: &mut State) -> Option<Self> {
        let budget = &mut StepBudget::default();
        self.advance_topics(state, budget);

        self.names.advance(&mut state.names, budget);
        self.topics.advance(&mut state.topics, budget);
        self.age_ends.advance(&mut state.age_ends, budget);
        self.timers.advance(&mut state.timers, budget);
        self.deliveries.advance(&mut state.deliveries, budget);
        self.windows.advance(&mut state.windows, budget);
        self.delays.advance(&mut state.delays, budget);

        budget.is_spent().then_some(self)
    }

    fn advance_topics(&mut self, state: &mut State, budget: &mut StepBudget) {
        for (&created, topic) in state.topics.range_mut(self.created..) {
            if created != self.created {
                self.created = created;
                self.topic = TopicCursor { ids: 0..topic.data.next_id, ..TopicCursor::default() };

                // The topic and the index share the name, so both must receive the copy.
                topic.data.name = Arc::from(&*topic.data.name);
                state.names.remove(&topic.data.name);
                state.names.insert(Arc::clone(&topic.data.name), created);
                budget.spend(topic.data.name.len());
            }

            self.topic.advance(topic, budget);
            if budget.is_spent() {
                return;
            }
        }
    }
}

impl TopicCursor {
    fn advance(&mut self, topic: &mut Topic, budget: &mut StepBudget) {
        // This names every field, so that a new index cannot be forgotten.
        let Topic { data, waiting, delayed, running, dead, ages, run_times, totals: _ } = topic;

        let mut last_text = None;
        data.messages.relocate(&mut self.ids, budget, |message, budget| {
            relocate_message(message, &mut last_text, budget);
        });
        data.messages.relocate_nodes(&mut self.pages, budget);

        self.waiting.advance(waiting, budget);
        self.delayed.advance(delayed, budget);
        self.running.advance(running, budget);
        self.dead.advance(dead, budget);
        self.ages.advance(ages, budget);
        self.run_times.advance(run_times, budget);
    }
}

/// Moves the parts of a message that nothing else holds. `last_text` is the copy of the previous
/// failure's text.
fn relocate_message(
    message: &mut Message,
    last_text: &mut Option<Arc<str>>,
    budget: &mut StepBudget,
) {
    budget.relocate(&mut message.content.body);

    let Some(allocation) = &mut message.progress.attempts else { return };
    let Some(attempts) = Arc::get_mut(allocation) else { return };

    // The messages of one return share their text, and should also share its copy.
    if let Some(Failure::Reported(text)) = &mut attempts.failure {
        let equal_text = last_text.take().filter(|last| last == text);
        *text = equal_text.unwrap_or_else(|| Arc::from(&**text));
        *last_text = Some(Arc::clone(text));
        budget.spend(text.len());
    }

    *allocation = Arc::new(std::mem::take(attempts));
    budget.spend(size_of::<Attempts>());
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_proto::v1::{AppendRequest, CreateTopicRequest, NackRequest, TakeRequest};

    use super::*;
    use crate::messages::Key;
    use crate::{Caller, Proposal, ReplyMode, Snapshot};

    const PROPOSAL: Proposal = Proposal { time_ms: 1, is_time_estimated: false, usage_max: None };

    /// The number of messages in each of two topics. Together they have six megabytes.
    const COUNT: u64 = 100;

    /// Returns two topics whose messages are dead.
    fn dead_letters() -> State {
        let mut state = State::default();
        for name in ["a", "b"] {
            let topic = || name.to_owned();
            let create = CreateTopicRequest { topic: topic(), settings: None };
            state.create(&create, Caller::Anyone).unwrap();

            for _ in 0..COUNT {
                let messages = vec![Bytes::from(vec![7; 30_000])];
                let append = AppendRequest { topic: topic(), messages, delay_ms: 0 };
                state.append(&append, PROPOSAL).unwrap();
            }

            let take = TakeRequest { topic: topic(), max: 1, ack_within_ms: 9, is_shared: false };
            let mut deliveries = Vec::new();
            for _ in 0..COUNT {
                let taken = state.take(&take, PROPOSAL, ReplyMode::Reply).unwrap();
                deliveries.push(taken.messages[0].delivery);
            }

            let error = "failed".to_owned();
            let nack = NackRequest { topic: topic(), deliveries, error, ..NackRequest::default() };
            state.nack(&NackRequest { is_permanent: true, ..nack }, PROPOSAL).unwrap();
        }
        state
    }

    /// Returns the addresses of each message's slot, body, attempts and text.
    fn addresses(state: &State) -> Vec<[usize; 4]> {
        let messages = state.topics().flat_map(|topic| topic.data.messages.iter());
        let of_message = |message: &Message| {
            [
                std::ptr::from_ref(message).addr(),
                message.content.body.as_ptr().addr(),
                Arc::as_ptr(message.progress.attempts.as_ref().unwrap()).addr(),
                message.progress.reported_error().as_ptr().addr(),
            ]
        };
        messages.map(of_message).collect()
    }

    /// Runs a whole pass, and returns the number of its steps.
    fn defragment(state: &mut State) -> usize {
        let mut steps = 0;
        let mut next = Some(Defragmentation::default());
        while let Some(progress) = next {
            next = progress.step(state);
            steps += 1;
        }
        steps
    }

    #[test]
    fn each_part_of_a_dead_letter_moves_in_bounded_steps() {
        let mut state = dead_letters();
        let before = addresses(&state);

        let steps = defragment(&mut state);
        assert_eq!(steps, 7, "each step moves about one megabyte");

        let after = addresses(&state);
        for (old, new) in before.iter().zip(&after) {
            assert!(old.iter().zip(new).all(|(old, new)| old != new), "{old:?} {new:?}");
        }

        let text_copies = after.chunk_by(|one, other| one[3] == other[3]).count();
        assert!(text_copies <= steps + 1, "the messages still share their texts");
    }

    #[test]
    fn nothing_is_copied_that_a_snapshot_shares() {
        let mut state = dead_letters();
        let snapshot = Snapshot::new(&state);
        assert!(state.has_shared_messages());

        // This copies the first page, whose messages still share their parts with the snapshot.
        let key = Key { topic: 1, id: 1 };
        state.advance(key, state.progress(key));
        let before = addresses(&state);

        defragment(&mut state);
        let after = addresses(&state);
        assert!(before.iter().zip(&after).all(|(old, new)| old[1..] == new[1..]));
        assert_eq!(before.last(), after.last(), "a shared page stays");

        drop(snapshot);
        assert!(!state.has_shared_messages());
    }
}
