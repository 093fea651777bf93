//! Counters, which are keys whose values are decimal integers.

use bytes::Bytes;
use quorate_proto::etcdserverpb::PutRequest;

use crate::Error;
use crate::mvcc::version::Version;
use crate::ops::loads;
use crate::shared::ReadContext;
use crate::shared::load::Loader;

/// The length of the longest counter, `-9223372036854775808`.
pub const COUNTER_BYTES_MAX: usize = 20;

/// The keys to which an increment gives its time to live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TtlTarget {
    /// Only a key that the increment creates. The entries of the cluster version 0.5 mean this.
    NewKey,
    /// Any key that has no lease.
    KeyWithoutLease,
}

/// The current state of a counter that exists.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Counter {
    pub(crate) value: i64,
    /// The id of its lease, or 0.
    pub(crate) lease: i64,
}

/// The result of an addition, which is not stored yet.
#[derive(Debug)]
pub(crate) struct Sum {
    pub(crate) value: i64,
    /// The put that stores the sum, and keeps the key's lease.
    pub(crate) put: PutRequest,
    pub(crate) is_new_key: bool,
}

/// Adds a number to a counter. A missing key counts as 0.
pub(crate) fn add(context: &ReadContext<'_>, key: Bytes, by: i64) -> Result<Sum, Error> {
    let old = read(context, &key)?;
    let value = old.map_or(0, |old| old.value).checked_add(by).ok_or(Error::Overflow)?;

    let lease = old.map_or(0, |old| old.lease);
    let put = PutRequest { key, value: value.to_string().into(), lease, ..PutRequest::default() };
    Ok(Sum { value, put, is_new_key: old.is_none() })
}

/// Reads a counter. Returns `None` if the key is missing.
pub(crate) fn read(context: &ReadContext<'_>, key: &[u8]) -> Result<Option<Counter>, Error> {
    let Some(mut version) = context.at(key, context.status.revision) else { return Ok(None) };

    // The length suffices to reject a large value, so a lost one cannot stop the member here.
    if !may_be_counter(&version) {
        return Err(Error::NotAnInteger);
    }
    if version.is_stub() {
        version = loads::load(context, &mut Loader::for_request(), &version)?;
    }

    let metadata = version.metadata();
    let value = parse(version.value(&metadata)).ok_or(Error::NotAnInteger)?;
    Ok(Some(Counter { value, lease: metadata.lease }))
}

/// Returns whether a value is short enough that an increment must look at it.
pub(crate) fn may_be_counter(version: &Version) -> bool {
    version.value_len() <= COUNTER_BYTES_MAX
}

/// Parses a number in the form in which an increment writes it.
///
/// Another spelling, such as `007` or `+1`, is more likely a code or a phone number. Accepting it
/// would silently drop its zeros or its sign.
fn parse(value: &[u8]) -> Option<i64> {
    let is_canonical = matches!(value, b"0" | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..]);
    if !is_canonical {
        return None;
    }

    str::from_utf8(value).ok()?.parse().ok()
}
