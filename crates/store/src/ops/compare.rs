//! The comparisons of transactions.
//!
//! The numeric fields of a missing key compare as zero, and every comparison of its value fails. A
//! comparison on a range must hold for every key. An empty range behaves like one missing key.
//!
//! As in etcd, an unknown target compares as equal, and an unknown operator always holds. An
//! operand that does not match the target is treated as zero.

use std::cmp::Ordering;
use std::ops::ControlFlow;

use quorate_proto::etcdserverpb::Compare;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};

use crate::Error;
use crate::mvcc::ReadContext;
use crate::mvcc::leaf::Visitor;
use crate::mvcc::span::Span;
use crate::mvcc::version::Version;
use crate::ops::cost::STEP_BYTES;
use crate::ops::work::Work;
use crate::values::load::Loader;

/// Returns whether all comparisons hold at the current revision. Fails before a comparison that
/// would exceed the limit of `work`, or if a compared value is unreadable.
pub(super) fn all_hold(
    context: &ReadContext<'_>,
    compares: &[Compare],
    work: &mut Option<Work>,
) -> Result<bool, Error> {
    for compare in compares {
        if let Some(work) = work {
            work.add_comparison(context, compare)?;
        }
        if !holds(context, compare)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Evaluates one comparison. A compared value that is in a file blocks on the disk.
pub(super) fn holds(context: &ReadContext<'_>, compare: &Compare) -> Result<bool, Error> {
    let mut comparer = Comparer { compare, holds: true, found: false, bytes: 0, stub: None };
    let revision = context.status.revision;
    context.scan(&Span::new(&compare.key, &compare.range_end), revision, &mut comparer);

    // A scan may hold the lock, so it stops at each stub, and resumes once that is compared.
    let mut loader = Loader::for_request();
    while let Some(stub) = comparer.stub.take() {
        comparer.holds = holds_for(compare, &loader.load_in(context, &stub)?);
        if comparer.holds && !compare.range_end.is_empty() {
            let next_key = [stub.key_bytes(), &[0]].concat();
            context.scan(&Span::new(&next_key, &compare.range_end), revision, &mut comparer);
        }
    }

    context.on_steps(comparer.bytes / STEP_BYTES);
    Ok(if comparer.found { comparer.holds } else { holds_for_none(compare) })
}

/// Returns whether a comparison needs the values of its keys.
pub(super) fn compares_values(compare: &Compare) -> bool {
    compare.target == i32::from(CompareTarget::Value)
}

/// A visitor that stops at the first key that fails the comparison.
struct Comparer<'r> {
    compare: &'r Compare,
    found: bool,
    holds: bool,
    /// An upper bound on the compared bytes of values.
    bytes: usize,
    /// The version at which the scan has stopped, because its value is in a file.
    stub: Option<Version>,
}

impl Visitor for Comparer<'_> {
    fn visit(&mut self, version: &Version) -> ControlFlow<()> {
        self.found = true;
        self.bytes += value(self.compare).len().min(version.record_bytes());
        if version.is_stub() && compares_values(self.compare) {
            self.stub = Some(version.clone());
            return ControlFlow::Break(());
        }

        self.holds = holds_for(self.compare, version);
        if self.holds { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }

    fn is_slow(&self) -> bool {
        !self.compare.range_end.is_empty() && STEP_BYTES < value(self.compare).len()
    }
}

fn holds_for(compare: &Compare, version: &Version) -> bool {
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
pub(super) fn value(compare: &Compare) -> &[u8] {
    match &compare.target_union {
        Some(TargetUnion::Value(value)) => value,
        Some(
            TargetUnion::Version(_)
            | TargetUnion::CreateRevision(_)
            | TargetUnion::ModRevision(_)
            | TargetUnion::Lease(_),
        )
        | None => &[],
    }
}
