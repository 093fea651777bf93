//! The HTTP routes for operators: the status, the probes, the metrics page and the dashboard.
//!
//! This file has the routes and `GET /status`.

pub(crate) mod cluster;
pub(crate) mod dashboard;
mod health;
mod log_entries;
mod metrics;
mod redaction;
mod scrapes;
mod topics;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use axum::routing::{MethodRouter, get};
use bytes::Bytes;
use quorate_node::{
    Availability, MemberKind, NodeDetail, NodeId, PeerDetail, ReplicationState, RoleName,
    TimerDetail,
};
use quorate_state::Cause;
use serde::Serialize;
use tokio::time::timeout;

use self::log_entries::Entry;
pub(crate) use self::metrics::MayListTopics;
use self::scrapes::Scrapes;
use self::topics::{Survey, Warning};
use crate::API_VERSION;
use crate::common::Error;
use crate::common::initial_cluster::hex_id;
use crate::member::backup::BackupStatus;
use crate::member::{Call, LocalMember};
use crate::rest::error::ApiError;
use crate::rest::response;

/// The number of recent log entries to show.
const ENTRIES_MAX: u64 = 10;

/// The timeout for querying the node's driver thread, which normally responds within one iteration
/// of its loop.
const DRIVER_TIMEOUT: Duration = Duration::from_secs(5);

/// The state that the handlers share.
pub(crate) struct Shared {
    member: Arc<LocalMember>,
    /// The latest response to `GET /cluster`.
    cluster: cluster::Cache,
    /// The metrics pages without and with the names of topics.
    scrapes: Scrapes,
    scrapes_with_names: Scrapes,
    /// The sizes of the latest responses to `GET /status` and `GET /cluster`.
    status_bytes: AtomicUsize,
    cluster_bytes: AtomicUsize,
}

