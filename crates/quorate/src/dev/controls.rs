//! The port at which the dashboard stops, starts and isolates the members of `quorate dev`.
//!
//! It stays open while all members are stopped. Its path is a secret that only a member's status
//! reveals, so other pages in a browser cannot use it.

use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use axum::extract::Path;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};

/// The state of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum State {
    Running,
    /// The member runs, but exchanges no Raft messages.
    Isolated,
    Stopped,
}

/// A request for the states of all members, after an optional change of one.
pub(super) struct Request {
    pub(super) change: Option<(String, State)>,
    pub(super) reply: oneshot::Sender<Result<Vec<(String, State)>>>,
}

/// Serves `GET URL` and `POST URL/NAME/STATE`. Returns the URL, and the requests.
pub(super) async fn listen() -> Result<(String, mpsc::Receiver<Request>)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
    let listener = listener.context("cannot listen for the dashboard's controls")?;
    let secret = getrandom::u64().map_err(std::io::Error::other)?;
    let (path, (sender, requests)) = (format!("/{secret:016x}"), mpsc::channel(1));
    let url = format!("http://{}{path}", listener.local_addr()?);
    let other = sender.clone();
    let change = move |Path(change)| respond(other, Some(change));
    let router = Router::new()
        .route(&path, get(move || respond(sender, None)))
        .route(&format!("{path}/{{name}}/{{state}}"), post(change));
    tokio::spawn(axum::serve(listener, router).into_future());
    Ok((url, requests))
}

async fn respond(requests: mpsc::Sender<Request>, change: Option<(String, State)>) -> Response {
    let (reply, states) = oneshot::channel();
    requests.send(Request { change, reply }).await.ok();
    let body = match states.await.context("the cluster is stopping").flatten() {
        Ok(states) => Ok(Json(states)),
        Err(error) => Err((StatusCode::CONFLICT, format!("{error:#}"))),
    };
    ([(header::ACCESS_CONTROL_ALLOW_ORIGIN, "*")], body).into_response()
}
