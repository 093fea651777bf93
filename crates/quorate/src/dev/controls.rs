//! The port at which the dashboard and the command line stop, start and isolate the members of
//! `quorate dev`.
//!
//! It stays open while all members are stopped. Its path is a secret that only a member's status
//! and the data directory reveal, so other pages in a browser cannot use it.

use std::fmt;
use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::{Context, Result, bail};
use axum::extract::Path as UrlPath;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};

/// The name that selects the current leader.
pub(super) const LEADER: &str = "leader";

/// The file in the data directory that has the URL of the controls.
const URL_FILE: &str = "controls";

/// The state of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum State {
    Running,
    /// The member runs, but exchanges no Raft messages.
    Isolated,
    Stopped,
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Running => "running",
            Self::Isolated => "isolated",
            Self::Stopped => "stopped",
        })
    }
}

/// A member's name, with its current or requested state.
pub(super) struct MemberState {
    pub(super) name: String,
    pub(super) state: State,
}

/// A request for the states of all members, after an optional change of one.
pub(super) struct Request {
    pub(super) change: Option<MemberState>,
    pub(super) reply: oneshot::Sender<Result<Vec<MemberState>>>,
}

/// The open port of the controls.
pub(super) struct Controls {
    /// The URL, which includes the secret.
    pub(super) url: String,
    pub(super) requests: mpsc::Receiver<Request>,
}

/// Listens on a free port, and forwards the requests to the returned channel. `GET URL` lists the
/// states of the members, and `POST URL/NAME/STATE` changes one.
pub(super) async fn listen() -> Result<Controls> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
        .await
        .context("cannot listen for the dashboard's controls")?;

    // Any page in a browser can reach this port, so the path must be impossible to guess.
    let secret = u64::from_le_bytes(quorate_node::internal::random_bytes());
    let path = format!("/{secret:016x}");
    let url = format!("http://{}{path}", listener.local_addr()?);

    let (sender, requests) = mpsc::channel(1);
    let list = {
        let sender = sender.clone();
        move || respond(sender, None)
    };
    let change = move |UrlPath((name, state)): UrlPath<(String, State)>| {
        respond(sender, Some(MemberState { name, state }))
    };

    let router = Router::new()
        .route(&path, get(list))
        .route(&format!("{path}/{{name}}/{{state}}"), post(change));
    // The task is detached, because the port stays open until the process exits.
    tokio::spawn(axum::serve(listener, router).into_future());

    Ok(Controls { url, requests })
}

/// Stores the URL of the controls for `quorate dev stop`. Only this user can read it.
///
/// The returned file excludes another `quorate dev`, even while all members are stopped.
pub(super) fn store_url(data_dir: &Path, url: &str) -> Result<File> {
    let path = data_dir.join(URL_FILE);
    let cannot_write = || format!("cannot write {}", path.display());

    let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(&path);
    let mut file = file.with_context(cannot_write)?;
    if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
        bail!(
            "another 'quorate dev' uses {}; start its members with 'quorate dev start', or end it",
            data_dir.display()
        );
    }

    file.set_len(0).and_then(|()| file.write_all(url.as_bytes())).with_context(cannot_write)?;
    Ok(file)
}

/// Returns the URL that the last `quorate dev` has stored. That process may have ended.
pub(super) fn load_url(data_dir: &Path) -> io::Result<String> {
    fs::read_to_string(data_dir.join(URL_FILE))
}

/// Passes a request to the cluster, and responds with a JSON array of `[name, state]` pairs.
async fn respond(requests: mpsc::Sender<Request>, change: Option<MemberState>) -> Response {
    // A failed send drops `reply`, so the wait for the states reports that failure too.
    let (reply, states) = oneshot::channel();
    requests.send(Request { change, reply }).await.ok();

    let body = match states.await.context("the cluster is stopping").flatten() {
        Ok(states) => {
            let pairs: Vec<_> =
                states.into_iter().map(|member| (member.name, member.state)).collect();
            Ok(Json(pairs))
        }
        Err(error) => Err((StatusCode::CONFLICT, format!("{error:#}"))),
    };

    // The dashboard has another port, and thus another origin.
    ([(header::ACCESS_CONTROL_ALLOW_ORIGIN, "*")], body).into_response()
}
