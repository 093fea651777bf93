//! A client that sends encoded requests and discards the responses.
//!
//! It neither encodes nor decodes a message, so even a debug build can keep a member busy.

use std::error::Error;
use std::future::{pending, poll_fn};
use std::time::Duration;

use http_body_util::{BodyExt, Full};
use hyper::Uri;
use quorate_net::Connector;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::{Interface, Request, SESSION_HEADER};
use crate::clients::caller::Caller;

/// The size of one read from an HTTP/1 connection.
const READ_BYTES: usize = 256 * 1024;
/// The number of bytes that are kept of an HTTP/1 response, to explain a rejection.
const KEPT_BYTES: usize = 1024;

type Failure = Box<dyn Error + Send + Sync>;

/// The end of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The call has succeeded.
    Served,
    /// The call could have waited forever, so the sender has left it.
    Abandoned,
    /// The member has answered with this status and text.
    Rejected(String),
    /// The connection or the stream has failed.
    Disconnected(String),
}

impl Outcome {
    /// Returns true if the caller has lacked a login or a permission.
    pub fn is_denied(&self) -> bool {
        let Self::Rejected(text) = self else { return false };
        ["permission denied", "user name is empty"].iter().any(|reason| text.contains(reason))
            || text.starts_with("401")
            || text.starts_with("403")
    }
}

/// One caller at one member. Clones share a connection for gRPC.
#[derive(Clone, Debug)]
pub struct Sender {
    url: Uri,
    connector: Connector,
    channel: Channel,
    credentials: Vec<(&'static str, String)>,
    idle_max: Duration,
}

impl Sender {
    /// Creates a sender with the credentials of `caller`, and with its own connection. It abandons
    /// a call that may never end once the member has sent nothing for `idle_max`.
    pub fn new(url: &str, connector: Connector, caller: &Caller, idle_max: Duration) -> Self {
        let url: Uri = url.parse().unwrap();
        let channel = Channel::builder(url.clone()).connect_with_connector_lazy(connector.clone());
        Self { url, connector, channel, credentials: caller.headers.clone(), idle_max }
    }

    /// Returns a sender whose requests are all the first one of the session `client`.
    pub(super) fn in_session(&self, client: u64) -> Self {
        let mut sender = self.clone();
        sender.credentials.push((SESSION_HEADER, format!("{client:x}-1")));
        sender
    }

    /// Sends a request several times over HTTP/2, and reads only the headers of the responses.
    /// Leaves all calls once each has its headers.
    pub(super) async fn send_unread(&self, request: &Request, count: usize) -> Outcome {
        // Without a window, the member must keep each body.
        let channel = Channel::builder(self.url.clone())
            .initial_stream_window_size(0)
            .connect_with_connector_lazy(self.connector.clone());
        let sender = Self { channel, ..self.clone() };

        // One call at a time keeps the transient memory of the others out of the peak.
        let mut responses = Vec::new();
        for _ in 0..count {
            match sender.open(request).await {
                Ok(response) => responses.push(response),
                Err(failure) => return Outcome::Disconnected(format!("{failure:?}")),
            }
        }
        Outcome::Abandoned
    }

    /// Sends a request, and reads its response to the end.
    pub async fn send(&self, request: &Request) -> Outcome {
        let result = match request.interface {
            Interface::Grpc => self.send_grpc(request).await,
            // etcd passes all of HTTP/2 without TLS to its gRPC server.
            Interface::Gateway | Interface::Rest => self.send_http1(request).await,
        };

        match result {
            Ok(outcome) => outcome,
            Err(failure) if failure.is::<Elapsed>() => Outcome::Abandoned,
            Err(failure) => Outcome::Disconnected(format!("{failure:?}")),
        }
    }

    /// Sends a request over HTTP/2, and waits for the headers of its response.
    async fn open(&self, request: &Request) -> Result<hyper::Response<Body>, Failure> {
        let mut head = hyper::Request::builder().method(request.http_method).uri(&request.target);
        if request.interface == Interface::Grpc {
            head = head.header("content-type", "application/grpc").header("te", "trailers");
        }
        for (name, value) in &self.credentials {
            head = head.header(*name, value);
        }
        let call = head.body(Body::new(Full::new(request.body.clone())))?;

        let mut channel = self.channel.clone();
        poll_fn(|context| channel.poll_ready(context)).await?;
        Ok(self.unless_idle(request, channel.call(call)).await??)
    }

    async fn send_grpc(&self, request: &Request) -> Result<Outcome, Failure> {
        let mut response = self.open(request).await?;

        // A call that fails at once has its status in the headers.
        let mut status = Status::from_header_map(response.headers());
        while status.is_none() {
            let frame = self.unless_idle(request, response.body_mut().frame()).await?;
            let frame = frame.ok_or("the response has no status")??;
            status = frame.trailers_ref().and_then(Status::from_header_map);
        }

        match status.filter(|status| status.code() != Code::Ok) {
            Some(error) => Ok(Outcome::Rejected(format!("{:?} {}", error.code(), error.message()))),
            None => Ok(Outcome::Served),
        }
    }

    /// Sends a request on a new connection, whose end marks the end of the response.
    async fn send_http1(&self, request: &Request) -> Result<Outcome, Failure> {
        let Request { http_method, target, body, .. } = request;
        let mut head = format!("{http_method} {target} HTTP/1.1\r\nhost: localhost\r\n");
        for (name, value) in &self.credentials {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        head.push_str(&format!("connection: close\r\ncontent-length: {}\r\n\r\n", body.len()));

        let connection = self.connector.clone().http1().connect(self.url.clone()).await?;
        let (reader, mut writer) = tokio::io::split(connection);

        // The member may answer before it has read the body. Its response explains a failed write.
        let write = async {
            writer.write_all(head.as_bytes()).await.ok();
            writer.write_all(body).await.ok();
            pending().await
        };
        tokio::select! {
            outcome = self.read_http1(request, reader) => outcome,
            never = write => never,
        }
    }

    async fn read_http1(
        &self,
        request: &Request,
        mut reader: impl AsyncRead + Unpin,
    ) -> Result<Outcome, Failure> {
        let mut kept = Vec::<u8>::new();
        let mut buffer = Vec::<u8>::with_capacity(READ_BYTES);

        // A member that has not read the body resets the connection after its response.
        while let Ok(1..) = self.unless_idle(request, reader.read_buf(&mut buffer)).await? {
            let wanted = buffer.len().min(KEPT_BYTES - kept.len());
            kept.extend_from_slice(&buffer[..wanted]);
            buffer.clear();
        }

        let response = String::from_utf8_lossy(&kept);
        let status =
            response.split(' ').nth(1).ok_or("the connection closed without a response")?;
        if status == "200" {
            return Ok(Outcome::Served);
        }

        let (_, text) = response.split_once("\r\n\r\n").unwrap_or_default();
        Ok(Outcome::Rejected(format!("{status} {}", text.trim_end())))
    }

    /// Waits for the next part of a response. Only a call that may never end can time out.
    async fn unless_idle<T>(
        &self,
        request: &Request,
        part: impl Future<Output = T>,
    ) -> Result<T, Elapsed> {
        if request.is_open_ended { timeout(self.idle_max, part).await } else { Ok(part.await) }
    }
}
