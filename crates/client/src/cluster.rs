//! The administration of a cluster: its members, its leader, its alarms and its version.

use std::time::Duration;

use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{
    AlarmRequest, MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest,
    MoveLeaderRequest,
};
use quorate_proto::v1::FinalizeRequest;
use quorate_proto::v1::upgrade_client::UpgradeClient;
use tonic::{Request, Response};

use crate::channel::{Channel, status_request};
use crate::client::Client;
use crate::endpoint::Endpoint;
use crate::error::Error;
use crate::message::{
    AlarmMember, AlarmResponse, FinalizeResponse, MemberAddResponse, MemberListResponse,
    MemberPromoteResponse, MemberRemoveResponse, MemberUpdateResponse, StatusResponse,
};
use crate::request::MemberListOptions;

/// The id of the present leader in a request, and of the new one in a response.
const LEADER: &str = "quorate-leader";

/// The suspension of the leader priorities, in milliseconds.
const SUSPENSION: &str = "quorate-suspension-ms";

/// The name by which the events call an added member until it starts.
const MEMBER_NAME: &str = "quorate-member-name";

/// Options for [`Client::member_add`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberAddOptions {
    is_learner: bool,
    name: String,
}

impl MemberAddOptions {
    /// Returns the options for a member that becomes a voter, as docs/reference/etcd.md describes.
    pub fn new() -> Self {
        Self::default()
    }

    /// Keeps the member a learner until [`Client::member_promote`].
    #[must_use]
    pub fn learner(self) -> Self {
        Self { is_learner: true, ..self }
    }

    /// Sets the name by which the cluster's events call the member until it starts with a name of
    /// its own. A name that is empty or not ASCII is ignored.
    #[must_use]
    pub fn name(self, name: impl Into<String>) -> Self {
        Self { name: name.into(), ..self }
    }
}

/// Options for [`Client::move_leader`]. They need a target, the present leader, or both.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MoveLeaderOptions {
    leader: Option<u64>,
    target: Option<u64>,
    suspension: Option<Duration>,
}

impl MoveLeaderOptions {
    /// Returns options that name no member yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the id of the next leader. Without one, the [present leader](Self::leader) chooses.
    #[must_use]
    pub fn target(self, id: impl Into<Option<u64>>) -> Self {
        Self { target: id.into(), ..self }
    }

    /// Sets the id of the present leader, to which any member forwards the request. If that member
    /// does not lead, the request fails.
    #[must_use]
    pub fn leader(self, id: u64) -> Self {
        Self { leader: Some(id), ..self }
    }

    /// Sets the time for which leader priorities are suspended. `None` is the server's default.
    #[must_use]
    pub fn suspension(self, time: impl Into<Option<Duration>>) -> Self {
        Self { suspension: time.into(), ..self }
    }
}

/// The result of [`Client::move_leader`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaderMoved {
    /// The id of the new leader.
    pub leader: u64,
    /// The time for which leader priorities are suspended, or `None` if no member has one.
    pub suspension: Option<Duration>,
}

impl Client {
    /// Returns the status of one member. This works without a quorum. If the member has not caught
    /// up since its start, `quorate_is_stale` is set, and the revision and the sizes are 0.
    ///
    /// # Errors
    ///
    /// See [`Error`]. No other endpoint is tried.
    pub async fn status(&self, endpoint: &Endpoint) -> Result<StatusResponse, Error> {
        let status =
            |channel| async { MaintenanceClient::new(channel).status(status_request()).await };
        self.pool.read_at(endpoint, status).await
    }

