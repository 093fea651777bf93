//! The client, its options, and the download of a snapshot.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use quorate_proto::ErrorKind;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{
    AlarmRequest, MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest,
    MoveLeaderRequest, RangeRequest, SnapshotRequest, SnapshotResponse, StatusRequest,
};
use quorate_proto::v1::upgrade_client::UpgradeClient;
use quorate_proto::v1::{FinalizeRequest, FinalizeResponse};
use quorate_tls::Tls;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, StatusCode};
use tonic::metadata::MetadataValue;
use tonic::{Response, Status, Streaming};

use crate::auth::login::{Channel, Credentials};
use crate::endpoint::Endpoint;
use crate::error::Error;
use crate::message::{
    AlarmMember, AlarmResponse, CompactionResponse, DeleteRangeResponse, MemberAddResponse,
    MemberListResponse, MemberPromoteResponse, MemberRemoveResponse, MemberUpdateResponse,
    PutResponse, RangeResponse, StatusResponse, TxnResponse,
};
use crate::pool::Pool;
use crate::queue::record::Records;
use crate::request::txn::Txn;
use crate::request::{
    CompactOptions, DeleteOptions, MAX_STALENESS, MemberListOptions, Put, PutOptions, RangeOptions,
    ZERO,
};

/// The maximum size of a response, as in etcd's own client. The client does not otherwise limit the
/// size of a range read.
pub(crate) const RESPONSE_BYTES_MAX: usize = 0x7fff_ffff;

/// Returns a status request that a member answers even before it has caught up.
pub(crate) fn status_request() -> tonic::Request<StatusRequest> {
    let mut request = tonic::Request::new(StatusRequest {});
    request.metadata_mut().insert("quorate-allow-stale", MetadataValue::from_static("true"));
    request
}

/// The maximum size of a fetched document. It fits the statuses of seven members with the maximum
/// number of topics.
const DOCUMENT_BYTES_MAX: usize = 16 << 20;

/// A client of one cluster; clones share its connections.
///
/// The [crate documentation](crate) describes retries, and what an error implies about the outcome
/// of a request. Further methods are in `counter.rs`, `transaction.rs`, `queue/`, `auth/` and
/// `coordination/`.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) pool: Arc<Pool>,
    pub(crate) records: Records,
    /// True once the cluster is known to have the version 0.6. No upgrade is undone after that.
    pub(crate) has_extensions: Arc<AtomicBool>,
}

impl Client {
    /// Creates a client for these endpoints. It connects on the first request.
    ///
    /// # Errors
    ///
    /// [`Error::Endpoint`] if the list is empty or contains an invalid [`Endpoint`].
    pub fn connect<I>(endpoints: I, options: Options) -> Result<Self, Error>
    where
        I: IntoIterator,
        I::Item: AsRef<str>,
    {
        let endpoints =
            endpoints.into_iter().map(|text| text.as_ref().parse()).collect::<Result<_, _>>()?;
        let pool = Arc::new(Pool::new(endpoints, options)?);
        Ok(Self { pool, records: Records::default(), has_extensions: Arc::default() })
    }

