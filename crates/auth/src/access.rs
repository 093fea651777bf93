//! The function that decides every access. It denies whatever no rule allows.
//!
//! Apply calls it too, so its results are part of the log format.

use std::cell::{Cell, OnceCell};
use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use quorate_proto::v1::{TopicSettings, TransactRequest};

use crate::merged::{PARTS_MAX, Parts};
use crate::ranges::{End, Grants, Ranges};
use crate::{Error, User, View};

/// The prefix of the key whose permissions apply to a topic.
pub const TOPIC_PREFIX: &str = "/quorate/topics/";

/// An authenticated caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The user's name.
    pub user: Arc<str>,
    /// A revision at which the caller's credentials were valid.
    pub revision: u64,
}

/// The rights that a request needs.
#[derive(Clone, Copy, Debug)]
pub enum Access<'a> {
    /// No rights.
    Public,
    /// The identity of an existing user.
    AnyUser,
    /// The role `root`.
    Admin,
    /// Read permission for a key and a range end, as in a range request or a watch.
    Read(&'a [u8], &'a [u8]),
    /// Write permission for a key and a range end.
    Write(&'a [u8], &'a [u8]),
    /// Read and write permission for one key.
    ReadWrite(&'a [u8]),
    /// Write permission for the key and for all keys of the lease. `prev_kv` also reads the key.
    Put(&'a PutRequest),
    /// Write permission for the range. `prev_kv` also reads it.
    DeleteRange(&'a DeleteRangeRequest),
    /// The rights for the comparisons and for both branches, at every depth.
    Txn(&'a TxnRequest),
    /// Read permission for all keys of these leases, which a list of leases or keys needs.
    ReadLeases(&'a [i64]),
    /// Write permission for all keys of a lease, which a renewal or a revocation needs.
    WriteLease(i64),
    /// Read permission for the [key of a topic](TOPIC_PREFIX).
    ReadTopic(&'a str),
    /// Write permission for the [key of a topic](TOPIC_PREFIX).
    WriteTopic(&'a str),
    /// Read and write permission for the [key of a topic](TOPIC_PREFIX). A take returns messages,
    /// and removes them.
    TakeFromTopic(&'a str),
    /// The rights for the operations on keys, to take from each topic with an acknowledgement, and
    /// to write each topic with an append.
    Transact(&'a TransactRequest),
    /// The identity of this user.
    UserGet(&'a str),
    /// The role with this name.
    RoleGet(&'a str),
}

impl View {
    /// Decides whether a caller has an access. The role `root` allows everything.
    ///
    /// `lease_key(lease, from)` returns the lowest key of the lease that is not below `from`.
    ///
    /// # Errors
    /// Fails if access control is enabled, and the caller is anonymous, unknown, obsolete or lacks
    /// a permission.
    pub fn check(
        &self,
        identity: Option<&Identity>,
        access: Access<'_>,
        lease_key: impl Fn(i64, &[u8]) -> Option<Bytes>,
    ) -> Result<(), Error> {
        if !self.is_enabled || matches!(access, Access::Public) {
            return Ok(());
        }

        let Identity { user: name, revision } = identity.ok_or(Error::UserEmpty)?;
        let Some(user) = self.user(name) else {
            let is_management =
                matches!(access, Access::Admin | Access::UserGet(_) | Access::RoleGet(_));
            return Err(if is_management { Error::UserNotFound } else { Error::PermissionDenied });
        };
        if *revision < self.revision_min(user) {
            return Err(Error::OldRevision);
        }

        let rights = Rights {
            view: self,
            name,
            user,
            lease_key: &lease_key,
            merged: OnceCell::new(),
            readable: Searches::default(),
            writable: Searches::default(),
        };
        if user.is_admin() || rights.has(access) { Ok(()) } else { Err(Error::PermissionDenied) }
    }

    /// Returns the sorted and disjoint ranges that a user's roles may read, each as a key and a
    /// range end. It ignores that `root` may read everything. [`Self::check`] still decides.
    #[must_use]
    pub fn readable(&self, user: &str) -> Vec<(Bytes, Bytes)> {
        let roles = self.user(user).into_iter().flat_map(|user| &user.roles);
        let permissions = roles.flat_map(|role| self.permissions(role).unwrap_or_default());
        Ranges::of(&Vec::from_iter(permissions), Type::Read).into_requests()
    }
}

#[derive(Clone, Copy)]
enum Mode {
    Read,
    Write,
}

type LeaseKey<'a> = &'a dyn Fn(i64, &[u8]) -> Option<Bytes>;

/// The rights of a user without the role `root`.
struct Rights<'a> {
    view: &'a View,
    name: &'a str,
    user: &'a User,
    lease_key: LeaseKey<'a>,
    /// The user's merged roles, once the check has needed them.
    merged: OnceCell<Parts>,
    readable: Searches,
    writable: Searches,
}

/// The searches that one check has made in the parts of a user's rights, for one mode.
///
/// A search visits every part, and a range needs one search for each interval that it crosses. Once
/// the visits have cost as much as a union of the parts, the check builds that union. Its work is
/// thus the sum of its keys and the permissions, not their product.
#[derive(Default)]
struct Searches {
    /// The number of parts that the searches have visited.
    visits: Cell<usize>,
    /// The number of intervals in all parts.
    intervals: OnceCell<usize>,
    union: OnceCell<Ranges>,
}

/// The number of visits to parts that cost as much as one interval of their union.
const UNION_VISITS: usize = 8;

/// The number of visits below which a check does not even count the intervals.
const SHORT_CHECK_VISITS_MAX: usize = 256;

impl Searches {
    /// Returns the highest end of any interval of the `parts` that contains `key`.
    fn end_after<'s>(
        &'s self,
        parts: impl Iterator<Item = &'s Ranges> + Clone,
        key: &[u8],
    ) -> Option<End<&'s [u8]>> {
        let visits = self.visits.get();
        if visits > SHORT_CHECK_VISITS_MAX {
            let intervals = self.intervals.get_or_init(|| parts.clone().map(Ranges::len).sum());
            if visits / UNION_VISITS > *intervals {
                return self.union.get_or_init(|| Ranges::union(parts)).end_after(key);
            }
        }

        let mut highest = None;
        for ranges in parts {
            self.visits.update(|visits| visits + 1);
            highest = highest.max(ranges.end_after(key));
        }
        highest
    }
}

impl Rights<'_> {
    fn has(&self, access: Access<'_>) -> bool {
        match access {
            Access::Public | Access::AnyUser => true,
            Access::Admin => false,
            Access::Read(key, range_end) => self.has_range(Mode::Read, key, range_end),
            Access::Write(key, range_end) => self.has_range(Mode::Write, key, range_end),
            Access::ReadWrite(key) => self.can_change(key, &[], true),
            Access::Put(PutRequest { key, lease, prev_kv, .. }) => {
                self.can_change(key, &[], *prev_kv) && self.has_lease(Mode::Write, *lease)
            }
            Access::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv }) => {
                self.can_change(key, range_end, *prev_kv)
            }
            Access::Txn(txn) => {
                // A lease may have long keys, so thousands of puts must not check it again.
                let mut leases = BTreeSet::new();
                self.has_keys_of(txn, &mut leases)
                    && leases.into_iter().all(|id| self.has_lease(Mode::Write, id))
            }
            Access::ReadLeases(ids) => ids.iter().all(|id| self.has_lease(Mode::Read, *id)),
            Access::WriteLease(id) => self.has_lease(Mode::Write, id),
            Access::ReadTopic(topic) => self.has_topic(Mode::Read, topic),
            Access::WriteTopic(topic) => self.has_topic(Mode::Write, topic),
            Access::TakeFromTopic(topic) => {
                self.has_topic(Mode::Read, topic) && self.has_topic(Mode::Write, topic)
            }
            Access::Transact(TransactRequest { txn, acks, appends }) => {
                acks.iter().all(|ack| self.has(Access::TakeFromTopic(&ack.topic)))
                    && appends.iter().all(|append| self.has_topic(Mode::Write, &append.topic))
                    && txn.as_ref().is_none_or(|txn| self.has(Access::Txn(txn)))
            }
            Access::UserGet(name) => name == self.name,
            Access::RoleGet(role) => self.user.roles.contains(role),
        }
    }

    /// Returns whether the roles cover the keys that a transaction names. Collects the leases of
    /// its puts.
    fn has_keys_of(&self, txn: &TxnRequest, leases: &mut BTreeSet<i64>) -> bool {
        let can_read =
            |compare: &Compare| self.has_range(Mode::Read, &compare.key, &compare.range_end);
        if !txn.compare.iter().all(can_read) {
            return false;
        }

        txn.success.iter().chain(&txn.failure).all(|operation| match &operation.request {
            Some(Request::RequestPut(put)) => {
                if put.lease != 0 {
                    leases.insert(put.lease);
                }
                self.can_change(&put.key, &[], put.prev_kv)
            }
            Some(Request::RequestTxn(nested)) => self.has_keys_of(nested, leases),
            Some(
                Request::RequestRange(_)
                | Request::RequestExpiringPut(_)
                | Request::RequestIncrement(_)
                | Request::RequestDeleteRange(_),
            )
            | None => self.has(Access::of_operation(operation)),
        })
    }

    fn can_change(&self, key: &[u8], range_end: &[u8], prev_kv: bool) -> bool {
        self.has_range(Mode::Write, key, range_end)
            && (!prev_kv || self.has_range(Mode::Read, key, range_end))
    }

    /// Returns whether the roles together cover a range. An empty range needs its first key.
    fn has_range(&self, mode: Mode, key: &[u8], range_end: &[u8]) -> bool {
        let needed = if range_end == [0] { End::Open } else { End::Before(range_end) };
        // A watch may omit its key, and then begins at the lowest key.
        let mut next = if key.is_empty() { &[0] } else { key };

        loop {
            match self.end_after(mode, next) {
                None => return false,
                Some(End::Before(end)) if End::Before(end) < needed => next = end,
                Some(End::Before(_) | End::Open) => return true,
            }
        }
    }

    /// Returns whether the roles cover all keys of a lease. It examines one key for each interval.
    fn has_lease(&self, mode: Mode, id: i64) -> bool {
        let mut next: &[u8] = &[];
        while id != 0
            && let Some(key) = (self.lease_key)(id, next)
        {
            match self.end_after(mode, &key) {
                None => return false,
                Some(End::Before(end)) => next = end,
                Some(End::Open) => break,
            }
        }

        true
    }

    fn has_topic(&self, mode: Mode, topic: &str) -> bool {
        self.has_range(mode, [TOPIC_PREFIX, topic].concat().as_bytes(), &[])
    }

    /// Returns the highest end of any permitted interval that contains `key`.
    fn end_after(&self, mode: Mode, key: &[u8]) -> Option<End<&[u8]>> {
        let View { roles, merged, .. } = self.view;

        // Most users have few roles, and need neither the memory nor the lock of the merged ones.
        if self.user.roles.len() <= PARTS_MAX {
            let held = self.user.roles.iter().filter_map(|name| roles.get(name));
            return self.search(mode, held.map(|role| role.grants().as_ref()), key);
        }

        let parts = self.merged.get_or_init(|| merged.parts(self.name, self.user, roles));
        self.search(mode, parts.iter().map(Arc::as_ref), key)
    }

    fn search<'s>(
        &'s self,
        mode: Mode,
        parts: impl Iterator<Item = &'s Grants> + Clone,
        key: &[u8],
    ) -> Option<End<&'s [u8]>> {
        match mode {
            Mode::Read => self.readable.end_after(parts.map(|part| &part.readable), key),
            Mode::Write => self.writable.end_after(parts.map(|part| &part.writable), key),
        }
    }
}

impl<'a> Access<'a> {
    /// Returns the rights that one operation of a transaction needs.
    #[must_use]
    pub fn of_operation(operation: &'a RequestOp) -> Self {
        match &operation.request {
            Some(Request::RequestRange(range)) => Access::Read(&range.key, &range.range_end),
            Some(Request::RequestPut(put)) => Access::Put(put),
            Some(Request::RequestExpiringPut(put)) if put.prev_kv => Access::ReadWrite(&put.key),
            Some(Request::RequestExpiringPut(put)) => Access::Write(&put.key, &[]),
            Some(Request::RequestIncrement(increment)) => Access::ReadWrite(&increment.key),
            Some(Request::RequestDeleteRange(delete)) => Access::DeleteRange(delete),
            Some(Request::RequestTxn(txn)) => Access::Txn(txn),
            None => Access::AnyUser,
        }
    }

    /// Returns the rights to create a topic with these settings.
    #[must_use]
    pub fn of_new_topic(topic: &'a str, settings: Option<TopicSettings>) -> Self {
        let settings = settings.unwrap_or_default();

        // Like a take, these settings keep the messages of other producers from their consumers.
        let removes_messages =
            settings.max_age_ms() > 0 || settings.max_deliveries() > 0 || settings.discard_dead();
        if removes_messages { Access::TakeFromTopic(topic) } else { Access::WriteTopic(topic) }
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::authpb::Permission;

    use super::*;

    #[test]
    fn a_limit_that_removes_messages_needs_the_right_to_take_them() {
        let aging = TopicSettings { max_age_ms: Some(1000), ..TopicSettings::default() };
        let counting = TopicSettings { max_deliveries: Some(1), ..TopicSettings::default() };
        let discarding = TopicSettings { discard_dead: Some(true), ..TopicSettings::default() };
        for settings in [aging, counting, discarding] {
            let access = Access::of_new_topic("t", Some(settings));
            assert!(matches!(access, Access::TakeFromTopic("t")), "{settings:?}");
        }
    }

    /// Returns a role with the 20 keys that have `remainder` modulo 100.
    fn role(remainder: u16) -> Ranges {
        let keys = (0..20).map(|hundreds: u16| (hundreds * 100 + remainder).to_be_bytes());
        let permission = |key: [u8; 2]| Permission { key: key.to_vec().into(), ..<_>::default() };
        Ranges::of(&Vec::from_iter(keys.map(permission)), Type::Read)
    }

    #[test]
    fn many_searches_do_not_each_visit_every_role() {
        let roles = Vec::from_iter((0..50).map(role));
        let searches = Searches::default();

        for number in 0..5_000_u16 {
            let is_permitted = number < 2_000 && number % 100 < 50;
            let end = searches.end_after(roles.iter(), &number.to_be_bytes());
            assert_eq!(end.is_some(), is_permitted, "{number}");
        }
        assert!(searches.visits.get() < 10_000, "{:?}", searches.visits);
    }
}
