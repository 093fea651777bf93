//! The adapters of the methods that take options from the request's metadata.

use std::time::Duration;

use quorate_backup::etcd::STORAGE_VERSION;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, MemberAddRequest, MemberAddResponse, MoveLeaderRequest,
    MoveLeaderResponse, RangeRequest, RangeResponse, RangeStreamResponse, SnapshotRequest,
    SnapshotResponse, StatusRequest, StatusResponse, TxnRequest, TxnResponse,
};
use quorate_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderRequest, LeaderResponse,
};
use quorate_proto::v3lockpb::{LockRequest, LockResponse};
use tonic::metadata::MetadataMap;
use tonic::{Request, Response};

use crate::api::maintenance::leader::{self, Move};
use crate::api::maintenance::snapshot::{self, Format};
use crate::api::{Responses, cluster, elections, kv, leases, maintenance};
use crate::common::duration::parse_duration;
use crate::common::{CLUSTER_VERSION, Error, session};
use crate::member::Call;

/// The maximum staleness of a read, as a duration such as `250ms`.
///
/// The member reads its local state if that state includes every write that was acknowledged
/// earlier than this. Otherwise it contacts the leader, as for a linearizable read. The option
/// overrides `serializable`, because it is the stronger guarantee.
const STALENESS: &str = "quorate-max-staleness";

/// The mark of a client that understands the status of a member that has not caught up.
const ALLOW_STALE: &str = "quorate-allow-stale";

/// The mark of a grant whose lease no election may extend, until it is renewed.
const DEADLINE: &str = "quorate-deadline";

/// The file format of a backup.
const FORMAT: &str = "quorate-snapshot-format";

/// The decimal id of the present leader in a request, and of the new one in a response. A member
/// forwards a transfer to the leader that the request names.
const LEADER: &str = "quorate-leader";

/// The name by which the events call an added member until it starts.
const MEMBER_NAME: &str = "quorate-member-name";

/// The suspension of the leader priorities, in milliseconds. A response has it only if any member
/// has a priority.
const SUSPENSION: &str = "quorate-suspension-ms";

pub(super) async fn range(
    call: &Call,
    request: Request<RangeRequest>,
) -> Result<Response<RangeResponse>, Error> {
    let staleness = staleness(request.metadata())?;
    kv::range(call, staleness, request.into_inner()).await.map(Response::new)
}

pub(super) async fn grant(
    call: &Call,
    request: Request<LeaseGrantRequest>,
) -> Result<Response<LeaseGrantResponse>, Error> {
    let session = session::of(request.metadata().as_ref())?;

    let has_deadline = request.metadata().get(DEADLINE).is_some_and(|value| value == "true");
    let response = if has_deadline {
        leases::grant_with_deadline(call, session, request.into_inner()).await?
    } else {
        leases::grant(call, session, request.into_inner()).await?
    };
    Ok(Response::new(response))
}

pub(super) async fn range_stream(
    call: &Call,
    request: Request<RangeRequest>,
) -> Result<Responses<RangeStreamResponse>, Error> {
    let staleness = staleness(request.metadata())?;
    kv::range_stream(call, staleness, request.into_inner()).await
}

pub(super) async fn txn(
    call: &Call,
    request: Request<TxnRequest>,
) -> Result<Response<TxnResponse>, Error> {
    let staleness = staleness(request.metadata())?;
    let session = session::of(request.metadata().as_ref())?;
    kv::txn(call, session, staleness, request.into_inner()).await.map(Response::new)
}

pub(super) async fn lock(
    call: &Call,
    request: Request<LockRequest>,
) -> Result<Response<LockResponse>, Error> {
    tokio::select! {
        error = call.member.interruption(request.metadata().as_ref()) => Err(error),
        held = elections::lock(call, request.into_inner()) => held.map(Response::new),
    }
}

pub(super) async fn campaign(
    call: &Call,
    request: Request<CampaignRequest>,
) -> Result<Response<CampaignResponse>, Error> {
    tokio::select! {
        error = call.member.interruption(request.metadata().as_ref()) => Err(error),
        won = elections::campaign(call, request.into_inner()) => won.map(Response::new),
    }
}

pub(super) async fn observe(
    call: &Call,
    request: Request<LeaderRequest>,
) -> Result<Responses<LeaderResponse>, Error> {
    let interruption = call.member.interruption(request.metadata().as_ref());
    elections::observe(call, request.into_inner(), interruption).await
}

pub(super) async fn member_add(
    call: &Call,
    request: Request<MemberAddRequest>,
) -> Result<Response<MemberAddResponse>, Error> {
    let (metadata, _, request) = request.into_parts();
    let name = metadata.get(MEMBER_NAME).and_then(|name| name.to_str().ok());
    cluster::add(call, name.unwrap_or_default(), request).await.map(Response::new)
}

