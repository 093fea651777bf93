//! etcd's Lock and Election services.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::TryStreamExt;
use futures_util::stream::{self, BoxStream};
use quorate_proto::etcdserverpb::request_op::Request::RequestPut;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, PutRequest};
use quorate_proto::v3electionpb::election_server::Election;
use quorate_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use quorate_proto::v3lockpb::lock_server::Lock;
use quorate_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Response, Status};

use super::interruptible;
use crate::api::leases;
use crate::api::locks::{self, Claim, Observer, change_if, deletion, is_claimed};
use crate::member::LocalMember;

/// The time to live of the lease for a request without one, in seconds.
const DEFAULT_TTL: i64 = 60;

const NOT_LEADER: &str = "election: not leader";

#[derive(Clone, Debug)]
pub(crate) struct LockService(pub(crate) Arc<LocalMember>);

impl LockService {
    async fn lease_or_default(&self, lease: i64) -> Result<i64, Status> {
        let request = LeaseGrantRequest { id: 0, ttl: DEFAULT_TTL };
        Ok(if lease == 0 { leases::grant(&self.0, None, request).await?.id } else { lease })
    }

    async fn acquire(
        &self,
        metadata: &MetadataMap,
        name: Bytes,
        lease: i64,
        value: Bytes,
    ) -> Result<Option<(Claim, i64)>, Status> {
        tokio::select! {
            held = locks::acquire(self.0.clone(), name, lease, value) => held.map_err(without_code),
            status = self.0.interruption(metadata) => Err(status),
        }
    }
}

#[tonic::async_trait]
impl Lock for LockService {
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        let (metadata, _, LockRequest { name, lease }) = request.into_parts();
        let name = detached(name);
        let lease = self.lease_or_default(lease).await?;
        let held = self.acquire(&metadata, name, lease, Bytes::new()).await?;
        let (claim, revision) = held.ok_or_else(|| Status::unknown("mutex: session is expired"))?;
        Ok(Response::new(LockResponse { header: Some(self.0.header(revision)), key: claim.key }))
    }

    async fn unlock(
        &self,
        request: Request<UnlockRequest>,
    ) -> Result<Response<UnlockResponse>, Status> {
        let deleted = change_if(&self.0, Vec::new(), deletion(request.into_inner().key)).await;
        Ok(Response::new(UnlockResponse { header: deleted.map_err(without_code)?.header }))
    }
}

#[tonic::async_trait]
impl Election for LockService {
    type ObserveStream = BoxStream<'static, Result<LeaderResponse, Status>>;

    async fn campaign(
        &self,
        request: Request<CampaignRequest>,
    ) -> Result<Response<CampaignResponse>, Status> {
        let (metadata, _, CampaignRequest { name, lease, value }) = request.into_parts();
        let name = detached(name);
        let lease = self.lease_or_default(lease).await?;
        let held = self.acquire(&metadata, name.clone(), lease, value).await?;
        let (claim, _) = held.ok_or_else(|| Status::unknown(NOT_LEADER))?;
        let leader = Some(LeaderKey { name, key: claim.key, rev: claim.token, lease });
        Ok(Response::new(CampaignResponse { header: Some(self.0.header(claim.revision)), leader }))
    }

    async fn proclaim(
        &self,
        request: Request<ProclaimRequest>,
    ) -> Result<Response<ProclaimResponse>, Status> {
        let ProclaimRequest { leader, value } = request.into_inner();
        let LeaderKey { key, rev, lease, .. } = leader.ok_or_else(no_leader_key)?;
        let lease = self.lease_or_default(lease).await?;
        let put = RequestPut(PutRequest { key: key.clone(), value, lease, ..Default::default() });
        match change_if(&self.0, vec![is_claimed(key, rev)], put).await.map_err(without_code)? {
            txn if txn.succeeded => Ok(Response::new(ProclaimResponse { header: txn.header })),
            _ => Err(Status::unknown(NOT_LEADER)),
        }
    }

    async fn leader(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<LeaderResponse>, Status> {
        match locks::holder(&self.0, &request.into_inner().name).await.map_err(without_code)? {
            (_, None) => Err(Status::unknown("election: no leader")),
            (revision, kv) => {
                Ok(Response::new(LeaderResponse { header: Some(self.0.header(revision)), kv }))
            }
        }
    }

    async fn observe(
        &self,
        request: Request<LeaderRequest>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        let (member, interruption) = (self.0.clone(), self.0.interruption(request.metadata()));
        let name = detached(request.into_inner().name);
        locks::authorize_queue(&member, &name).await.map_err(without_code)?;
        let observer = Observer::new(member.clone(), name);
        let leaders = stream::try_unfold(observer, |mut observer| async move {
            Ok(Some((observer.next().await.map_err(without_code)?, observer)))
        });
        let responses = leaders.map_ok(move |(revision, pair)| LeaderResponse {
            header: Some(member.header(revision)),
            kv: Some(pair),
        });
        Ok(Response::new(interruptible(responses, interruption)))
    }

    async fn resign(
        &self,
        request: Request<ResignRequest>,
    ) -> Result<Response<ResignResponse>, Status> {
        let LeaderKey { key, rev, .. } = request.into_inner().leader.ok_or_else(no_leader_key)?;
        let deleted = change_if(&self.0, vec![is_claimed(key.clone(), rev)], deletion(key)).await;
        Ok(Response::new(ResignResponse { header: deleted.map_err(without_code)?.header }))
    }
}

/// Copies a name, so that a waiting call does not keep its whole request in memory.
fn detached(name: Bytes) -> Bytes {
    Bytes::copy_from_slice(&name)
}

fn no_leader_key() -> Status {
    Status::unknown(r#""leader" field must be provided"#)
}

/// Reports invalid input and denials as `Unknown`, as these services of etcd do. Temporary errors
/// keep their code, so that clients retry.
pub(crate) fn without_code(status: Status) -> Status {
    let is_invalid = matches!(
        status.code(),
        Code::InvalidArgument | Code::NotFound | Code::PermissionDenied | Code::Unauthenticated
    );
    if is_invalid { Status::unknown(status.message()) } else { status }
}