    /// Lists the active alarms.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn alarm_list(&self) -> Result<AlarmResponse, Error> {
        let request = AlarmRequest::default();
        let call = |channel| async move { MaintenanceClient::new(channel).alarm(request).await };
        self.pool.read(call).await
    }

    /// Clears an alarm. The response lists it, unless it had already ended.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn alarm_disarm(&self, alarm: AlarmMember) -> Result<AlarmResponse, Error> {
        let AlarmMember { member_id, alarm } = alarm;
        let request = AlarmRequest { action: AlarmAction::Deactivate.into(), member_id, alarm };
        let call = |channel| async move { MaintenanceClient::new(channel).alarm(request).await };
        self.pool.write_once(call).await
    }

    /// Transfers the leadership, and returns once the next leader is elected. Unless `options`
    /// names the present leader, `endpoint` must be that of the leader.
    ///
    /// # Errors
    ///
    /// See [`Error`]. No other endpoint is tried. etcd neither forwards the request nor chooses a
    /// target. It reports `NotLeader` or `InvalidTransferee` instead.
    pub async fn move_leader(
        &self,
        endpoint: &Endpoint,
        options: MoveLeaderOptions,
    ) -> Result<LeaderMoved, Error> {
        let MoveLeaderOptions { leader, target, suspension } = options;
        let target_id = target.unwrap_or(0);
        let ask = |channel| async move {
            let mut request = Request::new(MoveLeaderRequest { target_id });
            if let Some(leader) = leader {
                request.metadata_mut().insert(LEADER, leader.into());
            }
            if let Some(suspension) = suspension {
                let millis = u64::try_from(suspension.as_millis()).unwrap_or(u64::MAX);
                request.metadata_mut().insert(SUSPENSION, millis.into());
            }

            let response = MaintenanceClient::new(channel).move_leader(request).await?;
            let number =
                |name: &str| response.metadata().get(name)?.to_str().ok()?.parse::<u64>().ok();
            let leader = number(LEADER).unwrap_or(target_id);
            let suspension = number(SUSPENSION).map(Duration::from_millis);
            Ok(Response::new(LeaderMoved { leader, suspension }))
        };

        self.pool.read_at(endpoint, ask).await
    }

    /// Lists the members.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn member_list(
        &self,
        options: MemberListOptions,
    ) -> Result<MemberListResponse, Error> {
        let request = options.into_request();
        let call = |channel| async { cluster(channel).member_list(request).await };
        self.pool.read(call).await
    }

    /// Adds a member with these peer URLs.
    ///
    /// # Errors
    ///
    /// See [`Error`]. The request is sent only once. If the [outcome is
    /// unknown](Error::is_outcome_unknown), check the member list.
    pub async fn member_add(
        &self,
        peer_urls: &[String],
        options: MemberAddOptions,
    ) -> Result<MemberAddResponse, Error> {
        let message =
            MemberAddRequest { peer_ur_ls: peer_urls.to_vec(), is_learner: options.is_learner };
        let call = |channel| async {
            let mut request = Request::new(message.clone());
            if let Ok(name) = options.name.parse() {
                request.metadata_mut().insert(MEMBER_NAME, name);
            }
            cluster(channel).member_add(request).await
        };
        self.pool.write_once(call).await
    }

    /// Removes a member.
    ///
    /// # Errors
    ///
    /// As for [`Self::member_add`].
    pub async fn member_remove(&self, id: u64) -> Result<MemberRemoveResponse, Error> {
        let request = MemberRemoveRequest { id };
        let call = |channel| async { cluster(channel).member_remove(request).await };
        self.pool.write_once(call).await
    }

    /// Changes a member's peer URLs.
    ///
    /// # Errors
    ///
    /// As for [`Self::member_add`].
    pub async fn member_update(
        &self,
        id: u64,
        peer_urls: &[String],
    ) -> Result<MemberUpdateResponse, Error> {
        let request = MemberUpdateRequest { id, peer_ur_ls: peer_urls.to_vec() };
        let call = |channel| async { cluster(channel).member_update(request.clone()).await };
        self.pool.write_once(call).await
    }

    /// Promotes a learner to a voter.
    ///
    /// # Errors
    ///
    /// As for [`Self::member_add`].
    pub async fn member_promote(&self, id: u64) -> Result<MemberPromoteResponse, Error> {
        let request = MemberPromoteRequest { id };
        let call = |channel| async { cluster(channel).member_promote(request).await };
        self.pool.write_once(call).await
    }

    /// Raises the cluster version to the highest one that all members support. This ends the time
    /// in which a rollback is possible. Without a pending upgrade, nothing changes.
    ///
    /// # Errors
    ///
    /// See [`Error`]. The leader rejects the request if a member is not upgraded, or is down.
    pub async fn finalize_upgrade(&self) -> Result<FinalizeResponse, Error> {
        let call =
            |channel| async { UpgradeClient::new(channel).finalize(FinalizeRequest {}).await };
        self.pool.write_once(call).await
    }
}

fn cluster(channel: Channel) -> ClusterClient<Channel> {
    ClusterClient::new(channel)
}
