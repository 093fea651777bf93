//! quorate's additions to etcd's transactions.

use std::ops::{Bound, RangeBounds};

use bytes::Bytes;

use crate::etcdserverpb::compare::TargetUnion;
use crate::etcdserverpb::request_op::Request;
use crate::etcdserverpb::{Compare, CounterBounds, ExpiringPut, PutRequest, TxnRequest};

impl TxnRequest {
    /// Returns whether the transaction has a part that etcd lacks, and so needs the service
    /// `quorate.v1.Transaction`.
    #[must_use]
    pub fn has_extensions(&self) -> bool {
        self.has_counters() || self.has_ttls()
    }

    /// Returns whether any branch compares or increments a counter.
    #[must_use]
    pub fn has_counters(&self) -> bool {
        let counts = |operation: &Request| match operation {
            Request::RequestIncrement(_) => true,
            Request::RequestTxn(nested) => nested.has_counters(),
            Request::RequestRange(_)
            | Request::RequestPut(_)
            | Request::RequestExpiringPut(_)
            | Request::RequestDeleteRange(_) => false,
        };

        self.compare.iter().any(|compare| compare.counter().is_some())
            || self.operations().any(counts)
    }

    /// Returns whether any branch has an operation with a time to live.
    #[must_use]
    pub fn has_ttls(&self) -> bool {
        self.operations().any(|operation| match operation {
            Request::RequestExpiringPut(_) => true,
            Request::RequestIncrement(increment) => increment.ttl != 0,
            Request::RequestTxn(nested) => nested.has_ttls(),
            Request::RequestRange(_) | Request::RequestPut(_) | Request::RequestDeleteRange(_) => {
                false
            }
        })
    }

    /// Returns the operations of both branches, without those inside nested transactions.
    pub fn operations(&self) -> impl Iterator<Item = &Request> {
        self.success.iter().chain(&self.failure).filter_map(|operation| operation.request.as_ref())
    }
}

impl Request {
    /// Returns the key that the operation sets, if it is a put or an increment.
    #[must_use]
    pub fn set_key(&self) -> Option<&Bytes> {
        match self {
            Self::RequestPut(put) => Some(&put.key),
            Self::RequestExpiringPut(put) => Some(&put.key),
            Self::RequestIncrement(increment) => Some(&increment.key),
            Self::RequestRange(_) | Self::RequestDeleteRange(_) | Self::RequestTxn(_) => None,
        }
    }
}

impl Compare {
    /// Returns the bounds of the counter, if this is the comparison of one.
    #[must_use]
    pub fn counter(&self) -> Option<CounterBounds> {
        if let Some(TargetUnion::Counter(bounds)) = self.target_union { Some(bounds) } else { None }
    }
}

impl CounterBounds {
    /// Bounds that no number satisfies.
    const EMPTY: Self = Self { min: Some(1), max: Some(0) };

    /// Returns the bounds of the numbers in `range`.
    #[must_use]
    pub fn of(range: impl RangeBounds<i64>) -> Self {
        let min = match range.start_bound() {
            Bound::Included(&min) => Some(min),
            Bound::Excluded(&i64::MAX) => return Self::EMPTY,
            Bound::Excluded(below) => Some(below + 1),
            Bound::Unbounded => None,
        };
        let max = match range.end_bound() {
            Bound::Included(&max) => Some(max),
            Bound::Excluded(&i64::MIN) => return Self::EMPTY,
            Bound::Excluded(above) => Some(above - 1),
            Bound::Unbounded => None,
        };
        Self { min, max }
    }

    /// Returns whether `number` is within the bounds.
    #[must_use]
    pub fn contain(self, number: i64) -> bool {
        self.min.is_none_or(|min| min <= number) && self.max.is_none_or(|max| number <= max)
    }
}

impl ExpiringPut {
    /// Returns the same put with an existing `lease`, which may be 0.
    #[must_use]
    pub fn to_put(&self, lease: i64) -> PutRequest {
        let Self { key, value, prev_kv, .. } = self.clone();
        PutRequest { key, value, lease, prev_kv, ..PutRequest::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_contain_the_numbers_of_their_range() {
        let numbers = [i64::MIN, i64::MIN + 1, -1, 0, 1, i64::MAX - 1, i64::MAX];
        let kinds = |number| [Bound::Included(number), Bound::Excluded(number), Bound::Unbounded];
        let limits: Vec<_> = numbers.into_iter().flat_map(kinds).collect();

        for &start in &limits {
            for &end in &limits {
                let range = (start, end);
                for number in numbers {
                    let is_inside = CounterBounds::of(range).contain(number);
                    assert_eq!(is_inside, range.contains(&number), "{number} in {range:?}");
                }
            }
        }
    }
}
