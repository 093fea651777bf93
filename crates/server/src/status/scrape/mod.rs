//! `GET /metrics`, the page that Prometheus scrapes.
//!
//! **Invariant:** a scrape neither waits for the node nor delays it. It reads only atomics, store
//! statistics and the system, so it also works without a leader and after the member has stopped.

mod process;
mod series;
mod sharing;

use std::sync::Arc;

use axum::extract::{Extension, State};
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use http::header::CONTENT_TYPE;

pub(super) use self::sharing::Scrapes;
use super::Shared;
use crate::metrics::page;

/// The extension of a scrape whose sender could also list the topics, unless users are enabled.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MayListTopics;

/// Handles `GET /metrics`, regardless of the member's state.
pub(crate) async fn show(
    State(shared): State<Arc<Shared>>,
    may_list_topics: Option<Extension<MayListTopics>>,
) -> Response {
    let has_names = may_list_topics.is_some();
    let member = &shared.member;
    let scrapes = if has_names { &shared.scrapes_with_names } else { &shared.scrapes };
    let metrics = &member.telemetry.metrics;
    let _active = metrics.scrapes_active.raise();

    let member = member.clone();
    let render =
        move || series::collect(&member, has_names).text().map_err(|error| error.to_string());

    match scrapes.page(render).await {
        Ok(text) => {
            metrics.scrapes.increment();
            ([(CONTENT_TYPE, page::FORMAT)], text).into_response()
        }
        Err(error) => {
            metrics.failed_scrapes.increment();
            (StatusCode::INTERNAL_SERVER_ERROR, error).into_response()
        }
    }
}
