//! The lease operations (`docs/using/leases.md`).

use std::time::Duration;

use quorate_auth::Access;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse,
    LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, TxnRequest,
};
use quorate_proto::lessor::{TimerQuery, TimerState};
use quorate_replica::sessions::RequestHeader;
use quorate_store::{Command, NewLease, Reply};
use tokio::task::coop::consume_budget;
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::grpc::error;
use crate::grpc::kv::final_error;
use crate::member::LocalMember;
use crate::member::timers::RETRY_PAUSE;
use crate::metrics::slow::{Part, Span};

/// The maximum number of leases in one access check, which blocks its thread.
const CHECKED_LEASES_MAX: usize = 64;

/// Creates a lease.
pub(crate) async fn grant(
    member: &LocalMember,
    head: Option<&RequestHeader>,
    LeaseGrantRequest { id, ttl }: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, Status> {
    let command = match id {
        0 => new_lease(member, ttl, None),
        id => Command::LeaseGrant(LeaseGrantRequest { id, ttl: granted_ttl(member, ttl) }),
    };
    let Reply::LeaseGrant(reply) = member.propose_to_store(head, command).await? else {
        return Err(error::mismatch());
    };
    let mut response = reply.map_err(|error| final_error(head, error))?;
    record_grant(member, ttl);
    member.complete(&mut response.header);
    Ok(response)
}

/// Returns the command that creates a lease with a generated id, and runs `txn` with that lease.
///
/// A lease has no owner, so its id must be unguessable. A retry in a session draws another id, but
/// receives the saved reply with the first one.
pub(crate) fn new_lease(member: &LocalMember, ttl: i64, txn: Option<TxnRequest>) -> Command {
    let mut random = [0; size_of::<u64>()];
    aws_lc_rs::rand::fill(&mut random).expect("the operating system provides random bytes");
    let (ttl, random) = (granted_ttl(member, ttl), u64::from_le_bytes(random));
    Command::NewLease(NewLease { ttl, txn, random })
}

/// Adds a lease with the requested `ttl` to the metrics.
pub(crate) fn record_grant(member: &LocalMember, ttl: i64) {
    member.operations.lease_ttls.add(Duration::from_secs(granted_ttl(member, ttl).unsigned_abs()));
}

/// Raises a time to live to at least one and a half election timeouts, as in etcd.
fn granted_ttl(member: &LocalMember, ttl: i64) -> i64 {
    let ttl_min = (member.election_timeout * 3 / 2).as_nanos().div_ceil(1_000_000_000);
    ttl.max(ttl_min.try_into().expect("the election timeout is limited"))
}

/// Ends a lease, and deletes its keys.
pub(crate) async fn revoke(
    member: &LocalMember,
    head: Option<&RequestHeader>,
    id: i64,
) -> Result<LeaseRevokeResponse, Status> {
    let command = Command::LeaseRevoke(LeaseRevokeRequest { id });
    let Reply::LeaseRevoke(reply) = member.propose_to_store(head, command).await? else {
        return Err(error::mismatch());
    };
    let mut response = reply.map_err(|error| final_error(head, error))?;
    member.complete(&mut response.header);
    Ok(response)
}

/// Renews leases. The time to live in a response is 0 if its lease does not exist.
pub(crate) async fn keep_alive(
    member: &LocalMember,
    ids: &[i64],
) -> Result<Vec<LeaseKeepAliveResponse>, Status> {
    let outcome = async {
        loop {
            match try_keep_alive(member, ids).await? {
                (responses, expiring) if expiring.is_empty() => return Ok(responses),
                _ => sleep(RETRY_PAUSE).await,
            }
        }
    };
    timeout(member.request_timeout, outcome).await.map_err(|_| error::timed_out())?
}

/// Renews leases like [`keep_alive`], but returns the expiring ones separately. The caller must
/// retry those, because they survive if the leader is deposed.
pub(crate) async fn try_keep_alive(
    member: &LocalMember,
    ids: &[i64],
) -> Result<(Vec<LeaseKeepAliveResponse>, Vec<i64>), Status> {
    // The leader does not know the caller, so this member needs the current keys of the leases.
    if member.auth.is_enabled() || !member.caught_up.initialized() {
        Box::pin(member.await_permissions()).await?;
    }
    for &id in ids {
        member.authorize_read(Access::WriteLease(id)).await?;
    }
    // The revision is read first, so a renewed lease had not ended at that revision.
    let header = Some(member.header(member.reader.revision()));
    let (mut responses, mut expiring) = (Vec::with_capacity(ids.len()), Vec::new());
    for (&id, state) in ids.iter().zip(query(member, ids, true).await?) {
        match state.is_expiring {
            true => expiring.push(id),
            false => responses.push(LeaseKeepAliveResponse { header, id, ttl: state.granted_ttl }),
        }
    }
    Ok((responses, expiring))
}

/// Returns the remaining time of a lease, which is -1 if the lease does not exist.
pub(crate) async fn time_to_live(
    member: &LocalMember,
    LeaseTimeToLiveRequest { id, keys: wants_keys }: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Status> {
    if !member.caught_up.initialized() {
        member.await_permissions().await?;
    }
    member.authorize_read(Access::AnyUser).await?;
    let TimerState { mut granted_ttl, mut ttl, .. } = query(member, &[id], false).await?[0];
    let mut keys = Vec::new();
    if wants_keys && granted_ttl > 0 {
        member.linearize().await?;
        member.authorize_read(Access::ReadLeases(&[id])).await?;
        let reader = member.reader.clone();
        match member.run_long(move || reader.lease_keys(id)).await? {
            Some(attached) => keys = attached,
            None => (granted_ttl, ttl) = (0, -1),
        }
        // The lease may have had other keys during the first check.
        if !member.is_allowed(Access::Admin) {
            for key in &keys {
                member.authorize_read(Access::Read(key, &[])).await?;
                consume_budget().await;
            }
        }
    }
    let header = Some(member.header(member.reader.revision()));
    Ok(LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys })
}

/// Returns all leases, sorted by id.
pub(crate) async fn list(member: &LocalMember) -> Result<LeaseLeasesResponse, Status> {
    member.linearize().await?;
    let reader = member.reader.clone();
    let ids = member.run_long(move || reader.leases()).await?;
    member.authorize_read(Access::AnyUser).await?;
    for ids in ids.chunks(CHECKED_LEASES_MAX) {
        member.authorize_read(Access::ReadLeases(ids)).await?;
        consume_budget().await;
    }
    let leases = ids.into_iter().map(|id| LeaseStatus { id }).collect();
    Ok(LeaseLeasesResponse { header: Some(member.header(member.reader.revision())), leases })
}

/// Returns the leader's timer of each lease.
async fn query(member: &LocalMember, ids: &[i64], renews: bool) -> Result<Vec<TimerState>, Status> {
    let states =
        member.lease_timers.query(ids.iter().map(|&id| TimerQuery { id, renews }).collect());
    let _span = Span::of(Part::Leader);
    timeout(member.request_timeout, states).await.map_err(|_| error::timed_out())?
}
