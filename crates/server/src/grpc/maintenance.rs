//! etcd's Maintenance service, which reports on the local member.

use std::sync::Arc;

use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::maintenance_server::Maintenance;
use quorate_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
    HashKvRequest, HashKvResponse, HashRequest, HashResponse, MoveLeaderRequest,
    MoveLeaderResponse, SnapshotRequest, StatusRequest, StatusResponse,
};
use quorate_raft::{MemberKind, NodeId};
use quorate_store::View;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use super::snapshot::{self, ChunkStream};
use super::{error, session};
use crate::API_VERSION;
use crate::member::Member;

/// The maximum number of concurrent full scans of the store, for snapshots and hashes.
const SCANS_MAX: usize = 4;

#[derive(Clone, Debug)]
pub(crate) struct MaintenanceService {
    member: Arc<Member>,
    /// The permits for full scans.
    scans: Arc<Semaphore>,
}

impl MaintenanceService {
    pub(crate) fn new(member: Arc<Member>) -> Self {
        Self { member, scans: Arc::new(Semaphore::new(SCANS_MAX)) }
    }

    fn permit(&self) -> Result<OwnedSemaphorePermit, Status> {
        self.scans.clone().try_acquire_owned().map_err(|_| error::too_many_requests())
    }

    /// Returns the hash of the store up to `revision`, and the view that was hashed.
    async fn hash_until(&self, revision: i64) -> Result<(u32, View), Status> {
        let permit = self.permit()?;
        self.member.catch_up().await?;
        let view = self.member.reader.view();
        let hashing = tokio::task::spawn_blocking(move || {
            let hash = view.content_hash(revision).map_err(error::of_store);
            drop(permit);
            hash.map(|hash| (hash, view))
        });
        // Joining the task can fail only while the process exits.
        hashing.await.unwrap_or_else(|error| Err(Status::internal(error.to_string())))
    }
}

#[tonic::async_trait]
impl Maintenance for MaintenanceService {
    /// Lists alarms. The only alarm is for a full disk, and it clears automatically, so a request
    /// to deactivate it does nothing.
    ///
    /// As in etcd, the call needs a quorum, and `etcdctl endpoint health` uses it. However, a
    /// member that knows of an alarm skips the quorum check, because a full disk could block that
    /// check.
    async fn alarm(
        &self,
        request: Request<AlarmRequest>,
    ) -> Result<Response<AlarmResponse>, Status> {
        self.member.check_leader(request.metadata())?;
        let request = request.into_inner();
        let mut alarms = self.member.alarms();
        match request.action() {
            AlarmAction::Get | AlarmAction::Deactivate if !alarms.is_empty() => {}
            AlarmAction::Get | AlarmAction::Deactivate => self.member.linearize().await?,
            AlarmAction::Activate => return Err(Status::unimplemented("alarms cannot be raised")),
        }
        match request.action() {
            AlarmAction::Get if request.alarm() == AlarmType::None => {}
            AlarmAction::Get => alarms.retain(|alarm| alarm.alarm == request.alarm),
            // etcd returns the alarms that the call cleared. quorate never clears one on request,
            // so the list is empty.
            AlarmAction::Deactivate | AlarmAction::Activate => alarms.clear(),
        }
        let header = self.member.header(self.member.reader.revision());
        Ok(Response::new(AlarmResponse { header: Some(header), alarms }))
    }

    /// Transfers leadership, and responds once the target leads. As in etcd, only the leader
    /// accepts this call.
    async fn move_leader(
        &self,
        request: Request<MoveLeaderRequest>,
    ) -> Result<Response<MoveLeaderResponse>, Status> {
        let to = NodeId::new(request.into_inner().target_id);
        match timeout(self.member.request_timeout, self.member.node.transfer_leadership(Some(to)))
            .await
        {
            Ok(Ok(_)) => Ok(Response::new(MoveLeaderResponse { header: None })),
            Ok(Err(error)) => Err(error::of_transfer(error)),
            Err(_) => Err(error::timed_out()),
        }
    }

    /// Does nothing: the store frees compacted memory automatically, and the log files do not
    /// become fragmented.
    async fn defragment(
        &self,
        _: Request<DefragmentRequest>,
    ) -> Result<Response<DefragmentResponse>, Status> {
        Ok(Response::new(DefragmentResponse { header: None }))
    }

    /// Returns the same hash as `hash_kv` at the current revision.
    async fn hash(&self, _: Request<HashRequest>) -> Result<Response<HashResponse>, Status> {
        let (hash, view) = self.hash_until(0).await?;
        let header = Some(self.member.header(view.revision()));
        Ok(Response::new(HashResponse { header, hash }))
    }

    /// Hashes the local state, as etcd does, so that members can be compared.
    async fn hash_kv(
        &self,
        request: Request<HashKvRequest>,
    ) -> Result<Response<HashKvResponse>, Status> {
        let revision = request.into_inner().revision;
        let (hash, view) = self.hash_until(revision).await?;
        Ok(Response::new(HashKvResponse {
            header: Some(self.member.header(view.revision())),
            hash,
            compact_revision: view.status().compacted,
            hash_revision: if revision <= 0 { view.revision() } else { revision },
        }))
    }

    type SnapshotStream = ChunkStream;

    /// Streams a backup of the local state. As in etcd, this needs no quorum. After a restart,
    /// however, the member must first catch up, or the backup could lack committed data.
    async fn snapshot(&self, _: Request<SnapshotRequest>) -> Result<Response<ChunkStream>, Status> {
        let permit = self.permit()?;
        self.member.catch_up().await?;
        let members = self.member.members().await?;
        snapshot::stream(&self.member, members, permit).await.map(Response::new)
    }

    /// Returns the local status without waiting for a leader.
    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        let member = &self.member;
        let node = member.node.status();
        let store = member.reader.status();
        let mut errors = Vec::new();
        if node.leader.is_none() {
            errors.push(error::no_leader().message().to_owned());
        }
        // This is etcd's text.
        let alarm = |alarm: AlarmMember| format!("memberID:{} alarm:NOSPACE", alarm.member_id);
        errors.extend(member.alarms().into_iter().map(alarm));
        let mut response = Response::new(StatusResponse {
            header: Some(member.header(store.revision)),
            version: API_VERSION.to_owned(),
            db_size: store.bytes,
            leader: node.leader.map_or(0, NodeId::value),
            raft_index: node.commit_index,
            raft_term: node.term,
            raft_applied_index: node.applied_index,
            errors,
            db_size_in_use: store.bytes_live,
            is_learner: node.member_kind != MemberKind::Voter,
            storage_version: "3.6.0".to_owned(),
            db_size_quota: 0,
            downgrade_info: None,
            quorate_version: env!("CARGO_PKG_VERSION").to_owned(),
        });
        // Clients use this index to start a session.
        session::set_index(response.metadata_mut(), node.applied_index);
        Ok(response)
    }
}
