//! The history in revision order, which is the order of etcd's database.
//!
//! The tree is in key order, and a sorted list of all versions would need too much memory. Each
//! pass over the tree therefore selects only the earliest versions that remain.

use std::cmp::Ordering;
use std::ops::ControlFlow;

use quorate_proto::mvccpb::KeyValue;

use crate::Error;
use crate::mvcc::leaf::{HistoryVisitor, Revisions};
use crate::mvcc::version::Version;
use crate::shared::load::Loader;
use crate::shared::{ReadContext, Walk};

/// The maximum number of passes over the tree. A pass buffers up to twice the versions that it
/// returns, which is 6 bytes per stored version.
const PASSES_MAX: usize = 8;

/// The minimum number of versions that a pass selects.
const PASS_VERSIONS_MIN: usize = 1 << 12;

/// One version of a key, as etcd stores it.
#[derive(Clone, Debug, PartialEq)]
pub struct Record {
    /// The revision of the change.
    pub revision: i64,
    /// The sub-revision, which orders the changes within a revision.
    pub sub: i64,
    /// True if the change deleted the key.
    pub is_tombstone: bool,
    /// The pair. A tombstone has only a key.
    pub pair: KeyValue,
}

/// The versions that a pass selects among those at or before the compacted revision. Later versions
/// are always selected.
#[derive(Clone, Copy)]
enum Oldest {
    All,
    Puts,
    /// The versions that are still live at the last revision.
    Live,
}

/// The versions in revision order, with or without their values.
struct InOrder {
    /// The next pass, unless the last one has run.
    pass: Option<Pass>,
    /// The remaining versions of the current pass.
    found: std::vec::IntoIter<Version>,
}

impl InOrder {
    fn new(first: Pass) -> Self {
        Self { pass: Some(first), found: std::vec::IntoIter::default() }
    }

    /// Returns the next version. Runs another pass over the tree once the last one is used up.
    fn next(&mut self, context: &ReadContext<'_>) -> Option<Version> {
        while self.found.as_slice().is_empty() {
            let mut pass = self.pass.take()?;
            let versions = usize::try_from(context.status.versions).expect("they are in memory");
            let limit = versions.div_ceil(PASSES_MAX).max(PASS_VERSIONS_MIN);

            self.found = pass.run(context, limit).into_iter();

            // If the pass has stopped early, the next one begins where it ended.
            pass.from = pass.end.take();
            self.pass = pass.from.is_some().then_some(pass);
        }
        self.found.next()
    }
}

/// The readable versions with large values, in revision order. Any of them may be a stub.
pub(crate) struct LargeVersions(InOrder);

impl LargeVersions {
    /// Selects the revisions after `after`, up to and including `through`.
    pub(crate) fn new(context: &ReadContext<'_>, after: i64, through: i64) -> Self {
        let mut pass = Pass::new(context, through, Oldest::Puts);
        pass.revisions.after = after;
        pass.inline_bytes_max = Some(context.shared.inline_bytes_max);
        Self(InOrder::new(pass))
    }

    /// Returns the next version. `context` must be the same in all calls.
    pub(crate) fn next(&mut self, context: &ReadContext<'_>) -> Option<Version> {
        self.0.next(context)
    }
}

/// Returns all readable versions.
pub(crate) fn all(context: ReadContext<'_>) -> impl Iterator<Item = Result<Record, Error>> {
    in_order(context, Pass::new(&context, context.status.revision, Oldest::All))
}

/// Returns the versions that etcd's `HashKV` covers at the readable revision `through`.
pub(crate) fn hashed(
    context: ReadContext<'_>,
    through: i64,
) -> impl Iterator<Item = Result<Record, Error>> {
    let mut probe = Pass::new(&context, through, Oldest::Live);
    let mut walk = Walk::new(probe.revisions);
    while !probe.has_live && context.walk(&mut walk, &mut probe) {
        probe.found.clear();
    }

    // If no key is live, select all puts. etcd does the same, because it treats an empty set of
    // live versions as no filter.
    let oldest = if probe.has_live { Oldest::Live } else { Oldest::Puts };
    in_order(context, Pass::new(&context, through, oldest))
}

