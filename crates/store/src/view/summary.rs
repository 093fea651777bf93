//! The reads that reports use: the first key of a range, and each key with the size of its history.

use std::ops::ControlFlow;

use bytes::Bytes;

use crate::View;
use crate::mvcc::leaf::{HistoryVisitor, Revisions, Visitor};
use crate::mvcc::span::Span;
use crate::mvcc::version::Version;
use crate::shared::Walk;

/// One key with all its readable versions. The key may be deleted.
#[derive(Clone, Copy, Debug)]
pub struct KeySummary<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The length of the current value, or `None` if the key is deleted.
    pub value_bytes: Option<usize>,
    /// The current value, unless it is in a file or the key is deleted.
    pub value: Option<&'a [u8]>,
    /// The id of the current lease, or 0.
    pub lease: i64,
    /// The revision that last created the key.
    pub create_revision: i64,
    /// The bytes of the keys and values of all versions that are not current.
    pub history_bytes: usize,
}

/// A live key without its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FirstKey {
    /// The key.
    pub key: Bytes,
    /// The length of its value.
    pub value_bytes: usize,
    /// The id of its lease, or 0.
    pub lease: i64,
}

impl View {
    /// Returns the first key of a range. Unlike a range request, it visits no other key.
    pub fn first(&self, key: &[u8], range_end: &[u8]) -> Option<FirstKey> {
        let mut first = First(None);
        self.context().scan(&Span::new(key, range_end), self.revision(), &mut first);
        first.0
    }

    /// Visits the keys of a range in ascending order. `visit` may run under the store's lock, so it
    /// must be quick.
    pub fn summarize(&self, key: &[u8], range_end: &[u8], visit: impl FnMut(KeySummary<'_>)) {
        let status = self.status();
        let context = self.context();
        let all = Revisions { after: 0, through: status.revision, compacted: status.compacted };
        let span = Span::new(key, range_end);
        let mut visitor =
            Summarizer { span, visit, is_done: false, versions_left: 0, history_bytes: 0 };
        let mut walk = Walk::new(all).starting_at(key);

        // A walk has no upper bound, so the visitor must detect the end of the range.
        let mut has_more = true;
        while has_more && !visitor.is_done {
            has_more = context.walk(&mut walk, &mut visitor);
        }
    }
}

struct First(Option<FirstKey>);

impl Visitor for First {
    fn visit(&mut self, version: &Version) -> ControlFlow<()> {
        let lease = version.metadata().lease;
        self.0 = Some(FirstKey { key: version.key(), value_bytes: version.value_len(), lease });
        ControlFlow::Break(())
    }
}

struct Summarizer<'a, F> {
    span: Span<'a>,
    visit: F,
    is_done: bool,
    /// The number of the current key's versions that have not been visited.
    versions_left: usize,
    history_bytes: usize,
}

impl<F: FnMut(KeySummary<'_>)> HistoryVisitor for Summarizer<'_, F> {
    fn key(&mut self, key: &[u8], versions: usize) {
        self.is_done = !self.span.reaches(key);
        self.versions_left = versions;
        self.history_bytes = 0;
    }

    fn version(&mut self, version: &Version) -> ControlFlow<()> {
        if self.is_done {
            return ControlFlow::Break(());
        }

        let metadata = version.metadata();
        let key = version.key_in(&metadata);
        let value_bytes = version.value_len_in(&metadata);

        // The versions of a key ascend, so only the last one can be current.
        self.versions_left -= 1;
        let is_last = self.versions_left == 0;
        let is_current = is_last && !version.is_tombstone();
        if !is_current {
            self.history_bytes += key.len() + value_bytes;
        }

        if is_last {
            (self.visit)(KeySummary {
                key,
                value_bytes: is_current.then_some(value_bytes),
                value: (is_current && !version.is_stub()).then(|| version.value(&metadata)),
                lease: metadata.lease,
                create_revision: metadata.create_revision,
                history_bytes: self.history_bytes,
            });
        }
        ControlFlow::Continue(())
    }
}
