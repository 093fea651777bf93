//! A member's reports to its operators.
//!
//! | subject | code |
//! |---|---|
//! | `/status`, the status of this member | this file, `model`, `collect` and their helpers |
//! | the reports of all members: `/cluster`, `/events` and `/figures` | `gather` |
//! | the decision about a cluster's health | `verdict` |
//! | the task that records events and figures | `recorder` |
//! | `/health`, `/livez`, `/readyz` and `/version` | `probes` |
//! | `/metrics` | `scrape` |
//! | the pages for a browser | `dashboard` |
//!
//! Requests update the data behind these reports, so it lies below the member, in the modules
//! `events`, `figures`, `requests` and `metrics`.

mod collect;
pub(crate) mod dashboard;
pub(crate) mod gather;
mod log_entries;
pub(crate) mod model;
pub(crate) mod probes;
pub(crate) mod recorder;
mod redaction;
pub(crate) mod scrape;
mod topics;
pub(crate) mod verdict;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::extract::State;
use axum::response::Response;
use bytes::Bytes;

use self::gather::{Cache, events};
use self::scrape::Scrapes;
use crate::member::{Call, LocalMember};
use crate::rest::error::ApiError;
use crate::rest::response;

/// The state that the handlers share.
pub(crate) struct Shared {
    pub(crate) member: Arc<LocalMember>,
    /// The latest documents that were gathered from all members.
    cluster: Cache<Bytes>,
    events: Cache<events::Merged>,
    figures: Cache<Bytes>,
    /// The metrics pages without and with the names of topics.
    scrapes: Scrapes,
    scrapes_with_names: Scrapes,
    /// The size of the latest response of each route.
    status_bytes: AtomicUsize,
    cluster_bytes: AtomicUsize,
    events_bytes: AtomicUsize,
    figures_bytes: AtomicUsize,
}

impl Shared {
    pub(crate) fn new(member: &Arc<LocalMember>) -> Arc<Self> {
        Arc::new(Self {
            member: member.clone(),
            cluster: Cache::new(),
            events: Cache::new(),
            figures: Cache::new(),
            scrapes: Scrapes::default(),
            scrapes_with_names: Scrapes::default(),
            status_bytes: AtomicUsize::new(0),
            cluster_bytes: AtomicUsize::new(0),
            events_bytes: AtomicUsize::new(0),
            figures_bytes: AtomicUsize::new(0),
        })
    }
}

/// Handles `GET /status`, which needs no leader.
pub(crate) async fn show(
    State(shared): State<Arc<Shared>>,
    call: Call,
) -> Result<Response, ApiError> {
    let build = || async {
        let status = collect::status(&shared.member, collect::Extent::WithTopics).await?;
        Ok(Bytes::from(response::line_of(&status)))
    };

    let body = build_in_budget(&call, &shared.status_bytes, build).await?;
    redaction::redact(&call, body).await
}

/// Builds a response within the memory budget. Its size is estimated from the previous one.
async fn build_in_budget<F: Future<Output = Result<Bytes, ApiError>>>(
    call: &Call,
    previous_bytes: &AtomicUsize,
    build: impl Fn() -> F,
) -> Result<Bytes, ApiError> {
    // A dashboard that waits for a dead member must not distort the latency of the requests.
    call.measurements.discard_trace();

    // Reserving first keeps the waiting calls from each holding a response without a charge.
    let delivery = call.delivery();
    let estimate = previous_bytes.load(Ordering::Relaxed);
    delivery.reserve(estimate).await;

    let measure = |body: &Bytes| {
        previous_bytes.store(body.len(), Ordering::Relaxed);
        body.len()
    };
    let body = delivery.build(build, measure).await?;

    delivery.shrink_to(body.len());
    Ok(body)
}
