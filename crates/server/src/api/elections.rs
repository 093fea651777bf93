//! The operations on locks and elections. A lock is an election without a value.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{TryStreamExt, stream};
use quorate_proto::ErrorKind;
use quorate_proto::etcdserverpb::request_op::Request::RequestPut;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, PutRequest, TxnRequest, TxnResponse};
use quorate_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use quorate_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use quorate_state::locks::{Claim, change_if, deletion, is_claimed};
use quorate_store::check::{self, Limits};
use tokio::time::timeout;

use super::locks::{self, Held, LockState, Observation, Observer};
use super::{Responses, interruptible, leases};
use crate::common::Error;
use crate::member::Call;

/// The time to live of the lease for a request without one, in seconds.
const DEFAULT_TTL: i64 = 60;

/// Waits until the caller holds a lock.
pub(crate) async fn lock(
    call: &Call,
    LockRequest { name, lease }: LockRequest,
) -> Result<LockResponse, Error> {
    let name = detached(name);
    let lease = lease_or_default(call, lease).await?;

    let held = locks::acquire(call, name, lease, Bytes::new()).await?;
    let Some(Held { claim, revision }) = held else {
        return Err(Error::Kind(ErrorKind::LockLeaseEnded));
    };

    Ok(LockResponse { header: Some(call.member.header(revision)), key: claim.key })
}

/// Claims a lock and waits for up to `wait`. If the claim then holds the lock, returns it with the
/// current revision. Otherwise the claim keeps its position for a later call.
pub(crate) async fn try_lock(
    call: &Call,
    name: &[u8],
    lease: i64,
    value: Bytes,
    wait: Duration,
) -> Result<Option<Observation>, Error> {
    // Only a call that may wait is charged as a waiter.
    let has_wait = wait > Duration::ZERO;
    let _charge =
        if has_wait { Some(call.charge_waiter(locks::waiter_bytes(name))?) } else { None };

    // The lease may have a claim from an earlier call, whose position this call resumes.
    let claim = match locks::find(call, name, lease).await? {
        Some(claim) => claim,
        None => locks::enqueue(call, name, lease, value, None).await?,
    };

    if has_wait {
        await_turn(call, &claim, wait).await?;
    }

    // This read is linearizable, so a partitioned member fails instead of reporting a busy lock.
    let LockState { revision, holder } = locks::holder(call, name).await?;
    match holder {
        Some(holder) if holder.key == claim.key => Ok(Some(Observation { revision, holder })),
        Some(_) | None => Ok(None),
    }
}

/// Waits until the claim holds the lock, or until `wait` has passed. Fails if the claim ends, or if
/// the member drains.
async fn await_turn(call: &Call, claim: &Claim, wait: Duration) -> Result<(), Error> {
    let turn = async {
        tokio::select! {
            held_at = locks::wait(call, claim) => held_at,
            error = call.member.drained() => Err(error),
        }
    };
    let Ok(held_at) = timeout(wait, turn).await else { return Ok(()) };

    if held_at?.is_none() {
        let text = "the lease ended or left the queue during the wait; retry with a new lease";
        return Err(Error::NotFound(text.into()));
    }
    Ok(())
}

/// Releases a lock, or leaves its queue, by deleting the claim's key.
pub(crate) async fn unlock(call: &Call, request: UnlockRequest) -> Result<UnlockResponse, Error> {
    let txn = change_if(Vec::new(), deletion(request.key));
    let deleted = change(call, txn).await?;
    Ok(UnlockResponse { header: deleted.header })
}

/// Waits until the caller leads an election.
pub(crate) async fn campaign(
    call: &Call,
    CampaignRequest { name, lease, value }: CampaignRequest,
) -> Result<CampaignResponse, Error> {
    let name = detached(name);
    let lease = lease_or_default(call, lease).await?;

    let held = locks::acquire(call, name.clone(), lease, value).await?;
    let Held { claim, .. } = held.ok_or_else(not_leader)?;

    let leader = Some(LeaderKey { name, key: claim.key, rev: claim.token, lease });
    Ok(CampaignResponse { header: Some(call.member.header(claim.revision)), leader })
}

/// Changes the leader's value.
pub(crate) async fn proclaim(
    call: &Call,
    ProclaimRequest { leader, value }: ProclaimRequest,
) -> Result<ProclaimResponse, Error> {
    let LeaderKey { key, rev, lease, .. } = leader.ok_or_else(no_leader_key)?;
    let lease = lease_or_default(call, lease).await?;

    let put = RequestPut(PutRequest { key: key.clone(), value, lease, ..Default::default() });
    let txn = change_if(vec![is_claimed(key, rev)], put);
    let response = change(call, txn).await?;

    if !response.succeeded {
        return Err(not_leader());
    }
    Ok(ProclaimResponse { header: response.header })
}

/// Deletes the leader's claim. The call also succeeds if that claim has already ended.
pub(crate) async fn resign(call: &Call, request: ResignRequest) -> Result<ResignResponse, Error> {
    let LeaderKey { key, rev, .. } = request.leader.ok_or_else(no_leader_key)?;

    let txn = change_if(vec![is_claimed(key.clone(), rev)], deletion(key));
    let response = change(call, txn).await?;
    Ok(ResignResponse { header: response.header })
}

/// Returns the key and the value of the current leader. Fails if the election has none.
pub(crate) async fn leader(call: &Call, request: LeaderRequest) -> Result<LeaderResponse, Error> {
    let LockState { revision, holder } = locks::holder(call, &request.name).await?;
    if holder.is_none() {
        return Err(Error::Kind(ErrorKind::ElectionNoLeader));
    }

    Ok(LeaderResponse { header: Some(call.member.header(revision)), kv: holder })
}

/// Streams each leader and each of its values, until `interruption` completes.
pub(crate) async fn observe(
    call: &Call,
    request: LeaderRequest,
    interruption: BoxFuture<'static, Error>,
) -> Result<Responses<LeaderResponse>, Error> {
    let name = detached(request.name);
    locks::authorize_queue(call, &name).await?;

    let observer = Observer::new(call, name)?;
    let observations = stream::try_unfold(observer, |mut observer| async move {
        let observation = observer.next().await?;
        Ok(Some((observation, observer)))
    });

    let member = call.member.clone();
    let responses = observations.map_ok(move |Observation { revision, holder }| LeaderResponse {
        header: Some(member.header(revision)),
        kv: Some(holder),
    });
    Ok(interruptible(responses, interruption))
}

/// Applies a transaction that the service has built, to which `--max-txn-ops` does not apply.
async fn change(call: &Call, txn: TxnRequest) -> Result<TxnResponse, Error> {
    check::txn(&txn, Limits::default())?;

    let mut response = call.propose(None, txn).await?;
    call.member.complete(&mut response.header);
    Ok(response)
}

/// Returns `lease`. If the request names none, grants a lease of [`DEFAULT_TTL`] instead.
async fn lease_or_default(call: &Call, lease: i64) -> Result<i64, Error> {
    if lease != 0 {
        return Ok(lease);
    }

    let request = LeaseGrantRequest { id: 0, ttl: DEFAULT_TTL };
    let granted = leases::grant(call, None, request).await?;
    Ok(granted.id)
}

/// Copies a name, so that a waiting call does not keep its whole request in memory.
fn detached(name: Bytes) -> Bytes {
    Bytes::copy_from_slice(&name)
}

fn not_leader() -> Error {
    Error::Kind(ErrorKind::ElectionNotLeader)
}

fn no_leader_key() -> Error {
    Error::Other(r#""leader" field must be provided"#.into())
}
