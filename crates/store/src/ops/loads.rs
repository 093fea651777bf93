//! The large values that an operation may load, and their part in the [count](super::work).
//!
//! **Invariant:** a large value counts as a read of its file, even if it is cached or not flushed
//! yet. Each member caches and flushes at its own times, so the members would otherwise refuse
//! different transactions.

use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::etcdserverpb::range_request::SortTarget;

use crate::Error;
use crate::mvcc::version::Version;
use crate::ops::range::{ends_at_limit, has_filter, limit, uses_values};
use crate::ops::work::STEP_VALUE_BYTES;
use crate::shared::ReadContext;
use crate::shared::load::Loader;

/// The steps for the other values in a block of 16 KiB, which a read decompresses too.
const BLOCK_STEPS: u64 = 64;

/// Returns the steps for loading a number of large `values`. `bytes` is their total length,
/// including their keys.
pub(crate) fn steps(values: u64, bytes: u64) -> u64 {
    values * BLOCK_STEPS + bytes / STEP_VALUE_BYTES
}

/// Returns the steps for loading a version's value, or 0 if the value is small and so always stays
/// in memory.
pub(super) fn steps_of(context: &ReadContext<'_>, version: &Version) -> u64 {
    if !version.is_large(context.shared.inline_bytes_max) {
        return 0;
    }
    steps(1, (version.key_bytes().len() + version.value_len()) as u64)
}

/// Returns a version with its value, and reports the work to the metrics and the interrupt. The
/// caller must not hold the store's lock.
pub(crate) fn load(
    context: &ReadContext<'_>,
    loader: &mut Loader,
    version: &Version,
) -> Result<Version, Error> {
    if version.is_stub() {
        context.on_steps(usize::try_from(steps_of(context, version)).unwrap_or(usize::MAX));
    }
    loader.load_in(context, version)
}

/// Returns the number of keys, from the start of a read's scan, whose values it may use.
///
/// The number refers to the state before the transaction. The operations before the read delete at
/// most `deleted_keys` keys, and each deletion may bring one further key within the read's limit.
pub(crate) fn candidates_max(request: &RangeRequest, deleted_keys: usize) -> usize {
    if !uses_values(request) {
        return 0;
    }
    if !ends_at_limit(request) || has_filter(request) {
        return usize::MAX;
    }

    // With a sort target but no sort order, etcd sorts the first `limit + 1` keys, so one more key
    // is a candidate.
    let extra_keys = usize::from(request.sort_target() != SortTarget::Key);
    limit(request).saturating_add(extra_keys).saturating_add(deleted_keys)
}
