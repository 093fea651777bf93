//! The response messages, and the types in their fields.

pub use quorate_proto::authpb::Permission;
pub use quorate_proto::etcdserverpb::{
    AlarmMember, AlarmResponse, AlarmType, AuthDisableResponse, AuthEnableResponse,
    AuthRoleAddResponse, AuthRoleDeleteResponse, AuthRoleGetResponse,
    AuthRoleGrantPermissionResponse, AuthRoleListResponse, AuthRoleRevokePermissionResponse,
    AuthStatusResponse, AuthUserAddResponse, AuthUserChangePasswordResponse,
    AuthUserDeleteResponse, AuthUserGetResponse, AuthUserGrantRoleResponse, AuthUserListResponse,
    AuthUserRevokeRoleResponse, CompactionResponse, CounterBounds, DeleteRangeResponse,
    DowngradeInfo, LeaseGrantResponse, LeaseLeasesResponse, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveResponse, Member, MemberAddResponse, MemberListResponse, MemberPromoteResponse,
    MemberRemoveResponse, MemberUpdateResponse, PutResponse, RangeResponse, ResponseHeader,
    ResponseOp, SnapshotResponse, StatusResponse, TxnIncrementResponse, TxnResponse, response_op,
};
pub use quorate_proto::mvccpb::event::EventType;
pub use quorate_proto::mvccpb::{Event, KeyValue};
pub use quorate_proto::v1::{
    DeadReason, FinalizeResponse, IncrementResponse, ListTopicsResponse, Message, MessageState,
    RedriveResponse, Topic, TopicSettings,
};
