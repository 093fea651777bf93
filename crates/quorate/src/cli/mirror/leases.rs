//! The leases of the target.
//!
//! **Invariant:** a lease is renewed until the target has applied the source's deletion of its
//! keys. An earlier expiry would add a revision that the source does not have.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use quorate_client::ErrorKind;
use tokio::time::sleep;

use super::renewals::Renewals;
use super::side::{RETRY_INTERVAL, Side};
use super::{Failure, Stop};

/// The time to live for a lease that has ended in the source, but whose keys are still replayed.
const ENDED_TTL_SECONDS: i64 = 60;

/// The number of leases that are read, granted or revoked at a time.
const CONCURRENT_REQUESTS_MAX: usize = 64;

/// The number of attempts to learn the time to live of a lease that the source lists. With their
/// pauses, they take at least a minute.
const GRANT_ROUNDS_MAX: u32 = 600;

/// The grants, renewals and revocations that give the target the source's leases.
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

    /// Grants those of the source's leases that the target lacks. Fails if the source has not
    /// reported a time to live after [`GRANT_ROUNDS_MAX`] attempts.
    pub(super) async fn grant(&self, ids: &BTreeSet<i64>) -> Result<(), Stop> {
        let mut missing: Vec<_> =
            ids.iter().copied().filter(|&id| !self.renewals.contains(id)).collect();

        for _ in 0..GRANT_ROUNDS_MAX {
            let mut postponed = Vec::new();
            for batch in missing.chunks(CONCURRENT_REQUESTS_MAX) {
                postponed.extend(self.grant_batch(batch).await?);
            }
            if postponed.is_empty() {
                return Ok(());
            }

            // The member of the source that has denied these leases needs time to catch up.
            sleep(RETRY_INTERVAL).await;
            missing = postponed;
        }

        let id = missing[0];
        Err(Stop::Failed(Failure::new(format!(
            "the source lists the lease {id:x}, but does not report its time to live; check the \
             source with 'quorate status --cluster', and start the mirror again"
        ))))
    }

    /// Grants leases with the source's times to live. Returns the leases that need another attempt,
    /// because the source has not reported that time yet.
    async fn grant_batch(&self, ids: &[i64]) -> Result<Vec<i64>, Stop> {
        let ttls = try_join_all(ids.iter().map(|&id| self.source_ttl(id))).await?;

        // A lagging member can deny a new lease, so the list must confirm the end.
        let has_denial = ttls.contains(&None);
        let listed = if has_denial { self.source.leases().await? } else { BTreeSet::new() };

        let mut grants = Vec::new();
        let mut postponed = Vec::new();
        for (&id, ttl) in ids.iter().zip(ttls) {
            match ttl {
                Some(ttl) => grants.push(self.grant_one(id, ttl)),
                None if listed.contains(&id) => postponed.push(id),
                None => grants.push(self.grant_one(id, ENDED_TTL_SECONDS)),
            }
        }
        try_join_all(grants).await?;

        Ok(postponed)
    }

    /// Grants new leases and revokes ended ones. The target has applied the source's revision
    /// `applied`. Returns whether both sides already had the same leases.
    pub(super) async fn reconcile(&mut self, applied: i64) -> Result<bool, Stop> {
        let in_target = self.refresh().await?;
        let in_source = self.source.leases().await?;
        // This read follows the list, so its revision includes the deletions of all ended leases.
        let source_revision = self.source.header().await?.revision;

        let missing = &in_source - &in_target;
        self.grant(&missing).await?;
        let mut is_equal = in_source.is_subset(&in_target);

        // An ended lease is revoked only after the target has applied the deletion of its keys.
        let ended_earlier = std::mem::take(&mut self.ended);
        let mut revocable = Vec::new();
        for &id in in_target.difference(&in_source) {
            let known_end = ended_earlier.get(&id).copied();
            if known_end.is_some_and(|end| end <= applied) {
                revocable.push(id);
            } else {
                is_equal = false;
            }

            // The first revision is kept, because the target may never reach the latest one of a
            // busy source.
            self.ended.insert(id, known_end.unwrap_or(source_revision));
        }

        for ids in revocable.chunks(CONCURRENT_REQUESTS_MAX) {
            try_join_all(ids.iter().map(|&id| self.revoke_if_unused(id))).await?;
        }

        Ok(is_equal)
    }

    /// Returns the seconds that the source has granted to a lease, unless it denies that lease.
    async fn source_ttl(&self, id: i64) -> Result<Option<i64>, Stop> {
        let read = self.source.call(async |client| client.lease_time_to_live(id, false).await);
        let ttl = read.await?.granted_ttl;

        Ok(if ttl > 0 { Some(ttl) } else { None })
    }

    /// Grants a lease in the target, and starts its renewals.
    async fn grant_one(&self, id: i64, ttl: i64) -> Result<(), Stop> {
        let grant = self.target.retry(async |client| client.lease_grant_with_id(id, ttl).await);

        // An earlier attempt may have succeeded without an answer.
        if let Err(error) = grant.await
            && error.kind() != Some(ErrorKind::LeaseExists)
        {
            return Err(self.target.stop(error));
        }

        self.renewals.insert(id);
        Ok(())
    }

    /// Revokes a lease unless it still has keys, which are then outside the mirrored prefix.
    async fn revoke_if_unused(&self, id: i64) -> Result<(), Stop> {
        let read = self.target.call(async |client| client.lease_time_to_live(id, true).await);
        let lease = read.await?;

        if lease.keys.is_empty() { self.target.revoke(id).await } else { Ok(()) }
    }
}
