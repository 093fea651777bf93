//! The port at which the dashboard and the command line stop, start and isolate the members of
//! `quorate dev`.
//!
//! It stays open while all members are stopped. It has two secret paths, so that other pages in a
//! browser cannot use it:
//! - A member's status reveals the path for the dashboard. A page may know that path for longer
//!   than its user has a right to it, so a member checks the login of each change.
//! - Only the data directory reveals the path for the command line, which needs no login.

use std::fmt;
use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::{Context, Result, bail};
use axum::extract::Path as UrlPath;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use quorate_server::ControlsRefusal;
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
    pub(super) change: Option<Change>,
    pub(super) reply: oneshot::Sender<Result<Vec<MemberState>, Failure>>,
}

/// A requested change of one member.
pub(super) struct Change {
    pub(super) wanted: MemberState,
    pub(super) origin: Origin,
}

/// The sender of a change.
pub(super) enum Origin {
    /// The command line, which has read the data directory.
    Terminal,
    /// The dashboard, with the headers that identify its user.
    Page(HeaderMap),
}

/// The reason why no member has changed.
pub(super) struct Failure {
    status: StatusCode,
    text: String,
}

impl Failure {
    /// Explains a refusal. `start_command` is the way on for a visitor whom nobody can check.
    pub(super) fn of_refusal(refusal: ControlsRefusal, start_command: &str) -> Self {
        match refusal {
            ControlsRefusal::NoLogin => Self {
                status: StatusCode::UNAUTHORIZED,
                text: "this needs a current login with a password; log in, or use \
                       'quorate dev stop', 'start' or 'isolate' in a terminal"
                    .to_owned(),
            },
            ControlsRefusal::NoAdministrator => Self {
                status: StatusCode::FORBIDDEN,
                text: "this needs the role root; log in as an administrator".to_owned(),
            },
            ControlsRefusal::Unchecked => Self {
                status: StatusCode::SERVICE_UNAVAILABLE,
                text: format!(
                    "no member can check your login at the moment; to start all members, run: \
                     {start_command}"
                ),
            },
        }
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self { status: StatusCode::CONFLICT, text: format!("{error:#}") }
    }
}

/// The open port of the controls.
pub(super) struct Controls {
    /// The secret URL for the dashboard.
    pub(super) page_url: String,
    /// The secret URL for the command line.
    pub(super) terminal_url: String,
    pub(super) requests: mpsc::Receiver<Request>,
}

/// Listens on a free port, and forwards the requests to the returned channel. `GET URL` lists the
/// states of the members, and `POST URL/NAME/STATE` changes one.
pub(super) async fn listen() -> Result<Controls> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
        .await
        .context("cannot listen for the dashboard's controls")?;
    let address = listener.local_addr()?;

    let page_path = secret_path();
    let terminal_path = secret_path();
    let (sender, requests) = mpsc::channel(1);
    let router = routes(&page_path, sender.clone(), Origin::Page).merge(routes(
        &terminal_path,
        sender,
        |_| Origin::Terminal,
    ));

    // The task is detached, because the port stays open until the process exits.
    tokio::spawn(axum::serve(listener, router).into_future());

    Ok(Controls {
        page_url: format!("http://{address}{page_path}"),
        terminal_url: format!("http://{address}{terminal_path}"),
        requests,
    })
}

/// Returns a path that is impossible to guess, because any page in a browser can reach the port.
fn secret_path() -> String {
    let secret = u64::from_le_bytes(quorate_node::internal::random_bytes());
    format!("/{secret:016x}")
}

/// Returns the routes below one secret path.
fn routes(path: &str, sender: mpsc::Sender<Request>, origin: fn(HeaderMap) -> Origin) -> Router {
    let list = {
        let sender = sender.clone();
        move || respond(sender, None)
    };
    let change = move |UrlPath((name, state)): UrlPath<(String, State)>, headers: HeaderMap| {
        let wanted = MemberState { name, state };
        respond(sender, Some(Change { wanted, origin: origin(headers) }))
    };

    // A browser asks before it sends a token to another origin.
    let permission = [
        (header::ACCESS_CONTROL_ALLOW_ORIGIN, "*"),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, "authorization"),
    ];

    Router::new()
        .route(path, get(list))
        .route(&format!("{path}/{{name}}/{{state}}"), post(change).options(permission))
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
async fn respond(requests: mpsc::Sender<Request>, change: Option<Change>) -> Response {
    // A failed send drops `reply`, so the wait for the states reports that failure too.
    let (reply, states) = oneshot::channel();
    requests.send(Request { change, reply }).await.ok();

    let states = states.await.context("the cluster is stopping").map_err(Failure::from);
    let body = match states.flatten() {
        Ok(states) => {
            let pairs: Vec<_> =
                states.into_iter().map(|member| (member.name, member.state)).collect();
            Ok(Json(pairs))
        }
        Err(Failure { status, text }) => Err((status, text)),
    };

    // The dashboard has another port, and thus another origin.
    ([(header::ACCESS_CONTROL_ALLOW_ORIGIN, "*")], body).into_response()
}
