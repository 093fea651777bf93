//! The nodes of the tree, which is a B+ tree whose nodes summarize their keys.
//!
//! # Invariants
//!
//! - A child holds the keys from its *fence* up to the next child's fence. The first child also
//!   holds the keys below its fence, so its fence is never compared.
//! - Only the root may have no keys. Sparse nodes are not merged.

use std::sync::Arc;

use crate::mvcc::leaf::Leaf;
use crate::mvcc::span::{Direction, End, Span};
use crate::mvcc::version::Version;

/// A subtree.
#[derive(Clone, Debug, Default)]
pub(super) struct Node {
    fence: Arc<[u8]>,
    pub(super) summary: Summary,
    pub(super) body: Body,
}

#[derive(Clone, Debug)]
pub(super) enum Body {
    Leaf(Arc<Leaf>),
    Branch(Vec<Node>),
}

/// The totals of a set of keys in their newest state. A read may use the totals only if its
/// revision is `newest` or later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Summary {
    /// The number of keys, including deleted ones that no compaction has freed yet.
    pub(crate) keys: usize,
    /// The number of live keys.
    pub(crate) live: usize,
    /// The total length of the live keys.
    pub(crate) key_bytes: usize,
    /// The total length of the live keys that are [long](long_key_bytes).
    pub(crate) long_key_bytes: usize,
    /// The total size of the live keys with their values and metadata.
    pub(crate) bytes: usize,
    /// An upper bound on the revisions.
    pub(crate) newest: i64,
    /// A lower bound on the creation revisions of the live keys.
    pub(crate) created_min: i64,
    /// An upper bound on the creation revisions of the live keys.
    pub(crate) created_max: i64,
}

/// The decision of a traversal about a node.
pub(super) enum Next {
    /// Continue with the node's children, if it has any.
    Enter,
    /// Continue after the node.
    Skip,
    Stop,
}

impl Summary {
    /// Returns the summary of one key.
    pub(super) fn of(key: &[u8], newest: &Version) -> Self {
        let deleted = Self { keys: 1, newest: newest.revision(), ..Self::default() };
        if newest.is_tombstone() {
            return deleted;
        }

        let created = newest.metadata().create_revision;
        Self {
            live: 1,
            key_bytes: key.len(),
            long_key_bytes: long_key_bytes(key),
            bytes: newest.record_bytes(),
            created_min: created,
            created_max: created,
            ..deleted
        }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.replace(Self::default(), other);
    }

    /// Replaces the part `old` with `new`.
    pub(super) fn replace(&mut self, old: Self, new: Self) {
        self.keys = self.keys - old.keys + new.keys;
        self.live = self.live - old.live + new.live;
        self.key_bytes = self.key_bytes - old.key_bytes + new.key_bytes;
        self.long_key_bytes = self.long_key_bytes - old.long_key_bytes + new.long_key_bytes;
        self.bytes = self.bytes - old.bytes + new.bytes;
        self.newest = self.newest.max(new.newest);
        self.created_min = self.created_min.min(new.created_min);
        self.created_max = self.created_max.max(new.created_max);
    }
}

impl Default for Summary {
    fn default() -> Self {
        Self {
            keys: 0,
            live: 0,
            key_bytes: 0,
            long_key_bytes: 0,
            bytes: 0,
            newest: 0,
            created_min: i64::MAX,
            created_max: 0,
        }
    }
}

impl FromIterator<Self> for Summary {
    fn from_iter<I: IntoIterator<Item = Self>>(parts: I) -> Self {
        let mut total = Self::default();
        parts.into_iter().for_each(|part| total.add(part));
        total
    }
}

impl Default for Body {
    fn default() -> Self {
        Self::Leaf(Arc::default())
    }
}

impl Node {
    /// Creates the node of a leaf, which must not be empty.
    fn leaf(leaf: Leaf) -> Self {
        Self {
            fence: leaf.key(0).into(),
            summary: leaf.summary(),
            body: Body::Leaf(Arc::new(leaf)),
        }
    }

    /// Creates a branch. `children` must not be empty.
    pub(super) fn branch(children: Vec<Self>) -> Self {
        let summary = children.iter().map(|child| child.summary).collect();
        Self { fence: Arc::clone(&children[0].fence), summary, body: Body::Branch(children) }
    }

    /// Returns a copy of this node with another fence. Pass `None` for the first child of a branch,
    /// whose fence is never compared.
    pub(super) fn with_fence(&self, fence: Option<&Arc<[u8]>>) -> Self {
        Self { fence: fence.cloned().unwrap_or_default(), body: self.body.clone(), ..*self }
    }

