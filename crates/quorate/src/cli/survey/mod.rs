//! Fetches the reports in which one member describes the whole cluster.
//!
//! One reachable member is enough, such as the one behind a port-forward. A URL that this client
//! cannot reach therefore proves nothing about its member.

pub(super) mod split;
pub(super) mod statuses;

use std::cmp::Reverse;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_client::{Client, Endpoint, Error};
use quorate_server::report::{ClusterStatus, Lineage, Member};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use self::split::Responder;
use super::failure::{Failure, cause};

/// The time for a member that its peers cannot reach. If it runs, it waits a second for them.
const MISSING_MEMBER_TIMEOUT: Duration = Duration::from_secs(2);

/// The reason why one URL has not provided a report.
#[derive(Debug)]
pub(super) enum FetchError {
    /// The request has failed.
    Request(Error),
    /// The response is not the expected JSON.
    Body(Endpoint, serde_json::Error),
}

impl FetchError {
    fn is_access_denied(&self) -> bool {
        matches!(self, Self::Request(error) if error.is_access_denied())
    }

    /// Describes the failure, for a list of several.
    pub(super) fn cause(&self) -> String {
        match self {
            Self::Request(error) => cause(error),
            Self::Body(endpoint, error) => format!("{endpoint} sent an invalid report: {error}"),
        }
    }
}

/// Requests the JSON document at `path` from one endpoint.
pub(super) async fn fetch<T: DeserializeOwned>(
    client: &Client,
    endpoint: &Endpoint,
    path: &str,
) -> Result<T, FetchError> {
    let body = client.fetch(endpoint, path).await.map_err(FetchError::Request)?;
    serde_json::from_slice(&body).map_err(|error| FetchError::Body(endpoint.clone(), error))
}

/// Requests the document at `path` from all endpoints. Fails unless at least one sends it.
pub(super) async fn fetch_from_endpoints<T: DeserializeOwned>(
    client: &Client,
    path: &str,
) -> Result<Vec<T>, Failure> {
    let documents = fetch_by_endpoint(client, path).await?;
    Ok(documents.into_iter().map(|(_, document)| document).collect())
}

/// Works like [`fetch_from_endpoints`], but also returns the sender of each document.
async fn fetch_by_endpoint<'a, T: DeserializeOwned>(
    client: &'a Client,
    path: &str,
) -> Result<Vec<(&'a Endpoint, T)>, Failure> {
    let results = join_all(client.endpoints().map(|endpoint| fetch(client, endpoint, path))).await;

    let mut documents = Vec::new();
    let mut errors = Vec::new();
    for (endpoint, result) in client.endpoints().zip(results) {
        match result {
            Ok(document) => documents.push((endpoint, document)),
            Err(error) => errors.push(error),
        }
    }
    if !documents.is_empty() {
        return Ok(documents);
    }

    // A member that refuses the caller does run, so other endpoints would not help.
    if let Some(denial) = errors.iter().find(|error| error.is_access_denied()) {
        let cause = denial.cause();
        return Err(Failure::new(format!("the cluster shows this report only to a user: {cause}")));
    }

    let causes: Vec<_> = errors.iter().map(FetchError::cause).collect();
    Err(Failure::new(format!(
        "no endpoint reports on its cluster: {}; --endpoints must name a running member of \
         quorate",
        causes.join(", ")
    )))
}

/// The reports of all endpoints.
pub(super) struct Survey {
    /// The statuses that the endpoints know together.
    pub(super) cluster: ClusterStatus,
    /// The endpoints that have sent their own status. `cluster` has only one for each member id.
    pub(super) responders: Vec<Responder>,
}

/// Fetches and merges the reports of all endpoints.
pub(super) async fn cluster_at_endpoints(client: &Client) -> Result<Survey, Failure> {
    let mut views = Vec::new();
    let mut responders = Vec::new();
    for (endpoint, view) in fetch_by_endpoint::<ClusterStatus>(client, "/cluster").await? {
        if let Some(collector) = view.member(&view.collected_by)
            && let Some(status) = collector.status()
        {
            let lineage = Lineage::of(collector, status);
            responders.push(Responder { endpoint: endpoint.clone(), lineage });
        }
        views.push(view);
    }

    // The view with the newest leader has the current members. An empty member knows none.
    let term = |view: &ClusterStatus| view.leader().map(|leader| leader.status.term);
    let has_log = |view: &ClusterStatus| {
        let own = view.member(&view.collected_by).and_then(Member::status);
        own.is_some_and(|status| !status.has_empty_log())
    };
    views.sort_by_key(|view| Reverse((term(view), has_log(view), view.statuses().count())));

    let mut views = views.into_iter();
    let mut cluster = views.next().unwrap_or_default();
    views.for_each(|view| cluster.merge(view));
    Ok(Survey { cluster, responders })
}

/// Works like [`cluster_at_endpoints`], but also tries the client URLs of the missing members. They
/// may run on the other side of a partition, or in a separate cluster.
pub(super) async fn whole_cluster(client: &Client) -> Result<Survey, Failure> {
    let Survey { mut cluster, responders } = cluster_at_endpoints(client).await?;

    let missing = cluster.members.iter().filter(|member| member.status.is_none());
    let urls = missing.flat_map(|member| &member.client_urls);
    let mut others: Vec<Endpoint> = urls.filter_map(|url| url.parse().ok()).collect();
    others.retain(|other| client.endpoints().all(|given| given != other));

    let fetch_view = async |endpoint| {
        timeout(MISSING_MEMBER_TIMEOUT, fetch(client, endpoint, "/cluster")).await.ok()?.ok()
    };
    let views = join_all(others.iter().map(fetch_view)).await;
    views.into_iter().flatten().for_each(|view| cluster.merge(view));
    Ok(Survey { cluster, responders })
}
