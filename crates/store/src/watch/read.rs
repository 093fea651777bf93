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
use crate::mvcc::Shared;
use crate::mvcc::history::{Cursor, Missing, Position};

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
            Some(Search::Finished(found, end)) => {
                self.scan(hub, shared, Scope { end: scope.end.min(*end), ..scope }, Some(found))
            }
            Some(Search::Running(..)) | None => self.scan(hub, shared, scope, hits),
        };

        if self.events.has_before(self.position.revision) {
            self.events.truncate(self.position.revision);
            self.position.sub = 0;
        }

        let is_kept = !self.is_dense && hub.searches.len() < SEARCHES_MAX;
        if let Some(search) = search.filter(|search| is_kept && search.is_useful(self.position)) {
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
        search.run(shared, (&span, self.position.revision), steps)
    }

    fn scan(
        &mut self,
        hub: &mut Hub,
        shared: &Shared,
        Scope { filter, end, .. }: Scope<'_>,
        hits: Option<&[Position]>,
    ) -> Result<(), Missing> {
        let start = self.position;
        let mut hits = hits.map(|hits| hits[hits.partition_point(|hit| *hit < start)..].iter());
        let mut cursor = Cursor::default();
        let mut scanned = 0;
        let mut matches = 0;

        loop {
            let wanted = hits.as_mut().map_or(self.position, |hits| *hits.next().unwrap_or(&end));
            let found = if wanted < end { cursor.seek(shared, wanted)? } else { None };
            let position = found.map_or(end, |found| found.update.version.position().min(end));
            self.position = position;

            let has_earlier = self.events.has_before(position.revision);
            let is_over = position == end
                || scanned == hub.limits.turn_events_max
                || (has_earlier && self.events.is_shared());
            let Some(found) = found.filter(|_| !is_over) else { break };

            scanned += 1;
            if filter.selects(found.update) {
                if filter.lacks_previous(found.update) {
                    return Err(Missing::Compacted(position.revision));
                }
                let cache = (hub.recent_after < position.revision).then_some(&mut hub.cache);
                self.events.push(filter, (found, position), cache);
                matches += 1;
                if has_earlier && hub.limits.batch_bytes_max < self.events.retained_bytes() {
                    break;
                }
            }

            self.position = position.successor();
            cursor.advance();
        }

        shared.activity.read_steps.add(scanned as u64);
        self.is_dense = hits.is_none() && scanned <= SCANNED_PER_MATCH_MAX * matches;
        Ok(())
    }
}
