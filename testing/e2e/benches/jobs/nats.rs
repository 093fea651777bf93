//! Three servers of NATS JetStream with one work queue, and the part of their text protocol that a
//! worker needs.
//!
//! With this client, both servers get their load from the same loop and the same thread. It sends
//! the requests of the official clients' `Publish`, `Fetch` and `DoubleAck`.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_harness::ports;
use quorate_harness::process::Process;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::support::jobs::{ACK_WITHIN_MS, WAIT_MS};
use crate::support::{Outcome, random, temporary_directory};

const NAMES: [&str; 3] = ["n1", "n2", "n3"];

/// The name of the stream and its subject, and the stream's consumer as the API names it.
const STREAM: &str = "jobs";
const CONSUMER: &str = "jobs.workers";

/// The limits for all attempts of an administrative request, and for one of them.
const SETUP_MAX: Duration = Duration::from_secs(60);
const ATTEMPT_MAX: Duration = Duration::from_secs(3);
const ATTEMPT_PAUSE: Duration = Duration::from_millis(200);

const NANOSECONDS_PER_MS: u64 = 1_000_000;

/// The setting `sync_interval`.
#[derive(Clone, Copy)]
pub(crate) enum Syncs {
    Always,
    /// The server syncs every two minutes, so a power failure loses confirmed messages.
    Default,
}

/// Local servers, which are killed on drop.
pub(crate) struct Nats {
    pub(crate) ports: [u16; 3],
    pub(crate) processes: Vec<Process>,
    /// The data, which is removed after the processes are killed.
    _directory: TempDir,
}

impl Nats {
    /// Starts the servers, and creates a stream and a consumer with three replicas on disk.
    pub(crate) async fn start(program: &Path, syncs: Syncs) -> Outcome<Self> {
        let directory = temporary_directory()?;
        let client_ports = NAMES.map(|_| ports::free());
        let route_ports = NAMES.map(|_| ports::free());
        let routes = route_ports.map(|port| format!("nats://127.0.0.1:{port}"));

        let mut processes = Vec::new();
        for (index, name) in NAMES.into_iter().enumerate() {
            let path = directory.path().join(name);
            let mut settings = json!({
                "server_name": name,
                "listen": format!("127.0.0.1:{}", client_ports[index]),
                "log_file": path.with_extension("log"),
                "jetstream": {"store_dir": path},
                "cluster": {
                    "name": "bench",
                    "listen": format!("127.0.0.1:{}", route_ports[index]),
                    "routes": routes,
                },
            });
            if matches!(syncs, Syncs::Always) {
                settings["jetstream"]["sync_interval"] = "always".into();
            }

            let file = path.with_extension("conf");
            fs::write(&file, format!("{settings:#}\n"))?;
            let mut command = Command::new(program);
            command.arg("--config").arg(file).stdout(Stdio::null());
            processes.push(Process::try_spawn(&mut command)?);
        }

        let nats = Self { ports: client_ports, processes, _directory: directory };
        nats.create_queue().await?;
        Ok(nats)
    }

    /// Returns the index of the stream's leader, after it has also become the consumer's leader.
    /// A worker at that server then needs no further hop, as with quorate.
    pub(crate) async fn leader(&self) -> Outcome<usize> {
        let deadline = Instant::now() + SETUP_MAX;
        while Instant::now() < deadline {
            let stream = self.administer(&format!("STREAM.INFO.{STREAM}"), "").await?;
            let consumer = self.administer(&format!("CONSUMER.INFO.{CONSUMER}"), "").await?;

            let leader_of =
                |info: &Value| NAMES.iter().position(|name| info["cluster"]["leader"] == *name);
            if let (Some(wanted), Some(current)) = (leader_of(&stream), leader_of(&consumer)) {
                if wanted == current {
                    return Ok(wanted);
                }
                let request = json!({"placement": {"preferred": NAMES[wanted]}}).to_string();
                self.administer(&format!("CONSUMER.LEADER.STEPDOWN.{CONSUMER}"), &request).await?;
            }
            sleep(ATTEMPT_PAUSE).await;
        }
        Err("NATS has found no common leader for the stream and its consumer".into())
    }

    async fn create_queue(&self) -> Outcome<()> {
        let stream = json!({
            "name": STREAM,
            "subjects": [STREAM],
            "retention": "workqueue",
            "storage": "file",
            "num_replicas": NAMES.len(),
        });
        self.administer(&format!("STREAM.CREATE.{STREAM}"), &stream.to_string()).await?;

        let consumer = json!({
            "stream_name": STREAM,
            "config": {
                "durable_name": "workers",
                "deliver_policy": "all",
                "ack_policy": "explicit",
                "ack_wait": ACK_WITHIN_MS * NANOSECONDS_PER_MS,
                "num_replicas": NAMES.len(),
            },
        });
        self.administer(&format!("CONSUMER.CREATE.{CONSUMER}"), &consumer.to_string()).await?;
        Ok(())
    }

    /// Repeats a request of JetStream's API until it succeeds. It fails during elections.
    async fn administer(&self, operation: &str, body: &str) -> Outcome<Value> {
        let subject = format!("$JS.API.{operation}");
        let deadline = Instant::now() + SETUP_MAX;
        loop {
            // A new connection cannot receive the late reply of an earlier attempt.
            let attempt = async {
                let mut connection = Connection::open(self.ports[0]).await?;
                connection.request_json(&subject, body.as_bytes()).await
            };
            let error = match timeout(ATTEMPT_MAX, attempt).await {
                Ok(Ok(reply)) => return Ok(reply),
                Ok(Err(error)) => error,
                Err(elapsed) => elapsed.into(),
            };

            if deadline < Instant::now() {
                return Err(format!("{subject}: {error}; use NATS 2.11 or later").into());
            }
            sleep(ATTEMPT_PAUSE).await;
        }
    }
}

