//! Sets of keys, stored as sorted intervals.

use bytes::Bytes;
use quorate_proto::authpb::Permission;
use quorate_proto::authpb::permission::Type;

/// The exclusive end of an interval. An open end is above every key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum End<K> {
    Before(K),
    Open,
}

/// The keys that one or more roles may read, and those that they may write.
#[derive(Debug)]
pub(crate) struct Grants {
    pub(crate) readable: Ranges,
    pub(crate) writable: Ranges,
}

impl Grants {
    pub(crate) fn of(permissions: &[Permission]) -> Self {
        Self {
            readable: Ranges::of(permissions, Type::Read),
            writable: Ranges::of(permissions, Type::Write),
        }
    }

    /// Returns the keys that any of the `parts` allows.
    pub(crate) fn union<'g>(parts: impl Iterator<Item = &'g Self> + Clone) -> Self {
        Self {
            readable: Ranges::union(parts.clone().map(|part| &part.readable)),
            writable: Ranges::union(parts.map(|part| &part.writable)),
        }
    }

    /// Returns the number of intervals in both sets.
    pub(crate) fn len(&self) -> usize {
        self.readable.len() + self.writable.len()
    }
}

/// A set of keys. Its intervals are sorted, and neither overlap nor touch.
#[derive(Debug)]
pub(crate) struct Ranges(Vec<(Bytes, End<Bytes>)>);

impl Ranges {
    /// Returns the keys for which the permissions allow the access `kind`.
    pub(crate) fn of(permissions: &[Permission], kind: Type) -> Self {
        let kinds = [kind, Type::Readwrite].map(i32::from);
        let allowed = permissions.iter().filter(|one| kinds.contains(&one.perm_type));
        Self::joining(allowed.filter_map(interval).collect())
    }

    /// Returns the keys that are in any of the sets.
    pub(crate) fn union<'r>(sets: impl Iterator<Item = &'r Self>) -> Self {
        Self::joining(sets.flat_map(|set| set.0.iter().cloned()).collect())
    }

    /// Sorts the intervals, and joins those that overlap or touch.
    fn joining(mut intervals: Vec<(Bytes, End<Bytes>)>) -> Self {
        intervals.sort();
        intervals.dedup_by(|(begin, end), (_, last_end)| {
            let is_joined = End::Before(begin.clone()) <= *last_end;
            if is_joined && last_end < end {
                std::mem::swap(last_end, end);
            }
            is_joined
        });

        intervals.shrink_to_fit();
        Self(intervals)
    }

    /// Returns the number of intervals.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns each interval as a key and a range end, as in a range request.
    pub(crate) fn into_requests(self) -> Vec<(Bytes, Bytes)> {
        let request = |(begin, end)| match end {
            End::Before(end) => (begin, end),
            End::Open => (begin, Bytes::from_static(&[0])),
        };
        self.0.into_iter().map(request).collect()
    }

    /// Returns the end of the interval that contains `key`.
    pub(crate) fn end_after(&self, key: &[u8]) -> Option<End<&[u8]>> {
        let position = self.0.partition_point(|(begin, _)| begin.as_ref() <= key).checked_sub(1)?;
        match &self.0.get(position)?.1 {
            End::Before(end) => (key < end.as_ref()).then_some(End::Before(end.as_ref())),
            End::Open => Some(End::Open),
        }
    }
}

/// Returns the keys of a permission, or `None` if its range is invalid.
pub(crate) fn interval(permission: &Permission) -> Option<(Bytes, End<Bytes>)> {
    let Permission { key, range_end, .. } = permission;
    let end = match range_end.as_ref() {
        [] => End::Before([key.as_ref(), &[0]].concat().into()),
        [0] => End::Open,
        _ => End::Before(range_end.clone()),
    };

    (!key.is_empty() && End::Before(key.clone()) < end).then(|| (key.clone(), end))
}
