//! The reads that examine all large values of a view: their sizes, and whether they are readable.

use std::ops::ControlFlow;

use super::View;
use super::records::LargeVersions;
use crate::mvcc::leaf::{HistoryVisitor, Revisions};
use crate::mvcc::version::Version;
use crate::shared::Walk;
use crate::shared::load::Loader;
use crate::{LostValue, ValueSize};

/// The files in which a search looks for unreadable values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SearchScope {
    /// All files, so the search reads every large value.
    AllFiles,
    /// The files that are known to be damaged.
    DamagedFiles,
}

impl View {
    /// Returns the length of the readable large values in consecutive ranges of revisions. The
    /// ranges begin at the first revision, and `ends` has the last revision of each. This visits
    /// all versions, but reads no file.
    pub fn large_bytes_by_range(&self, ends: &[i64]) -> Vec<u64> {
        let context = self.context();
        let inline_bytes_max = context.shared.inline_bytes_max;
        let mut visitor = RangeSums { ends, inline_bytes_max, sums: vec![0; ends.len()] };

        let compacted = self.status().compacted;
        let mut walk = Walk::new(Revisions { after: 0, through: self.revision(), compacted });
        while context.walk(&mut walk, &mut visitor) {}
        visitor.sums
    }

    /// Reads all large values, and returns the versions for which that fails, in revision order.
    pub fn find_lost_values(&self) -> Vec<LostValue> {
        let context = self.context();
        let mut versions = LargeVersions::new(&context, 0, self.revision());
        let mut loader = Loader::for_scan();

        let all = std::iter::from_fn(|| versions.next(&context));
        let lost = all.filter(|version| loader.load_in(&context, version).is_err());
        lost.map(|version| LostValue::of(&version)).collect()
    }

    /// Works like [`Self::find_lost_values`], but reads only the files with known damage.
    pub fn find_lost_in_damaged_files(&self) -> Vec<LostValue> {
        self.unreadable_stubs(SearchScope::DamagedFiles).iter().map(LostValue::of).collect()
    }

    /// Returns the stubs whose files do not yield their values, in revision order.
    pub(crate) fn unreadable_stubs(&self, scope: SearchScope) -> Vec<Version> {
        let context = self.context();
        let files = context.files();
        let mut loader = Loader::for_scan();
        let mut unreadable = Vec::new();

        let mut versions = LargeVersions::new(&context, 0, self.revision());
        while let Some(version) = versions.next(&context) {
            let Some(file) = files.find(version.revision()) else { break };
            let is_in_scope = scope == SearchScope::AllFiles || file.body.is_damaged();
            if !is_in_scope || !version.is_stub() {
                continue;
            }

            let loaded = loader.read(file, &version);
            if !matches!(loaded, Ok(Some(_))) {
                file.on_unreadable(&version, "a value is unreadable");
                unreadable.push(version);
            }
        }
        unreadable
    }
}

/// A visitor that sums the lengths of the large values in each range of revisions.
struct RangeSums<'a> {
    ends: &'a [i64],
    inline_bytes_max: usize,
    sums: Vec<u64>,
}

impl HistoryVisitor for RangeSums<'_> {
    fn key(&mut self, _key: &[u8], _versions: usize) {}

    fn version(&mut self, version: &Version) -> ControlFlow<()> {
        let range = self.ends.partition_point(|end| *end < version.revision());
        if let Some(sum) = self.sums.get_mut(range) {
            *sum += ValueSize::of(version, self.inline_bytes_max).bytes;
        }
        ControlFlow::Continue(())
    }
}
