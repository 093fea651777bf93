//! Leases (`docs/using/keys.md#leases`).
//!
//! The replicated state has each lease's time to live and keys, and possibly a deadline. Apply
//! reads no clock, and only the leader has timers ([`Lessor`](crate::Lessor)). It ends a lease by
//! proposing an expiry.

mod deadlines;
mod defragment;
mod timers;

use std::collections::{BTreeMap, BTreeSet};
use std::num::{NonZeroU32, NonZeroU64};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::etcdserverpb::TxnRequest;
use quorate_proto::etcdserverpb::request_op::Request;

pub use self::defragment::LeaseDefragmentation;
pub(crate) use self::timers::Margins;
use self::timers::Timers;
use crate::Error;

/// The longest time to live in seconds, as in etcd.
pub const LEASE_TTL_MAX: i64 = 9_000_000_000;

/// The estimated memory of a lease with its timer and its empty set of keys.
pub const LEASE_BYTES: u64 = 448;

/// The estimated memory that a deadline adds to its lease.
const DEADLINE_BYTES: u64 = 32;

/// The estimated memory of a key in the set of its lease, apart from the key's own bytes.
pub(crate) const ATTACHMENT_BYTES: u64 = 64;

/// The number of leases, and this member's counters since the start of its process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseStatus {
    /// The number of leases.
    pub leases: u64,
    /// The number of leases that have no keys.
    pub empty: u64,
    /// The applied grants.
    pub granted: u64,
    /// The leases that have ended, including the expired ones.
    pub revoked: u64,
    /// The leases that have expired.
    pub expired: u64,
    /// The renewals that this member confirmed as the leader.
    pub renewed: u64,
}

/// The user or the group of clients whose quota covers a lease without keys. The grantee never
/// affects the result of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Grantee {
    /// The user with this number.
    User(NonZeroU32),
    /// The clients without a user whose ids begin with these 16 bits.
    Prefix(u64),
}

impl Grantee {
    /// The number of bits in an id that follow its prefix.
    pub const SUFFIX_BITS: u32 = 48;

    /// Returns the grantee of the lease `id`, if `user` has requested it.
    #[must_use]
    pub fn of(id: i64, user: Option<NonZeroU32>) -> Self {
        user.map_or(Self::Prefix(id.cast_unsigned() >> Self::SUFFIX_BITS), Self::User)
    }
}

/// A lease without its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lease {
    /// The time to live in seconds, from 1 to [`LEASE_TTL_MAX`].
    pub(crate) ttl: i64,
    /// The seconds for which the lease lasts after an election. This equals `ttl` unless a lease
    /// checkpoint, which is a log entry from the leader, has recorded less.
    pub(crate) remaining: i64,
    /// The cluster's time at which the lease ends despite elections, in milliseconds since 1970.
    /// The first renewal removes it.
    pub(crate) deadline_ms: Option<NonZeroU64>,
    /// The state hash after the grant or the last checkpoint. An expiry must repeat this number, so
    /// that it cannot end a later lease with the same id.
    pub(crate) generation: u64,
    /// True if the lease was created for a write, and so ends with its last key.
    pub(crate) needs_keys: bool,
    /// The number of the user who requested the lease.
    pub(crate) user: Option<NonZeroU32>,
}

impl Lease {
    /// Returns whether the next leader could give the lease less than its whole time to live.
    pub(crate) fn is_shortened(self) -> bool {
        self.remaining < self.ttl || self.deadline_ms.is_some()
    }
}

/// The facts from which a transaction creates the leases of its expiring keys.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeaseSource {
    /// The random bits of the ids.
    pub seed: u64,
    /// The cluster's time at the request, if the leases should have deadlines.
    pub start_ms: Option<u64>,
}

/// The properties that a grant requests.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Terms {
    pub(crate) ttl: i64,
    pub(crate) needs_keys: bool,
    /// The cluster's time at the request, if the lease should have a deadline.
    pub(crate) start_ms: Option<u64>,
}

impl Terms {
    /// Returns the deadline. It is at most `i64::MAX`, because no snapshot can have a later one.
    pub(crate) fn deadline_ms(self) -> Option<NonZeroU64> {
        let ttl_ms = self.ttl.cast_unsigned().saturating_mul(1000);
        let deadline_ms = self.start_ms?.saturating_add(ttl_ms);
        NonZeroU64::new(deadline_ms.min(i64::MAX.cast_unsigned()))
    }
}

