//! A replicated lock service with fencing tokens, over a line protocol.
//!
//! `lock_service ID CLIENT-ADDRESS ADDRESS…` runs member ID of the cluster at these addresses. It
//! keeps its log in `locks-ID` and serves clients at CLIENT-ADDRESS. A client connects to any
//! member, for example with `nc`, and sends lines:
//!
//! ```text
//! lock NAME OWNER SECONDS     granted TOKEN | taken OWNER | error …
//! wait NAME OWNER SECONDS     granted TOKEN, as soon as the lock is free
//! renew NAME TOKEN SECONDS    granted TOKEN | lost
//! unlock NAME TOKEN           free | lost
//! owner NAME                  owner OWNER TOKEN | free
//! ```
//!
//! A lock that is not renewed in time is granted to the next client. A paused or disconnected owner
//! may not notice this, so the lock needs a *fencing token*, which increases with each grant. The
//! owner presents the token to the protected resource. The resource rejects tokens below the
//! highest it has seen.
//!
//! The example shows four techniques:
//! - **Time.** `apply` must not read a clock, because clocks differ between members and between
//!   replays. The proposer writes its time into the command, and the state machine treats the
//!   latest such time as "now". A slow clock is harmless. A fast clock ends leases early, which the
//!   tokens make safe.
//! - **Validation.** A malformed request is rejected before it is proposed ([`parse`]). Errors that
//!   depend on the state are detected in `apply` and returned as ordinary replies.
//! - **Retries.** An owner that requests a lock it already holds receives the same token, so a
//!   client can safely retry.
//! - **Waiting.** [`acquire`] sleeps until the lock is released at any member, and does not poll.
//!
//! Proposals wait while there is no leader, so the service limits each request but `wait` with a
//! timeout. After a timeout, it responds with "unknown".

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_node::{Client, Error, NodeBuilder, StateMachine};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const LINE_BYTES_MAX: u64 = 1024;

/// The replicated state.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Locks {
    /// The latest time in any command, in milliseconds since 1970.
    now: u64,
    /// The last token issued. It never decreases.
    token: u64,
    held: BTreeMap<String, Lease>,
}

/// A lock that is held.
#[derive(Clone, Serialize, Deserialize)]
struct Lease {
    owner: String,
    token: u64,
    /// The expiry time, by the clock in [`Locks::now`].
    end: u64,
}

/// A change that a client requests. Times are in milliseconds.
#[derive(Clone, Serialize, Deserialize)]
enum Change {
    Lock { name: String, owner: String, time: u64 },
    Renew { name: String, token: u64, time: u64 },
    Unlock { name: String, token: u64 },
}

/// The response to a client.
#[derive(Serialize, Deserialize)]
enum Answer {
    Granted(u64),
    Taken(String),
    Free,
    Lost,
    Owner(String, u64),
}

impl Locks {
    /// Returns the lease on a lock, unless it has expired.
    fn lease(&self, name: &str) -> Option<&Lease> {
        self.held.get(name).filter(|lease| self.now < lease.end)
    }

    fn change(&mut self, change: Change) -> Answer {
        match change {
            Change::Lock { name, owner, time } => {
                let token = match self.lease(&name) {
                    Some(lease) if lease.owner == owner => lease.token,
                    Some(lease) => return Answer::Taken(lease.owner.clone()),
                    None => {
                        self.token += 1;
                        self.token
                    }
                };
                let end = self.now.saturating_add(time);
                self.held.insert(name, Lease { owner, token, end });
                Answer::Granted(token)
            }
            Change::Renew { name, token, time } => {
                let now = self.now;
                let lease = self.held.get_mut(&name);
                match lease.filter(|lease| lease.token == token && now < lease.end) {
                    Some(lease) => {
                        lease.end = now.saturating_add(time);
                        Answer::Granted(token)
                    }
                    None => Answer::Lost,
                }
            }
            Change::Unlock { name, token } => match self.held.get(&name) {
                Some(lease) if lease.token == token => {
                    self.held.remove(&name);
                    Answer::Free
                }
                Some(_) | None => Answer::Lost,
            },
        }
    }
}

impl StateMachine for Locks {
    /// The proposer's time, and the change.
    type Command = (u64, Change);
    type Reply = Answer;

    fn apply(&mut self, (time, change): (u64, Change)) -> Answer {
        self.now = self.now.max(time);
        self.held.retain(|_, lease| self.now < lease.end);
        self.change(change)
    }
}

