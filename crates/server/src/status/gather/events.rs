//! `GET /events`: the records of all members, merged into one (docs/operating/monitoring.md).

use std::num::NonZeroUsize;
use std::sync::Arc;

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use bytes::Bytes;
use quorate_auth::Access;
use quorate_node::internal::NodeId;
use serde::{Deserialize, Serialize};

use crate::events::absences::Absences;
use crate::events::merge::{Events, merge};
use crate::events::{Observation, discarded_before_ms};
use crate::member::{Call, LocalMember};
use crate::rest::error::ApiError;
use crate::rest::request::parameters;
use crate::rest::response;
use crate::status::{Shared, build_in_budget};

/// The peer call that requests a member's record. No protobuf message begins with a zero byte.
pub(crate) const EVENTS_CALL: Bytes = Bytes::from_static(b"\0events");

/// The number of events in a response, unless the request has a limit.
const LIMIT_DEFAULT: usize = 200;

/// The answer to [`EVENTS_CALL`].
#[derive(Deserialize, Serialize)]
struct Record {
    events: Vec<Observation>,
    auth_revision: Option<u64>,
}

/// The events of all members, before their reduction for a caller.
pub(in crate::status) struct Merged {
    pub(super) events: Events,
    pub(super) absences: Absences,
    /// The newest revision of the users that any member knows.
    auth_revision: Option<u64>,
}

#[derive(Deserialize)]
struct Parameters {
    limit: Option<NonZeroUsize>,
}

/// Handles `GET /events`, which needs no leader.
pub(crate) async fn show(
    State(shared): State<Arc<Shared>>,
    call: Call,
    uri: Uri,
) -> Result<Response, ApiError> {
    let Parameters { limit } = parameters::query(&uri)?;
    let limit = limit.map_or(LIMIT_DEFAULT, usize::from);

    let build = || async {
        let merged = shared.events.get(0, gather_all(&shared.member)).await?;
        call.authorize_read(Access::AnyUser).await?;

        // A member that is behind cannot decide who may see newer changes of the users.
        let is_current = merged.auth_revision <= call.member.access.auth_revision();
        let is_admin = is_current && call.is_allowed(Access::Admin);

        let all = merged.events.events.iter();
        let visible = all.filter(|event| is_admin || event.kind.is_public());
        let omitted = visible.clone().count().saturating_sub(limit);

        let body = Events {
            events: visible.skip(omitted).cloned().collect(),
            missing: merged.events.missing.clone(),
            omitted,
            discarded_before_ms: merged.events.discarded_before_ms,
        };
        Ok(Bytes::from(response::line_of(&body)))
    };

    let body = build_in_budget(&call, &shared.events_bytes, build).await?;
    Ok(response::of_bytes(StatusCode::OK, body))
}

/// Answers [`EVENTS_CALL`].
pub(crate) fn answer(member: &LocalMember) -> Bytes {
    response::line_of(&own_record(member)).into()
}

fn own_record(member: &LocalMember) -> Record {
    let events = member.telemetry.events.all();
    let mut auth_revision = member.access.auth_revision();

    // A restarted member has events about users before it has applied those users again.
    if !member.lifecycle.has_caught_up() && member.access.expects_users {
        auth_revision = Some(u64::MAX);
    }
    Record { events, auth_revision }
}

pub(super) async fn gather_all(member: &LocalMember) -> Result<Merged, ApiError> {
    let gathered = super::from_all(member, EVENTS_CALL, own_record(member)).await?;
    let voters = voter_names(member).await;
    let records = &gathered.documents;

    let auth_revision = records.iter().filter_map(|(_, record)| record.auth_revision).max();
    let observations = records.iter().flat_map(|(name, record)| {
        record.events.iter().map(move |observation| (name.as_str(), observation))
    });

    let mut absences = Absences::new(voters.len());
    for (name, record) in records.iter().filter(|(name, _)| voters.contains(name)) {
        absences.add(name, &record.events);
    }

    let discarded = records.iter().filter_map(|(_, record)| discarded_before_ms(&record.events));
    let events = Events {
        events: merge(observations.collect(), &absences),
        missing: gathered.missing,
        omitted: 0,
        discarded_before_ms: discarded.max(),
    };
    Ok(Merged { events, absences, auth_revision })
}

/// Returns the names under which the voters' records are gathered, or none if the member stops.
async fn voter_names(member: &LocalMember) -> Vec<String> {
    let name_of = |id| {
        let is_own = id == member.identity.id;
        if is_own { member.identity.name.clone() } else { member.data.names.of(NodeId::new(id)) }
    };

    let members = member.node.members().await.unwrap_or_default();
    members.iter().filter(|info| info.is_voter).map(|info| name_of(info.id)).collect()
}
