//! The dispatch, which finds the watchers of the new changes in bounded steps.
//!
//! A *round* covers the revisions that were published when it began. The streams are woken only at
//! the end of a round, so that one response can carry all events of the round.

use std::task::Waker;

use super::Watches;
use super::index::{Entry, WatcherId};
use crate::mvcc::history::{Cursor, Missing, Position};
use crate::mvcc::version::Version;
use crate::shared::Shared;

/// The work of one step of the dispatch, as a multiple of
/// [`WatchLimits::turn_events_max`](super::WatchLimits::turn_events_max).
const TURNS_PER_STEP: usize = 4;

/// The number of compacted changes that a step frees, once watchers no longer need them.
const TRIMMED_MAX: usize = 128;

/// The progress of the dispatch.
#[derive(Debug, Default)]
pub(super) struct Round {
    /// The last revision of the round.
    pub(super) through: i64,
    /// The sub-revision of the next change to dispatch. It belongs to the revision after the last
    /// dispatched one.
    sub: i64,
    /// The last watcher that has received the change at `sub`, if the previous step ran out of
    /// budget within that change.
    after: Option<Entry>,
    wakers: Vec<Waker>,
}

/// The result of one step of the dispatch.
#[derive(Default)]
pub(super) struct Step {
    /// The streams that the caller must wake, after it has released the lock.
    pub(super) wakers: Vec<Waker>,
    /// True if another step is needed.
    pub(super) has_more: bool,
}

impl Watches {
    /// Runs one step.
    pub(super) fn dispatch(&mut self, shared: &Shared) -> Step {
        if self.streams.is_empty() {
            return Step::default();
        }

        let versions = shared.read();
        let published = versions.status.revision;
        let is_discarded = versions.history.is_discarded();
        drop(versions);
        self.set_paused(is_discarded);

        // Extend the dispatch to the newest revision only between rounds. Otherwise a round might
        // never end under steady writes, and no stream would be woken.
        if !self.hub.is_dispatching() {
            self.hub.round.through = published;
        }
        self.continue_round(shared);

        // Free the compacted changes that were kept only until their dispatch. The compactor has
        // skipped them, and may not run again soon.
        let hub = &mut self.hub;
        let history = &mut shared.write().history;
        hub.recent_after = history.on_dispatched(hub.head);
        let trimmed = history.trim(TRIMMED_MAX);

        let has_more = trimmed == TRIMMED_MAX || (hub.head < published && !hub.is_paused);
        if hub.is_dispatching() {
            return Step { wakers: Vec::new(), has_more };
        }
        Step { wakers: std::mem::take(&mut hub.round.wakers), has_more }
    }

    fn set_paused(&mut self, is_paused: bool) {
        // Wake all streams at the end of a pause. During the pause, a stream goes idle even if its
        // watchers have unread changes, and no later change might wake it.
        if self.hub.is_paused && !is_paused {
            let wakers = self.streams.values_mut().filter_map(|stream| stream.waker.take());
            self.hub.round.wakers.extend(wakers);
        }
        self.hub.is_paused = is_paused;
    }

    /// Advances the round by a bounded amount of work, because all streams wait for the lock.
    fn continue_round(&mut self, shared: &Shared) {
        let budget_max = TURNS_PER_STEP * self.hub.limits.turn_events_max;
        let mut cursor = Cursor::default();
        let mut budget = budget_max;
        while 0 < budget && self.hub.is_dispatching() && !self.hub.is_paused {
            budget -= 1;
            self.advance(shared, &mut cursor, &mut budget);
        }

        shared.activity.read_steps.add((budget_max - budget) as u64);
    }

    /// Passes one change to its watchers, or completes a revision.
    fn advance(&mut self, shared: &Shared, cursor: &mut Cursor, budget: &mut usize) {
        let revision = self.hub.head + 1;
        let Round { through, sub, .. } = self.hub.round;

        match shared.seek(cursor, Position { revision, sub }) {
            Ok(Some(found)) if found.update.version.revision() == revision => {
                let is_complete = self.dispatch_change(&found.update.version, budget);
                if is_complete {
                    cursor.advance();
                }
            }
            // The next change belongs to a later revision, which may lie beyond this round.
            Ok(Some(found)) => self.advance_head(through.min(found.update.version.revision() - 1)),
            Ok(None) => self.advance_head(through),
            // A restore has skipped revisions, so any key may have changed. Make each watcher scan
            // the history, one per step, before the dispatch skips those revisions too.
            Err(Missing::Compacted(oldest)) => match self.hub.index.pop_first() {
                Some(entry) => self.request_scan(entry.watcher, revision),
                None => self.advance_head(oldest - 1),
            },
            Err(Missing::Discarded) => self.hub.is_paused = true,
        }
    }

    /// Passes a change to the watchers of its key. Returns false if the budget ran out first.
    fn dispatch_change(&mut self, version: &Version, budget: &mut usize) -> bool {
        let Self { hub, streams, .. } = self;
        let Round { sub, after, wakers, .. } = &mut hub.round;
        let hit = version.position();

        // Collect the watchers that leave the index, and remove them afterwards. The index cannot
        // change during the visit.
        let mut leaving = Vec::new();
        let flow = hub.index.visit(version.key_bytes(), after.as_ref(), budget, &mut |entry| {
            let (stream_number, id) = entry.watcher;
            let stream = streams.get_mut(&stream_number).expect(HAS_STREAM);
            let is_leaving = stream.on_change(id, hit.revision, Some(hit), wakers);
            if is_leaving {
                leaving.push(entry.clone());
            }
        });

        // If the budget has run out, remember the last visited watcher. The next step resumes after
        // it, so that no watcher receives the change twice.
        *after = flow.break_value().cloned();
        for entry in &leaving {
            hub.index.remove(entry);
        }
        if after.is_some() {
            return false;
        }

        *sub = hit.successor().sub;
        true
    }

    /// Marks the revisions through `head` as dispatched. If a watcher waits for one of them, only
    /// notifies that watcher, and the dispatch then calls this method again.
    fn advance_head(&mut self, head: i64) {
        // First give a turn to each watcher that waits for one of these revisions. It is not in the
        // index, so it would otherwise miss their changes.
        if let Some(&(next, watcher)) = self.hub.waiting.first()
            && next <= head
        {
            self.hub.waiting.pop_first();
            self.request_scan(watcher, next);
            return;
        }

        self.hub.head = head;
        self.hub.round.sub = 0;
        self.hub.round.after = None;
    }

    /// Notifies a watcher that any key may have changed at `revision` or later.
    fn request_scan(&mut self, watcher: WatcherId, revision: i64) {
        let (stream_number, id) = watcher;
        let stream = self.streams.get_mut(&stream_number).expect(HAS_STREAM);
        stream.on_change(id, revision, None, &mut self.hub.round.wakers);
    }
}

const HAS_STREAM: &str = "a waiting watcher has a stream";
