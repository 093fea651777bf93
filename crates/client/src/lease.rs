//! The lease requests. All times to live are in seconds.

use futures_util::stream;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
};
use tonic::metadata::MetadataValue;
use tonic::{Request, Status};

use crate::channel::{Channel, RESPONSE_BYTES_MAX};
use crate::client::Client;
use crate::error::Error;
use crate::message::{
    LeaseGrantResponse, LeaseLeasesResponse, LeaseRevokeResponse, LeaseTimeToLiveResponse,
};
use crate::retry;

/// The metadata with which a grant asks for a deadline.
const DEADLINE: &str = "quorate-deadline";

/// Options for [`Client::lease_grant`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseOptions {
    id: i64,
    has_deadline: bool,
}

impl LeaseOptions {
    /// Returns the options for a lease that an election or a restart can extend.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the id of the lease. With the default of 0, the server chooses one.
    #[must_use]
    pub fn id(self, id: i64) -> Self {
        Self { id, ..self }
    }

    /// Prevents elections and restarts from extending the lease until its first renewal. Use it for
    /// keys that must expire on time, such as login codes. The cluster rejects this option together
    /// with [`Self::id`].
    ///
    /// etcd grants an ordinary lease instead. So does a cluster whose version is below 0.5, or
    /// whose members disagree about the time.
    #[must_use]
    pub fn deadline(self) -> Self {
        Self { has_deadline: true, ..self }
    }
}

impl Client {
    /// Creates a lease that expires after `ttl` seconds, unless it is [renewed](Self::keep_alive).
    /// The server raises `ttl` to its minimum.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), an unused lease may
    /// exist until it expires. If the chosen id is in use, the code is `FailedPrecondition`.
    pub async fn lease_grant(
        &self,
        ttl: i64,
        options: LeaseOptions,
    ) -> Result<LeaseGrantResponse, Error> {
        let LeaseOptions { id, has_deadline } = options;
        let call = |channel| async move {
            let mut request = Request::new(LeaseGrantRequest { ttl, id });
            if has_deadline {
                request.metadata_mut().insert(DEADLINE, MetadataValue::from_static("true"));
            }
            leases(channel).lease_grant(request).await
        };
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
pub(crate) async fn renew(channel: Channel, id: i64) -> Result<i64, Status> {
    let requests = stream::iter([LeaseKeepAliveRequest { id }]);
    let mut responses = leases(channel).lease_keep_alive(requests).await?.into_inner();
    Ok(retry::first_message(&mut responses).await?.ttl)
}

fn leases(channel: Channel) -> LeaseClient<Channel> {
    LeaseClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}