/// Parses a line from a client.
fn parse(line: &str) -> Result<Change, &'static str> {
    let words: Vec<_> = line.split_whitespace().collect();
    let number = |text: &str| text.parse::<u64>().map_err(|_| "a number is expected");
    let time = |text: &str| number(text).map(|seconds| seconds.saturating_mul(1000));
    match words[..] {
        ["lock" | "wait", name, owner, seconds] => {
            Ok(Change::Lock { name: name.into(), owner: owner.into(), time: time(seconds)? })
        }
        ["renew", name, token, seconds] => {
            Ok(Change::Renew { name: name.into(), token: number(token)?, time: time(seconds)? })
        }
        ["unlock", name, token] => Ok(Change::Unlock { name: name.into(), token: number(token)? }),
        _ => Err("lock NAME OWNER SECONDS, wait NAME OWNER SECONDS, renew NAME TOKEN SECONDS, \
                 unlock NAME TOKEN, owner NAME"),
    }
}

/// Returns the milliseconds since 1970.
fn now() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Granted(token) => write!(f, "granted {token}"),
            Self::Taken(owner) => write!(f, "taken {owner}"),
            Self::Free => write!(f, "free"),
            Self::Lost => write!(f, "lost"),
            Self::Owner(owner, token) => write!(f, "owner {owner} {token}"),
        }
    }
}

/// Requests the lock `name` until it is granted.
async fn acquire(client: &Client<Locks>, name: String, lock: Change) -> Result<Answer, Error> {
    loop {
        let answer = client.propose((now(), lock.clone())).await?;
        if !matches!(answer, Answer::Taken(_)) {
            return Ok(answer);
        }

        let name = name.clone();
        let end_of_lease = move |locks: &Locks| locks.lease(&name).map(|lease| lease.end);
        let Some(end) = client.read(end_of_lease.clone()).await? else { continue };

        // An expiry changes no state until the next command, so it needs a timer.
        let has_changed = move |locks: &Locks| (end_of_lease(locks) != Some(end)).then_some(());
        let remaining = Duration::from_millis(end.saturating_sub(now()));
        timeout(remaining, client.wait_for(has_changed)).await.unwrap_or(Ok(()))?;
    }
}

/// Answers one line.
async fn answer(client: &Client<Locks>, line: &str) -> String {
    let answered = if let Some(("owner", name)) = line.split_once(' ') {
        let name = name.trim().to_owned();
        let owner = client.read(move |locks| match locks.lease(&name) {
            Some(lease) => Answer::Owner(lease.owner.clone(), lease.token),
            None => Answer::Free,
        });
        timeout(REQUEST_TIMEOUT, owner).await
    } else {
        match parse(line) {
            Ok(ref lock @ Change::Lock { ref name, .. }) if line.starts_with("wait") => {
                Ok(acquire(client, name.clone(), lock.clone()).await)
            }
            Ok(change) => timeout(REQUEST_TIMEOUT, client.propose((now(), change))).await,
            Err(reason) => return format!("error {reason}"),
        }
    };
    match answered {
        Ok(Ok(answer)) => answer.to_string(),
        Ok(Err(error)) => format!("error {error}"),
        Err(_) => "unknown: timed out; retry the request".into(),
    }
}

/// Serves one client until it disconnects or sends an invalid or overlong line.
async fn serve(client: Client<Locks>, mut stream: TcpStream) -> io::Result<()> {
    let (from, mut to) = stream.split();
    let mut from = BufReader::new(from);
    loop {
        let mut line = String::new();
        let read = (&mut from).take(LINE_BYTES_MAX).read_line(&mut line).await?;
        if read == 0 || !line.ends_with('\n') {
            return Ok(());
        }
        let answer = answer(&client, line.trim()).await;
        to.write_all(format!("{answer}\n").as_bytes()).await?;
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    const USAGE: &str = "usage: lock_service ID CLIENT-ADDRESS ADDRESS…";
    let mut arguments = std::env::args().skip(1);
    let id = arguments.next().ok_or(USAGE)?.parse()?;
    let clients = TcpListener::bind(arguments.next().ok_or(USAGE)?).await?;
    let node = NodeBuilder::new(id, format!("locks-{id}"))
        .cluster("locks")
        .members((1..).zip(arguments))
        .start(Locks::default())
        .await?;
    let client = node.client();
    loop {
        tokio::select! {
            accepted = clients.accept() => {
                let (stream, _) = accepted?;
                // A broken connection does not affect other clients, so its error is ignored.
                tokio::spawn(serve(client.clone(), stream));
            }
            halted = node.stopped() => return Err(halted.to_string().into()),
        }
    }
}
