//! The operations that inspect and maintain the local member.

pub(crate) mod inspect;
pub(crate) mod leader;
pub(crate) mod snapshot;

use quorate_auth::Access;
use quorate_node::internal::Impairment;
use quorate_proto::ErrorKind;
use quorate_proto::entry::{ActivateAlarm, DeactivateAlarm};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::downgrade_request::DowngradeAction;
use quorate_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse,
    DowngradeInfo, DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest,
    HashResponse, StatusResponse,
};
use quorate_raft::MemberKind;
use quorate_state::ALARMS_MAX;
use quorate_state::space::Resource;
use tokio::task::spawn_blocking;

use super::cluster::describe_upgrade;
use crate::common::{API_VERSION, CLUSTER_VERSION, Error};
use crate::member::{Call, LocalMember};

/// Returns the local status, which needs no leader. As in etcd, a restarted member first catches
/// up, because tools would mistake its old revision for the current one. With `allows_stale`, it
/// responds at once and omits the numbers that it does not know.
pub(crate) async fn status(call: &Call, allows_stale: bool) -> Result<StatusResponse, Error> {
    let member = &call.member;
    if !allows_stale && !member.lifecycle.has_caught_up() {
        call.catch_up().await?;
    }

    // A stale member reports 0 for the numbers that it does not know yet.
    let is_stale = !member.lifecycle.has_caught_up();
    let node = member.node.status();
    let revision = if is_stale { 0 } else { member.data.reader.revision() };
    let space = member.data.space.current();
    let stored = space.usage(Resource::Disk);
    let used_bytes = if is_stale { 0 } else { stored.used().cast_signed() };
    let raft_index = if is_stale { 0 } else { node.commit_index };
    let errors = status_errors(member, node.leader.is_some(), is_stale);

    // Every user may read this response, so it lists each field, and none may name data or quote
    // the error of another system. Such details belong into the private part of `GET /status`.
    Ok(StatusResponse {
        header: Some(member.header(revision)),
        version: API_VERSION.to_owned(),
        storage_version: CLUSTER_VERSION.to_owned(),
        downgrade_info: Some(DowngradeInfo::default()),
        errors,

        leader: node.leader.unwrap_or(0),
        is_learner: node.member_kind != MemberKind::Voter,
        raft_index,
        raft_term: node.term,
        raft_applied_index: node.applied_index,

        // Both sizes are equal, because tools would answer a difference with a defragmentation.
        db_size: used_bytes,
        db_size_in_use: used_bytes,
        db_size_quota: space.database_quota().try_into().unwrap_or(i64::MAX),

        quorate_warnings: member.security.warnings(),
        quorate_exposures: member.security.exposures.clone(),
        quorate_version: env!("CARGO_PKG_VERSION").to_owned(),
        quorate_last_term: node.last_term,
        quorate_last_index: node.last_index,
        quorate_is_stale: is_stale,
        quorate_history: member.node.history_id().unwrap_or(0),
        quorate_cluster_version: node.cluster_version.to_string(),
        quorate_upgrade: describe_upgrade(member).unwrap_or_default(),
    })
}

/// Returns the problems that the status reports.
fn status_errors(member: &LocalMember, has_leader: bool, is_stale: bool) -> Vec<String> {
    let mut errors = Vec::new();

    if !has_leader {
        errors.push(Error::NoLeader.to_string());
        if is_stale {
            errors.push(format!("its state is old, because {}", Impairment::CatchingUp));
        }
    }

    for alarm in member.alarms() {
        errors.push(alarm.to_status_error());
    }

    errors.extend(member.describe_alarm());
    errors.extend(member.describe_full_memory().map(|cause| format!("memory is full: {cause}")));
    errors.extend(member.describe_lost_values());

    if has_leader {
        errors.extend(member.problem());
    }

    errors
}

