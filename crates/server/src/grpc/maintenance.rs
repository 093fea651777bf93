//! etcd's Maintenance service, which reports on the local member.

use std::sync::Arc;

use futures_util::StreamExt;
use quorate_auth::Access;
use quorate_node::Impairment;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::downgrade_request::DowngradeAction;
use quorate_proto::etcdserverpb::maintenance_server::Maintenance;
use quorate_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
    DowngradeInfo, DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest,
    HashResponse, MoveLeaderRequest, MoveLeaderResponse, SnapshotRequest, SnapshotResponse,
    StatusRequest, StatusResponse,
};
use quorate_raft::{MemberKind, NodeId};
use quorate_store::View;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use super::error;
use super::snapshot;
use crate::backup;
use crate::common::session;
use crate::member::LocalMember;
use crate::member::auth::Caller;
use crate::state_machine::alarms::{ALARMS_MAX, Cause, QuotaCommand};
use crate::{API_VERSION, CLUSTER_VERSION};

/// The maximum number of concurrent full scans of the store, for snapshots and hashes.
const SCANS_MAX: usize = 4;

/// The request metadata of a client that understands the status of a member that has not caught up.
const ALLOW_STALE: &str = "quorate-allow-stale";

#[derive(Clone, Debug)]
pub(crate) struct MaintenanceService {
    member: Arc<LocalMember>,
    /// The permits for full scans.
    scans: Arc<Semaphore>,
}

impl MaintenanceService {
    pub(crate) fn new(member: Arc<LocalMember>) -> Self {
        Self { member, scans: Arc::new(Semaphore::new(SCANS_MAX)) }
    }

    /// Activates an alarm, and returns it.
    async fn activate(&self, member: u64) -> Result<Vec<AlarmMember>, Status> {
        self.member.propose(None, &QuotaCommand::Activate { member }).await?;
        let alarms = self.member.quota.alarms();
        if alarms.of(member).is_none() && ALARMS_MAX <= alarms.iter().count() {
            return Err(Status::resource_exhausted("quorate: too many alarms; disarm some first"));
        }
        Ok(vec![AlarmMember { member_id: member, alarm: AlarmType::Nospace.into() }])
    }

    /// Removes and returns a replicated alarm. The alarm of a full disk lasts as long as its cause.
    async fn deactivate(&self, member: u64) -> Result<Vec<AlarmMember>, Status> {
        match self.member.quota.alarms().of(member) {
            None => return Ok(Vec::new()),
            // The alarm would return at once, and writes could pass in between.
            Some(Cause::Quota(_))
                if member == self.member.id && self.member.quota.is_exceeded() => {}
            Some(Cause::Quota(_) | Cause::Operator) => {
                self.member.propose(None, &QuotaCommand::Deactivate { member }).await?;
            }
        }
        Ok(vec![AlarmMember { member_id: member, alarm: AlarmType::Nospace.into() }])
    }

    fn permit(&self) -> Result<OwnedSemaphorePermit, Status> {
        self.scans.clone().try_acquire_owned().map_err(|_| error::too_many_requests())
    }

    /// Returns the hash of the store up to `revision`, and the view that was hashed.
    async fn hash_until(&self, revision: i64) -> Result<(u32, View), Status> {
        let permit = self.permit()?;
        self.member.catch_up().await?;
        let view = self.member.reader.view();
        self.member.authorize_read(Access::Admin).await?;
        let hashing = tokio::task::spawn_blocking(move || {
            let hash = backup::hash_kv(&view, revision).map_err(error::of_store);
            drop(permit);
            hash.map(|hash| (hash, view))
        });
        // Joining the task can fail only while the process exits.
        hashing.await.unwrap_or_else(|error| Err(Status::internal(error.to_string())))
    }
}

#[tonic::async_trait]
impl Maintenance for MaintenanceService {
    /// Lists, activates or deactivates alarms.
    ///
    /// As in etcd, the call needs a quorum, and `etcdctl endpoint health` uses it. However, a
    /// member that knows of a full disk skips the quorum check, which that disk could block.
    async fn alarm(
        &self,
        request: Request<AlarmRequest>,
    ) -> Result<Response<AlarmResponse>, Status> {
        let request = request.into_inner();
        if self.member.node.members_without_space().is_empty() {
            self.member.unless_draining(self.member.linearize()).await??;
        }
        let is_list = request.action == i32::from(AlarmAction::Get);
        if !is_list {
            self.member.catch_up().await?;
        }
        self.member.authorize_read(if is_list { Access::AnyUser } else { Access::Admin }).await?;
        let alarms = match (request.action(), request.alarm()) {
            (AlarmAction::Get, AlarmType::None | AlarmType::Nospace) => self.member.alarms(),
            (AlarmAction::Activate, AlarmType::Nospace) => self.activate(request.member_id).await?,
            (AlarmAction::Deactivate, AlarmType::Nospace) => {
                self.deactivate(request.member_id).await?
            }
            (AlarmAction::Activate, AlarmType::Corrupt) => {
                let text = "quorate: the alarm CORRUPT is not supported; stop the member instead";
                return Err(Status::unimplemented(text));
            }
            (_, AlarmType::None | AlarmType::Corrupt) => Vec::new(),
        };
        let header = self.member.header(self.member.reader.revision());
        Ok(Response::new(AlarmResponse { header: Some(header), alarms }))
    }