/// Returns the records in revision order, and loads their values. The files have the same order, so
/// each block is read once.
fn in_order(context: ReadContext<'_>, first: Pass) -> impl Iterator<Item = Result<Record, Error>> {
    let mut versions = InOrder::new(first);
    let mut loader = Loader::for_scan();

    std::iter::from_fn(move || {
        let version = versions.next(&context)?;
        Some(loader.load_in(&context, &version).map(|version| Record::of(&version)))
    })
}

impl Record {
    fn of(version: &Version) -> Self {
        let metadata = version.metadata();
        let is_tombstone = version.is_tombstone();
        let pair = if is_tombstone {
            KeyValue { key: version.key(), ..KeyValue::default() }
        } else {
            version.key_value(&metadata)
        };
        Self { revision: version.revision(), sub: metadata.sub, is_tombstone, pair }
    }
}

/// A visitor that collects the selected versions in the range `from..end`.
struct Pass {
    revisions: Revisions,
    oldest: Oldest,
    /// The length that a selected value must exceed, if any.
    inline_bytes_max: Option<usize>,
    from: Option<Version>,
    end: Option<Version>,
    found: Vec<Version>,
    /// The number of versions of the current key that were not visited yet.
    remaining: usize,
    /// True if the last revision deleted the current key. etcd then ignores a later put in the
    /// same revision when it looks for live versions.
    is_deleted: bool,
    has_live: bool,
}

impl Pass {
    fn new(context: &ReadContext<'_>, through: i64, oldest: Oldest) -> Self {
        Self {
            revisions: Revisions { after: 0, through, compacted: context.status.compacted },
            oldest,
            inline_bytes_max: None,
            from: None,
            end: None,
            found: Vec::new(),
            remaining: 0,
            is_deleted: false,
            has_live: false,
        }
    }

    /// Returns the earliest selected versions from `self.from` on, in order. If the buffer has
    /// overflowed, returns at least `limit` of them, and sets `self.end` to the first omitted one.
    fn run(&mut self, context: &ReadContext<'_>, limit: usize) -> Vec<Version> {
        // Allocate the whole buffer at once, with room for the step that crosses the threshold. A
        // flush starts at a later revision and finds far fewer versions, so it skips this.
        if self.revisions.after == 0 {
            self.found.reserve_exact(2 * limit + PASS_VERSIONS_MIN);
        }
        let mut walk = Walk::new(self.revisions);
        while context.walk(&mut walk, self) {
            // If the buffer is full, keep only the earliest `limit` versions. This runs between the
            // steps of the walk, because a step may hold the store's lock.
            if 2 * limit <= self.found.len() {
                self.end = Some(self.found.select_nth_unstable_by(limit, order).1.clone());
                self.found.truncate(limit);
            }
        }

        self.found.sort_unstable_by(order);
        std::mem::take(&mut self.found)
    }
}

impl HistoryVisitor for Pass {
    fn key(&mut self, _key: &[u8], versions: usize) {
        self.remaining = versions;
        self.is_deleted = false;
    }

    fn version(&mut self, version: &Version) -> ControlFlow<()> {
        self.remaining -= 1;
        self.is_deleted |= version.is_tombstone() && version.revision() == self.revisions.through;
        let is_live = self.remaining == 0 && !version.is_tombstone() && !self.is_deleted;
        self.has_live |= is_live;

        // Apply the rule in `oldest` only up to the compacted revision, and select every later
        // version. Then keep the version if its value is large enough and it lies in `from..end`.
        let is_selected = match self.oldest {
            Oldest::All => true,
            Oldest::Puts => !version.is_tombstone(),
            Oldest::Live => is_live,
        };

        if (is_selected || self.revisions.compacted < version.revision())
            && self.inline_bytes_max.is_none_or(|bytes_max| version.is_large(bytes_max))
            && self.from.as_ref().is_none_or(|from| order(from, version).is_le())
            && self.end.as_ref().is_none_or(|end| order(version, end).is_lt())
        {
            self.found.push(version.clone());
        }
        ControlFlow::Continue(())
    }
}

/// Compares by position. The key makes the order total even for a forged snapshot, in which two
/// keys may share a position. Otherwise a pass might make no progress.
fn order(one: &Version, other: &Version) -> Ordering {
    let decoded = || (one.position(), one.key_bytes()).cmp(&(other.position(), other.key_bytes()));
    one.revision().cmp(&other.revision()).then_with(decoded)
}
