//! The comparisons of transactions.
//!
//! The numeric fields of a missing key compare as zero, and every comparison of its value fails. A
//! comparison on a range must hold for every key. An empty range behaves like one missing key.
//!
//! As in etcd, an unknown target compares as equal, and an unknown operator always holds. An
//! operand that does not match the target is treated as zero.
//!
//! The comparison of a counter is quorate's own. It takes a missing key for 0, and makes the whole
//! transaction fail if the value is no integer.

use std::cmp::Ordering;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering::Relaxed;

use quorate_proto::etcdserverpb::Compare;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};

use crate::Error;
use crate::limits::STEP_BYTES;
use crate::mvcc::leaf::Visitor;
use crate::mvcc::span::Span;
use crate::mvcc::version::Version;
use crate::ops::work::Work;
use crate::ops::{counter, loads};
use crate::shared::ReadContext;
use crate::shared::load::Loader;

/// The number of large values that one scan collects.
const LARGE_BATCH: usize = 1024;

/// Returns whether all comparisons hold at the current revision. This may block on the disk.
///
/// Fails before it would exceed the limit of `work`, or if a compared value is unreadable.
pub(super) fn all_hold(
    context: &ReadContext<'_>,
    compares: &[Compare],
    work: &mut Option<Work>,
) -> Result<bool, Error> {
    for compare in compares {
        if let Some(work) = work {
            work.add_comparison(context, compare)?;
        }
        if !holds(context, compare, work)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns whether one comparison holds for all of its keys. Large values are compared in batches.
fn holds(
    context: &ReadContext<'_>,
    compare: &Compare,
    work: &mut Option<Work>,
) -> Result<bool, Error> {
    if let Some(bounds) = compare.counter() {
        let counter = counter::read(context, &compare.key)?;
        return Ok(bounds.contain(counter.map_or(0, |counter| counter.value)));
    }

    let mut batch = Comparer::scan(context, compare, &compare.key);
    if !batch.has_keys {
        return Ok(holds_for_none(compare));
    }

    loop {
        if !batch.holds || !holds_for_large(context, compare, &batch.large, work)? {
            return Ok(false);
        }

        // If the batch is full, the scan has stopped early, so continue after its last key.
        // Otherwise the whole range is compared.
        let Some(last) = batch.large.get(LARGE_BATCH - 1) else { return Ok(true) };
        let next_key = [last.key_bytes(), &[0]].concat();
        batch = Comparer::scan(context, compare, &next_key);
    }
}

/// Compares large values one at a time. Charges each value to `work` before loading it, so that the
/// work limit is never exceeded.
fn holds_for_large(
    context: &ReadContext<'_>,
    compare: &Compare,
    versions: &[Version],
    work: &mut Option<Work>,
) -> Result<bool, Error> {
    let mut loader = Loader::for_request();
    for version in versions.iter().take_while(|_| !context.is_interrupted()) {
        if let Some(work) = work {
            work.add_load(context, version)?;
        }

        let holds = match loads::load(context, &mut loader, version) {
            Err(Error::Unreadable) if context.shared.is_sole_member.load(Relaxed) => {
                holds_for_lost(compare, version)?
            }
            loaded => holds_for(compare, &loaded?),
        };
        if !holds {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Compares a lost value by its length and its checksum. Fails if the result depends on the order
/// of two different values.
fn holds_for_lost(compare: &Compare, stub: &Version) -> Result<bool, Error> {
    if stub.with_value(value(compare)).is_some() {
        return Ok(relates(compare, Ordering::Equal));
    }

    let if_less = relates(compare, Ordering::Less);
    let if_greater = relates(compare, Ordering::Greater);
    if if_less == if_greater { Ok(if_less) } else { Err(Error::Unreadable) }
}

/// Returns whether a comparison needs the values of its keys.
pub(crate) fn compares_values(compare: &Compare) -> bool {
    compare.target == i32::from(CompareTarget::Value) || compare.counter().is_some()
}

/// A visitor that stops at the first key that fails the comparison.
struct Comparer<'r> {
    compare: &'r Compare,
    inline_bytes_max: usize,
    has_keys: bool,
    /// True if the comparison holds for the visited keys that are not in `large`.
    holds: bool,
    /// An upper bound on the compared bytes of values.
    bytes: usize,
    /// The versions whose values are not compared yet.
    large: Vec<Version>,
}

impl<'r> Comparer<'r> {
    /// Visits the compared keys from `start` on, up to a full batch of large values.
    fn scan(context: &ReadContext<'_>, compare: &'r Compare, start: &[u8]) -> Self {
        let mut comparer = Self {
            compare,
            inline_bytes_max: context.shared.inline_bytes_max,
            has_keys: false,
            holds: true,
            bytes: 0,
            large: Vec::new(),
        };

        context.scan(&Span::new(start, &compare.range_end), context.status.revision, &mut comparer);
        context.on_steps(comparer.bytes / STEP_BYTES);
        comparer
    }
}

impl Visitor for Comparer<'_> {
    fn visit(&mut self, version: &Version) -> ControlFlow<()> {
        self.has_keys = true;
        self.bytes += value(self.compare).len().min(version.record_bytes());

        // Collect a large value for later, because a scan may hold the lock and must not read a
        // file. Do so even if the value is in memory. Otherwise the counted steps would depend on
        // this member's checkpoints.
        if compares_values(self.compare) && version.is_large(self.inline_bytes_max) {
            self.large.push(version.clone());
            let is_full = self.large.len() == LARGE_BATCH;
            return if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) };
        }

        self.holds = holds_for(self.compare, version);
        if self.holds { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }

    fn is_slow(&self) -> bool {
        !self.compare.range_end.is_empty() && STEP_BYTES < value(self.compare).len()
    }
}

/// Evaluates a comparison for one key. If it compares values, `version` must not be a stub.
pub(crate) fn holds_for(compare: &Compare, version: &Version) -> bool {
    let metadata = version.metadata();
    let ordering = match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Value) => version.value(&metadata).cmp(value(compare)),
        Ok(CompareTarget::Version) => metadata.version.cmp(&number(compare)),
        Ok(CompareTarget::Create) => metadata.create_revision.cmp(&number(compare)),
        Ok(CompareTarget::Mod) => version.revision().cmp(&number(compare)),
        Ok(CompareTarget::Lease) => metadata.lease.cmp(&number(compare)),
        Err(_) => Ordering::Equal,
    };
    relates(compare, ordering)
}