    /// Returns the client's endpoints, without duplicates.
    pub fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.pool.endpoints()
    }

    /// Returns the TLS settings, if the client has any.
    pub fn tls(&self) -> Option<&Tls> {
        self.pool.options.tls.as_ref()
    }

    /// Reads `key`, or the range of keys that starts at `key` if `options` selects one.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn get(
        &self,
        key: impl Into<Bytes>,
        options: RangeOptions,
    ) -> Result<RangeResponse, Error> {
        let staleness = options.staleness();
        let request = options.into_request(key.into());
        let read = |channel| {
            let mut request = tonic::Request::new(request.clone());
            if let Some(staleness) = &staleness {
                request.metadata_mut().insert(MAX_STALENESS, staleness.clone());
            }
            async move { kv(channel).range(request).await }
        };

        self.pool.read(read).await
    }

    /// Sets a key.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), the key may have been
    /// set.
    pub async fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        options: PutOptions,
    ) -> Result<PutResponse, Error> {
        let request = match options.into_request(key.into(), value.into()) {
            Put::Plain(request) => request,
            // The box keeps the future of every other put small.
            Put::Expiring(request) => return Box::pin(self.put_expiring(request)).await,
        };

        let call = |channel| async { kv(channel).put(request.clone()).await };
        self.pool.write(call).await
    }

    /// Deletes `key`, or the range of keys that starts at `key` if `options` selects one.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), the keys may have
    /// been deleted.
    pub async fn delete(
        &self,
        key: impl Into<Bytes>,
        options: DeleteOptions,
    ) -> Result<DeleteRangeResponse, Error> {
        let request = options.into_request(key.into());
        let call = |channel| async { kv(channel).delete_range(request.clone()).await };
        self.pool.write(call).await
    }

    /// Runs several operations atomically. A read-only transaction is retried like a read.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), the transaction was
    /// applied either completely or not at all.
    pub async fn txn(&self, txn: Txn) -> Result<TxnResponse, Error> {
        self.send_txn(txn.into_request()).await
    }

    /// Discards the history before a revision.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), the history may have
    /// been discarded.
    pub async fn compact(
        &self,
        revision: i64,
        options: CompactOptions,
    ) -> Result<CompactionResponse, Error> {
        let request = options.into_request(revision);
        let call = |channel| async { kv(channel).compact(request).await };
        self.pool.write(call).await
    }

    /// Returns the status of one member. This works without a quorum. If the member has not caught
    /// up since its start, `quorate_is_stale` is set, and the revision and the sizes are 0.
    ///
    /// # Errors
    ///
    /// See [`Error`]. No other endpoint is tried.
    pub async fn status(&self, endpoint: &Endpoint) -> Result<StatusResponse, Error> {
        let status =
            |channel| async { MaintenanceClient::new(channel).status(status_request()).await };
        self.pool.read_at(endpoint, status).await
    }

    /// Lists the active alarms.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn alarm_list(&self) -> Result<AlarmResponse, Error> {
        let request = AlarmRequest::default();
        let call = |channel| async move { MaintenanceClient::new(channel).alarm(request).await };
        self.pool.read(call).await
    }

    /// Clears an alarm. The response lists it, unless it had already ended.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn alarm_disarm(&self, alarm: AlarmMember) -> Result<AlarmResponse, Error> {
        let AlarmMember { member_id, alarm } = alarm;
        let request = AlarmRequest { action: AlarmAction::Deactivate.into(), member_id, alarm };
        let call = |channel| async move { MaintenanceClient::new(channel).alarm(request).await };
        self.pool.write_once(call).await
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

    /// Transfers the leadership from the member at `endpoint` to the member `target`. Returns once
    /// `target` is the leader.
    ///
    /// # Errors
    ///
    /// See [`Error`]. A member that is not the leader rejects the request. No other endpoint is
    /// tried.
    pub async fn move_leader(&self, endpoint: &Endpoint, target: u64) -> Result<(), Error> {
        let request = MoveLeaderRequest { target_id: target };
        let ask =
            |channel| async move { MaintenanceClient::new(channel).move_leader(request).await };
        self.pool.read_at(endpoint, ask).await.map(drop)
    }

    /// Starts to download a snapshot from one member. The request timeout applies to each chunk.
    ///
    /// # Errors
    ///
    /// See [`Error`]. No other endpoint is tried.
    pub async fn snapshot(
        &self,
        endpoint: &Endpoint,
        format: SnapshotFormat,
    ) -> Result<SnapshotStream, Error> {
        let format = match format {
            SnapshotFormat::Native => "native",
            SnapshotFormat::NativePartial => "native-partial",
            SnapshotFormat::Etcd => "etcd",
        };
        let ask = |channel| async move {
            let mut request = tonic::Request::new(SnapshotRequest {});
            let format = MetadataValue::from_static(format);
            request.metadata_mut().insert("quorate-snapshot-format", format);

            let mut chunks = MaintenanceClient::new(channel).snapshot(request).await?.into_inner();
            // The rejection of a token may arrive instead of the first chunk.
            Ok(Response::new((chunks.message().await?, chunks)))
        };

        let (first, chunks) = self.pool.read_at(endpoint, ask).await?;
        let chunk_timeout = self.pool.options.request_timeout;
        Ok(SnapshotStream { endpoint: endpoint.clone(), first, chunks, chunk_timeout })
    }

    /// Lists the members.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn member_list(
        &self,
        options: MemberListOptions,
    ) -> Result<MemberListResponse, Error> {
        let request = options.into_request();
        let call = |channel| async { cluster(channel).member_list(request).await };
        self.pool.read(call).await
    }

    /// Adds a member with these peer URLs. If `is_learner` is set, the member remains a learner.
    /// Otherwise it becomes a voter as docs/reference/etcd.md describes.
    ///
    /// # Errors
    ///
    /// See [`Error`]. The request is sent only once. If the [outcome is
    /// unknown](Error::is_outcome_unknown), check the member list.
    pub async fn member_add(
        &self,
        peer_urls: &[String],
        is_learner: bool,
    ) -> Result<MemberAddResponse, Error> {
        self.member_add_named("", peer_urls, is_learner).await
    }

    /// Works like [`Self::member_add`], but the cluster's events call the member `name` until it
    /// starts with a name of its own. A name that is empty or not ASCII is ignored.
    ///
    /// # Errors
    ///
    /// As for [`Self::member_add`].
    pub async fn member_add_named(
        &self,
        name: &str,
        peer_urls: &[String],
        is_learner: bool,
    ) -> Result<MemberAddResponse, Error> {
        let call = |channel| async move {
            let message = MemberAddRequest { peer_ur_ls: peer_urls.to_vec(), is_learner };
            let mut request = tonic::Request::new(message);
            if let Ok(name) = name.parse() {
                request.metadata_mut().insert("quorate-member-name", name);
            }
            cluster(channel).member_add(request).await
        };
        self.pool.write_once(call).await
    }

    /// Removes a member.
    ///
    /// # Errors
    ///
    /// As for [`Self::member_add`].
    pub async fn member_remove(&self, id: u64) -> Result<MemberRemoveResponse, Error> {
        let request = MemberRemoveRequest { id };
        let call = |channel| async { cluster(channel).member_remove(request).await };
        self.pool.write_once(call).await
    }

    /// Changes a member's peer URLs.
    ///
    /// # Errors
    ///
    /// As for [`Self::member_add`].
    pub async fn member_update(
        &self,
        id: u64,
        peer_urls: &[String],
    ) -> Result<MemberUpdateResponse, Error> {
        let request = MemberUpdateRequest { id, peer_ur_ls: peer_urls.to_vec() };
        let call = |channel| async { cluster(channel).member_update(request.clone()).await };
        self.pool.write_once(call).await
    }

    /// Promotes a learner to a voter.
    ///
    /// # Errors
    ///
    /// As for [`Self::member_add`].
    pub async fn member_promote(&self, id: u64) -> Result<MemberPromoteResponse, Error> {
        let request = MemberPromoteRequest { id };
        let call = |channel| async { cluster(channel).member_promote(request).await };
        self.pool.write_once(call).await
    }

    /// Raises the cluster version to the highest one that all members support. This ends the time
    /// in which a rollback is possible. Without a pending upgrade, nothing changes.
    ///
    /// # Errors
    ///
    /// See [`Error`]. The leader rejects the request if a member is not upgraded, or is down.
    pub async fn finalize_upgrade(&self) -> Result<FinalizeResponse, Error> {
        let call =
            |channel| async { UpgradeClient::new(channel).finalize(FinalizeRequest {}).await };
        self.pool.write_once(call).await
    }
}

