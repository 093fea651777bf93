//! The leases of the target.
//!
//! **Invariant:** a lease is renewed until the target has applied the source's deletion of its
//! keys. An earlier expiry would add a revision that the source does not have.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;

use super::Stop;
use super::renewals::Renewals;
use super::side::{Side, has_text};

/// The time to live for a lease that has ended in the source, but whose keys are still replayed.
const ENDED_TTL_SECONDS: i64 = 60;
const CONCURRENT_REQUESTS_MAX: usize = 64;

pub(super) struct Leases<'a> {
    source: &'a Side,
    target: &'a Side,
    renewals: Renewals,
    /// The leases that the source no longer has, each with a source revision after its end.
    ended: BTreeMap<i64, i64>,
}

impl<'a> Leases<'a> {
    pub(super) fn new(source: &'a Side, target: &'a Side) -> Self {
        let renewals = Renewals::start(target.client.clone());
        Self { source, target, renewals, ended: BTreeMap::new() }
    }

    /// Renews exactly the leases that the target has, and returns them.
    pub(super) async fn refresh(&self) -> Result<BTreeSet<i64>, Stop> {
        let ids = self.target.leases().await?;
        self.renewals.replace(&ids);
        Ok(ids)
    }

    /// Grants those of the source's leases that the target lacks.
    pub(super) async fn grant(&self, ids: &BTreeSet<i64>) -> Result<(), Stop> {
        let mut missing: Vec<_> =
            ids.iter().copied().filter(|&id| !self.renewals.contains(id)).collect();
        while !missing.is_empty() {
            let ids = missing.split_off(missing.len().saturating_sub(CONCURRENT_REQUESTS_MAX));
            let ttls = try_join_all(ids.iter().map(|&id| self.source_ttl(id))).await?;
            // A lagging member can deny a new lease, so the list must confirm the end.
            let listed =
                if ttls.contains(&None) { self.source.leases().await? } else { BTreeSet::new() };
            let mut grants = Vec::new();
            for (id, ttl) in ids.into_iter().zip(ttls) {
                if ttl.is_none() && listed.contains(&id) {
                    missing.push(id);
                } else {
                    grants.push(self.grant_one(id, ttl.unwrap_or(ENDED_TTL_SECONDS)));
                }
            }
            try_join_all(grants).await?;
        }
        Ok(())
    }

    /// Grants new leases and revokes ended ones. The target has applied the source's revision
    /// `applied`. Returns whether both sides already had the same leases.
    pub(super) async fn reconcile(&mut self, applied: i64) -> Result<bool, Stop> {
        let present = self.refresh().await?;
        let wanted = self.source.leases().await?;
        let revision = self.source.header().await?.revision;
        self.grant(&(&wanted - &present)).await?;
        let mut is_equal = wanted.is_subset(&present);
        let earlier = std::mem::take(&mut self.ended);
        let mut due = Vec::new();
        for &id in present.difference(&wanted) {
            match earlier.get(&id) {
                Some(&end) if end <= applied => due.push(id),
                Some(_) | None => is_equal = false,
            }
            self.ended.insert(id, earlier.get(&id).copied().unwrap_or(revision));
        }
        for ids in due.chunks(CONCURRENT_REQUESTS_MAX) {
            try_join_all(ids.iter().map(|&id| self.revoke_if_unused(id))).await?;
        }
        Ok(is_equal)
    }

    async fn source_ttl(&self, id: i64) -> Result<Option<i64>, Stop> {
        let lease = self.source.call(async |client| client.lease_time_to_live(id, false).await);
        Ok(Some(lease.await?.granted_ttl).filter(|&ttl| ttl > 0))
    }

    async fn grant_one(&self, id: i64, ttl: i64) -> Result<(), Stop> {
        match self.target.retry(async |client| client.lease_grant_with_id(id, ttl).await).await {
            Err(error) if !has_text(&error, "lease already exists") => Err(self.target.stop(error)),
            Ok(_) | Err(_) => {
                self.renewals.insert(id);
                Ok(())
            }
        }
    }

    /// Revokes a lease unless it still has keys, which are then outside the mirrored prefix.
    async fn revoke_if_unused(&self, id: i64) -> Result<(), Stop> {
        let lease = self.target.call(async |client| client.lease_time_to_live(id, true).await);
        if lease.await?.keys.is_empty() { self.target.revoke(id).await } else { Ok(()) }
    }
}
