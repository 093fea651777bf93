//! The client, its options, and the download of a snapshot.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{
    MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest,
    MoveLeaderRequest, SnapshotRequest, SnapshotResponse, StatusRequest,
};
use tokio::time::timeout;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use crate::endpoint::Endpoint;
use crate::error::Error;
use crate::message::{
    CompactionResponse, DeleteRangeResponse, MemberAddResponse, MemberListResponse,
    MemberPromoteResponse, MemberRemoveResponse, MemberUpdateResponse, PutResponse, RangeResponse,
    StatusResponse, TxnResponse,
};
use crate::pool::{Pool, Slot};
use crate::request::{
    CompactOptions, DeleteOptions, MAX_STALENESS, MemberListOptions, PutOptions, RangeOptions,
};
use crate::retry::{self, Kind};
use crate::txn::{Txn, is_read_only};

/// The maximum size of a response, as in etcd's own client. The client does not otherwise limit the
/// size of a range read.
pub(crate) const RESPONSE_BYTES_MAX: usize = 0x7fff_ffff;

/// A client of one cluster; clones share its connections.
///
/// The [crate documentation](crate) describes retries, and what an error implies about the outcome
/// of a request. Further methods are in `queue.rs`, `watch.rs` and `coordination/`.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) pool: Arc<Pool>,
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
        Ok(Self { pool: Arc::new(Pool::new(endpoints, options)?) })
    }

    /// Returns the client's endpoints, without duplicates.
    pub fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.pool.endpoints()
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
        retry::run(&self.pool, Kind::Read, |channel, header| {
            let mut request = header.request(request.clone());
            if let Some(staleness) = &staleness {
                request.metadata_mut().insert(MAX_STALENESS, staleness.clone());
            }
            async move { kv(channel).range(request).await }
        })
        .await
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
        let request = options.into_request(key.into(), value.into());
        retry::run(&self.pool, Kind::Write, |channel, header| {
            let request = header.request(request.clone());
            async move { kv(channel).put(request).await }
        })
        .await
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
        retry::run(&self.pool, Kind::Write, |channel, header| {
            let request = header.request(request.clone());
            async move { kv(channel).delete_range(request).await }
        })
        .await
    }

    /// Runs several operations atomically. A read-only transaction is retried like a read.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), the transaction was
    /// applied either completely or not at all.
    pub async fn txn(&self, txn: Txn) -> Result<TxnResponse, Error> {
        let request = txn.into_request();
        let kind = if is_read_only(&request) { Kind::Read } else { Kind::Write };
        retry::run(&self.pool, kind, |channel, header| {
            let request = header.request(request.clone());
            async move { kv(channel).txn(request).await }
        })
        .await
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
        retry::run(&self.pool, Kind::Write, |channel, header| async move {
            kv(channel).compact(header.request(request)).await
        })
        .await
    }

    /// Returns the status of one member. This works without a quorum.
    ///
    /// # Errors
    ///
    /// See [`Error`]. No other endpoint is tried.
    pub async fn status(&self, endpoint: &Endpoint) -> Result<StatusResponse, Error> {
        let status = |channel, _| async move {
            let mut client = MaintenanceClient::new(channel);
            client.status(StatusRequest {}).await
        };
        match self.pool.find(endpoint) {
            Some(slot) => retry::run_at(&self.pool, slot, status).await,
            None => retry::run_at(&self.pool, &Slot::new(endpoint.clone()), status).await,
        }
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
            |channel, _| async move { MaintenanceClient::new(channel).move_leader(request).await };
        match self.pool.find(endpoint) {
            Some(slot) => retry::run_at(&self.pool, slot, ask).await?,
            None => retry::run_at(&self.pool, &Slot::new(endpoint.clone()), ask).await?,
        };
        Ok(())
    }

    /// Starts to download a snapshot from one member. The request timeout applies separately to the
    /// initial call and to each chunk.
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
            SnapshotFormat::Etcd => "etcd",
        };
        let ask = |channel, _| async move {
            let mut request = tonic::Request::new(SnapshotRequest {});
            let format = MetadataValue::from_static(format);
            request.metadata_mut().insert("quorate-snapshot-format", format);
            MaintenanceClient::new(channel).snapshot(request).await
        };
        let chunks = match self.pool.find(endpoint) {
            Some(slot) => retry::run_at(&self.pool, slot, ask).await?,
            None => retry::run_at(&self.pool, &Slot::new(endpoint.clone()), ask).await?,
        };
        let chunk_timeout = self.pool.options().request_timeout;
        Ok(SnapshotStream::new(endpoint.clone(), chunks, chunk_timeout))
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
        retry::run(&self.pool, Kind::Read, |channel, _| async move {
            ClusterClient::new(channel).member_list(request).await
        })
        .await
    }

    /// Adds a member with these peer URLs. If `is_learner` is set, the member remains a learner.
    /// Otherwise it becomes a voter as docs/api.md describes.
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
        let request = MemberAddRequest { peer_ur_ls: peer_urls.to_vec(), is_learner };
        retry::run_once(&self.pool, |channel, _| {
            let request = request.clone();
            async move { ClusterClient::new(channel).member_add(request).await }
        })
        .await
    }

    /// Removes a member.
    ///
    /// # Errors
    ///
    /// As for [`Self::member_add`].
    pub async fn member_remove(&self, id: u64) -> Result<MemberRemoveResponse, Error> {
        let request = MemberRemoveRequest { id };
        retry::run_once(&self.pool, |channel, _| async move {
            ClusterClient::new(channel).member_remove(request).await
        })
        .await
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
        retry::run_once(&self.pool, |channel, _| {
            let request = request.clone();
            async move { ClusterClient::new(channel).member_update(request).await }
        })
        .await
    }

    /// Promotes a learner to a voter.
    ///
    /// # Errors
    ///
    /// As for [`Self::member_add`].
    pub async fn member_promote(&self, id: u64) -> Result<MemberPromoteResponse, Error> {
        let request = MemberPromoteRequest { id };
        retry::run_once(&self.pool, |channel, _| async move {
            ClusterClient::new(channel).member_promote(request).await
        })
        .await
    }
}

pub(crate) fn kv(channel: Channel) -> KvClient<Channel> {
    KvClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    pub(crate) connect_timeout: Duration,
    pub(crate) request_timeout: Duration,
    pub(crate) choice: Choice,
    pub(crate) sessions: bool,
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
    chunks: Streaming<SnapshotResponse>,
    chunk_timeout: Duration,
}

impl SnapshotStream {
    pub(crate) fn new(
        endpoint: Endpoint,
        chunks: Streaming<SnapshotResponse>,
        chunk_timeout: Duration,
    ) -> Self {
        Self { endpoint, chunks, chunk_timeout }
    }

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
        let chunk = match timeout(self.chunk_timeout, self.chunks.message()).await {
            Ok(chunk) => chunk,
            Err(_) => {
                let text = format!("no data received within {:?}", self.chunk_timeout);
                Err(Status::deadline_exceeded(text))
            }
        };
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
    /// etcd's format, which both etcd and quorate can restore.
    Etcd,
}
