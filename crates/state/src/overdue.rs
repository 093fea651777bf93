//! The requests that wait for the expiry of their keys (`docs/using/keys.md#leases`).
//!
//! A key stays until the leader has ended its lease through the log. After an outage, the waiting
//! requests would overtake that entry, and a client would accept a long expired login code.
//!
//! **Invariant:** no key is hidden. A request only starts later, so all answers stay linearizable.

use std::time::Duration;

use bytes::Bytes;
use quorate_auth::Access;
use quorate_store::{Deadline, Reader};

/// The longest wait of a request. The leader may lack the cluster's time, or have millions of
/// leases to end, and neither may stop the clients.
pub const WAIT_MAX: Duration = Duration::from_secs(2);

/// The time after its deadline by which a working leader has ended a lease. A request that waited
/// for those too would delay a tenth of the calls of a rate limiter.
const LATENESS: Duration = Duration::from_millis(250);

/// The number of single keys whose search is short.
const SHORT_KEYS_MAX: usize = 128;

/// The keys on which the answer to a request depends, while some leases are overdue.
#[derive(Debug)]
pub struct Suspects {
    /// The first key and the end of each range, as in etcd.
    ranges: Vec<(Bytes, Bytes)>,
    /// The latest deadline that counts as overdue. It is fixed, so that a steady stream of expiries
    /// cannot prolong a wait.
    time: Duration,
}

impl Suspects {
    /// Returns the keys that a request with this `access` observes, unless no lease is overdue.
    /// Without an `agreed_time`, none is.
    pub fn of(
        access: Access<'_>,
        store: &Reader,
        agreed_time: impl FnOnce() -> Option<Duration>,
    ) -> Option<Self> {
        // Plain puts are frequent, and need neither the store's lock nor the clock.
        let mut is_observer = false;
        for_each_observed(access, &mut |_, _| is_observer = true);
        if !is_observer {
            return None;
        }

        let first_deadline = store.first_deadline()?;
        let time = agreed_time()?.saturating_sub(LATENESS);
        if time < first_deadline {
            return None;
        }

        let mut ranges = Vec::new();
        for_each_observed(access, &mut |key, range_end| {
            ranges.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(range_end)));
        });
        Some(Self { ranges, time })
    }

    /// Returns whether [`Self::last_overdue`] visits only a few keys.
    #[must_use]
    pub fn are_few(&self) -> bool {
        self.ranges.len() <= SHORT_KEYS_MAX && self.ranges.iter().all(|(_, end)| end.is_empty())
    }

    /// Returns the overdue lease of these keys that the leader will end last. The request should
    /// wait while [`Reader::deadline`] still reports it, and then search again.
    #[must_use]
    pub fn last_overdue(&self, store: &Reader) -> Option<Deadline> {
        let of_range = |(key, end): &(Bytes, Bytes)| store.last_overdue(key, end, self.time);
        self.ranges.iter().filter_map(of_range).max()
    }
}

/// Calls `visit` for each range whose keys can change the result of a request.
fn for_each_observed(access: Access<'_>, visit: &mut impl FnMut(&[u8], &[u8])) {
    match access {
        Access::Read(key, range_end) => visit(key, range_end),
        Access::ReadWrite(key) => visit(key, &[]),
        Access::DeleteRange(deletion) => visit(&deletion.key, &deletion.range_end),
        Access::Put(put) if put.prev_kv || put.ignore_value || put.ignore_lease => {
            visit(&put.key, &[]);
        }
        Access::Txn(txn) => {
            for compare in &txn.compare {
                visit(&compare.key, &compare.range_end);
            }
            for operation in txn.success.iter().chain(&txn.failure) {
                for_each_observed(Access::of_operation(operation), visit);
            }
        }
        Access::Transact(request) => {
            if let Some(txn) = &request.txn {
                for_each_observed(Access::Txn(txn), visit);
            }
        }

        Access::Put(_)
        | Access::Write(..)
        | Access::Public
        | Access::AnyUser
        | Access::Admin
        | Access::ReadLeases(_)
        | Access::WriteLease(_)
        | Access::ReadTopic(_)
        | Access::WriteTopic(_)
        | Access::TakeFromTopic(_)
        | Access::UserGet(_)
        | Access::RoleGet(_) => {}
    }
}
