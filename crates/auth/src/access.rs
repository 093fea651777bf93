//! The function that decides every access. It denies whatever no rule allows.
//!
//! Apply calls it too, so its results are part of the log format.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};

use crate::ranges::{End, Ranges};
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

        let rights = Rights { view: self, name, user, lease_key: &lease_key };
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

/// The rights of a user without the role `root`. Ranges are merged only within a role, so a change
/// to a role costs nothing for each of its users.
struct Rights<'a> {
    view: &'a View,
    name: &'a str,
    user: &'a User,
    lease_key: LeaseKey<'a>,
}

impl Rights<'_> {
    fn has(&self, access: Access<'_>) -> bool {
        match access {
            Access::Public | Access::AnyUser => true,
            Access::Admin => false,
            Access::Read(key, range_end) => self.has_range(Mode::Read, key, range_end),
            Access::Write(key, range_end) => self.has_range(Mode::Write, key, range_end),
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
            Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => {
                self.has(Access::of_operation(operation))
            }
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
        let roles = self.user.roles.iter().filter_map(|name| self.view.roles.get(name));
        let ends = roles.filter_map(|role| match mode {
            Mode::Read => role.readable.end_after(key),
            Mode::Write => role.writable.end_after(key),
        });
        ends.max()
    }
}

impl<'a> Access<'a> {
    /// Returns the rights that one operation of a transaction needs.
    #[must_use]
    pub fn of_operation(operation: &'a RequestOp) -> Self {
        match &operation.request {
            Some(Request::RequestRange(range)) => Access::Read(&range.key, &range.range_end),
            Some(Request::RequestPut(put)) => Access::Put(put),
            Some(Request::RequestDeleteRange(delete)) => Access::DeleteRange(delete),
            Some(Request::RequestTxn(txn)) => Access::Txn(txn),
            None => Access::AnyUser,
        }
    }
}
