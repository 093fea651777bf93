//! Collects this member's [`Status`].

use std::collections::BTreeMap;
use std::sync::PoisonError;
use std::time::{Duration, UNIX_EPOCH};

use quorate_node::internal::{
    Availability, Impairment, NodeDetail, NodeId, PeerDetail, ReplicationState, TimerDetail,
};
use quorate_node::{MemberKind, RoleName};
use quorate_state::Cause;
use quorate_state::space::{Resource, Space, Usage, Volume};
use quorate_state::tasks::AutoCompaction;
use tokio::time::timeout;

use super::model::{
    Alarm, Capacity, Entry, Peer, Quota, Quotas, Role, Status, Syncs, Timer, Topic,
};
use super::topics::{Survey, Warning};
use super::verdict::{Severity, findings_of};
use super::{log_entries, redaction};
use crate::common::duration::millis;
use crate::common::{API_VERSION, Error, hex_id};
use crate::events::Circumstance;
use crate::member::LocalMember;
use crate::metrics::syncs::SyncCounts;
use crate::rest::error::ApiError;

/// The number of recent log entries to show.
const ENTRIES_MAX: u64 = 10;

/// The timeout for querying the node's driver thread, which normally responds within one iteration
/// of its loop.
const DRIVER_TIMEOUT: Duration = Duration::from_secs(5);

/// The time for which a status reports that the member has lost its data.
const LOSS_AGE_MAX: Duration = Duration::from_hours(24);

/// The extent of a status.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    /// The status lists all topics.
    WithTopics,
    /// The size does not depend on the number of topics, so the status fits into a peer's response.
    Bounded,
}

/// Returns the status. Fails if the member has stopped, or its driver does not respond.
pub(super) async fn status(member: &LocalMember, extent: Extent) -> Result<Status, ApiError> {
    let detail = node_detail(member).await?;
    let peer_ids = peer_ids(member).await;
    let watches = member.data.reader.watch_status();

    // A restarted member has an old state until it has caught up, so it reports none of it.
    let is_current = member.lifecycle.has_caught_up();
    let survey = if is_current { Survey::of(member) } else { Survey::default() };

    let leases = is_current.then(|| member.data.reader.lease_status());
    let mut status = Status {
        role: role(detail.role),
        term: detail.term,
        is_learner: detail.member_kind != MemberKind::Voter,
        leader: detail.leader.map(|leader| hex_id(leader.value())),
        voted_for: detail.voted_for.map(|candidate| hex_id(candidate.value())),

        commit_index: detail.commit_index,
        applied_index: detail.applied_index,
        durable_index: detail.durable_index,
        last_index: detail.last_index,
        last_term: detail.last_term,
        snapshot_index: detail.snapshot_index,
        election_timer: detail.election_timer.map(timer),
        peers: peers(member, &detail.peers),
        disconnected: disconnected(member, &peer_ids),
        added_names: added_names(member, &peer_ids),
        founders_missing: founders_missing(member),
        replaced_peers: detail.replaced_peers.iter().map(|id| hex_id(id.value())).collect(),
        lost_data_at: lost_data_at(member, &detail),
        log: visible_log(member, &detail),

        topic_warnings: survey.warnings().into_iter().map(Warning::into).collect(),
        has_full_topic: survey.full_topics() > 0,
        topics_fill_quota: survey.fills_quota,
        topics: (extent == Extent::WithTopics).then(|| topic_lengths(survey)),
        watchers: watches.watchers,
        slow_watchers: watches.slow_watchers,
        watch_revisions_behind: watches.revisions_behind,
        leases: leases.map(|status| status.leases),
        empty_leases: leases.map_or(0, |status| status.empty),

        upgrade: crate::api::cluster::describe_upgrade(member),
        controls_url: member.settings.dev_urls.as_ref().map(|urls| urls.controls.clone()),
        client_certificates: member.security.client_warnings(),
        ..health(member)
    };

    let findings = findings_of(&status).into_iter();
    let problems = findings.filter(|finding| finding.severity > Severity::Advice);
    status.problems = problems.map(|finding| finding.to_string()).collect();
    Ok(status)
}