pub(crate) fn kv(channel: Channel) -> KvClient<Channel> {
    KvClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

fn cluster(channel: Channel) -> ClusterClient<Channel> {
    ClusterClient::new(channel)
}

/// Counts a key with a linearizable read, which succeeds only at a member that is up to date.
pub(crate) async fn count(channel: Channel, key: Bytes) -> Result<Response<RangeResponse>, Status> {
    kv(channel).range(RangeRequest { key, count_only: true, ..RangeRequest::default() }).await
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
        StatusCode::UNAUTHORIZED => Err(Status::unauthenticated(ErrorKind::InvalidToken.text())),
        StatusCode::FORBIDDEN => Err(Status::permission_denied(problem())),
        _ => Err(Status::unavailable(problem())),
    }
}

/// The policy that selects the first endpoint for a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Choice {
    /// Use the endpoint that answered last. Initially this is the first in the list.
    #[default]
    Sticky,
    /// Use the endpoints in turn, to spread the load.
    RoundRobin,
}

/// Options that apply to all requests of a client.
///
/// ```
/// use std::time::Duration;
/// use quorate_client::{Choice, Options};
///
/// let options = Options::new()
///     .request_timeout(Duration::from_secs(1))
///     .choice(Choice::RoundRobin);
/// ```
#[derive(Clone, Debug)]
pub struct Options {
    pub(crate) connect_timeout: Duration,
    pub(crate) request_timeout: Duration,
    pub(crate) choice: Choice,
    pub(crate) sessions: bool,
    pub(crate) tls: Option<Tls>,
    pub(crate) credentials: Option<Credentials>,
}