/// Lists, activates or deactivates alarms.
///
/// As in etcd, the call needs a quorum, and `etcdctl endpoint health` uses it. However, a member
/// that knows of a full disk skips the quorum check, which that disk could block.
pub(crate) async fn alarm(call: &Call, request: AlarmRequest) -> Result<AlarmResponse, Error> {
    let member = &call.member;
    if member.node.members_without_space().is_empty() {
        member.unless_draining(call.linearize()).await??;
    }

    authorize_alarm(call, &request).await?;

    // `action()` decodes an unknown number as `Get`, so such a request changes nothing.
    let alarms = match (request.action(), request.alarm()) {
        (AlarmAction::Get, AlarmType::None | AlarmType::Nospace) => member.alarms(),
        (AlarmAction::Activate, AlarmType::Nospace) => activate(call, request.member_id).await?,
        (AlarmAction::Deactivate, AlarmType::Nospace) => {
            deactivate(call, request.member_id).await?
        }
        (AlarmAction::Activate, AlarmType::Corrupt) => {
            let text = "quorate: the alarm CORRUPT is not supported; stop the member instead";
            return Err(Error::Unsupported(text.into()));
        }
        // No alarm of these types is ever active, so there is nothing to list or to change.
        (_, AlarmType::None | AlarmType::Corrupt) => Vec::new(),
    };

    Ok(AlarmResponse { header: member.current_header(), alarms })
}

/// Checks the caller of [`alarm`]. Any user may list the alarms. Every other action, including an
/// unknown one, needs an administrator.
async fn authorize_alarm(call: &Call, request: &AlarmRequest) -> Result<(), Error> {
    // This compares the numbers, because `action()` also returns `Get` for an unknown one.
    let is_listing = request.action == i32::from(AlarmAction::Get);
    if is_listing {
        // A listing must report a full disk, so it does not wait for the member to catch up.
        return call.authorize_read(Access::AnyUser).await;
    }

    // With a full disk, `alarm` skips the quorum check, so the member may still replay its log.
    // A change must not rely on the old users and alarms of such a member.
    call.catch_up().await?;
    call.authorize_read(Access::Admin).await
}

/// Activates an alarm, and returns it.
async fn activate(call: &Call, id: u64) -> Result<Vec<AlarmMember>, Error> {
    call.propose(None, ActivateAlarm { member: id }).await?;

    // Apply ignores a new alarm if the list is full.
    let alarms = call.member.data.space.alarms();
    if alarms.of(id).is_none() && alarms.iter().count() >= ALARMS_MAX {
        return Err(Error::Exhausted("quorate: too many alarms; disarm some first".into()));
    }

    Ok(vec![AlarmMember { member_id: id, alarm: AlarmType::Nospace.into() }])
}

/// Removes and returns a replicated alarm. The alarm of a full disk lasts as long as its cause.
async fn deactivate(call: &Call, id: u64) -> Result<Vec<AlarmMember>, Error> {
    if call.member.data.space.alarms().of(id).is_none() {
        return Ok(Vec::new());
    }

    call.propose(None, DeactivateAlarm { member: id }).await?;
    Ok(vec![AlarmMember { member_id: id, alarm: AlarmType::Nospace.into() }])
}

/// Rejects every downgrade. A success would invite the operator to start etcd on this data
/// directory, where etcd finds no data. A cancellation always succeeds, as in etcd.
pub(crate) async fn downgrade(
    call: &Call,
    request: DowngradeRequest,
) -> Result<DowngradeResponse, Error> {
    match DowngradeAction::try_from(request.action) {
        Ok(DowngradeAction::Cancel) => Ok(DowngradeResponse {
            header: call.member.current_header(),
            version: CLUSTER_VERSION.trim_end_matches(".0").to_owned(),
        }),
        Ok(DowngradeAction::Validate | DowngradeAction::Enable) => {
            Err(of_downgrade(&request.version))
        }
        Err(_) => Err(Error::Kind(ErrorKind::UnknownMethod)),
    }
}

/// Returns the error for a downgrade to `target`. etcd accepts only the previous minor version.
fn of_downgrade(target: &str) -> Error {
    let Some(target) = MinorVersion::parse(target) else {
        return Error::Kind(ErrorKind::MalformedDowngradeVersion);
    };

    let previous = MinorVersion::parse(API_VERSION).map(MinorVersion::previous);
    if previous != Some(target) {
        return Error::Kind(ErrorKind::InvalidDowngradeVersion);
    }

    Error::Conflict(
        "quorate: etcd cannot read this data directory, so a downgrade in place is impossible; \
         run `quorate snapshot save --format etcd` and restore the file with etcdutl \
         (docs/operating/from-etcd.md)"
            .into(),
    )
}

