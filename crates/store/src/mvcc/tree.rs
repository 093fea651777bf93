//! The ordered tree of all keys.
//!
//! Each node has a [`Summary`] of its keys. If no key of a subtree changed after the revision of a
//! scan, the scan uses its summary to count it, or to skip it if all its keys are deleted. A read
//! that filters or sorts by creation only counts a subtree whose keys are all too old or too new.
//!
//! Leaves are copied on write. A long read can therefore take an *excerpt*, a small tree that
//! shares a few consecutive leaves, and read it without the lock.

use std::sync::Arc;

use crate::limits::STEP_BYTES;
use crate::mvcc::changes::{EarliestChanges, SearchCursor};
use crate::mvcc::leaf::{HistoryVisitor, Leaf, Revisions, Searched, Visitor, WalkCursor};
use crate::mvcc::node::{Body, Next, Node, Summary};
use crate::mvcc::span::{Direction, Span};
use crate::mvcc::version::Version;

/// All keys with all their versions.
#[derive(Debug)]
pub(crate) struct Tree {
    root: Node,
    /// The fence at which an excerpt ends, if more leaves follow.
    end: Option<Arc<[u8]>>,
}

/// A scan of the keys that are live at one revision.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scan<'s> {
    pub(crate) span: Span<'s>,
    pub(crate) direction: Direction,
    pub(crate) revision: i64,
}

/// The result of one bounded part of a scan.
#[derive(Debug, Default)]
pub(crate) struct Scanned<'s> {
    /// The leaves that the caller must visit next, each with its part of the span.
    pub(crate) shared: Vec<(Arc<Leaf>, Span<'s>)>,
    /// The bound of the [rest](Span::rest) of the span, which follows those leaves.
    pub(crate) rest: Option<Box<[u8]>>,
    /// The number of visited nodes and keys.
    pub(crate) steps: usize,
}

impl Tree {
    pub(crate) fn new() -> Self {
        Self { root: Node::default(), end: None }
    }

    /// Appends a version to a key's history. `make` builds it from the previous version, which may
    /// be a tombstone.
    pub(crate) fn push(&mut self, key: &[u8], make: impl FnOnce(Option<&Version>) -> Version) {
        self.change(Some(key), |leaf| {
            leaf.push(key, make);
            leaf.is_too_large().then(|| leaf.split(key))
        });
    }

    /// Appends a key that is greater than all others, without a search. Drains its `history`.
    pub(crate) fn append(&mut self, key: &[u8], history: &mut Vec<Version>) {
        self.change(None, |last| {
            let mut next = (!last.fits(key)).then(Leaf::default);
            next.as_mut().unwrap_or(last).append(key, history);
            next
        });
    }

    /// Returns the leaf that holds `key`, or would hold it.
    pub(crate) fn leaf(&self, key: &[u8]) -> &Leaf {
        self.root.find(key).1
    }

    /// Removes or replaces versions or keys in the leaf of `key`.
    pub(crate) fn edit<T>(&mut self, key: &[u8], remove: impl FnOnce(&mut Leaf) -> T) -> T {
        let mut result = None;
        self.change(Some(key), |leaf| {
            result = Some(remove(leaf));
            None
        });
        result.expect("every key belongs to a leaf")
    }

    /// Returns an excerpt: a small tree that shares the next leaves from the key `from` on, and is
    /// read without the lock. Returns `None` if the first leaf is too expensive for the writer to
    /// copy.
    pub(crate) fn excerpt(&self, from: &[u8]) -> Option<Self> {
        let mut leaves = Vec::with_capacity(EXCERPT_LEAVES);
        let mut end = None::<&Arc<[u8]>>;
        loop {
            let (node, leaf, next) = self.root.find(end.map_or(from, |end| end));
            if !leaf.is_cheap_to_copy() {
                break;
            }
            leaves.push(node.with_fence(end));
            end = next;
            if end.is_none() || leaves.len() == EXCERPT_LEAVES {
                break;
            }
        }

        (!leaves.is_empty()).then(|| Self { root: Node::branch(leaves), end: end.cloned() })
    }

    /// Returns whether `key` is before the end of an excerpt.
    pub(crate) fn reaches(&self, key: &[u8]) -> bool {
        self.end.as_deref().is_none_or(|end| key < end)
    }

    /// Returns the version of `key` that is live at `revision`.
    pub(crate) fn at(&self, key: &[u8], revision: i64) -> Option<&Version> {
        self.leaf(key).at(key, revision)
    }

    /// Returns the tree's own copy of a version, even if it is compacted but not freed yet.
    pub(crate) fn find(&self, version: &Version) -> Option<&Version> {
        let key = version.key_bytes();
        self.leaf(key).version_at(key, version.position())
    }

