//! The lease requests. All times to live are in seconds.

use futures_util::stream;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
};
use tonic::metadata::MetadataValue;
use tonic::{Request, Status};

use crate::auth::login::Channel;
use crate::client::{Client, RESPONSE_BYTES_MAX};
use crate::error::Error;
use crate::message::{
    LeaseGrantResponse, LeaseLeasesResponse, LeaseRevokeResponse, LeaseTimeToLiveResponse,
};
use crate::retry;

/// The metadata with which a grant asks for a deadline.
const DEADLINE: &str = "quorate-deadline";

impl Client {
    /// Creates a lease that expires after `ttl` seconds, unless it is [renewed](Self::keep_alive).
    /// The server raises `ttl` to its minimum. An election or a restart can extend the lease.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), an unused lease may
    /// exist until it expires.
    pub async fn lease_grant(&self, ttl: i64) -> Result<LeaseGrantResponse, Error> {
        self.lease_grant_with_id(0, ttl).await
    }

    /// Like [`Self::lease_grant`], but elections and restarts do not extend the lease until its
    /// first renewal. Use it for keys that must expire on time, such as login codes.
    ///
    /// etcd grants an ordinary lease instead. So does a cluster whose version is below 0.5, or
    /// whose members disagree about the time.
    ///
    /// # Errors
    ///
    /// As for [`Self::lease_grant`].
    pub async fn lease_grant_with_deadline(&self, ttl: i64) -> Result<LeaseGrantResponse, Error> {
        let call = |channel| async move {
            let mut request = Request::new(LeaseGrantRequest { ttl, id: 0 });
            request.metadata_mut().insert(DEADLINE, MetadataValue::from_static("true"));
            leases(channel).lease_grant(request).await
        };
        self.pool.write(call).await
    }

    /// Like [`Self::lease_grant`], but with a chosen id. If `id` is 0, the server chooses one.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the lease already exists, the code is `FailedPrecondition`.
    pub async fn lease_grant_with_id(
        &self,
        id: i64,
        ttl: i64,
    ) -> Result<LeaseGrantResponse, Error> {
        let call =
            |channel| async { leases(channel).lease_grant(LeaseGrantRequest { ttl, id }).await };
        self.pool.write(call).await
    }

    /// Ends a lease and deletes its keys.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the lease does not exist, the code is `NotFound`.
    pub async fn lease_revoke(&self, id: i64) -> Result<LeaseRevokeResponse, Error> {
        let call =
            |channel| async { leases(channel).lease_revoke(LeaseRevokeRequest { id }).await };
        self.pool.write(call).await
    }

    /// Returns the remaining time of a lease, which is -1 if the lease does not exist. If `keys` is
    /// true, the response also lists the attached keys.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn lease_time_to_live(
        &self,
        id: i64,
        keys: bool,
    ) -> Result<LeaseTimeToLiveResponse, Error> {
        let call = |channel| async {
            leases(channel).lease_time_to_live(LeaseTimeToLiveRequest { id, keys }).await
        };
        self.pool.read(call).await
    }

    /// Lists all leases.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn lease_list(&self) -> Result<LeaseLeasesResponse, Error> {
        let call = |channel| async { leases(channel).lease_leases(LeaseLeasesRequest {}).await };
        self.pool.read(call).await
    }
}

/// Renews a lease once. Returns its time to live, which is 0 if the lease does not exist.
pub(super) async fn renew(channel: Channel, id: i64) -> Result<i64, Status> {
    let requests = stream::iter([LeaseKeepAliveRequest { id }]);
    let mut responses = leases(channel).lease_keep_alive(requests).await?.into_inner();
    Ok(retry::first_message(&mut responses).await?.ttl)
}

fn leases(channel: Channel) -> LeaseClient<Channel> {
    LeaseClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}