/// Returns the part of the status that is cheap, and needs no response of the driver thread.
pub(super) fn health(member: &LocalMember) -> Status {
    let node = member.node.status();
    let name = &member.identity.name;
    let availability = member.availability();
    let is_current = member.lifecycle.has_caught_up();
    let SyncCounts { all, slow } = member.telemetry.recent_syncs.counts();

    let space = member.data.space.current();
    let mut status = Status {
        id: hex_id(member.identity.id),
        name: name.clone(),
        cluster: hex_id(member.identity.cluster),
        history: member.node.history_id().map(|history| format!("{history:016x}")),
        role: role(node.role),
        leader_priority: member.node.leader_priority(),
        priorities_suspended_ms: member.node.priorities_suspended_for().map(millis),
        uptime_ms: millis(member.telemetry.started_at.elapsed()),
        run_id: Some(format!("{:016x}", member.telemetry.run_id)),
        election_timeout_ms: millis(member.settings.election_timeout),
        leader_lease_ms: Some(member.settings.leader_lease.map_or(0, millis)),
        revision: is_current.then(|| member.data.reader.revision()),
        auth_revision: member.access.auth_revision(),

        version: env!("CARGO_PKG_VERSION").to_owned(),
        cluster_version: node.cluster_version.to_string(),
        etcd_version: API_VERSION.to_owned(),

        availability: availability_name(availability).to_owned(),
        rejects_writes: member.rejects_writes(),
        alarms: if availability.is_draining() { Vec::new() } else { alarms(member) },
        quotas: is_current.then(|| quotas(member, &space)),
        capacity: Some(capacity(&space)),
        shortage: member.describe_need(),
        full_memory: member.describe_full_memory(),
        syncs: Syncs { all, slow },
        lost_values: member.data.reader.lost_values().len() as u64,
        backup: member.backup.status(name, node.role == RoleName::Leader),
        clock_offset_ms: member.clock.deviation_ms(),
        lacks_agreed_time: member.clock.now().is_none(),
        exposures: member.security.exposures.clone(),
        warnings: member.security.warnings(),
        ..Status::default()
    };

    // The replica does not know that a learner awaits its promotion.
    let awaits_vote = node.awaits_vote.then_some(Impairment::AwaitingVote);
    status.set_impairment(availability.impairment().or(awaits_vote));
    status
}

/// Queries the driver thread for the state of Raft. Fails after [`DRIVER_TIMEOUT`].
async fn node_detail(member: &LocalMember) -> Result<NodeDetail, ApiError> {
    let Ok(detail) = timeout(DRIVER_TIMEOUT, member.node.detail(ENTRIES_MAX)).await else {
        return Err(ApiError::unavailable("the member is busy; retry later"));
    };
    let detail = detail.map_err(Error::from)?;

    if member.node.halted().is_some() {
        return Err(Error::Stopped.into());
    }

    Ok(detail)
}

/// Returns the ids of the other members, or none if the driver thread does not respond.
async fn peer_ids(member: &LocalMember) -> Vec<u64> {
    let Ok(Ok(members)) = timeout(DRIVER_TIMEOUT, member.node.members()).await else {
        return Vec::new();
    };
    members.iter().map(|listed| listed.id).filter(|id| *id != member.identity.id).collect()
}

/// Describes the recent log entries, unless this member cannot yet decide who may see them.
fn visible_log(member: &LocalMember, detail: &NodeDetail) -> Vec<Entry> {
    if redaction::may_lack_permissions(member, &detail.entries) {
        return Vec::new();
    }

    detail.entries.iter().map(log_entries::shown).collect()
}

fn alarms(member: &LocalMember) -> Vec<Alarm> {
    let alarm = |(id, cause)| {
        let cause = match cause {
            Cause::Quota(_) => "memory",
            Cause::Disk(_) | Cause::Explicit(_) => "disk",
            Cause::Operator => "operator",
        };
        Alarm { member: member.data.names.of(NodeId::new(id)), cause: cause.to_owned() }
    };

    member.data.space.alarms().iter().map(alarm).collect()
}

fn quotas(member: &LocalMember, space: &Space) -> Quotas {
    let [memory, disk] = space.usages().map(|usage| Quota {
        used: usage.used(),
        reclaimable: reclaimable(member, usage),
        limit: Some(usage.quota).filter(|quota| *quota != u64::MAX),
    });
    Quotas { memory, disk }
}

