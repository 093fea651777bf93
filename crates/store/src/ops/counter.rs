//! Counters, which are keys whose values are decimal integers.

use crate::Error;
use crate::mvcc::version::Version;
use crate::ops::loads;
use crate::shared::ReadContext;
use crate::shared::load::Loader;

/// The length of the longest counter, `-9223372036854775808`.
pub const COUNTER_BYTES_MAX: usize = 20;

/// The current state of a counter that exists.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Counter {
    pub(crate) value: i64,
    /// The id of its lease, or 0.
    pub(crate) lease: i64,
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
