//! The reads that only the command line needs, such as its reports on what a cluster stores.

use std::future::poll_fn;

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use quorate_proto::ErrorKind;
use quorate_proto::v1::inspect_client::InspectClient;
use quorate_proto::v1::{
    LocksRequest, LocksResponse, TimesRequest, TimesResponse, TopRequest, TopResponse,
    UsageRequest, UsageResponse,
};
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, StatusCode};
use tonic::{Response, Status};

use crate::channel::Channel;
use crate::kv::count;
use crate::request::ZERO;
use crate::{Client, Endpoint, Error};

/// The maximum size of a fetched document. It fits the statuses of seven members with the maximum
/// number of topics.
const DOCUMENT_BYTES_MAX: usize = 16 << 20;

#[doc(hidden)]
impl Client {
    /// Returns the `limit` largest prefixes that are `depth` levels below `prefix`. Each `/` ends a
    /// level. The sums cover only the keys that the user may read. For the empty prefix, the
    /// response also has the largest topics, and the parts of the quota.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn usage(
        &self,
        prefix: impl Into<Bytes>,
        depth: u32,
        limit: u32,
    ) -> Result<UsageResponse, Error> {
        let request = &UsageRequest { prefix: prefix.into(), depth, limit };
        self.pool.read(|it| async { InspectClient::new(it).usage(request.clone()).await }).await
    }

    /// Returns the recent load on the member `member_id`, for which `endpoint` asks that member.
    /// With 0, returns the load on `endpoint` itself.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn top(&self, endpoint: &Endpoint, member_id: u64) -> Result<TopResponse, Error> {
        let request = TopRequest { member_id };
        let call = |channel| async move { InspectClient::new(channel).top(request).await };
        self.pool.read_at(endpoint, call).await
    }

    /// Returns the first 1,000 locks and elections whose names begin with `prefix`.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn locks(&self, prefix: impl Into<Bytes>) -> Result<LocksResponse, Error> {
        let request = &LocksRequest { prefix: prefix.into() };
        self.pool.read(|it| async { InspectClient::new(it).locks(request.clone()).await }).await
    }

    /// Returns the times of up to 10,000 revisions, and the revision at `unix_ms` unless that is 0.
    /// Times are in milliseconds since 1970, and exact to the second.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn times(&self, revisions: Vec<i64>, unix_ms: u64) -> Result<TimesResponse, Error> {
        let request = &TimesRequest { revisions, unix_ms };
        self.pool.read(|it| async { InspectClient::new(it).times(request.clone()).await }).await
    }

    /// Waits until one member has applied all writes that were acknowledged before the call. This
    /// needs a quorum. If users are enabled, it also needs the permission to read all keys.
    ///
    /// # Errors
    ///
    /// See [`Error`]. No other endpoint is tried.
    pub async fn linearize(&self, endpoint: &Endpoint) -> Result<(), Error> {
        self.pool.read_at(endpoint, |channel| count(channel, ZERO)).await.map(drop)
    }

    /// Fetches a document such as `/status` from one member with an HTTP GET request.
    ///
    /// # Errors
    ///
    /// See [`Error`]. Each HTTP status other than 200 is an error. No other endpoint is tried.
    pub async fn fetch(&self, endpoint: &Endpoint, path: &str) -> Result<Bytes, Error> {
        self.pool.read_at(endpoint, |channel| fetch(channel, path)).await
    }
}

/// Makes one attempt of [`Client::fetch`].
async fn fetch(mut channel: Channel, path: &str) -> Result<Response<Bytes>, Status> {
    let request = Request::get(path).body(Body::empty());
    let request = request.map_err(|error| Status::invalid_argument(format!("{path}: {error}")))?;

    let broken = |error| Status::from_error(Box::new(error));
    poll_fn(|context| channel.poll_ready(context)).await.map_err(broken)?;
    let (head, body) = channel.call(request).await.map_err(broken)?.into_parts();
    let body = Limited::new(body, DOCUMENT_BYTES_MAX).collect().await;
    let body = body.map_err(Status::from_error)?.to_bytes();

    let problem = || {
        let start: String = String::from_utf8_lossy(&body).chars().take(300).collect();
        format!("{path} returned {}: {}", head.status, start.replace(char::is_control, " ").trim())
    };
    match head.status {
        // A port that serves only gRPC reports its errors with this status.
        StatusCode::OK => match Status::from_header_map(&head.headers) {
            Some(status) => Err(status),
            None => Ok(Response::new(body)),
        },
        // These are the errors of a gRPC call, so that a login and the advice are the same.
        StatusCode::UNAUTHORIZED if !channel.has_token() => {
            Err(Status::invalid_argument(ErrorKind::UserEmpty.text()))
        }
        StatusCode::UNAUTHORIZED => Err(Status::unauthenticated(ErrorKind::InvalidToken.text())),
        StatusCode::FORBIDDEN => Err(Status::permission_denied(problem())),
        _ => Err(Status::unavailable(problem())),
    }
}
