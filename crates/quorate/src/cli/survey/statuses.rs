//! The status that each endpoint reports of itself, which a member of etcd does too.

use futures_util::future::join_all;
use quorate_client::message::{ResponseHeader, StatusResponse};
use quorate_client::{Client, Endpoint, Error};
use quorate_server::report::{self, ClusterStatus, Lineage};

use super::split::{Responder, Split};
use crate::cli::session::Session;

/// The responses of several endpoints. Each endpoint is in one of the lists, in the original order.
#[derive(Default)]
pub(in crate::cli) struct Statuses {
    pub(in crate::cli) states: Vec<State>,
    pub(in crate::cli) errors: Vec<Error>,
}

impl Statuses {
    /// Compares all endpoints that have sent a status, or are among the `responders` of a survey.
    pub(in crate::cli) fn find_split(&self, responders: &[Responder]) -> Option<Split> {
        let mut all = Vec::from_iter(self.states.iter().map(State::responder));
        all.extend_from_slice(responders);
        Split::find(&all)
    }

    /// Returns the endpoints that run, but refuse the caller, and so cannot be compared.
    pub(in crate::cli) fn refusals<'a>(
        &'a self,
        client: &'a Client,
        responders: &[Responder],
    ) -> Vec<(&'a Endpoint, &'a Error)> {
        let has_status =
            |endpoint: &Endpoint| self.states.iter().any(|state| state.endpoint == *endpoint);
        let has_report =
            |endpoint: &Endpoint| responders.iter().any(|known| known.endpoint == *endpoint);

        let failed = client.endpoints().filter(|endpoint| !has_status(endpoint)).zip(&self.errors);
        failed
            .filter(|(endpoint, error)| error.is_access_denied() && !has_report(endpoint))
            .collect()
    }

    /// Replaces the error of each `requested` endpoint by the status that another member relays.
    pub(in crate::cli) fn add_relayed(&mut self, requested: &[Endpoint], cluster: &ClusterStatus) {
        let has_failed =
            |endpoint: &&Endpoint| self.states.iter().all(|state| state.endpoint != **endpoint);
        let failed: Vec<_> = requested.iter().filter(has_failed).collect();

        for (endpoint, error) in failed.into_iter().zip(std::mem::take(&mut self.errors)) {
            let advertises = |member: &&report::Member| {
                member
                    .client_urls
                    .iter()
                    .any(|url| url.parse::<Endpoint>().is_ok_and(|own| own == *endpoint))
            };

            match cluster.members.iter().find(advertises).and_then(report::Member::status) {
                Some(status) => self.states.push(State::relayed(endpoint.clone(), status)),
                None => self.errors.push(error),
            }
        }

        // The relayed statuses were appended, so the order must be restored.
        self.states.sort_by_key(|state| requested.iter().position(|own| *own == state.endpoint));
    }
}

/// Requests the status of all endpoints concurrently.
pub(in crate::cli) async fn fetch_statuses(
    session: &Session,
    endpoints: Vec<Endpoint>,
) -> Statuses {
    let responses =
        join_all(endpoints.iter().map(|endpoint| session.client.status(endpoint))).await;

    let mut statuses = Statuses::default();
    for (endpoint, response) in endpoints.into_iter().zip(responses) {
        match response {
            Ok(status) => statuses.states.push(State { endpoint, status }),
            Err(error) => statuses.errors.push(error),
        }
    }

    statuses
}

/// An endpoint and its status.
pub(in crate::cli) struct State {
    pub(in crate::cli) endpoint: Endpoint,
    pub(in crate::cli) status: StatusResponse,
}

impl State {
    /// Converts the status that another member has collected from the member at `endpoint`.
    fn relayed(endpoint: Endpoint, status: &report::Status) -> Self {
        let number = |id: &str| u64::from_str_radix(id, 16).unwrap_or(0);
        let signed = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);

        let header = ResponseHeader {
            cluster_id: number(&status.cluster),
            member_id: number(&status.id),
            revision: status.revision.unwrap_or(0),
            raft_term: status.term,
        };
        let used = status.quotas.map_or(0, |quotas| signed(quotas.disk.used));

        let status = StatusResponse {
            header: Some(header),
            version: status.etcd_version.clone(),
            errors: status.problems.clone(),
            leader: status.leader.as_deref().map_or(0, number),
            is_learner: status.is_learner,
            raft_index: status.commit_index,
            raft_term: status.term,
            raft_applied_index: status.applied_index,
            db_size: used,
            db_size_in_use: used,
            db_size_quota: status.quotas.map_or(0, |quotas| signed(quotas.database_limit())),
            quorate_version: status.version.clone(),
            quorate_cluster_version: status.cluster_version.clone(),
            quorate_upgrade: status.upgrade.clone().unwrap_or_default(),
            quorate_warnings: status.warnings.clone(),
            quorate_last_term: status.last_term,
            quorate_last_index: status.last_index,
            quorate_is_stale: status.revision.is_none(),
            quorate_history: status.history.as_deref().map_or(0, number),
            ..StatusResponse::default()
        };
        Self { endpoint, status }
    }

    /// Returns the member's id, or 0 if the response has no header.
    pub(in crate::cli) fn id(&self) -> u64 {
        self.status.header.map_or(0, |header| header.member_id)
    }

    fn cluster_id(&self) -> u64 {
        self.status.header.map_or(0, |header| header.cluster_id)
    }

    /// Returns the index of the last log entry. An etcd server reports only its commit index.
    pub(in crate::cli) fn last_index(&self) -> u64 {
        self.status.quorate_last_index.max(self.status.raft_index)
    }

    pub(in crate::cli) fn is_leader(&self) -> bool {
        self.id() != 0 && self.status.leader == self.id()
    }

    /// Returns the part of the status that shows to which cluster the endpoint belongs.
    fn responder(&self) -> Responder {
        // A member that reports no history, such as an etcd, has the value 0.
        let history = Some(self.status.quorate_history).filter(|history| *history != 0);

        let lineage = Lineage {
            cluster: format!("{:x}", self.cluster_id()),
            history: history.map(|history| format!("{history:016x}")),
            is_empty: self.status.is_learner && history.is_none() && self.last_index() == 0,
            id: format!("{:x}", self.id()),
            name: None,
            run_id: None,
            leader_term: self.is_leader().then_some(self.status.raft_term),
        };
        Responder { endpoint: self.endpoint.clone(), lineage }
    }
}
