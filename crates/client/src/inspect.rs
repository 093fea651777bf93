//! The reads that show what a cluster stores and who uses it. etcd does not offer them.

use bytes::Bytes;
use quorate_proto::v1::inspect_client::InspectClient;
use quorate_proto::v1::{LocksRequest, TimesRequest, TopRequest, UsageRequest};

use crate::message::{LocksResponse, TimesResponse, TopResponse, UsageResponse};
use crate::{Client, Endpoint, Error};

impl Client {
    /// Returns the `limit` largest prefixes that are `depth` levels below `prefix`. Each `/` ends a
    /// level. The sums cover only the keys that the user may read. For the empty prefix, the
    /// response also has the largest topics, and the parts of the quota.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn usage(
        &self,
        prefix: impl Into<Bytes>,
        depth: u32,
        limit: u32,
    ) -> Result<UsageResponse, Error> {
        let request = &UsageRequest { prefix: prefix.into(), depth, limit };
        self.pool.read(|it| async { InspectClient::new(it).usage(request.clone()).await }).await
    }

    /// Returns the recent load on the member `member_id`, for which `endpoint` asks that member.
    /// With 0, returns the load on `endpoint` itself.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn top(&self, endpoint: &Endpoint, member_id: u64) -> Result<TopResponse, Error> {
        let request = TopRequest { member_id };
        let call = |channel| async move { InspectClient::new(channel).top(request).await };
        self.pool.read_at(endpoint, call).await
    }

    /// Returns the first 1,000 locks and elections whose names begin with `prefix`.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn locks(&self, prefix: impl Into<Bytes>) -> Result<LocksResponse, Error> {
        let request = &LocksRequest { prefix: prefix.into() };
        self.pool.read(|it| async { InspectClient::new(it).locks(request.clone()).await }).await
    }

    /// Returns the times of up to 10,000 revisions, and the revision at `unix_ms` unless that is 0.
    /// Times are in milliseconds since 1970, and exact to the second.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn times(&self, revisions: Vec<i64>, unix_ms: u64) -> Result<TimesResponse, Error> {
        let request = &TimesRequest { revisions, unix_ms };
        self.pool.read(|it| async { InspectClient::new(it).times(request.clone()).await }).await
    }
}
