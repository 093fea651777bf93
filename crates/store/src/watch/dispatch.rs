//! The dispatch, which finds the watchers of the new changes in bounded steps.
//!
//! A *round* covers the revisions that were published when it began. It wakes the streams when it
//! ends, so that one response can carry all its events.

use std::task::Waker;

use super::index::Entry;
use super::{Dispatched, Watches};
use crate::mvcc::Shared;
use crate::mvcc::history::{Cursor, Missing, Position};

/// The work of a step, as a multiple of a watcher's turn.
const TURNS_PER_STEP: usize = 4;

/// The number of compacted changes that a step frees, once watchers no longer need them.
const TRIMMED_MAX: usize = 128;

/// The progress of the dispatch.
#[derive(Debug, Default)]
pub(super) struct Round {
    /// The last revision of the round.
    pub(super) through: i64,
    /// The sub-revision of the next change, in the revision after the head.
    sub: i64,
    /// The last watcher that has received this change.
    after: Option<Entry>,
    wakers: Vec<Waker>,
}

impl Watches {
    /// Runs one step. The caller must wake the returned wakers.
    pub(super) fn dispatch(&mut self, shared: &Shared) -> (Dispatched, Vec<Waker>) {
        if self.streams.is_empty() {
            return Default::default();
        }

        let versions = shared.read();
        let published = versions.status.revision;
        let is_discarded = versions.history.is_discarded();
        drop(versions);

        if std::mem::replace(&mut self.hub.is_paused, is_discarded) && !is_discarded {
            let streams = self.streams.values_mut();
            self.hub.round.wakers.extend(streams.filter_map(|stream| stream.waker.take()));
        }

        if !self.hub.is_dispatching() {
            self.hub.round.through = published;
        }

        let budget_max = TURNS_PER_STEP * self.hub.limits.turn_events_max;
        let mut cursor = Cursor::default();
        let mut budget = budget_max;
        while 0 < budget && self.hub.is_dispatching() && !self.hub.is_paused {
            budget -= 1;
            self.advance(shared, &mut cursor, &mut budget);
        }
        shared.activity.read_steps.add((budget_max - budget) as u64);
        drop(cursor);

        let hub = &mut self.hub;
        let history = &mut shared.write().history;
        hub.recent_after = history.on_dispatched(hub.head);
        let is_trimming = history.trim(TRIMMED_MAX) == TRIMMED_MAX;

        let has_more = is_trimming || (hub.head < published && !hub.is_paused);
        let wakers =
            if hub.is_dispatching() { Vec::new() } else { std::mem::take(&mut hub.round.wakers) };
        (Dispatched { woken: wakers.len(), has_more }, wakers)
    }

    /// Passes one change to its watchers, or completes a revision.
    fn advance(&mut self, shared: &Shared, cursor: &mut Cursor, budget: &mut usize) {
        let Self { hub, streams, .. } = self;
        let revision = hub.head + 1;
        let Round { through, sub, after, wakers } = &mut hub.round;
        let mut on_change = |(number, id), revision, hit| {
            let stream = streams.get_mut(&number).expect("a waiting watcher has a stream");
            stream.on_change(id, revision, hit, wakers)
        };

        let head = match cursor.seek(shared, Position { revision, sub: *sub }) {
            Ok(Some(found)) if found.update.version.revision() == revision => {
                let version = &found.update.version;
                let mut leaving = Vec::new();
                let hit = version.position();
                let mut visit = |entry: &Entry| {
                    leaving.extend(
                        on_change(entry.watcher, revision, Some(hit)).then(|| entry.clone()),
                    );
                };
                let flow =
                    hub.index.visit((version.key_bytes(), after.as_ref()), budget, &mut visit);

                *after = flow.break_value().cloned();
                leaving.iter().for_each(|entry| hub.index.remove(entry));
                if after.is_none() {
                    *sub = hit.successor().sub;
                    cursor.advance();
                }
                return;
            }
            Ok(found) => {
                found.map_or(*through, |it| (it.update.version.revision() - 1).min(*through))
            }
            // A snapshot has replaced the store, so any key may have changed.
            Err(Missing::Compacted(oldest)) => match hub.index.pop_first() {
                Some(entry) => {
                    on_change(entry.watcher, revision, None);
                    return;
                }
                None => oldest - 1,
            },
            Err(Missing::Discarded) => {
                hub.is_paused = true;
                return;
            }
        };

        match hub.waiting.first().copied().filter(|(next, _)| *next <= head) {
            Some((next, watcher)) => {
                hub.waiting.pop_first();
                on_change(watcher, next, None);
            }
            None => {
                hub.head = head;
                *sub = 0;
                *after = None;
            }
        }
    }
}
