//! Request options: small builders that produce etcd's messages.

pub(crate) mod txn;

use std::time::Duration;

use bytes::Bytes;
pub use quorate_proto::etcdserverpb::range_request::SortTarget as SortBy;
use quorate_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, ExpiringPut, MemberListRequest, PutRequest,
    RangeRequest, range_request,
};
use tonic::metadata::{Ascii, MetadataValue};

/// The metadata key for the maximum staleness of a read.
pub(crate) const MAX_STALENESS: &str = "quorate-max-staleness";

/// The cap on the staleness. One year is effectively unlimited.
const STALENESS_LIMIT: Duration = Duration::from_hours(366 * 24);

/// A range of keys, relative to the key of the request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Span {
    /// Only the key itself.
    #[default]
    One,
    /// All keys that have the key as their prefix.
    Prefix,
    /// The key and all keys after it.
    FromKey,
    /// All keys from the key up to this end, exclusive.
    Until(Bytes),
}

/// etcd's notation for an unbounded start or end of a range.
pub(crate) const ZERO: Bytes = Bytes::from_static(b"\0");

impl Span {
    /// Returns the start and end of the range in etcd's notation.
    pub(crate) fn bounds(&self, key: Bytes) -> (Bytes, Bytes) {
        // etcd rejects an empty key, so a range from the empty key must start at `ZERO` instead.
        let first = |key: Bytes| if key.is_empty() { ZERO } else { key };

        match self {
            Self::One => (key, Bytes::new()),
            Self::FromKey => (first(key), ZERO),
            Self::Prefix => {
                let end = prefix_end(&key);
                (first(key), end)
            }
            Self::Until(end) => (key, end.clone()),
        }
    }
}

/// Returns the first key after all keys with `prefix`, or a zero byte if there is no such key.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let Some(last) = prefix.iter().rposition(|&byte| byte < u8::MAX) else { return ZERO };
    [&prefix[..last], &[prefix[last] + 1]].concat().into()
}

/// The direction in which results are sorted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SortOrder {
    /// Smallest first.
    Ascending,
    /// Largest first.
    Descending,
}

/// Options for a read.
///
/// ```
/// use quorate_client::RangeOptions;
///
/// let first_ten = RangeOptions::new().prefix().limit(10);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeOptions {
    span: Span,
    /// The request, except for its key range.
    rest: RangeRequest,
    max_staleness: Option<Duration>,
}

impl RangeOptions {
    /// Returns the options for a linearizable read of one key at the latest revision.
    pub fn new() -> Self {
        Self::default()
    }

    /// Reads all keys that have the key as their prefix. An empty prefix selects all keys.
    #[must_use]
    pub fn prefix(mut self) -> Self {
        self.span = Span::Prefix;
        self
    }

    /// Reads the key and all keys after it.
    #[must_use]
    pub fn from_key(mut self) -> Self {
        self.span = Span::FromKey;
        self
    }

    /// Reads all keys from the key up to `end`, exclusive.
    #[must_use]
    pub fn until(mut self, end: impl Into<Bytes>) -> Self {
        self.span = Span::Until(end.into());
        self
    }

    /// Reads at this revision; 0 means the latest.
    #[must_use]
    pub fn revision(mut self, revision: i64) -> Self {
        self.rest.revision = revision;
        self
    }

    /// Returns at most `limit` keys; 0 means no limit.
    #[must_use]
    pub fn limit(mut self, limit: i64) -> Self {
        self.rest.limit = limit;
        self
    }

    /// Sorts the results.
    #[must_use]
    pub fn sort(mut self, by: SortBy, order: SortOrder) -> Self {
        let order = match (by, order) {
            // The server already returns keys in ascending order. Requesting that order explicitly
            // would cause a needless sort.
            (SortBy::Key, SortOrder::Ascending) => range_request::SortOrder::None,
            (_, SortOrder::Ascending) => range_request::SortOrder::Ascend,
            (_, SortOrder::Descending) => range_request::SortOrder::Descend,
        };

        self.rest.set_sort_target(by);
        self.rest.set_sort_order(order);
        self
    }

    /// Reads the member's local state. This is fast and works without a quorum, but the result may
    /// be stale.
    #[must_use]
    pub fn serializable(mut self) -> Self {
        self.rest.serializable = true;
        self
    }