/// Evaluates a comparison for a missing key.
fn holds_for_none(compare: &Compare) -> bool {
    match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Value) => false,
        Ok(
            CompareTarget::Version
            | CompareTarget::Create
            | CompareTarget::Mod
            | CompareTarget::Lease,
        ) => relates(compare, 0.cmp(&number(compare))),
        Err(_) => relates(compare, Ordering::Equal),
    }
}

/// Returns whether the comparison's operator accepts this order of the field and the operand.
fn relates(compare: &Compare, ordering: Ordering) -> bool {
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => ordering.is_eq(),
        Ok(CompareResult::Greater) => ordering.is_gt(),
        Ok(CompareResult::Less) => ordering.is_lt(),
        Ok(CompareResult::NotEqual) => ordering.is_ne(),
        Err(_) => true,
    }
}

/// Returns the numeric operand, or 0 if it does not match the target.
fn number(compare: &Compare) -> i64 {
    let target = CompareTarget::try_from(compare.target);
    match (&compare.target_union, target) {
        (Some(TargetUnion::Version(number)), Ok(CompareTarget::Version))
        | (Some(TargetUnion::CreateRevision(number)), Ok(CompareTarget::Create))
        | (Some(TargetUnion::ModRevision(number)), Ok(CompareTarget::Mod))
        | (Some(TargetUnion::Lease(number)), Ok(CompareTarget::Lease)) => *number,
        _ => 0,
    }
}

/// Returns the value operand, or an empty slice if the operand has another type.
pub(crate) fn value(compare: &Compare) -> &[u8] {
    match &compare.target_union {
        Some(TargetUnion::Value(value)) => value,
        Some(
            TargetUnion::Version(_)
            | TargetUnion::CreateRevision(_)
            | TargetUnion::ModRevision(_)
            | TargetUnion::Lease(_)
            | TargetUnion::Counter(_),
        )
        | None => &[],
    }
}
