//! The calls under comparison, and their normalized responses.

use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::response_op::Response as OpAnswer;
use quorate_proto::etcdserverpb::{self as pb, ResponseHeader};
use quorate_proto::v3electionpb::{self as election, election_client::ElectionClient};
use quorate_proto::v3lockpb::{self as lock, lock_client::LockClient};
use tonic::transport::Channel;
use tonic::{Code, Status};

/// Declares [`Request`] and [`Answer`] from a table of the unary calls.
macro_rules! calls {
    ($($name:ident: $client:ident.$method:ident($request:ty) -> $response:ty;)*) => {
        /// A unary call, or one exchange on a stream.
        #[derive(Clone, Debug)]
        pub(crate) enum Request {
            $($name($request),)*
            Stream(Exchange),
        }

        /// A response with its ids and term masked.
        #[derive(Clone, Debug, PartialEq)]
        #[expect(clippy::large_enum_variant, reason = "a test keeps only a few answers")]
        pub(crate) enum Answer {
            $($name($response),)*
            LeaseKeepAlive(pb::LeaseKeepAliveResponse),
            Watch(Vec<pb::WatchResponse>),
            Error(Code, String),
        }

        impl Request {
            pub(crate) fn kind(&self) -> &'static str {
                match self {
                    $(Self::$name(_) => stringify!($name),)*
                    Self::Stream(exchange) => exchange.kind(),
                }
            }

            /// Returns the size of a unary request.
            pub(crate) fn bytes(&self) -> Option<usize> {
                match self {
                    $(Self::$name(request) => Some(prost::Message::encoded_len(request)),)*
                    Self::Stream(_) => None,
                }
            }

            /// Sends a unary request.
            pub(crate) async fn call(self, channel: Channel) -> Answer {
                self.call_with(channel, None).await
            }

            /// Sends a unary request with an optional token.
            pub(crate) async fn call_with(self, channel: Channel, token: Option<&str>) -> Answer {
                match self {
                    $(Self::$name(request) => {
                        let mut client = $client::new(channel);
                        let result = Box::pin(client.$method(with_token(request, token))).await;
                        Answer::new(result.map(|response| Answer::$name(response.into_inner())))
                    })*
                    Self::Stream(exchange) => panic!("{exchange:?} needs a stream"),
                }
            }
        }

        impl Answer {
            pub(crate) fn header(&mut self) -> Option<&mut ResponseHeader> {
                match self {
                    $(Self::$name(response) => response.header.as_mut(),)*
                    Self::LeaseKeepAlive(response) => response.header.as_mut(),
                    Self::Watch(_) | Self::Error(..) => None,
                }
            }
        }

        $(impl From<$request> for Request {
            fn from(request: $request) -> Self {
                Self::$name(request)
            }
        })*
    };
}