    /// Allows a result that is stale by at most `staleness`, rounded down to milliseconds. If the
    /// member cannot guarantee this bound locally, it contacts the leader.
    ///
    /// The bound is measured from the arrival of the request. The option has no effect inside a
    /// transaction. etcd ignores it and serves a linearizable read.
    #[must_use]
    pub fn max_staleness(mut self, staleness: Duration) -> Self {
        self.max_staleness = Some(staleness);
        self
    }

    /// Omits the values.
    #[must_use]
    pub fn keys_only(mut self) -> Self {
        self.rest.keys_only = true;
        self
    }

    /// Returns only the number of keys.
    #[must_use]
    pub fn count_only(mut self) -> Self {
        self.rest.count_only = true;
        self
    }

    /// Omits the keys that were created at `revision` or later.
    pub(crate) fn created_before(mut self, revision: i64) -> Self {
        self.rest.max_create_revision = revision.saturating_sub(1);
        self
    }

    pub(crate) fn into_request(self, key: Bytes) -> RangeRequest {
        let (key, range_end) = self.span.bounds(key);
        RangeRequest { key, range_end, ..self.rest }
    }

    /// Returns the metadata value for the maximum staleness, if one is set.
    pub(crate) fn staleness(&self) -> Option<MetadataValue<Ascii>> {
        let staleness = self.max_staleness?.min(STALENESS_LIMIT);
        let text = format!("{}ms", staleness.as_millis());
        Some(text.parse().expect("digits and letters are valid metadata"))
    }
}

/// Options for a put.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PutOptions {
    prev_kv: bool,
    lease: i64,
    keep_ttl: bool,
    ttl: Option<i64>,
}

impl PutOptions {
    /// Returns the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Includes the previous key-value pair in the response.
    #[must_use]
    pub fn prev_kv(mut self) -> Self {
        self.prev_kv = true;
        self
    }

    /// Attaches the key to this lease; 0 means no lease.
    #[must_use]
    pub fn lease(mut self, lease: i64) -> Self {
        self.lease = lease;
        self.ttl = None;
        self
    }

    /// Deletes the key after this many seconds, despite elections and restarts. It replaces an
    /// earlier [`Self::lease`] or [`Self::keep_ttl`], and a later one replaces it.
    ///
    /// With etcd, or a cluster version below 0.6, the client first grants a lease, which lasts for
    /// its whole time even if the key is overwritten.
    #[must_use]
    pub fn ttl(self, seconds: i64) -> Self {
        Self { ttl: Some(seconds), lease: 0, keep_ttl: false, ..self }
    }

    /// Keeps the key's lease, and so its expiry. This is etcd's `ignore_lease`, and it excludes
    /// [`Self::lease`]. If the key is missing, the request changes nothing, and fails with
    /// [`ErrorKind::KeyNotFound`](crate::ErrorKind::KeyNotFound).
    #[must_use]
    pub fn keep_ttl(mut self) -> Self {
        self.keep_ttl = true;
        self.ttl = None;
        self
    }

    pub(crate) fn into_request(self, key: Bytes, value: Bytes) -> Put {
        let Self { prev_kv, lease, keep_ttl: ignore_lease, ttl } = self;
        if let Some(ttl) = ttl {
            return Put::Expiring(ExpiringPut { key, value, ttl, prev_kv });
        }

        Put::Plain(PutRequest { key, value, lease, prev_kv, ignore_lease, ignore_value: false })
    }
}

/// The request of a put.
pub(crate) enum Put {
    Plain(PutRequest),
    /// A put with a time to live, which only a transaction can carry.
    Expiring(ExpiringPut),
}

/// Options for an increment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IncrementOptions {
    pub(crate) ttl: i64,
}

impl IncrementOptions {
    /// Returns the default options, which leave the key's expiry as it is.
    pub fn new() -> Self {
        Self::default()
    }

    /// Gives a key without an expiry one of this many seconds, unless that is 0. An existing expiry
    /// does not change. Below the cluster version 0.6, only a new key gets the expiry.
    #[must_use]
    pub fn ttl(mut self, seconds: i64) -> Self {
        self.ttl = seconds;
        self
    }
}

/// Options for a delete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteOptions {
    span: Span,
    prev_kv: bool,
}

impl DeleteOptions {
    /// Returns the options for deleting one key.
    pub fn new() -> Self {
        Self::default()
    }

    /// Deletes all keys that have the key as their prefix. An empty prefix selects all keys.
    #[must_use]
    pub fn prefix(mut self) -> Self {
        self.span = Span::Prefix;
        self
    }