pub(super) async fn status(
    call: &Call,
    request: Request<StatusRequest>,
) -> Result<Response<StatusResponse>, Error> {
    let allows_stale = request.metadata().contains_key(ALLOW_STALE);
    let status = maintenance::status(call, allows_stale).await?;

    // Clients use this index to start a session.
    let index = status.raft_applied_index.into();
    let mut response = Response::new(status);
    response.metadata_mut().insert(session::INDEX, index);
    Ok(response)
}

pub(super) async fn move_leader(
    call: &Call,
    request: Request<MoveLeaderRequest>,
) -> Result<Response<MoveLeaderResponse>, Error> {
    let from = number(request.metadata(), LEADER)?;
    let suspension = number(request.metadata(), SUSPENSION)?.map(Duration::from_millis);
    let to = request.into_inner().target_id;
    let moved = leader::move_leader(call, Move { from, to, suspension }).await?;

    // As in etcd, the response has no header.
    let mut response = Response::new(MoveLeaderResponse { header: None });
    response.metadata_mut().insert(LEADER, moved.leader.into());
    if let Some(suspension) = moved.suspension {
        let millis = u64::try_from(suspension.as_millis()).unwrap_or(u64::MAX);
        response.metadata_mut().insert(SUSPENSION, millis.into());
    }
    Ok(response)
}

/// Returns the number under `name`, if the request has one.
fn number(metadata: &MetadataMap, name: &str) -> Result<Option<u64>, Error> {
    let Some(value) = metadata.get(name) else { return Ok(None) };

    let Some(number) = value.to_str().ok().and_then(|text| text.parse().ok()) else {
        return Err(Error::Invalid(format!("invalid {name} {value:?}; use a decimal number")));
    };
    Ok(Some(number))
}

/// Streams a backup.
pub(super) async fn snapshot(
    call: &Call,
    request: Request<SnapshotRequest>,
) -> Result<Responses<SnapshotResponse>, Error> {
    let format = snapshot_format(request.metadata())?;
    snapshot::stream(call, format).await
}

/// Returns the format that a client wants. etcd's clients select no format, and expect etcd's.
fn snapshot_format(metadata: &MetadataMap) -> Result<Format, Error> {
    let get = |name: &str| metadata.get(name).map(|value| value.as_bytes());

    // A client of an older release must receive a file that its release can restore.
    let is_current = get("client-api-version") == Some(b"3.7");
    let storage_version = if is_current { CLUSTER_VERSION } else { STORAGE_VERSION };

    match get(FORMAT) {
        None => Ok(Format::Etcd { is_requested: false, storage_version }),
        Some(b"etcd") => Ok(Format::Etcd { is_requested: true, storage_version }),
        Some(b"native") => Ok(Format::Native { allows_partial: false }),
        Some(b"native-partial") => Ok(Format::Native { allows_partial: true }),
        Some(_) => Err(Error::Invalid(format!("{FORMAT} is invalid; use etcd or native"))),
    }
}

/// Returns the value of [`STALENESS`], if the request has one.
fn staleness(metadata: &MetadataMap) -> Result<Option<Duration>, Error> {
    let Some(value) = metadata.get(STALENESS) else { return Ok(None) };

    let Some(staleness) = value.to_str().ok().and_then(parse_duration) else {
        let advice = "use a number and a unit, such as 250ms";
        return Err(Error::Invalid(format!("invalid {STALENESS} {value:?}; {advice}")));
    };
    Ok(Some(staleness))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_header(value: &'static str) -> Result<Option<Duration>, Error> {
        let mut metadata = MetadataMap::new();
        metadata.insert(STALENESS, value.parse().unwrap());
        staleness(&metadata)
    }

    #[test]
    fn a_number_and_a_unit_are_an_age() {
        let ms = |count| Some(Duration::from_millis(count));
        for (text, age) in [("250ms", 250), ("0ms", 0), ("1.5s", 1500), ("1m30s", 90_000)] {
            assert_eq!(parse_header(text).unwrap(), ms(age), "{text}");
        }
        assert_eq!(staleness(&MetadataMap::new()).unwrap(), None);
    }

    #[test]
    fn invalid_values_are_rejected_with_an_example() {
        for bad in ["", "250", "ms", "-1s", "2 s", "250MS", "99999999999999999999h"] {
            let Err(Error::Invalid(text)) = parse_header(bad) else { panic!("{bad}") };
            assert!(text.contains("such as 250ms"), "{text}");
        }
    }
}