    /// Returns the leaf for `key` with its node, and the fence of the next leaf.
    pub(super) fn find(&self, key: &[u8]) -> (&Self, &Leaf, Option<&Arc<[u8]>>) {
        let mut node = self;
        let mut next = None;
        loop {
            match &node.body {
                Body::Leaf(leaf) => return (node, leaf, next),
                Body::Branch(children) => {
                    let at = slot(children, key);
                    next = children.get(at + 1).map(|child| &child.fence).or(next);
                    node = &children[at];
                }
            }
        }
    }

    /// Runs `change` on the leaf for `key`, or on the last leaf if `key` is `None`. If `change`
    /// returns a new leaf, inserts it after the changed one. If this node splits as a result,
    /// returns its upper part.
    pub(super) fn edit(
        &mut self,
        key: Option<&[u8]>,
        change: impl FnOnce(&mut Leaf) -> Option<Leaf>,
    ) -> Option<Self> {
        let children = match &mut self.body {
            Body::Leaf(leaf) => {
                // Copy the leaf first if a reader is scanning it without the lock. That reader
                // keeps the old copy.
                let upper = change(Arc::make_mut(leaf));
                self.summary = leaf.summary();
                return upper.map(Self::leaf);
            }
            Body::Branch(children) => children,
        };

        // Edit the child, and update this node's summary by the child's difference. Summing all
        // children again would slow each write.
        let at = key.map_or(children.len() - 1, |key| slot(children, key));
        let before = children[at].summary;
        let upper = children[at].edit(key, change);
        self.summary.replace(before, children[at].summary);

        // A difference cannot raise a minimum.
        let held_minimum = before.created_min == self.summary.created_min;
        if held_minimum && before.created_min < children[at].summary.created_min {
            let bounds = children.iter().map(|child| child.summary.created_min);
            self.summary.created_min = bounds.fold(i64::MAX, i64::min);
        }

        if let Some(upper) = upper {
            self.summary.add(upper.summary);
            children.insert(at + 1, upper);
        } else if children[at].summary.keys == 0 {
            // Remove a child that has become empty. Sparse nodes are never merged, so empty ones
            // would otherwise accumulate.
            children.remove(at);
        }

        if children.len() <= CHILDREN_MAX {
            return None;
        }

        // Split the branch, and free the spare capacity of its lower half. If keys are inserted in
        // ascending order, that half never grows again.
        let upper = Self::branch(children.split_off(children.len() / 2));
        children.shrink_to_fit();
        self.summary = children.iter().map(|child| child.summary).collect();
        Some(upper)
    }

    /// Calls `decide` for each node that overlaps `span`, parents first. The span that it receives
    /// omits the bounds which lie outside that node. Returns true if `decide` has stopped the
    /// traversal.
    pub(super) fn traverse<'s>(
        &self,
        span: Span<'s>,
        direction: Direction,
        decide: &mut impl FnMut(&Self, Span<'s>) -> Next,
    ) -> bool {
        let children = match (decide(self, span), &self.body) {
            (Next::Stop, _) => return true,
            (Next::Skip, _) | (Next::Enter, Body::Leaf(_)) => return false,
            (Next::Enter, Body::Branch(children)) => children,
        };

        let first = slot(children, span.start);
        let last = match span.end {
            End::One => first,
            End::Open => children.len() - 1,
            End::Before(end) => children[1..].partition_point(|child| *child.fence < *end),
        };

        direction.order(first..last + 1).any(|at| {
            let start = if at == first { span.start } else { &[] };
            let end = if at == last { span.end } else { End::Open };
            children[at].traverse(Span { start, end }, direction, decide)
        })
    }
}

/// Returns the length of a key if it is long enough to slow a scan, or else 0.
pub(crate) fn long_key_bytes(key: &[u8]) -> usize {
    if SHORT_KEY_BYTES_MAX < key.len() { key.len() } else { 0 }
}

/// Returns the position of the child that holds `key`.
fn slot(children: &[Node], key: &[u8]) -> usize {
    children[1..].partition_point(|child| *child.fence <= *key)
}

/// The length above which a key is long. The [count of steps](crate::ops::work) depends on it, so
/// it must be equal on all members.
const SHORT_KEY_BYTES_MAX: usize = 1024;

/// The maximum number of children of a branch.
const CHILDREN_MAX: usize = 32;
