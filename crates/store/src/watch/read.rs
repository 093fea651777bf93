//! A watcher's turn, which reads a bounded part of the history.
//!
//! If the positions of its changes are known, a watcher reads only those. Otherwise it scans all
//! changes in revision order. While few of them match, each turn also advances a [`Search`] of the
//! tree in key order. A replay thus costs only a small multiple of the cheaper of the two methods.

use std::sync::Arc;

use super::index::WatcherId;
use super::search::Search;
use super::stream::Filter;
use super::{Events, Hub};
use crate::mvcc::history::{Cursor, Found, Missing, Position};
use crate::shared::Shared;

/// The number of searches that a member keeps between turns. Each needs up to 32 KiB.
const SEARCHES_MAX: usize = 256;

/// The number of scanned changes that cost about as much as one step of a search.
const EVENTS_PER_SEARCH_STEP: usize = 64;

/// The number of scanned changes per match above which a watcher also searches.
const SCANNED_PER_MATCH_MAX: usize = 8;

/// The next notification of a watcher while it is being read. A revision with many changes may need
/// several turns.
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
            // Read the positions that the search has found, and stop at its end. It knows no later
            // positions, so a longer scan would skip changes.
            Some(Search::Finished(found, end)) => {
                self.scan(hub, shared, Scope { end: scope.end.min(*end), ..scope }, Some(found))
            }
            Some(Search::Running(..)) | None => self.scan(hub, shared, scope, hits),
        };

        // A notification must not end within a revision. If the events include a complete revision,
        // drop those of the incomplete one, which the next turn reads again.
        if self.events.has_before(self.position.revision) {
            self.events.truncate(self.position.revision);
            self.position.sub = 0;
        }

        // Keep the search for the next turn only if the scan still finds few matches. Each search
        // occupies memory, so their number is limited too.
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

    /// Advances the watcher's search. Starts a search if few changes match the watcher, and the
    /// unread history is too long for one turn.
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

            // End the turn after a huge revision, which is the only kind that shares chunks of the
            // history. It must be the only revision in its notification.
            let has_whole_revision = self.events.has_before(self.position.revision);
            let has_huge_revision = has_whole_revision && self.events.is_shared();
            if has_huge_revision || scanned == hub.limits.turn_events_max {
                break;
            }

            scanned += 1;
            if scope.filter.selects(found.update) {
                self.push_event(hub, scope.filter, found)?;
                matches += 1;

                // End the turn at the size limit, but only after a whole revision. Otherwise a
                // revision above the limit could never be sent.
                if has_whole_revision && hub.limits.batch_bytes_max < self.events.retained_bytes() {
                    break;
                }
            }

            self.position = self.position.successor();
            cursor.advance();
        }

        shared.activity.read_steps.add(scanned as u64);

        // Judge the density only by a full scan. A read of known positions skips all other changes,
        // so it would always seem dense.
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
        // End the watcher as compacted if the previous pair that it wants is gone. An event without
        // that pair would wrongly suggest that the key was absent.
        if filter.lacks_previous(found.update) {
            return Err(Missing::Compacted(self.position.revision));
        }

        // Cache the encoding only for a recent change, which other watchers are likely to need too.
        let is_recent = hub.recent_after < self.position.revision;
        let cache = is_recent.then_some(&mut hub.cache);
        self.events.push(filter, found, self.position, cache);
        Ok(())
    }
}
