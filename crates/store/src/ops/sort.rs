//! A sort by value for values that may not fit into the memory together.
//!
//! It is a merge sort whose runs stay in the value files. Each value is read twice: once to sort
//! its run, and once to merge the runs.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use bytes::Bytes;

use crate::Error;
use crate::limits::STEP_BYTES;
use crate::mvcc::version::Version;
use crate::shared::ReadContext;
use crate::shared::load::Loader;

/// Returns the first `count` of the `versions` in the order of their values. The sort is stable.
pub(super) fn sort_by_value<'v>(
    context: &ReadContext<'_>,
    versions: &'v [Version],
    is_descending: bool,
    count: usize,
) -> Result<Vec<&'v Version>, Error> {
    let mut source = Source { context, versions, is_descending, loader: Loader::for_scan() };
    let mut runs = source.sort_runs()?;

    // The heap has only the next value of each run, which bounds the memory.
    let mut heads = BinaryHeap::new();
    for (run, numbers) in runs.iter_mut().enumerate() {
        if let Some(first) = numbers.next() {
            heads.push(source.head(run, first)?);
        }
    }

    let mut sorted = Vec::new();
    while sorted.len() < count && !context.is_interrupted() {
        let Some(Head { run, number, .. }) = heads.pop() else { break };
        sorted.push(&versions[number]);

        if let Some(next) = runs[run].next() {
            heads.push(source.head(run, next)?);
        }
    }
    Ok(sorted)
}

/// The versions to sort.
struct Source<'a> {
    context: &'a ReadContext<'a>,
    versions: &'a [Version],
    is_descending: bool,
    loader: Loader,
}

impl Source<'_> {
    /// Divides the versions into runs that fit into the memory. Returns, for each run, the indexes
    /// of its versions in sorted order.
    fn sort_runs(&mut self) -> Result<Vec<std::vec::IntoIter<usize>>, Error> {
        let run_bytes_max = self.context.shared.value_limits().unflushed_bytes_max;
        let mut runs = Vec::new();
        let mut heads = Vec::new();
        let mut run_bytes = 0;

        for number in (0..self.versions.len()).take_while(|_| !self.context.is_interrupted()) {
            heads.push(self.head(runs.len(), number)?);
            run_bytes += self.versions[number].bytes().unsigned_abs();

            if run_bytes_max <= run_bytes || number + 1 == self.versions.len() {
                heads.sort_unstable_by(|one, other| other.cmp(one));
                let numbers: Vec<_> = heads.drain(..).map(|head| head.number).collect();
                runs.push(numbers.into_iter());
                run_bytes = 0;
            }
        }
        Ok(runs)
    }

    /// Loads the value of the version with the index `number`, as a heap item of this `run`.
    fn head(&mut self, run: usize, number: usize) -> Result<Head, Error> {
        let version = self.loader.load_in(self.context, &self.versions[number])?;
        let value = version.value_shared(&version.metadata());

        self.context.on_steps(value.len() / STEP_BYTES);
        Ok(Head { value, is_descending: self.is_descending, run, number })
    }
}

/// A loaded value in the heap. The order is chosen so that the next value of the result is the
/// greatest.
#[derive(PartialEq, Eq)]
struct Head {
    value: Bytes,
    is_descending: bool,
    run: usize,
    /// The index of the value's version. Of two equal values, the lower index comes first.
    number: usize,
}

impl Ord for Head {
    fn cmp(&self, other: &Self) -> Ordering {
        let ascending = self.value.cmp(&other.value);
        let by_value = if self.is_descending { ascending } else { ascending.reverse() };
        by_value.then(other.number.cmp(&self.number))
    }
}

impl PartialOrd for Head {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