    /// Runs a bounded part of a scan. If `shares` is true, returns the leaves in
    /// [`Scanned::shared`] wherever possible, so that the caller can visit their keys without the
    /// lock.
    pub(crate) fn scan<'s>(
        &self,
        scan: Scan<'s>,
        shares: bool,
        visitor: &mut impl Visitor,
    ) -> Scanned<'s> {
        let mut scanner = Scanner { shares, locked_leaves: 0, scanned: Scanned::default() };
        self.root.traverse(scan.span, scan.direction, &mut |node, span| {
            scanner.on_node(node, Scan { span, ..scan }, visitor)
        });
        scanner.scanned
    }

    /// Returns the summary of `span`, from its beginning in `direction` up to `live_max` live keys.
    /// It includes changes that are not published yet. The cost is logarithmic.
    pub(crate) fn summary(&self, span: Span<'_>, direction: Direction, live_max: usize) -> Summary {
        let mut total = Summary::default();
        self.root.traverse(span, direction, &mut |node, span| {
            if total.live == live_max {
                return Next::Stop;
            }
            if span.is_all() && node.summary.live <= live_max - total.live {
                total.add(node.summary);
                return Next::Skip;
            }

            if let Body::Leaf(leaf) = &node.body {
                for key in leaf.summaries(span, direction) {
                    if total.live < live_max {
                        total.add(key);
                    }
                }
            }
            Next::Enter
        });

        total
    }

    /// Visits the versions that are needed to read at `revisions`, starting at `from`. Stops after
    /// a bounded amount of work, and returns the cursor to resume at.
    pub(crate) fn walk(
        &self,
        from: &WalkCursor,
        revisions: &Revisions,
        visitor: &mut impl HistoryVisitor,
    ) -> Option<WalkCursor> {
        let mut budget = SCAN_STEP;
        for (fence, leaf) in self.leaves(&from.key) {
            if budget == 0 {
                return Some(WalkCursor { key: fence.into(), visited: 0 });
            }
            let next = leaf.walk(from, revisions, &mut budget, visitor);
            if next.is_some() {
                return next;
            }
        }

        self.end.as_deref().map(|end| WalkCursor { key: end.into(), visited: 0 })
    }

    /// Adds the changes to the keys of `span` to the collector `earliest`, starting at `from`.
    /// Stops after a bounded amount of work, and returns the cursor to resume at.
    pub(crate) fn changes(
        &self,
        from: &SearchCursor,
        span: &Span<'_>,
        earliest: &mut EarliestChanges,
        steps: &mut usize,
    ) -> Option<SearchCursor> {
        let mut budget = SCAN_STEP;
        let mut searched = Searched::EndOfLeaf;
        let rest = span.rest(Direction::Ascending, &from.key);

        self.root.traverse(rest, Direction::Ascending, &mut |node, _| {
            *steps += 1;

            // Skip a subtree whose newest change precedes the searched revisions. Otherwise finding
            // a few changes in a wide range would visit every key.
            if node.summary.newest < earliest.from().revision {
                return Next::Skip;
            }

            let Body::Leaf(leaf) = &node.body else { return Next::Enter };
            searched = leaf.changes(from, span, &mut budget, earliest);
            match searched {
                Searched::EndOfLeaf => Next::Skip,
                Searched::Ended | Searched::Paused(_) => Next::Stop,
            }
        });
        *steps += SCAN_STEP - budget;

        match searched {
            Searched::Ended => None,
            Searched::Paused(cursor) => Some(cursor),
            // If this tree is an excerpt, the span may continue after its last leaf.
            Searched::EndOfLeaf => {
                let end = self.end.as_deref().filter(|end| span.reaches(end))?;
                Some(SearchCursor { key: end.into(), position: earliest.from() })
            }
        }
    }

    /// Relocates a bounded number of versions, starting at `from`. Returns the key to resume at.
    pub(crate) fn defragment(&mut self, from: &[u8]) -> Option<Box<[u8]>> {
        let mut budget = DEFRAGMENT_BYTES;
        let mut from = Box::<[u8]>::from(from);
        while 0 < budget {
            let next = self.root.find(&from).2.map(|fence| fence[..].into());
            from = self.edit(&from, |leaf| leaf.defragment(&from, &mut budget)).or(next)?;
        }
        Some(from)
    }

    /// Returns the leaves in order, starting with the one that holds `from`. Each comes with its
    /// fence, except that the first comes with `from`.
    fn leaves<'t>(&'t self, from: &'t [u8]) -> impl Iterator<Item = (&'t [u8], &'t Leaf)> {
        let mut from = Some(from);
        std::iter::from_fn(move || {
            let key = from?;
            let (_, leaf, next) = self.root.find(key);
            from = next.map(|fence| &fence[..]);
            Some((key, leaf))
        })
    }

    /// Runs [`Node::edit`] on the root, and adjusts the height of the tree.
    fn change(&mut self, key: Option<&[u8]>, change: impl FnOnce(&mut Leaf) -> Option<Leaf>) {
        if let Some(upper) = self.root.edit(key, change) {
            self.root = Node::branch(vec![std::mem::take(&mut self.root), upper]);
        }

        // Remove each level at the top that has only one child left.
        while let Body::Branch(children) = &mut self.root.body
            && children.len() == 1
        {
            self.root = children.remove(0);
        }
    }
}