impl Options {
    /// Returns the defaults: a 2 s connect timeout, a 5 s request timeout, sticky endpoints, and
    /// sessions enabled.
    pub fn new() -> Self {
        Self {
            connect_timeout: Duration::from_secs(2),
            request_timeout: Duration::from_secs(5),
            choice: Choice::Sticky,
            sessions: true,
            tls: None,
            credentials: None,
        }
    }

    /// Sets the time to wait for a connection before trying the next endpoint.
    #[must_use]
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Sets the total timeout of a request, including connecting, waiting and retrying.
    #[must_use]
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.request_timeout = timeout;
        self
    }

    /// Sets the policy that selects the first endpoint for a request.
    #[must_use]
    pub fn choice(mut self, choice: Choice) -> Self {
        self.choice = choice;
        self
    }

    /// Enables or disables sessions, which make it safe to retry a write. Without sessions, a write
    /// whose response is lost has an unknown outcome.
    #[must_use]
    pub fn sessions(mut self, wanted: bool) -> Self {
        self.sessions = wanted;
        self
    }

    /// Sets the trusted CAs and the client's certificate. Endpoints without a scheme then use TLS.
    /// Without this option, `https://` endpoints are verified with the CAs of the system.
    #[must_use]
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Logs in with a password, and again whenever a member rejects the token. The client also
    /// works while users are disabled. This option replaces [`Self::token`].
    ///
    /// With etcd 3.4 or 3.5, restart the client after authentication is enabled. Until then, a
    /// client with a certificate acts as the user that its certificate names.
    #[must_use]
    pub fn user(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        self.credentials =
            Some(Credentials::Password { name: name.into(), password: password.into() });
        self
    }

    /// Sends a fixed token, which the client cannot renew. This option replaces [`Self::user`].
    #[must_use]
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.credentials = Some(Credentials::Token(token.into()));
        self
    }
}

impl Default for Options {
    fn default() -> Self {
        Self::new()
    }
}

/// A snapshot that is being downloaded from a member. Its chunks form a file that ends with the
/// SHA-256 of the preceding bytes. Verify this hash before keeping the file: nothing else reveals a
/// truncated stream.
#[derive(Debug)]
pub struct SnapshotStream {
    endpoint: Endpoint,
    first: Option<SnapshotResponse>,
    chunks: Streaming<SnapshotResponse>,
    chunk_timeout: Duration,
}

impl SnapshotStream {
    /// Returns the endpoint of the sending member.
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Returns the next chunk, or `None` after the last.
    ///
    /// # Errors
    ///
    /// [`Error::NoAnswer`] if the connection or the member fails, or if no chunk arrives within the
    /// request timeout. An error ends the download.
    pub async fn next(&mut self) -> Result<Option<SnapshotResponse>, Error> {
        if let Some(first) = self.first.take() {
            return Ok(Some(first));
        }

        let chunk = timeout(self.chunk_timeout, self.chunks.message()).await.unwrap_or_else(|_| {
            let text = format!("no data received within {:?}", self.chunk_timeout);
            Err(Status::deadline_exceeded(text))
        });
        chunk.map_err(|status| Error::NoAnswer {
            endpoint: self.endpoint.clone(),
            code: status.code(),
            message: status.message().to_owned(),
        })
    }
}

/// The file format of a snapshot. A real etcd always sends its own format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotFormat {
    /// quorate's format, which is smaller and faster to write.
    Native,
    /// quorate's format, without the values that the member's disk has lost. The other formats
    /// fail at such a value.
    NativePartial,
    /// etcd's format, which both etcd and quorate can restore.
    Etcd,
}
