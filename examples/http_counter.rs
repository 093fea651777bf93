//! A replicated counter behind HTTP, with a status and metrics for its operator.
//!
//! `http_counter ID CLIENT-ADDRESS ADDRESS…` runs member ID of the cluster at these addresses. It
//! keeps its log in `http-counter-ID`, and serves these routes at CLIENT-ADDRESS:
//!
//! ```text
//! POST /next       the next number, which no other call receives
//! GET /status      the member's status, as JSON
//! GET /metrics     the page that Prometheus scrapes
//! ```
//!
//! It needs the feature `prometheus` of `quorate-node`.

use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use quorate_node::{Client, Node, NodeBuilder, StateMachine};
use tokio::net::TcpListener;
use tokio::time::timeout;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

impl StateMachine for Counter {
    type Command = ();
    type Reply = u64;

    fn apply(&mut self, (): ()) -> u64 {
        self.0 += 1;
        self.0
    }
}

/// Returns the routes for an operator. They never wait, so they also answer without a leader.
fn monitoring<M: StateMachine>(node: Node<M>) -> Router {
    Router::new()
        .route("/status", get(async |node: State<Node<M>>| Json(node.status())))
        .route("/metrics", get(async |node: State<Node<M>>| node.metrics_text()))
        .with_state(node)
}

/// Handles `POST /next`. A proposal waits while there is no leader, so it needs a timeout.
async fn next(client: State<Client<Counter>>) -> (StatusCode, String) {
    match timeout(REQUEST_TIMEOUT, client.propose(())).await {
        Ok(Ok(number)) => (StatusCode::OK, format!("{number}\n")),
        Ok(Err(error)) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")),
        Err(_) => (StatusCode::GATEWAY_TIMEOUT, "timed out; retry the request\n".into()),
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    const USAGE: &str = "usage: http_counter ID CLIENT-ADDRESS ADDRESS…";
    let mut arguments = std::env::args().skip(1);
    let id = arguments.next().ok_or(USAGE)?.parse()?;
    let listener = TcpListener::bind(arguments.next().ok_or(USAGE)?).await?;

    let node = NodeBuilder::new(id, format!("http-counter-{id}"))
        .cluster("http-counter")
        .members((1..).zip(arguments))
        .start(Counter::default())
        .await?;

    let routes = Router::new()
        .route("/next", post(next))
        .with_state(node.client())
        .merge(monitoring(node.clone()));

    tokio::select! {
        served = axum::serve(listener, routes) => Ok(served?),
        halted = node.stopped() => Err(halted.to_string().into()),
    }
}