/// One bounded part of a scan, which runs under the lock.
struct Scanner<'s> {
    /// True if the caller should visit the leaves without the lock, wherever that is possible.
    shares: bool,
    /// The number of leaves that were visited or copied under the lock.
    locked_leaves: usize,
    scanned: Scanned<'s>,
}

/// The way in which a scan reads a leaf.
enum Access {
    /// The caller visits the leaf itself, after it has released the lock.
    Share,
    /// The caller visits a copy of the needed versions, after it has released the lock.
    Copy,
    /// The keys are visited under the lock.
    Visit,
    /// The leaf is left to the next part of the scan.
    Postpone,
}

impl<'s> Scanner<'s> {
    fn on_node(&mut self, node: &Node, scan: Scan<'s>, visitor: &mut impl Visitor) -> Next {
        self.scanned.steps += 1;

        // Use the summary to skip or count the subtree, but only if it has not changed since the
        // scan's revision. A summary describes the newest state.
        let Summary { live, newest, .. } = node.summary;
        if newest <= scan.revision {
            if live == 0 {
                return Next::Skip;
            }
            if scan.span.is_all() && visitor.can_ignore(&node.summary) {
                visitor.count(live);
                return Next::Skip;
            }
        }

        match &node.body {
            Body::Branch(_) => Next::Enter,
            Body::Leaf(leaf) => self.on_leaf(leaf, scan, visitor),
        }
    }

    /// Reads a leaf, or ends this part of the scan before it. The bytes of copied keys count as
    /// steps, because keys may be long.
    fn on_leaf(&mut self, leaf: &Arc<Leaf>, scan: Scan<'s>, visitor: &mut impl Visitor) -> Next {
        match self.choose_access(leaf, visitor.is_slow()) {
            Access::Share => {
                self.scanned.shared.push((Arc::clone(leaf), scan.span));
                Next::Skip
            }
            Access::Copy => {
                self.locked_leaves += 1;
                let copy = leaf.copy_for(scan);
                self.scanned.steps += copy.summary().key_bytes / STEP_BYTES;
                self.scanned.shared.push((Arc::new(copy), scan.span));
                Next::Skip
            }
            Access::Visit => {
                self.locked_leaves += 1;
                let flow = leaf.scan(scan, &mut self.scanned.steps, visitor);
                if flow.is_break() { Next::Stop } else { Next::Skip }
            }
            Access::Postpone => {
                // Remember the key at which the next part resumes. A reference to the leaf would
                // not do, because the tree may change in between.
                let Some(edge) = leaf.edge(scan) else { return Next::Skip };
                self.scanned.steps += edge.len() / STEP_BYTES;
                self.scanned.rest = Some(edge);
                Next::Stop
            }
        }
    }

    fn choose_access(&self, leaf: &Leaf, is_visitor_slow: bool) -> Access {
        if self.scanned.shared.len() == EXCERPT_LEAVES {
            return Access::Postpone;
        }

        // Share only a leaf that is cheap to copy. The writer must copy a shared leaf before
        // changing it, and a long history would delay it.
        if (self.shares || is_visitor_slow) && leaf.is_cheap_to_copy() {
            return Access::Share;
        }

        // Limit the leaves that are visited or copied under the lock, because the writer waits
        // meanwhile.
        if SCAN_LEAVES <= self.locked_leaves {
            return Access::Postpone;
        }
        if is_visitor_slow {
            return Access::Copy;
        }

        // Visit the leaf now only if no earlier leaf was shared. The caller visits shared leaves
        // later, so the keys would otherwise be out of order.
        if self.scanned.shared.is_empty() { Access::Visit } else { Access::Postpone }
    }
}

/// The number of keys that a walk visits before it releases the lock, roughly ten microseconds of
/// work.
const SCAN_STEP: usize = 128;

/// The number of leaves whose keys a scan visits before it releases the lock.
const SCAN_LEAVES: usize = 3;

/// The number of bytes that a step of a defragmentation copies.
const DEFRAGMENT_BYTES: usize = 1 << 20;

/// The maximum number of leaves in an excerpt.
const EXCERPT_LEAVES: usize = 32;

#[cfg(test)]
mod tests;