/// Returns the history that gives way to new data. A retention that the operator has set does not.
pub(super) fn reclaimable(member: &LocalMember, usage: Usage) -> u64 {
    match member.settings.auto_compaction {
        Some(AutoCompaction::UpTo(_)) => usage.history,
        Some(AutoCompaction::Periodic(_) | AutoCompaction::Revision(_)) | None => 0,
    }
}

pub(super) fn capacity(space: &Space) -> Capacity {
    let volume = space.host().volume;

    Capacity {
        memory: space.capacity(Resource::Memory),
        disk: space.capacity(Resource::Disk),
        free_bytes: (volume != Volume::UNLIMITED).then_some(volume.free_bytes),
        free_bytes_min: volume.free_bytes_min(space.contents()),
    }
}

fn disconnected(member: &LocalMember, peer_ids: &[u64]) -> Vec<String> {
    // An isolated member keeps its connections, but drops their messages.
    if member.node.is_isolated() {
        return peer_ids.iter().copied().map(hex_id).collect();
    }

    let peers = member.node.peer_metrics().into_iter();
    peers.filter(|peer| !peer.is_connected).map(|peer| hex_id(peer.id.value())).collect()
}

/// Returns the names that only this member's events have, because it has added those peers.
fn added_names(member: &LocalMember, peer_ids: &[u64]) -> BTreeMap<String, String> {
    let published = names(member);
    let peers = peer_ids.iter().copied();
    let unstarted = Vec::from_iter(peers.filter(|id| !published.contains_key(id)).map(hex_id));
    if unstarted.is_empty() {
        return BTreeMap::new();
    }

    let events = member.telemetry.events.all().into_iter();
    let namings = events.filter(|event| event.circumstance == Some(Circumstance::Naming));
    let names = namings.filter_map(|event| Some((event.member?, event.subject)));
    names.filter(|(id, _)| unstarted.contains(id)).collect()
}

fn founders_missing(member: &LocalMember) -> Vec<String> {
    member.node.founders_missing().into_iter().map(|id| member.data.names.of(id)).collect()
}

/// Returns the time of a recent start on an empty directory, unless the member was new then.
fn lost_data_at(member: &LocalMember, detail: &NodeDetail) -> Option<String> {
    if !detail.has_other_directory {
        return None;
    }

    let started_at = Duration::from_millis(member.telemetry.events.last_empty_start_ms()?);
    let is_recent = member.clock.best_time().abs_diff(started_at) < LOSS_AGE_MAX;
    is_recent.then(|| humantime::format_rfc3339_seconds(UNIX_EPOCH + started_at).to_string())
}

fn topic_lengths(survey: Survey) -> Vec<Topic> {
    let topics = survey.topics.into_iter();
    topics.map(|topic| Topic { topic: topic.name, length: topic.length }).collect()
}

fn peers(member: &LocalMember, details: &[PeerDetail]) -> Vec<Peer> {
    let names = names(member);
    details.iter().map(|detail| peer(detail, &names)).collect()
}

/// Returns the published member names by id.
fn names(member: &LocalMember) -> BTreeMap<u64, String> {
    let known = member.data.attributes.read().unwrap_or_else(PoisonError::into_inner);
    known.iter().map(|(id, member)| (*id, member.name.clone())).collect()
}

fn role(role: RoleName) -> Role {
    match role {
        RoleName::Follower => Role::Follower,
        RoleName::PreCandidate | RoleName::Candidate => Role::Candidate,
        RoleName::Leader => Role::Leader,
    }
}

fn availability_name(availability: Availability) -> &'static str {
    match availability {
        Availability::Serving => "serving",
        Availability::Impaired(_) => "impaired",
        Availability::Draining(_) => "draining",
    }
}

fn timer(timer: TimerDetail) -> Timer {
    Timer { elapsed_ms: millis(timer.elapsed), limit_ms: millis(timer.limit) }
}

fn peer(peer: &PeerDetail, names: &BTreeMap<u64, String>) -> Peer {
    let state = match peer.state {
        ReplicationState::Probing => "probe",
        ReplicationState::Replicating => "replicate",
        ReplicationState::Snapshot => "snapshot",
    };

    Peer {
        id: hex_id(peer.id.value()),
        name: names.get(&peer.id.value()).cloned(),
        state: state.to_owned(),
        match_index: peer.match_index,
        next_index: peer.next_index,
        silent_ms: millis(peer.silence),
    }
}
