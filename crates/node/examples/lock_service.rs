//! A replicated lock service with fencing tokens, over a line protocol.
//!
//! `lock_service ID CLIENT-ADDRESS ADDRESS…` runs member ID of the cluster at these addresses. It
//! keeps its log in `locks-ID` and serves clients at CLIENT-ADDRESS. A client connects to any
//! member, for example with `nc`, and sends lines:
//!
//! ```text
//! lock NAME OWNER SECONDS     granted TOKEN | taken OWNER | error …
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
//! The example shows three techniques:
//! - **Time.** `apply` must not read a clock, because clocks differ between members and between
//!   replays. The proposer writes its time into the command, and the state machine treats the
//!   latest such time as "now". A slow clock is harmless. A fast clock ends leases early, which the
//!   tokens make safe.
//! - **Validation.** A malformed request is rejected before it is proposed ([`parse`]). Errors that
//!   depend on the state are detected in `apply` and returned as ordinary replies.
//! - **Retries.** An owner that requests a lock it already holds receives the same token, so a
//!   client can safely retry.
//!
//! Proposals wait while there is no leader, so the service limits each request with a timeout.
//! After a timeout, it responds with "unknown".

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Read};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_node::{Command, Node, ReplyMode, StateMachine, WriteSnapshot};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const LINE_BYTES_MAX: u64 = 1024;

/// The replicated state.
#[derive(Clone, Default)]
struct Locks {
    /// The latest time in any command, in milliseconds since 1970.
    now: u64,
    /// The last token issued. It never decreases.
    token: u64,
    held: BTreeMap<String, Lease>,
}

/// A lock that is held.
#[derive(Clone)]
struct Lease {
    owner: String,
    token: u64,
    /// The expiry time, by the clock in [`Locks::now`].
    end: u64,
}

/// A change that a client requests. Times are in milliseconds.
#[derive(Debug, PartialEq, Eq)]
enum Change {
    Lock { name: String, owner: String, time: u64 },
    Renew { name: String, token: u64, time: u64 },
    Unlock { name: String, token: u64 },
}

/// The response to a client.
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
    type Reply = Answer;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<Answer>) {
        for command in commands {
            // A command consists of the proposer's timestamp, followed by the client's line.
            let parsed = command.body.split_first_chunk().and_then(|(time, line)| {
                let change = parse(std::str::from_utf8(line).ok()?).ok()?;
                Some((u64::from_be_bytes(*time), change))
            });
            // Every member ignores a malformed command in the same way.
            let answer = parsed.map_or(Answer::Lost, |(time, change)| {
                self.now = self.now.max(time);
                let now = self.now;
                self.held.retain(|_, lease| now < lease.end);
                self.change(change)
            });
            if command.reply_mode == ReplyMode::Reply {
                replies.push(answer);
            }
        }
    }

    /// Writes the state as lines of text, which are easy to inspect.
    fn snapshot(&self) -> WriteSnapshot {
        let state = self.clone();
        Box::new(move |out| {
            writeln!(out, "{} {}", state.now, state.token)?;
            for (name, Lease { owner, token, end }) in &state.held {
                writeln!(out, "{name} {owner} {token} {end}")?;
            }
            Ok(())
        })
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut text = String::new();
        from.read_to_string(&mut text)?;
        *self = decode(&text).ok_or_else(|| {
            io::Error::new(io::ErrorKind::InvalidData, "the snapshot has an unknown format")
        })?;
        Ok(())
    }
}

/// Reads what [`Locks::snapshot`] wrote.
fn decode(text: &str) -> Option<Locks> {
    let mut lines = text.lines();
    let (now, token) = lines.next()?.split_once(' ')?;
    let mut locks =
        Locks { now: now.parse().ok()?, token: token.parse().ok()?, held: BTreeMap::new() };
    for line in lines {
        let mut words = line.split(' ');
        let name = words.next()?.to_owned();
        let owner = words.next()?.to_owned();
        let (token, end) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        locks.held.insert(name, Lease { owner, token, end });
    }
    Some(locks)
}

/// Parses a line from a client.
fn parse(line: &str) -> Result<Change, &'static str> {
    let words: Vec<_> = line.split_whitespace().collect();
    let number = |text: &str| text.parse::<u64>().map_err(|_| "a number is expected");
    let time = |text: &str| number(text).map(|seconds| seconds.saturating_mul(1000));
    match words[..] {
        ["lock", name, owner, seconds] => {
            Ok(Change::Lock { name: name.into(), owner: owner.into(), time: time(seconds)? })
        }
        ["renew", name, token, seconds] => {
            Ok(Change::Renew { name: name.into(), token: number(token)?, time: time(seconds)? })
        }
        ["unlock", name, token] => Ok(Change::Unlock { name: name.into(), token: number(token)? }),
        _ => {
            Err("lock NAME OWNER SECONDS, renew NAME TOKEN SECONDS, unlock NAME TOKEN, owner NAME")
        }
    }
}

/// Builds the command for a line that [`parse`] accepts.
fn command(line: &str) -> Vec<u8> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
    [&now.to_be_bytes(), line.as_bytes()].concat()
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

/// Answers one line.
async fn answer(node: &Node<Locks>, line: &str) -> String {
    let answered = if let Some(("owner", name)) = line.split_once(' ') {
        let name = name.trim().to_owned();
        let owner = node.read(move |locks| match locks.lease(&name) {
            Some(lease) => Answer::Owner(lease.owner.clone(), lease.token),
            None => Answer::Free,
        });
        timeout(REQUEST_TIMEOUT, owner).await
    } else if let Err(reason) = parse(line) {
        return format!("error {reason}");
    } else {
        timeout(REQUEST_TIMEOUT, node.propose(command(line))).await
    };
    match answered {
        Ok(Ok(answer)) => answer.to_string(),
        Ok(Err(error)) => format!("error {error}"),
        Err(_) => "unknown: timed out; retry the request".into(),
    }
}

/// Serves one client until it disconnects or sends an invalid or overlong line.
async fn serve(node: Node<Locks>, mut stream: TcpStream) -> io::Result<()> {
    let (from, mut to) = stream.split();
    let mut from = BufReader::new(from);
    loop {
        let mut line = String::new();
        let read = (&mut from).take(LINE_BYTES_MAX).read_line(&mut line).await?;
        if read == 0 || !line.ends_with('\n') {
            return Ok(());
        }
        let answer = answer(&node, line.trim()).await;
        to.write_all(format!("{answer}\n").as_bytes()).await?;
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    const USAGE: &str = "usage: lock_service ID CLIENT-ADDRESS ADDRESS…";
    let mut arguments = std::env::args().skip(1);
    let id = arguments.next().ok_or(USAGE)?.parse()?;
    let clients = TcpListener::bind(arguments.next().ok_or(USAGE)?).await?;
    let node = Node::builder(id, format!("locks-{id}"), Locks::default())
        .cluster("locks")
        .members((1..).zip(arguments))
        .start()
        .await?;
    loop {
        tokio::select! {
            accepted = clients.accept() => {
                let (stream, _) = accepted?;
                // A broken connection does not affect other clients, so its error is ignored.
                tokio::spawn(serve(node.clone(), stream));
            }
            halted = node.stopped() => return Err(halted.to_string().into()),
        }
    }
}
