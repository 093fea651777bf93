//! The replicated clock, which ends delays and measures the ages of messages.
//!
//! The clock counts milliseconds that leaders have measured with their monotonic clocks. It thus
//! survives restarts, and no wrong wall clock affects it. Only a *tick* advances it, and ticks are
//! proposed only while a message waits for one.
//!
//! The clock is outdated when a message arrives. A delay or an age therefore begins at the first
//! tick whose leader had seen the message.
//!
//! **Invariant:** between two ticks, the clock never gains more than the real time between their
//! readings. No delay therefore ends early, and no message expires early.

use quorate_proto::v1::Tick;
use quorate_proto::v1::dead_letter::Reason;

use crate::check::MESSAGES_MAX;
use crate::hash::Change;
use crate::messages::{Key, Progress, Stage};
use crate::snapshot::NUMBER_MAX;
use crate::state::{Scheduled, State};
use crate::topic::{AgeMark, TopicData};

/// The number of marks within a topic's maximum age. A message expires at most that fraction late.
const MARKS_PER_AGE: u64 = 64;

/// A reading of the replicated clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Clock {
    /// The time that leaders have measured, in milliseconds.
    pub ms: u64,
    /// The term of the leader that proposed the last tick, or 0.
    pub term: u64,
}

/// The facts from which a leader builds its next tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// The clock after the last tick.
    pub clock: Clock,
    /// The revision of the topics.
    pub revision: u64,
    /// The reading from which a tick has work to do. It is `None` if no message waits for a tick.
    pub due_ms: Option<u64>,
}

impl State {
    pub(crate) fn schedule(&self) -> Schedule {
        let start = self.unstarted.first().map(|_| 0);
        let delay_end = self.delayed.first().map(|delayed| delayed.at);
        let ages = self.aging_topics.iter().filter_map(|topic| self.topic(*topic).data.age_due());

        Schedule {
            clock: self.counters.clock,
            revision: self.counters.revision,
            due_ms: start.into_iter().chain(delay_end).chain(ages).min(),
        }
    }

    /// Advances the clock, and handles a bounded number of the messages that waited for it.
    pub(crate) fn tick(&mut self, tick: Tick) {
        // A leader that has missed a tick may be ahead of that tick's clock.
        let follows_last_tick = tick.previous == self.counters.clock.ms;
        if !follows_last_tick || tick.clock <= tick.previous || NUMBER_MAX / 2 < tick.clock {
            return;
        }

        self.counters.clock = Clock { ms: tick.clock, term: tick.term };
        self.counters.hash.change(Change::Tick, &[tick.clock, tick.term]);
        self.notices.has_new_schedule = true;

        self.start_delays(tick);
        self.end_delays(tick.clock);

        let mut budget = MESSAGES_MAX;
        for topic in self.aging_topics.clone() {
            self.mark_ages(topic, tick);
            self.expire_old(topic, tick.clock, &mut budget);
        }
    }

    fn start_delays(&mut self, tick: Tick) {
        for _ in 0..MESSAGES_MAX {
            let Some(&Scheduled { at, key }) = self.unstarted.first() else { return };
            if tick.revision < at {
                return;
            }

            let progress = self.message(key).progress;
            let Stage::Unstarted { delay_ms, .. } = progress.stage else {
                unreachable!("the index has only unstarted messages")
            };

            // The clock is rounded down, so the delay may have begun almost a millisecond later.
            let stage = Stage::Delayed { due: tick.clock + delay_ms + 1 };
            self.advance(key, Progress { stage, ..progress });
        }
    }

    fn end_delays(&mut self, clock: u64) {
        for _ in 0..MESSAGES_MAX {
            let Some(&Scheduled { at, key }) = self.delayed.first() else { return };
            if clock < at {
                return;
            }

            let position = self.data_mut(key.topic).new_position();
            let progress = self.message(key).progress;
            self.advance(key, Progress { stage: Stage::Waiting, position, ..progress });
        }
    }

    /// Records that the messages which the tick's leader has seen are at least as old as the tick.
    fn mark_ages(&mut self, topic: u64, tick: Tick) {
        let data = self.data_mut(topic);
        if data.mark_due().is_none_or(|due| tick.clock < due) {
            return;
        }

        let id_end = data.messages.first_id_after(tick.revision).unwrap_or(data.next_id);
        if data.marked_end() < id_end {
            data.ages.marks.push_back(AgeMark { id_end, clock: tick.clock });
            self.counters.hash.change(Change::AgeMark, &[topic, id_end]);
        }
    }

    /// Removes the messages that are too old, apart from those in flight. Each examined message
    /// costs one unit of `budget`.
    fn expire_old(&mut self, topic: u64, clock: u64, budget: &mut usize) {
        let data = self.data_mut(topic);
        while data.expiry_due().is_some_and(|due| due <= clock) {
            let mark = data.ages.marks.pop_front().expect("an expiry has a mark");
            data.ages.expired_end = mark.id_end;
        }

        while let Some(id) = self.topic(topic).data.next_unswept()
            && *budget > 0
        {
            *budget -= 1;
            self.data_mut(topic).ages.swept_end = id + 1;

            // A running job may still succeed. If it does not, it expires when it returns.
            let key = Key { topic, id };
            if !matches!(self.message(key).progress.stage, Stage::InFlight { .. }) {
                self.dead_letter(key, Reason::MaxAge);
            }
        }
    }
}

impl TopicData {
    /// Returns the clock from which a tick has work to do for the ages of this topic.
    fn age_due(&self) -> Option<u64> {
        if self.next_unswept().is_some() {
            return Some(0);
        }

        // The marks of consumed messages must not keep an idle cluster ticking.
        let has_young_messages = self.messages.iter_from(self.ages.expired_end).next().is_some();
        if !has_young_messages {
            return None;
        }
        self.mark_due().into_iter().chain(self.expiry_due()).min()
    }

    /// Returns the clock from which the unmarked messages get their mark, if there are any.
    fn mark_due(&self) -> Option<u64> {
        self.messages.iter_from(self.marked_end()).next()?;

        let interval = self.settings.max_age_ms / MARKS_PER_AGE;
        Some(self.ages.marks.back().map_or(0, |mark| mark.clock + interval))
    }

    /// Returns the clock at which the messages of the first mark are too old.
    fn expiry_due(&self) -> Option<u64> {
        // The clock is rounded down, so the mark may be almost a millisecond younger.
        self.ages.marks.front().map(|mark| mark.clock + self.settings.max_age_ms + 1)
    }

    /// Returns the ID below which the age of each message is known.
    fn marked_end(&self) -> u64 {
        self.ages.marks.back().map_or(self.ages.expired_end, |mark| mark.id_end)
    }

    /// Returns the next message that is too old, and that no tick has examined.
    fn next_unswept(&self) -> Option<u64> {
        let message = self.messages.iter_from(self.ages.swept_end).next()?;
        (message.id < self.ages.expired_end).then_some(message.id)
    }
}
