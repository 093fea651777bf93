//! `quorate dev stop`, `start` and `isolate`, which use the controls of a running `quorate dev`.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use axum::http::{Method, Request, Uri, header};
use bytes::Bytes;
use clap::Subcommand;
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::controls::{self, LEADER, State};
use crate::output;

/// The time for the first response. The controls wait until the cluster has been ready once.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// A change of the members of a `quorate dev` that runs in another terminal.
#[derive(Debug, Subcommand)]
pub(super) enum Fault {
    /// Stop a member of the running cluster
    Stop {
        /// A name such as dev2, or the word 'leader'
        member: String,
    },
    /// Cut a member of the running cluster off from its peers
    Isolate {
        /// A name such as dev2, or the word 'leader'
        member: String,
    },
    /// Start a stopped member, or reconnect an isolated one
    Start {
        /// A name such as dev2 [default: all members]
        member: Option<String>,
    },
}

impl Fault {
    /// Applies the change to the cluster whose data is in `data_dir`, and prints the new states.
    pub(super) async fn run(self, data_dir: &Path) -> Result<()> {
        let not_running = || {
            format!(
                "no 'quorate dev' runs with the data in {}; start one, or use its working \
                 directory or its --data-dir",
                data_dir.display()
            )
        };
        let url = controls::load_url(data_dir).with_context(not_running)?;
        let listed = timeout(READY_TIMEOUT, send(Method::GET, &url)).await;
        let listed = listed.context("'quorate dev' has not become ready; read its output")?;
        let before = listed.with_context(not_running)?;

        let all_names = || before.iter().map(|(name, _)| name.clone()).collect();
        let (names, wanted): (Vec<String>, _) = match self {
            Self::Stop { member } => (vec![member], State::Stopped),
            Self::Isolate { member } => (vec![member], State::Isolated),
            Self::Start { member: Some(member) } => (vec![member], State::Running),
            Self::Start { member: None } => (all_names(), State::Running),
        };

        let mut after = before.clone();
        for name in names {
            // Any other name might not fit into a URL.
            let is_known = name == LEADER || before.iter().any(|(known, _)| *known == name);
            ensure!(is_known, "there is no member '{name}'; use {}", all_names().join(", "));

            after = send(Method::POST, &format!("{url}/{name}/{wanted}")).await?;
        }

        if after == before {
            output::print("no member has changed\n")?;
        }
        for (name, state) in after.iter().filter(|member| !before.contains(member)) {
            output::print(format!("{name} is {state}\n"))?;
        }
        Ok(())
    }
}

/// Sends a request to the controls, and returns the name and the state of each member.
async fn send(method: Method, url: &str) -> Result<Vec<(String, State)>> {
    let url: Uri = url.parse()?;
    let address = url.authority().context("the URL of the controls has no address")?.as_str();

    let stream = TcpStream::connect(address).await?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);

    let request = Request::builder().method(method).uri(url.path()).header(header::HOST, address);
    let response = sender.send_request(request.body(Empty::<Bytes>::new())?).await?;

    let is_success = response.status().is_success();
    let body = response.into_body().collect().await?.to_bytes();
    ensure!(is_success, "{}", String::from_utf8_lossy(&body));
    Ok(serde_json::from_slice(&body)?)
}