/// A connection with one request, or one batch of requests, at a time.
pub(crate) struct Connection {
    stream: BufReader<TcpStream>,
    /// The subject of all replies.
    inbox: String,
}

/// A message from the server.
struct Reply {
    /// The subject for its acknowledgement, if it is a job.
    ack_subject: Option<String>,
    body: Vec<u8>,
}

impl Reply {
    /// Returns the body of a reply of JetStream's API, unless it is an error.
    fn json(&self) -> Outcome<Value> {
        let reply: Value = serde_json::from_slice(&self.body)?;
        if let Some(error) = reply.get("error") {
            return Err(format!("NATS has rejected a request: {error}").into());
        }
        Ok(reply)
    }
}

impl Connection {
    pub(crate) async fn open(port: u16) -> Outcome<Self> {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
        stream.set_nodelay(true)?;

        let inbox = format!("_INBOX.{:x}", random());
        let options = json!({"verbose": false, "headers": true, "no_responders": true});
        stream.write_all(format!("CONNECT {options}\r\nSUB {inbox} 1\r\n").as_bytes()).await?;

        Ok(Self { stream: BufReader::new(stream), inbox })
    }

    /// Publishes a job, and waits until the stream has stored it.
    pub(crate) async fn send(&mut self, body: &[u8]) -> Outcome<()> {
        self.request_json(STREAM, body).await.map(drop)
    }

    /// Publishes several jobs at once, and waits until the stream has stored all.
    pub(crate) async fn send_batch(&mut self, bodies: impl Iterator<Item = Bytes>) -> Outcome<()> {
        let frames = Vec::from_iter(bodies.map(|body| self.frame(STREAM, &body)));
        self.stream.write_all(&frames.concat()).await?;

        for _ in frames {
            self.next_reply().await?.json()?;
        }
        Ok(())
    }

    /// Pulls one job, and returns the subject for its acknowledgement.
    pub(crate) async fn take(&mut self) -> Outcome<String> {
        Ok(self.ack_and_take(&[], 1).await?.pop().ok_or("NATS has delivered no job")?)
    }

    /// Acknowledges the jobs `finished`, and pulls `count` others at the same time. Waits for all
    /// confirmations and jobs, and returns the subjects for the new acknowledgements.
    pub(crate) async fn ack_and_take(
        &mut self,
        finished: &[String],
        count: usize,
    ) -> Outcome<Vec<String>> {
        let mut frames = Vec::from_iter(finished.iter().map(|job| self.frame(job, b"+ACK")));
        if count > 0 {
            let subject = format!("$JS.API.CONSUMER.MSG.NEXT.{CONSUMER}");
            let pull = format!(r#"{{"batch":{count},"expires":{}}}"#, WAIT_MS * NANOSECONDS_PER_MS);
            frames.push(self.frame(&subject, pull.as_bytes()));
        }
        self.stream.write_all(&frames.concat()).await?;

        let mut taken = Vec::new();
        for _ in 0..finished.len() + count {
            taken.extend(self.next_reply().await?.ack_subject);
        }
        if taken.len() != count {
            return Err(format!("NATS has delivered {} of {count} jobs", taken.len()).into());
        }
        Ok(taken)
    }

    /// Acknowledges a job, and waits for the confirmation.
    pub(crate) async fn ack(&mut self, subject: &str) -> Outcome<()> {
        self.request(subject, b"+ACK").await.map(drop)
    }

    async fn request_json(&mut self, subject: &str, body: &[u8]) -> Outcome<Value> {
        self.request(subject, body).await?.json()
    }

    async fn request(&mut self, subject: &str, body: &[u8]) -> Outcome<Reply> {
        let frame = self.frame(subject, body);
        self.stream.write_all(&frame).await?;
        self.next_reply().await
    }

    /// Returns the bytes of a request.
    fn frame(&self, subject: &str, body: &[u8]) -> Vec<u8> {
        let head = format!("PUB {subject} {} {}\r\n", self.inbox, body.len());
        [head.as_bytes(), body, b"\r\n"].concat()
    }

    async fn next_reply(&mut self) -> Outcome<Reply> {
        loop {
            let mut line = String::new();
            self.stream.read_line(&mut line).await?;

            let words: Vec<_> = line.split_whitespace().collect();
            match words[..] {
                ["MSG", _, _, length] => return self.read_reply(None, length).await,
                ["MSG", _, _, reply, length] => return self.read_reply(Some(reply), length).await,
                // Only a status has headers here, such as "503" or "408 Request Timeout".
                ["HMSG", .., length] => {
                    let status = self.read_reply(None, length).await?.body;
                    return Err(format!("NATS has answered '{}'", status.escape_ascii()).into());
                }
                ["PING"] => self.stream.write_all(b"PONG\r\n").await?,
                ["INFO", ..] => {}
                [] => return Err("NATS has closed the connection".into()),
                _ => return Err(format!("NATS has sent '{}'", line.trim_end()).into()),
            }
        }
    }

    async fn read_reply(&mut self, ack_subject: Option<&str>, length: &str) -> Outcome<Reply> {
        let length: usize = length.parse()?;
        let mut body = vec![0; length + "\r\n".len()];
        self.stream.read_exact(&mut body).await?;
        body.truncate(length);

        Ok(Reply { ack_subject: ack_subject.map(str::to_owned), body })
    }
}