/// A version of etcd without its patch level.
#[derive(Clone, Copy, PartialEq, Eq)]
struct MinorVersion {
    major: u32,
    minor: u32,
}

impl MinorVersion {
    /// Parses `MAJOR.MINOR` or `MAJOR.MINOR.PATCH`, and ignores a suffix after `-` or `+`.
    fn parse(text: &str) -> Option<Self> {
        let release = text.split(['-', '+']).next()?;

        // A fourth part is enough to reject the text, so a long one is not split any further.
        let parts = release.splitn(4, '.');
        let numbers: Vec<u32> = parts.map(|part| part.parse().ok()).collect::<Option<_>>()?;

        match numbers[..] {
            [major, minor] | [major, minor, _] => Some(Self { major, minor }),
            _ => None,
        }
    }

    fn previous(self) -> Self {
        Self { minor: self.minor - 1, ..self }
    }
}

/// Defragments the memory of the state, which a member also does by itself. Unlike in etcd, reads
/// and writes continue meanwhile.
pub(crate) async fn defragment(
    call: &Call,
    _: DefragmentRequest,
) -> Result<DefragmentResponse, Error> {
    // Each call copies the whole state, so it takes turns with the hashes and the snapshots.
    let _permit = call.member.resources.scans.permit().await;

    call.member.defragment().await;
    Ok(DefragmentResponse { header: None })
}

/// Returns the same hash as [`hash_kv`] at the current revision.
pub(crate) async fn hash(call: &Call, _: HashRequest) -> Result<HashResponse, Error> {
    let HashKvResponse { header, hash, .. } = hash_kv(call, HashKvRequest::default()).await?;
    Ok(HashResponse { header, hash })
}

/// Hashes the local state up to a revision, as etcd does, so that members can be compared.
/// Revision 0 selects the current one. Only an administrator may call this.
pub(crate) async fn hash_kv(
    call: &Call,
    HashKvRequest { revision }: HashKvRequest,
) -> Result<HashKvResponse, Error> {
    let member = &call.member;

    // The permit precedes the view, so that a waiting call does not keep an old state in memory.
    let permit = member.resources.scans.permit().await;

    // A member that replays its log has old data and old users, so it first catches up. The check
    // follows the view, so that the permissions are at least as new as the hashed data.
    call.catch_up().await?;
    let view = member.data.reader.view();
    call.authorize_read(Access::Admin).await?;

    let current_revision = view.revision();
    let compact_revision = view.status().compacted;

    // A compaction changes the hash of its own revision, but etcd returns the earlier value.
    if revision == compact_revision
        && let Some(earlier) = member.data.hashes.find(revision)
    {
        return Ok(HashKvResponse { header: Some(member.header(current_revision)), ..earlier });
    }

    let hashing = spawn_blocking(move || {
        // The scan continues if the call is cancelled, so the thread holds the permit.
        let _permit = permit;
        quorate_backup::hash_kv(&view, revision)
    });
    // Joining the task can fail only while the process exits.
    let hash = hashing.await.map_err(|_| Error::Stopped)??;

    let wants_current = revision == 0;
    let hash_revision = if wants_current { current_revision } else { revision };
    let header = Some(member.header(current_revision));
    let response = HashKvResponse { header, hash, compact_revision, hash_revision };

    // A later call needs this value once its revision is compacted.
    member.data.hashes.remember(response);
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// etcd accepts these versions, so the differential test cannot compare them.
    #[test]
    fn a_valid_downgrade_is_rejected_with_the_way_back() {
        for version in ["3.6", "3.6.2", "3.6.0-rc.1"] {
            let Error::Conflict(text) = of_downgrade(version) else { panic!("{version}") };
            assert!(text.contains("snapshot save --format etcd"), "{text}");
        }
    }
}
