//! The evaluation of a transaction: everything that precedes its first change.
//!
//! **Invariant:** only [`Plan::checked`] selects the branches of a transaction. Reads, apply and
//! the [prefetch](crate::reader::prefetch) all use it, so a write has the same bound everywhere.

use std::borrow::Cow;
use std::convert::Infallible;
use std::ops::ControlFlow;

use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, ExpiringPut, PutRequest, RangeRequest, TxnIncrement, TxnRequest,
};

use crate::Error;
use crate::lease::check_ttl;
use crate::limits::REPEATED_PAIRS_MAX;
use crate::mvcc::leaf::Visitor;
use crate::mvcc::span::Span;
use crate::mvcc::version::Version;
use crate::ops::range::{is_get, limit, sorting};
use crate::ops::work::{Puts, Work, WorkLimit, deleted_keys_max};
use crate::ops::write::{check_ignore_flags, check_lease};
use crate::ops::{compare, counter};
use crate::shared::ReadContext;

/// The branch that the comparisons of a transaction selected. `txn.rs` executes it.
pub(crate) struct Plan<'r> {
    pub(super) succeeded: bool,
    pub(crate) steps: Vec<Step<'r>>,
}

/// One operation of a [`Plan`].
pub(crate) enum Step<'r> {
    Range(&'r RangeRequest),
    Put(Put<'r>),
    DeleteRange(&'r DeleteRangeRequest),
    Txn(Plan<'r>),
    /// An empty operation, which has an empty response.
    Nothing,
}

/// A step that sets a key: a put, or an increment whose sum is known.
pub(crate) struct Put<'r> {
    pub(crate) request: Cow<'r, PutRequest>,
    /// The time to live of the new lease that the key gets.
    pub(super) ttl: Option<i64>,
    /// The sum, if the step is an increment.
    pub(super) sum: Option<i64>,
}

impl<'r> Put<'r> {
    fn plain(request: &'r PutRequest) -> Self {
        Self { request: Cow::Borrowed(request), ttl: None, sum: None }
    }

    fn expiring(request: &ExpiringPut) -> Self {
        Self { request: Cow::Owned(request.to_put(0)), ttl: Some(request.ttl), sum: None }
    }

    fn increment(context: &ReadContext<'_>, request: &TxnIncrement) -> Result<Self, Error> {
        let sum = counter::add(context, request.key.clone(), request.by)?;
        let needs_lease = request.ttl != 0 && sum.put.lease == 0;

        let ttl = needs_lease.then_some(request.ttl);
        Ok(Self { request: Cow::Owned(sum.put), ttl, sum: Some(sum.value) })
    }
}

impl<'r> Plan<'r> {
    /// Returns a plan whose execution cannot fail.
    pub(crate) fn checked(
        context: &ReadContext<'_>,
        request: &'r TxnRequest,
        work_limit: WorkLimit,
    ) -> Result<Self, Error> {
        let mut work = Work::new(work_limit);
        let plan = Self::new(context, request, &mut work)?;
        plan.check(context)?;

        // Count the steps if they are limited, which also bounds the returned pairs. Otherwise
        // check the number of pairs directly.
        match &mut work {
            Some(work) => plan.count(context, work)?,
            None => plan.check_pairs(context)?,
        }
        Ok(plan)
    }

    fn new(
        context: &ReadContext<'_>,
        request: &'r TxnRequest,
        work: &mut Option<Work>,
    ) -> Result<Self, Error> {
        let succeeded = compare::all_hold(context, &request.compare, work)?;
        let ops = if succeeded { &request.success } else { &request.failure };

        let mut steps = Vec::with_capacity(ops.len());
        for op in ops {
            steps.push(match &op.request {
                Some(Request::RequestRange(request)) => Step::Range(request),
                Some(Request::RequestPut(request)) => Step::Put(Put::plain(request)),
                Some(Request::RequestExpiringPut(request)) => Step::Put(Put::expiring(request)),
                Some(Request::RequestIncrement(request)) => {
                    Step::Put(Put::increment(context, request)?)
                }
                Some(Request::RequestDeleteRange(request)) => Step::DeleteRange(request),
                Some(Request::RequestTxn(request)) => Step::Txn(Self::new(context, request, work)?),
                None => Step::Nothing,
            });
        }
        Ok(Self { succeeded, steps })
    }

    /// Returns the first error in the plan. As in etcd, all puts, including nested ones, are
    /// checked before the reads.
    fn check(&self, context: &ReadContext<'_>) -> Result<(), Error> {
        self.for_each(&mut |step| {
            let Step::Put(Put { request, ttl, .. }) = step else { return Ok(()) };
            check_ignore_flags(&context.shared.read(), context.status.revision, request)?;
            check_lease(&context.shared.read(), request)?;
            ttl.map_or(Ok(()), check_ttl)
        })?;
        self.check_increments()?;

        self.for_each(&mut |step| {
            let Step::Range(request) = step else { return Ok(()) };
            check_range(context, request)
        })
    }

    /// Rejects an increment of a key that the plan also deletes, because its sum would include the
    /// deleted number. As in etcd, the check of a request overlooks some of those conflicts.
    fn check_increments(&self) -> Result<(), Error> {
        let mut keys = self.select(|step| {
            let Step::Put(Put { request, sum: Some(_), .. }) = step else { return None };
            Some(&request.key[..])
        });
        keys.sort_unstable();

        self.for_each(&mut |step| {
            let Step::DeleteRange(deletion) = step else { return Ok(()) };
            let span = Span::new(&deletion.key, &deletion.range_end);
            let first = keys.get(keys.partition_point(|key| *key < span.start));

            if first.is_some_and(|key| span.reaches(key)) {
                Err(Error::DuplicateKey)
            } else {
                Ok(())
            }
        })
    }

    /// Adds the steps of the operations to `work`, until they exceed its limit.
    fn count(&self, context: &ReadContext<'_>, work: &mut Work) -> Result<(), Error> {
        // Build the list of puts only for the first range, because most transactions have none.
        let mut puts = None;
        let mut deleted_keys = 0;

        self.for_each(&mut |step| match step {
            Step::Range(request) if is_get(request) => work.add_get(context, request),
            Step::Range(request) => {
                let puts = puts.get_or_insert_with(|| self.puts());
                work.add_range(context, request, puts, deleted_keys)
            }
            Step::Put(put) => work.add_put(context, &put.request),
            Step::DeleteRange(request) => {
                deleted_keys += deleted_keys_max(context, request);
                work.add_deletion(request)
            }
            Step::Txn(_) | Step::Nothing => Ok(()),
        })
    }

    /// Rejects reads that exceed [`REPEATED_PAIRS_MAX`]. A read is charged for all keys that it
    /// would return without filters, including those of the transaction's puts.
    fn check_pairs(&self, context: &ReadContext<'_>) -> Result<(), Error> {
        let ranges = self.select(|step| {
            let Step::Range(request) = step else { return None };
            (!is_get(request) && !request.count_only).then_some(*request)
        });

        // Return early if the reads cannot exceed the limit, because counting their pairs needs a
        // scan of each range.
        let limits = ranges.iter().map(|request| limit(request)).fold(0, usize::saturating_add);
        if ranges.len() < 2 || limits <= REPEATED_PAIRS_MAX {
            return Ok(());
        }

        // Track the largest number of keys that any read sees. An earlier revision may have more
        // keys than the current one.
        let mut keys = usize::try_from(context.status.keys).expect("the keys are in memory");
        let mut pairs = 0_usize;
        let puts = self.puts();

        for request in ranges {
            let span = Span::new(&request.key, &request.range_end);
            let revision = context.status.revision_to_read(request.revision)?;
            let mut count = Count { keys: 0 };
            context.scan(&span, revision, &mut count);

            let added = usize::try_from(puts.within(span).live).expect("the puts are in memory");
            keys = keys.max(count.keys);
            pairs = pairs.saturating_add(limit(request).min(count.keys + added));
        }

        // A single read may return every key, so only the pairs beyond that are limited.
        if keys + REPEATED_PAIRS_MAX < pairs { Err(Error::ReplyTooLarge) } else { Ok(()) }
    }

    /// Returns the puts, including nested ones.
    fn puts(&self) -> Puts<'_> {
        Puts::new(self.select(|step| {
            let Step::Put(put) = step else { return None };
            Some(&*put.request)
        }))
    }

    /// Collects the results of `pick` for all operations, including nested ones.
    fn select<'p, T>(&'p self, pick: impl Fn(&'p Step<'r>) -> Option<T>) -> Vec<T> {
        let mut picked = Vec::new();
        let Ok(()) = self.for_each::<Infallible>(&mut |step| {
            picked.extend(pick(step));
            Ok(())
        });
        picked
    }

    /// Calls `visit` for each operation, including nested ones, until it fails.
    pub(crate) fn for_each<'p, E>(
        &'p self,
        visit: &mut impl FnMut(&'p Step<'r>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.steps.iter().try_for_each(|step| {
            if let Step::Txn(plan) = step { plan.for_each(visit) } else { visit(step) }
        })
    }
}

/// Validates a read inside a transaction. A plain read treats every negative revision as the
/// current one. Here, a negative revision fails if it is below the compacted revision.
fn check_range(context: &ReadContext<'_>, request: &RangeRequest) -> Result<(), Error> {
    sorting(request)?;
    if request.revision != 0 && request.revision < context.status.compacted {
        return Err(Error::Compacted);
    }
    context.status.revision_to_read(request.revision).map(|_| ())
}

/// A visitor that finds the number of keys.
struct Count {
    keys: usize,
}

impl Visitor for Count {
    fn visit(&mut self, _version: &Version) -> ControlFlow<()> {
        self.count(1);
        ControlFlow::Continue(())
    }

    fn counts_only(&self) -> bool {
        true
    }

    fn count(&mut self, keys: usize) {
        self.keys += keys;
    }
}
