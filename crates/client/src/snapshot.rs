//! The download of a snapshot.

use std::time::Duration;

use quorate_proto::etcdserverpb::SnapshotRequest;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use tokio::time::timeout;
use tonic::metadata::MetadataValue;
use tonic::{Response, Status, Streaming};

use crate::client::Client;
use crate::endpoint::Endpoint;
use crate::error::Error;
use crate::message::SnapshotResponse;

impl Client {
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
#[non_exhaustive]
pub enum SnapshotFormat {
    /// quorate's format, which is smaller and faster to write.
    Native,
    /// quorate's format, without the values that the member's disk has lost. The other formats
    /// fail at such a value.
    NativePartial,
    /// etcd's format, which both etcd and quorate can restore.
    Etcd,
}
