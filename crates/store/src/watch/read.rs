//! A watcher's turn, which reads a bounded part of the history.
//!
//! If the positions of its changes are known, a watcher reads only those. Otherwise it scans all
//! changes in revision order. While that finds little, each turn also advances a [`Search`] in key
//! order. A replay thus costs a small multiple of the cheaper order.

use std::sync::Arc;

use super::index::WatcherId;
use super::search::Search;
use super::stream::Filter;
use super::{Events, Hub};
use crate::mvcc::history::{Cursor, Found, Missing, Position};
use crate::shared::Shared;

/// The number of searches that a member keeps between turns. Each needs up to 32 KiB.
const SEARCHES_MAX: usize = 256;

/// The number of a turn's changes for which a search may take one step.
const EVENTS_PER_SEARCH_STEP: usize = 64;

/// The number of scanned changes per match above which a watcher also searches.
const SCANNED_PER_MATCH_MAX: usize = 8;

/// The next notification of a watcher. It needs several turns if it is a large revision.
#[derive(Debug)]
pub(super) struct Read {
    pub(super) events: Events,
    /// The position of the first unread change.
    pub(super) position: Position,
    /// True if the last scan found many changes in the watcher's range.
    pub(super) is_dense: bool,
}

/// The watcher of a turn, and the position at which it must stop.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    pub(super) watcher: WatcherId,
    pub(super) filter: &'a Arc<Filter>,
    pub(super) end: Position,
}

impl Read {
    /// Runs one turn. `hits` are the positions of all the watcher's changes, if they are known.
    pub(super) fn run(
        &mut self,
        hub: &mut Hub,
        shared: &Shared,
        scope: Scope<'_>,
        hits: Option<&[Position]>,
    ) -> Result<(), Missing> {
        let search = if hits.is_some() { None } else { self.search(hub, shared, scope) };
        let result = match &search {
            // The search knows no positions after its end, so a longer scan would skip changes.
            Some(Search::Finished(found, end)) => {
                self.scan(hub, shared, Scope { end: scope.end.min(*end), ..scope }, Some(found))
            }
            Some(Search::Running(..)) | None => self.scan(hub, shared, scope, hits),
        };

        // A notification must not end within a revision. If it has a complete one, it is sent now,
        // and the next turn reads the incomplete one again.
        if self.events.has_before(self.position.revision) {
            self.events.truncate(self.position.revision);
            self.position.sub = 0;
        }

        // A search pays off only while the scan finds little, and each one occupies memory.
        if let Some(search) = search
            && !self.is_dense
            && hub.searches.len() < SEARCHES_MAX
            && search.is_useful(self.position)
        {
            hub.searches.insert(scope.watcher, search);
        }
        result
    }

    /// Returns whether the events end with a whole revision.
    pub(super) fn is_complete(&self) -> bool {
        self.position.sub == 0
    }

    fn search(&self, hub: &mut Hub, shared: &Shared, scope: Scope<'_>) -> Option<Search> {
        let span = scope.filter.span();
        let limit = hub.limits.turn_events_max;
        let search = hub.searches.remove(&scope.watcher).or_else(|| {
            let is_far = || (limit as u64) < shared.read().history.count_from(self.position);
            (!self.is_dense && is_far())
                .then(|| Search::new(&span, self.position, scope.end, limit))
        })?;

        let steps = limit.div_ceil(EVENTS_PER_SEARCH_STEP);
        search.run(shared, &span, self.position.revision, steps)
    }

    /// Collects events until the turn ends. If `hits` are given, reads only those positions.
    fn scan(
        &mut self,
        hub: &mut Hub,
        shared: &Shared,
        scope: Scope<'_>,
        hits: Option<&[Position]>,
    ) -> Result<(), Missing> {
        let mut hits = hits.map(|hits| self.unread(hits).iter());
        let mut cursor = Cursor::default();
        let mut scanned = 0;
        let mut matches = 0;

        loop {
            let wanted = match &mut hits {
                Some(hits) => hits.next().copied().unwrap_or(scope.end),
                None => self.position,
            };
            let Some(found) = self.seek(&mut cursor, shared, wanted, scope.end)? else { break };

            // Only a huge revision shares chunks of the history, and it is sent on its own.
            let has_whole_revision = self.events.has_before(self.position.revision);
            let has_huge_revision = has_whole_revision && self.events.is_shared();
            if has_huge_revision || scanned == hub.limits.turn_events_max {
                break;
            }

            scanned += 1;
            if scope.filter.selects(found.update) {
                self.push_event(hub, scope.filter, found)?;
                matches += 1;

                // The first revision may exceed the limit, or it could never be sent.
                if has_whole_revision && hub.limits.batch_bytes_max < self.events.retained_bytes() {
                    break;
                }
            }

            self.position = self.position.successor();
            cursor.advance();
        }

        shared.activity.read_steps.add(scanned as u64);

        // Known positions lie in the range anyway, so they reveal nothing about a full scan.
        self.is_dense = hits.is_none() && scanned <= SCANNED_PER_MATCH_MAX * matches;
        Ok(())
    }

    /// Returns the `hits` that no earlier turn has read.
    fn unread<'h>(&self, hits: &'h [Position]) -> &'h [Position] {
        &hits[hits.partition_point(|hit| *hit < self.position)..]
    }

    /// Moves to the first change in `wanted..end` and returns it. Without one, moves to `end`.
    fn seek<'c>(
        &mut self,
        cursor: &'c mut Cursor,
        shared: &Shared,
        wanted: Position,
        end: Position,
    ) -> Result<Option<Found<'c>>, Missing> {
        let found = if wanted < end { shared.seek(cursor, wanted)? } else { None };
        self.position = found.map_or(end, |found| found.update.version.position().min(end));
        Ok(if self.position < end { found } else { None })
    }

    /// Adds the event for the change at the current position.
    fn push_event(
        &mut self,
        hub: &mut Hub,
        filter: &Arc<Filter>,
        found: Found<'_>,
    ) -> Result<(), Missing> {
        // Without its previous pair, the event would wrongly suggest that the key was absent.
        if filter.lacks_previous(found.update) {
            return Err(Missing::Compacted(self.position.revision));
        }

        // Only a recent change is likely to be sent to other watchers too.
        let is_recent = hub.recent_after < self.position.revision;
        let cache = is_recent.then_some(&mut hub.cache);
        self.events.push(filter, found, self.position, cache);
        Ok(())
    }
}
