//! Showing what changed, whichever keys it were.

use super::{Entry, Leaf};
use crate::mvcc::span::Span;
use crate::watch::{EarliestChanges, Position, SearchCursor};

/// The result of searching a leaf for changes.
#[derive(Debug)]
pub(crate) enum Searched {
    /// The span ended.
    Ended,
    /// The budget ran out. The search resumes at this cursor.
    Paused(SearchCursor),
    /// The search reached the end of the leaf.
    EndOfLeaf,
}

impl Leaf {
    /// Collects the changes to `span` in `earliest`, starting at `from`. Each key and each change
    /// costs one unit of `budget`. Skipping a leaf without recent changes also costs one unit.
    pub(crate) fn changes(
        &self,
        from: &SearchCursor,
        span: &Span<'_>,
        budget: &mut usize,
        earliest: &mut EarliestChanges,
    ) -> Searched {
        if self.newest < earliest.from().revision {
            *budget = budget.saturating_sub(1);
            return Searched::EndOfLeaf;
        }
        let start = self.find(&from.key).unwrap_or_else(|slot| slot);
        for at in start..self.entries.len() {
            let key = self.key(at);
            if !span.reaches(key) {
                return Searched::Ended;
            }
            let position = if key == &*from.key { from.position } else { earliest.from() };
            if *budget == 0 {
                return Searched::Paused(SearchCursor { key: key.into(), position });
            }
            *budget -= 1;
            if let Some(position) = self.entries[at].changes(position, budget, earliest) {
                return Searched::Paused(SearchCursor { key: key.into(), position });
            }
        }
        Searched::EndOfLeaf
    }
}

impl Entry {
    /// Collects the changes at or after `from`. If the budget runs out, returns the position to
    /// resume at.
    fn changes(
        &self,
        from: Position,
        budget: &mut usize,
        earliest: &mut EarliestChanges,
    ) -> Option<Position> {
        let older = self.older.as_ref();
        let count = older.map_or(0, |older| older.len()) + 1;
        let is_before = |version: &crate::mvcc::version::Version| version.position() < from;
        let first = older.map_or(0, |older| older.partition_point(is_before));
        let versions = (first..count).map(|at| self.version(at));
        for version in versions.skip_while(|version| is_before(version)) {
            let position = version.position();
            if earliest.end() <= position {
                return None;
            }
            if *budget == 0 {
                return Some(position);
            }
            *budget -= 1;
            earliest.add(version);
        }
        None
    }
}
