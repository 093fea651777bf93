//! The types that the encoding and the decoding of a frame share.

use quorate_raft::NodeId;

/// The id of the only Raft group.
pub(crate) const GROUP: u32 = 0;

/// The sender and receiver, as agreed when the stream was opened. A frame omits them, but its
/// checksum covers them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    /// The member that sends.
    pub from: NodeId,
    /// The member that receives.
    pub to: NodeId,
}

/// A frame is invalid or was damaged in transit. The receiver closes the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed message: {0}")]
pub struct Malformed(pub(crate) &'static str);
