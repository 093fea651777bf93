//! The download of a snapshot.

use std::time::Duration;

use quorate_proto::etcdserverpb::SnapshotResponse;
use tokio::time::timeout;
use tonic::{Status, Streaming};

use crate::endpoint::Endpoint;
use crate::error::Error;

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
