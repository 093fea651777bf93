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
pub struct Snapshot {
    endpoint: Endpoint,
    pieces: Streaming<SnapshotResponse>,
    piece_timeout: Duration,
}

impl Snapshot {
    pub(crate) fn new(
        endpoint: Endpoint,
        pieces: Streaming<SnapshotResponse>,
        piece_timeout: Duration,
    ) -> Self {
        Self { endpoint, pieces, piece_timeout }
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
        let piece = match timeout(self.piece_timeout, self.pieces.message()).await {
            Ok(piece) => piece,
            Err(_) => {
                let text = format!("no data received within {:?}", self.piece_timeout);
                Err(Status::deadline_exceeded(text))
            }
        };
        piece.map_err(|status| Error::NoAnswer {
            endpoint: self.endpoint.clone(),
            code: status.code(),
            message: status.message().to_owned(),
        })
    }
}