    /// Transfers leadership, and responds once the target leads. As in etcd, only the leader
    /// accepts this call.
    async fn move_leader(
        &self,
        request: Request<MoveLeaderRequest>,
    ) -> Result<Response<MoveLeaderResponse>, Status> {
        self.member.authorize(Access::Admin).await?;
        let to = NodeId::new(request.into_inner().target_id);
        match timeout(self.member.request_timeout, self.member.node.transfer_leadership(Some(to)))
            .await
        {
            Ok(Ok(_)) => Ok(Response::new(MoveLeaderResponse { header: None })),
            Ok(Err(error)) => Err(error::of_transfer(error)),
            Err(_) => Err(error::timed_out()),
        }
    }

    /// Rejects every downgrade. A success would invite the operator to start etcd on this data
    /// directory, where etcd finds no data. A cancellation always succeeds, as in etcd.
    async fn downgrade(
        &self,
        request: Request<DowngradeRequest>,
    ) -> Result<Response<DowngradeResponse>, Status> {
        let request = request.into_inner();
        match DowngradeAction::try_from(request.action) {
            Ok(DowngradeAction::Cancel) => Ok(Response::new(DowngradeResponse {
                header: Some(self.member.header(self.member.reader.revision())),
                version: CLUSTER_VERSION.trim_end_matches(".0").to_owned(),
            })),
            Ok(DowngradeAction::Validate | DowngradeAction::Enable) => {
                Err(error::of_downgrade(&request.version))
            }
            Err(_) => Err(Status::unknown("etcdserver: unknown method")),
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
            hash_revision: if revision == 0 { view.revision() } else { revision },
        }))
    }

    type SnapshotStream = tonic::codegen::BoxStream<SnapshotResponse>;

    /// Streams a backup of the local state. As in etcd, this needs no quorum. After a restart,
    /// however, the member must first catch up, or the backup could lack committed data.
    async fn snapshot(
        &self,
        request: Request<SnapshotRequest>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        let format = snapshot::Format::requested(request.metadata())?;
        let permit = self.permit()?;
        self.member.catch_up().await?;
        let members = self.member.members().await?;
        self.member.authorize_read(Access::Admin).await?;
        if self.member.node.status().leader.is_none() {
            tracing::warn!("sending a backup without a leader; it may lack the latest writes");
        }
        let chunks = snapshot::stream(&self.member, members, format, permit).await?;
        let (member, caller) = (self.member.clone(), Caller::current());
        Ok(Response::new(Box::pin(chunks.map(move |chunk| {
            caller.check(&member, Access::Admin)?;
            chunk
        }))))
    }

    /// Returns the local status, which needs no leader. As in etcd, a restarted member first
    /// catches up, because tools would mistake its old revision for the current one. With
    /// [`ALLOW_STALE`], it responds at once and omits the numbers that it does not know.
    async fn status(
        &self,
        request: Request<StatusRequest>,
    ) -> Result<Response<StatusResponse>, Status> {
        let member = &self.member;
        if !request.metadata().contains_key(ALLOW_STALE) && !member.caught_up.initialized() {
            member.catch_up().await?;
        }
        let is_stale = !member.caught_up.initialized();
        let node = member.node.status();
        let (revision, used, raft_index) = if is_stale {
            (0, 0, 0)
        } else {
            (member.reader.revision(), member.quota.used().cast_signed(), node.commit_index)
        };
        let mut errors = Vec::new();
        if node.leader.is_none() {
            errors.push(error::no_leader().message().to_owned());
        }
        if is_stale && node.leader.is_none() {
            errors.push(format!("its state is old, because {}", Impairment::CatchingUp));
        }
        // This is etcd's text.
        let alarm = |alarm: AlarmMember| format!("memberID:{} alarm:NOSPACE", alarm.member_id);
        errors.extend(member.alarms().into_iter().map(alarm));
        errors.extend(member.problem().filter(|_| node.leader.is_some()));
        // Both sizes are equal, because tools would answer a difference with a defragmentation.
        let mut response = Response::new(StatusResponse {
            header: Some(member.header(revision)),
            version: API_VERSION.to_owned(),
            db_size: used,
            leader: node.leader.map_or(0, NodeId::value),
            raft_index,
            raft_term: node.term,
            raft_applied_index: node.applied_index,
            errors,
            db_size_in_use: used,
            is_learner: node.member_kind != MemberKind::Voter,
            storage_version: CLUSTER_VERSION.to_owned(),
            db_size_quota: member.quota.limit().try_into().unwrap_or(i64::MAX),
            downgrade_info: Some(DowngradeInfo::default()),
            quorate_warnings: member.security.warnings(),
            quorate_version: env!("CARGO_PKG_VERSION").to_owned(),
            quorate_last_term: node.last_term,
            quorate_last_index: node.last_index,
            quorate_is_stale: is_stale,
            quorate_history: member.node.history_id().unwrap_or(0),
        });
        // Clients use this index to start a session.
        session::set_index(response.metadata_mut(), node.applied_index);
        Ok(response)
    }
}