calls! {
    Range: KvClient.range(pb::RangeRequest) -> pb::RangeResponse;
    Put: KvClient.put(pb::PutRequest) -> pb::PutResponse;
    DeleteRange: KvClient.delete_range(pb::DeleteRangeRequest) -> pb::DeleteRangeResponse;
    Txn: KvClient.txn(pb::TxnRequest) -> pb::TxnResponse;
    Compact: KvClient.compact(pb::CompactionRequest) -> pb::CompactionResponse;
    LeaseGrant: LeaseClient.lease_grant(pb::LeaseGrantRequest) -> pb::LeaseGrantResponse;
    LeaseRevoke: LeaseClient.lease_revoke(pb::LeaseRevokeRequest) -> pb::LeaseRevokeResponse;
    LeaseTimeToLive:
        LeaseClient.lease_time_to_live(pb::LeaseTimeToLiveRequest) -> pb::LeaseTimeToLiveResponse;
    LeaseLeases: LeaseClient.lease_leases(pb::LeaseLeasesRequest) -> pb::LeaseLeasesResponse;
    Downgrade: MaintenanceClient.downgrade(pb::DowngradeRequest) -> pb::DowngradeResponse;
    HashKv: MaintenanceClient.hash_kv(pb::HashKvRequest) -> pb::HashKvResponse;
    Lock: LockClient.lock(lock::LockRequest) -> lock::LockResponse;
    Unlock: LockClient.unlock(lock::UnlockRequest) -> lock::UnlockResponse;
    Campaign: ElectionClient.campaign(election::CampaignRequest) -> election::CampaignResponse;
    Proclaim: ElectionClient.proclaim(election::ProclaimRequest) -> election::ProclaimResponse;
    Leader: ElectionClient.leader(election::LeaderRequest) -> election::LeaderResponse;
    Resign: ElectionClient.resign(election::ResignRequest) -> election::ResignResponse;
    AuthEnable: AuthClient.auth_enable(pb::AuthEnableRequest) -> pb::AuthEnableResponse;
    AuthDisable: AuthClient.auth_disable(pb::AuthDisableRequest) -> pb::AuthDisableResponse;
    AuthStatus: AuthClient.auth_status(pb::AuthStatusRequest) -> pb::AuthStatusResponse;
    Authenticate: AuthClient.authenticate(pb::AuthenticateRequest) -> pb::AuthenticateResponse;
    UserAdd: AuthClient.user_add(pb::AuthUserAddRequest) -> pb::AuthUserAddResponse;
    UserGet: AuthClient.user_get(pb::AuthUserGetRequest) -> pb::AuthUserGetResponse;
    UserList: AuthClient.user_list(pb::AuthUserListRequest) -> pb::AuthUserListResponse;
    UserDelete: AuthClient.user_delete(pb::AuthUserDeleteRequest) -> pb::AuthUserDeleteResponse;
    UserChangePassword: AuthClient.user_change_password(pb::AuthUserChangePasswordRequest)
        -> pb::AuthUserChangePasswordResponse;
    UserGrantRole: AuthClient.user_grant_role(pb::AuthUserGrantRoleRequest)
        -> pb::AuthUserGrantRoleResponse;
    UserRevokeRole: AuthClient.user_revoke_role(pb::AuthUserRevokeRoleRequest)
        -> pb::AuthUserRevokeRoleResponse;
    RoleAdd: AuthClient.role_add(pb::AuthRoleAddRequest) -> pb::AuthRoleAddResponse;
    RoleGet: AuthClient.role_get(pb::AuthRoleGetRequest) -> pb::AuthRoleGetResponse;
    RoleList: AuthClient.role_list(pb::AuthRoleListRequest) -> pb::AuthRoleListResponse;
    RoleDelete: AuthClient.role_delete(pb::AuthRoleDeleteRequest) -> pb::AuthRoleDeleteResponse;
    RoleGrantPermission: AuthClient.role_grant_permission(pb::AuthRoleGrantPermissionRequest)
        -> pb::AuthRoleGrantPermissionResponse;
    RoleRevokePermission: AuthClient.role_revoke_permission(pb::AuthRoleRevokePermissionRequest)
        -> pb::AuthRoleRevokePermissionResponse;
    Alarm: MaintenanceClient.alarm(pb::AlarmRequest) -> pb::AlarmResponse;
    Status: MaintenanceClient.status(pb::StatusRequest) -> pb::StatusResponse;
    MemberList: ClusterClient.member_list(pb::MemberListRequest) -> pb::MemberListResponse;
}

pub(crate) fn with_token<T>(message: T, token: Option<&str>) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    if let Some(token) = token {
        request.metadata_mut().insert("token", token.parse().unwrap());
    }
    request
}

/// A request on a stream.
#[derive(Clone, Debug)]
pub(crate) enum Exchange {
    LeaseKeepAlive(i64),
    /// A new stream, whose merged chunks are the answer.
    RangeStream(pb::RangeRequest),
    /// A new stream, whose first response is the answer.
    Observe(election::LeaderRequest),
    WatchCreate(pb::WatchCreateRequest),
    WatchCancel(i64),
    /// A progress request at this revision. The answer includes the events since the previous one.
    WatchProgress(i64),
}

impl Exchange {
    fn kind(&self) -> &'static str {
        match self {
            Self::LeaseKeepAlive(_) => "LeaseKeepAlive",
            Self::RangeStream(_) => "RangeStream",
            Self::Observe(_) => "Observe",
            Self::WatchCreate(_) => "WatchCreate",
            Self::WatchCancel(_) => "WatchCancel",
            Self::WatchProgress(_) => "WatchProgress",
        }
    }
}

impl From<Exchange> for Request {
    fn from(exchange: Exchange) -> Self {
        Self::Stream(exchange)
    }
}

impl Answer {
    /// Converts a gRPC result and masks its headers.
    pub(crate) fn new(result: Result<Self, Status>) -> Self {
        let mut answer =
            result.unwrap_or_else(|status| Self::Error(status.code(), status.message().to_owned()));
        mask(answer.header());
        if let Self::Txn(response) = &mut answer {
            mask_txn(response);
        }
        answer
    }

    /// Returns the revision in the header, if any.
    pub(crate) fn revision(&mut self) -> Option<i64> {
        self.header().map(|header| header.revision)
    }
}

/// Replaces each non-zero id and term with 1. The values differ between servers, so only their
/// presence is compared.
pub(crate) fn mask(header: Option<&mut ResponseHeader>) {
    if let Some(header) = header {
        for number in [&mut header.cluster_id, &mut header.member_id, &mut header.raft_term] {
            *number = u64::from(*number != 0);
        }
    }
}

fn mask_txn(response: &mut pb::TxnResponse) {
    mask(response.header.as_mut());
    for response in response.responses.iter_mut().filter_map(|op| op.response.as_mut()) {
        match response {
            OpAnswer::ResponseRange(response) => mask(response.header.as_mut()),
            OpAnswer::ResponsePut(response) => mask(response.header.as_mut()),
            OpAnswer::ResponseDeleteRange(response) => mask(response.header.as_mut()),
            OpAnswer::ResponseTxn(response) => mask_txn(response),
            OpAnswer::ResponseIncrement(_) => {}
        }
    }
}