/// A key that moves between leases. The id 0 means no lease.
#[derive(Debug)]
pub(crate) struct Attachment {
    pub(crate) key: Arc<[u8]>,
    pub(crate) from: i64,
    pub(crate) to: i64,
}

/// The replicated leases.
#[derive(Debug, Default)]
pub(crate) struct LeaseTable {
    leases: BTreeMap<i64, Lease>,
    /// The remaining time and id of each lease. After an election, the leases that are not renewed
    /// expire in this order.
    by_ttl: BTreeSet<(i64, i64)>,
    /// The deadline and id of each lease that has a deadline.
    by_deadline: BTreeSet<(NonZeroU64, i64)>,
    /// The keys of each lease. The keys are reference-counted, so that the access check of each put
    /// can read one without copying it.
    keys: BTreeMap<i64, BTreeSet<Arc<[u8]>>>,
    /// The estimated memory of `keys`.
    key_bytes: u64,
    /// The number of leases without keys, for each grantee that has some.
    empty: BTreeMap<Grantee, u64>,
}

impl LeaseTable {
    pub(crate) fn new(leases: Vec<(i64, Lease)>) -> Self {
        let by_ttl = leases.iter().map(|(id, lease)| (lease.remaining, *id)).collect();
        let by_deadline =
            leases.iter().filter_map(|(id, lease)| Some((lease.deadline_ms?, *id))).collect();

        let mut empty = BTreeMap::new();
        for (id, lease) in &leases {
            *empty.entry(Grantee::of(*id, lease.user)).or_default() += 1;
        }

        Self { leases: leases.into_iter().collect(), by_ttl, by_deadline, empty, ..Self::default() }
    }

    /// Returns the estimated memory of a grantee's leases that have no keys.
    pub(crate) fn empty_bytes(&self, grantee: Grantee) -> u64 {
        self.empty.get(&grantee).map_or(0, |count| count * LEASE_BYTES)
    }

    /// Records the user who requested a lease.
    pub(crate) fn set_user(&mut self, id: i64, user: NonZeroU32) {
        self.count_if_empty(id, -1);
        self.leases.entry(id).and_modify(|lease| lease.user = Some(user));
        self.count_if_empty(id, 1);
    }

    /// Adds `change` to the count of a lease's grantee, if the lease exists and has no keys.
    fn count_if_empty(&mut self, id: i64, change: i64) {
        let Some(lease) = self.get(id).filter(|_| !self.has_keys(id)) else { return };
        let grantee = Grantee::of(id, lease.user);

        let count = self.empty.entry(grantee).or_default();
        *count = count.checked_add_signed(change).expect("each empty lease is counted");
        if *count == 0 {
            self.empty.remove(&grantee);
        }
    }

    fn has_keys(&self, id: i64) -> bool {
        self.keys.get(&id).is_some_and(|keys| !keys.is_empty())
    }

    /// Returns the estimated memory of the leases and their sets of keys.
    pub(crate) fn usage(&self) -> u64 {
        let deadline_bytes = self.by_deadline.len() as u64 * DEADLINE_BYTES;
        self.leases.len() as u64 * LEASE_BYTES + deadline_bytes + self.key_bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    pub(crate) fn get(&self, id: i64) -> Option<Lease> {
        self.leases.get(&id).copied()
    }

    /// Returns the first unused positive id, counted from one that `random` selects.
    pub(crate) fn free_id(&self, random: u64) -> i64 {
        let first = (random.cast_signed() & i64::MAX).max(1);
        let mut ids = (first..=i64::MAX).chain(1..first);
        ids.find(|id| !self.leases.contains_key(id)).expect("memory limits the leases")
    }

    pub(crate) fn first_deadline(&self) -> Option<Duration> {
        let (deadline_ms, _) = self.by_deadline.first()?;
        Some(Duration::from_millis(deadline_ms.get()))
    }

    /// Returns all leases, sorted by id.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (i64, Lease)> {
        self.leases.iter().map(|(id, lease)| (*id, *lease))
    }

    /// Returns the ids from `from` on, in ascending order.
    pub(crate) fn ids(&self, from: Bound<i64>) -> impl Iterator<Item = i64> {
        self.leases.range((from, Bound::Unbounded)).map(|(id, _)| *id)
    }

    /// Returns the first `count` keys of a lease that are not below `from`, or `None` if the lease
    /// does not exist.
    pub(crate) fn keys(&self, id: i64, from: &[u8], count: usize) -> Option<Vec<Bytes>> {
        let range = (Bound::Included(from), Bound::Unbounded);
        let keys = self.keys.get(&id).into_iter().flat_map(|keys| keys.range::<[u8], _>(range));
        self.get(id).map(|_| keys.take(count).cloned().map(Bytes::from_owner).collect())
    }