/// Returns every path with its handlers, except those of the dashboard.
pub(crate) fn routes(member: &Arc<LocalMember>) -> [(&'static str, MethodRouter); 9] {
    let shared = Arc::new(Shared {
        member: member.clone(),
        cluster: cluster::Cache::default(),
        scrapes: Scrapes::default(),
        scrapes_with_names: Scrapes::default(),
        status_bytes: AtomicUsize::new(0),
        cluster_bytes: AtomicUsize::new(0),
    });

    table().map(|(path, methods)| (path, methods.with_state(shared.clone())))
}

/// Returns the routes without their state, so that a test can compare them with the OpenAPI
/// document.
pub(crate) fn table() -> [(&'static str, MethodRouter<Arc<Shared>>); 9] {
    [
        ("/status", get(show)),
        ("/cluster", get(cluster::show)),
        ("/version", get(health::version)),
        ("/health", get(health::health)),
        ("/metrics", get(health::metrics)),
        ("/livez", get(health::livez)),
        ("/livez/{check}", get(health::livez)),
        ("/readyz", get(health::readyz)),
        ("/readyz/{check}", get(health::readyz)),
    ]
}

/// The response body. Only administrators see a field that `redaction.rs` does not list.
#[derive(Serialize)]
pub(crate) struct Body {
    role: &'static str,
    term: u64,
    id: String,
    name: String,
    cluster: String,
    is_learner: bool,
    leader: Option<String>,
    voted_for: Option<String>,
    commit_index: u64,
    applied_index: u64,
    durable_index: u64,
    last_index: u64,
    last_term: u64,
    snapshot_index: u64,
    election_timer: Option<Timer>,
    peers: Vec<Peer>,
    log: Vec<Entry>,
    topics: Vec<Topic>,
    topic_warnings: Vec<Warning>,
    topics_fill_quota: bool,
    watchers: u64,
    slow_watchers: u64,
    watch_revisions_behind: u64,
    /// The next two fields are `None` until the member has caught up.
    leases: Option<u64>,
    revision: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    auth_revision: Option<u64>,
    version: &'static str,
    cluster_version: String,
    upgrade: Option<String>,
    etcd_version: &'static str,
    availability: &'static str,
    rejects_writes: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    backup: Option<BackupStatus>,
    clock_offset_ms: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    controls_url: Option<String>,
    problems: Vec<String>,
    warnings: Vec<String>,
}

#[derive(Serialize)]
struct Timer {
    elapsed_ms: u64,
    limit_ms: u64,
}

#[derive(Serialize)]
struct Topic {
    topic: String,
    length: u64,
}

#[derive(Serialize)]
struct Peer {
    id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    state: &'static str,
    match_index: u64,
    next_index: u64,
    silent_ms: u64,
}

/// Handles `GET /status`, which needs no leader.
async fn show(State(shared): State<Arc<Shared>>, call: Call) -> Result<Response, ApiError> {
    let build = || async {
        let status = body(&shared.member).await?;
        Ok(Bytes::from(response::line_of(&status)))
    };

    respond(&call, &shared.status_bytes, build).await
}

/// Builds a status within the memory budget. Its size is estimated from the previous one.
async fn respond<F: Future<Output = Result<Bytes, ApiError>>>(
    call: &Call,
    previous_bytes: &AtomicUsize,
    build: impl Fn() -> F,
) -> Result<Response, ApiError> {
    // Reserving first keeps the waiting calls from each holding a status without a charge.
    let delivery = call.delivery();
    let estimate = previous_bytes.load(Ordering::Relaxed);
    delivery.reserve(estimate).await;

    let measure = |body: &Bytes| {
        previous_bytes.store(body.len(), Ordering::Relaxed);
        body.len()
    };
    let body = delivery.build(build, measure).await?;

    redaction::redact(call, body).await
}

/// Collects this member's status. Fails if the member has stopped, or its driver does not respond.
pub(crate) async fn body(member: &LocalMember) -> Result<Body, ApiError> {
    let detail = node_detail(member).await?;
    let peers = peers(member, &detail.peers);
    let watches = member.data.reader.watch_status();
    let log = visible_log(member, &detail);

    // A restarted member has an old state until it has caught up, so it reports none of it.
    let is_current = member.lifecycle.has_caught_up();
    let is_leader = detail.role == RoleName::Leader;
    let survey = if is_current { Survey::of(member) } else { Survey::default() };
    let problems = problems(member, is_leader, &survey);

    Ok(Body {
        role: role(detail.role),
        term: detail.term,
        id: hex_id(member.identity.id),
        name: member.identity.name.clone(),
        cluster: hex_id(member.identity.cluster),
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
        peers,
        log,

        topic_warnings: survey.warnings(),
        topics_fill_quota: survey.fills_quota,
        topics: topic_lengths(survey),
        watchers: watches.watchers,
        slow_watchers: watches.slow_watchers,
        watch_revisions_behind: watches.revisions_behind,
        leases: is_current.then(|| member.data.reader.lease_status().leases),
        revision: is_current.then(|| member.data.reader.revision()),
        auth_revision: member.access.auth_revision(),

        version: env!("CARGO_PKG_VERSION"),
        cluster_version: member.node.status().cluster_version.to_string(),
        upgrade: crate::api::cluster::describe_upgrade(member),
        etcd_version: API_VERSION,

        availability: availability_name(member.availability()),
        rejects_writes: member.node.status().rejects_writes || member.data.quota.has_alarm(),
        backup: member.backup.status(&member.identity.name, is_leader),
        clock_offset_ms: member.clock.deviation_ms(),
        controls_url: member.settings.controls_url.clone(),
        problems,
        warnings: member.security.warnings(),
    })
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

/// Describes the recent log entries, unless this member cannot yet decide who may see them.
fn visible_log(member: &LocalMember, detail: &NodeDetail) -> Vec<Entry> {
    if redaction::may_lack_permissions(member, &detail.entries) {
        return Vec::new();
    }

    detail.entries.iter().map(log_entries::shown).collect()
}

/// Returns the reasons why the cluster is not healthy, as far as this member knows. Each sentence
/// names its member, so that a dashboard can merge the lists of all members. Every user sees them,
/// so none names a topic.
fn problems(member: &LocalMember, is_leader: bool, survey: &Survey) -> Vec<String> {
    let name = &member.identity.name;
    let mut problems = Vec::new();

    let availability = member.availability();
    if let Some(impairment) = availability.impairment() {
        problems.push(format!("{name} cannot serve, because {impairment}."));
    }

    // A draining member may have missed the end of an alarm.
    if !availability.is_draining() {
        for (id, cause) in member.data.quota.alarms().iter() {
            problems.push(describe_alarm(member, NodeId::new(id), cause, survey));
        }
        if survey.full_topics() > 0 {
            problems.push("A topic is full, so its producers fail.".to_owned());
        }
    }

    if let Some(loss) = member.describe_lost_values() {
        problems.push(format!("{name}: {loss}."));
    }
    for warning in member.security.expiry_warnings() {
        problems.push(format!("{name}: {warning}."));
    }
    if let Some(warning) = member.clock.warning() {
        problems.push(format!("{name}: {warning}."));
    }

    let backup_problems = member.backup.problems();
    if let Some(failure) = backup_problems.iter().find(|problem| problem.is_failure(is_leader)) {
        problems.push(format!("The backup is failing. {}", failure.describe(name)));
    }

    problems
}

/// Describes the alarm of the member `id`.
fn describe_alarm(member: &LocalMember, id: NodeId, cause: Cause, survey: &Survey) -> String {
    let name = member.data.names.of(id);
    let remedy = if survey.fills_quota {
        "consume or delete large topics"
    } else {
        "delete keys and compact"
    };

    match cause {
        Cause::Quota(_) => format!("Alarm NOSPACE: {name} exceeds its quota of memory; {remedy}."),
        Cause::Disk(_) => {
            format!("Alarm NOSPACE: {name} exceeds its quota of disk space; {remedy}.")
        }
        Cause::Operator => format!("Alarm NOSPACE: an operator raised it for {name}."),
    }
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

/// Returns the role's name in the Raft paper. A pre-candidate is reported as a candidate.
fn role(role: RoleName) -> &'static str {
    match role {
        RoleName::Follower => "Follower",
        RoleName::PreCandidate | RoleName::Candidate => "Candidate",
        RoleName::Leader => "Leader",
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
        state,
        match_index: peer.match_index,
        next_index: peer.next_index,
        silent_ms: millis(peer.silence),
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