    /// Deletes the key and all keys after it.
    #[must_use]
    pub fn from_key(mut self) -> Self {
        self.span = Span::FromKey;
        self
    }

    /// Deletes all keys from the key up to `end`, exclusive.
    #[must_use]
    pub fn until(mut self, end: impl Into<Bytes>) -> Self {
        self.span = Span::Until(end.into());
        self
    }

    /// Includes the deleted key-value pairs in the response.
    #[must_use]
    pub fn prev_kv(mut self) -> Self {
        self.prev_kv = true;
        self
    }

    pub(crate) fn into_request(self, key: Bytes) -> DeleteRangeRequest {
        let (key, range_end) = self.span.bounds(key);
        DeleteRangeRequest { key, range_end, prev_kv: self.prev_kv }
    }
}

/// Options for a compaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CompactOptions {
    physical: bool,
}

impl CompactOptions {
    /// Returns the default options: the server responds without waiting for the space to be freed.
    pub fn new() -> Self {
        Self::default()
    }

    /// Waits until the space has been freed.
    #[must_use]
    pub fn physical(mut self) -> Self {
        self.physical = true;
        self
    }

    pub(crate) fn into_request(self, revision: i64) -> CompactionRequest {
        CompactionRequest { revision, physical: self.physical }
    }
}

/// Options for listing the members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberListOptions {
    serializable: bool,
}

impl MemberListOptions {
    /// Returns the options for a linearizable read.
    pub fn new() -> Self {
        Self::default()
    }

    /// Reads the member's local state. This works without a quorum, but the result may be stale.
    #[must_use]
    pub fn serializable(mut self) -> Self {
        self.serializable = true;
        self
    }

    pub(crate) fn into_request(self) -> MemberListRequest {
        MemberListRequest { linearizable: !self.serializable }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bounds(options: RangeOptions, key: &'static str) -> (Bytes, Bytes) {
        let request = options.into_request(key.into());
        (request.key, request.range_end)
    }

    #[test]
    fn one_key_has_no_end() {
        assert_eq!(bounds(RangeOptions::new(), "a"), ("a".into(), Bytes::new()));
        assert_eq!(bounds(RangeOptions::new().until("c"), "a"), ("a".into(), "c".into()));
    }

    #[test]
    fn a_prefix_ends_at_the_next_key_that_does_not_begin_with_it() {
        assert_eq!(bounds(RangeOptions::new().prefix(), "ab"), ("ab".into(), "ac".into()));
        assert_eq!(prefix_end(b"a\xff\xff"), "b");
        assert_eq!(prefix_end(b"\xff\xff"), ZERO);
    }

    #[test]
    fn an_empty_prefix_is_everything() {
        assert_eq!(bounds(RangeOptions::new().prefix(), ""), (ZERO, ZERO));
        assert_eq!(bounds(RangeOptions::new().from_key(), ""), (ZERO, ZERO));
        assert_eq!(bounds(RangeOptions::new().from_key(), "k"), ("k".into(), ZERO));

        let delete = DeleteOptions::new().prefix().into_request(Bytes::new());
        assert_eq!((delete.key, delete.range_end), (ZERO, ZERO));
    }

    #[test]
    fn staleness_is_sent_in_whole_milliseconds() {
        let encoded = |age| {
            let value = RangeOptions::new().max_staleness(age).staleness().unwrap();
            value.to_str().unwrap().to_owned()
        };

        assert_eq!(RangeOptions::new().staleness(), None);
        assert_eq!(encoded(Duration::from_micros(250_999)), "250ms");
        assert_eq!(encoded(Duration::MAX), "31622400000ms");
    }

    #[test]
    fn member_list_is_linearizable_by_default() {
        assert!(MemberListOptions::new().into_request().linearizable);
        assert!(!MemberListOptions::new().serializable().into_request().linearizable);
    }

    #[test]
    fn keys_in_their_own_order_are_not_sorted_again() {
        let sorted = |by, order| {
            let request = RangeOptions::new().sort(by, order).into_request("a".into());
            (request.sort_target(), request.sort_order())
        };

        use range_request::SortOrder as Order;
        use range_request::SortTarget as Target;
        assert_eq!(sorted(SortBy::Key, SortOrder::Ascending), (Target::Key, Order::None));
        assert_eq!(sorted(SortBy::Key, SortOrder::Descending), (Target::Key, Order::Descend));
        assert_eq!(sorted(SortBy::Value, SortOrder::Ascending), (Target::Value, Order::Ascend));
    }
}