    pub(crate) fn key_count(&self, id: i64) -> usize {
        self.keys.get(&id).map_or(0, BTreeSet::len)
    }

    /// Returns whether a lease must end, because it exists only for its keys and has none left.
    pub(crate) fn is_unused(&self, id: i64) -> bool {
        self.get(id).is_some_and(|lease| lease.needs_keys) && !self.has_keys(id)
    }

    /// Moves a key from the set of one lease to that of another, and updates the totals.
    pub(crate) fn attach(&mut self, Attachment { key, from, to }: Attachment) {
        let bytes = key.len() as u64 + ATTACHMENT_BYTES;
        if let Some(keys) = self.keys.get_mut(&from)
            && keys.remove(&key)
        {
            self.key_bytes -= bytes;
            self.count_if_empty(from, 1);
        }

        if to != 0 {
            self.count_if_empty(to, -1);
            if self.keys.entry(to).or_default().insert(key) {
                self.key_bytes += bytes;
            }
        }
    }
}

/// The replicated leases, with this member's timers and counters. The methods that use the timers
/// are in `lease/timers.rs`.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    pub(crate) table: LeaseTable,
    /// The timers, while this member is the leader.
    timers: Option<Timers>,
    /// The last term in which this member had timers.
    term: u64,
    pub(crate) counters: LeaseStatus,
}

impl Leases {
    pub(crate) fn status(&self) -> LeaseStatus {
        let leases = self.table.leases.len() as u64;
        LeaseStatus { leases, empty: self.table.empty.values().sum(), ..self.counters }
    }

    pub(crate) fn grant(&mut self, id: i64, lease: Lease) {
        self.table.leases.insert(id, lease);
        self.table.by_ttl.insert((lease.remaining, id));
        if let Some(deadline_ms) = lease.deadline_ms {
            self.table.by_deadline.insert((deadline_ms, id));
        }
        self.table.count_if_empty(id, 1);
        self.counters.granted += 1;

        if let Some(timers) = &mut self.timers {
            timers.on_granted(id);
        }
    }

    /// Sets the remaining time and the generation of a lease.
    pub(crate) fn checkpoint(&mut self, id: i64, remaining: i64, generation: u64) {
        let Some(lease) = self.table.leases.get_mut(&id) else { return };
        self.table.by_ttl.remove(&(lease.remaining, id));
        self.table.by_ttl.insert((remaining, id));
        *lease = Lease { remaining, generation, ..*lease };

        // Only a renewal records the whole time to live, and a renewed lease has no deadline.
        if remaining == lease.ttl
            && let Some(deadline_ms) = lease.deadline_ms.take()
        {
            self.table.by_deadline.remove(&(deadline_ms, id));
        }

        if let Some(timers) = &mut self.timers {
            timers.on_checkpoint(id);
        }
    }

    /// Removes a lease that has no keys.
    pub(crate) fn revoke(&mut self, id: i64) {
        self.table.count_if_empty(id, -1);
        let Some(lease) = self.table.leases.remove(&id) else { return };
        self.table.by_ttl.remove(&(lease.remaining, id));
        if let Some(deadline_ms) = lease.deadline_ms {
            self.table.by_deadline.remove(&(deadline_ms, id));
        }
        self.counters.revoked += 1;

        if let Some(timers) = &mut self.timers {
            timers.on_revoked(id);
        }
        self.table.keys.remove(&id);
    }

    /// Installs the leases of a snapshot, and returns the old state. The timers are dropped: a
    /// member that installs a snapshot is no longer the leader.
    pub(crate) fn replace(&mut self, table: LeaseTable) -> Self {
        std::mem::replace(self, Self { table, timers: None, ..*self })
    }
}

/// Rejects a time to live that no lease may have. A snapshot with such a lease could not be loaded.
pub(crate) fn check_ttl(ttl: i64) -> Result<(), Error> {
    if ttl < 1 {
        return Err(Error::Malformed);
    }
    if LEASE_TTL_MAX < ttl {
        return Err(Error::LeaseTtlTooLarge);
    }
    Ok(())
}

/// Sets the lease of the puts in the `success` list of a transaction.
pub fn set_lease(txn: &mut TxnRequest, lease: i64) {
    for op in &mut txn.success {
        if let Some(Request::RequestPut(put)) = &mut op.request {
            put.lease = lease;
        }
    }
}
