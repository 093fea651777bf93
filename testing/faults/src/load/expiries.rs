//! The keys with a TTL, which an upgrade writes with both binaries and both cluster versions.
//!
//! Each asks for a deadline, whose entry gains a field once the upgrade is finalized.

use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_proto::ErrorKind;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, PutRequest};
use tokio::time::timeout;
use tonic::Status;

use super::api::{Connection, is_final};
use super::services::with;
use super::{Load, REQUEST_TIMEOUT};

/// The prefixes of the keys that expire during the run, and of those that outlast it. Both are
/// [side keys](super::side).
const BRIEF: &str = "side/brief";
const LASTING: &str = "side/lasting";

/// Their seconds to live.
const BRIEF_TTL: u32 = 4;
const LASTING_TTL: u32 = 7 * 24 * 3600;

/// The time by which a key may end early, because members only estimate the cluster's time.
const CLOCK_ERROR_MAX: Duration = Duration::from_secs(1);

impl Load {
    /// Writes one brief key after another, until one of them ends early.
    pub(super) async fn use_brief_keys(self: Rc<Self>) {
        let result = self.run_brief_keys().await;
        self.services.record(result.context("the check of the keys with a TTL failed"));
    }

    /// Tries to write a further lasting key at `member`. Returns false if a fault has disturbed it.
    pub(crate) async fn write_lasting_key(&self, member: usize) -> Result<bool> {
        let key = format!("{LASTING}/{}", self.lasting_keys.get());
        let put = put_with_ttl(self.connections[member].clone(), &key, LASTING_TTL);

        match timeout(REQUEST_TIMEOUT, put).await {
            Ok(Ok(())) => {
                self.lasting_keys.update(|count| count + 1);
                Ok(true)
            }
            Ok(Err(status)) if is_final(&status) => Err(status).context("a put with a TTL failed"),
            Ok(Err(_)) | Err(_) => Ok(false),
        }
    }

    /// Fails unless each lasting key still exists, and has a lease.
    pub(crate) async fn check_lasting_keys(&self) -> Result<()> {
        let pairs = self.numbered_keys(LASTING).await?;

        for number in 0..self.lasting_keys.get() {
            let pair = pairs.get(&number).with_context(|| format!("{LASTING}/{number} is lost"))?;
            ensure!(pair.lease != 0, "{LASTING}/{number} has lost its lease");
        }
        Ok(())
    }

    async fn run_brief_keys(&self) -> Result<()> {
        for number in 0..u32::MAX {
            let key = format!("{BRIEF}/{number}");
            let valid_until = Instant::now() + Duration::from_secs(BRIEF_TTL.into());

            match self.call(async |to| put_with_ttl(to, &key, BRIEF_TTL).await).await {
                // A fault has delayed the put beyond the end of its lease.
                Err(status) if is_lease_missing(&status) => continue,
                result => result?,
            }
            while self.numbered_keys(BRIEF).await?.contains_key(&number) {}

            let early = valid_until.saturating_duration_since(Instant::now());
            ensure!(early <= CLOCK_ERROR_MAX, "{key} has ended {early:.0?} early");
            self.services.counts.borrow_mut().expired_keys += 1;
        }
        Ok(())
    }
}

/// Writes a key with a lease of its own, which asks for a deadline.
async fn put_with_ttl(to: Connection, key: &str, ttl: u32) -> Result<(), Status> {
    let grant = with(LeaseGrantRequest { ttl: ttl.into(), id: 0 }, "quorate-deadline", "true");
    let lease = LeaseClient::new(to.clone()).lease_grant(grant).await?.into_inner().id;

    let put = PutRequest { key: key.to_owned().into(), lease, ..PutRequest::default() };
    KvClient::new(to).put(put).await.map(drop)
}

fn is_lease_missing(status: &Status) -> bool {
    ErrorKind::of(status.message()) == Some(ErrorKind::LeaseNotFound)
}
