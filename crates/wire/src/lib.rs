//! The codec between a replica's messages and the frames that carry them.
//!
//! Each message becomes a protobuf frame. `peer.proto` describes the six kinds of frames: three
//! requests and their responses. The node sends frames over gRPC, using [`encode`] and
//! [`Incoming`]. The simulator sends them as plain bytes, using the wrappers [`to_bytes`] and
//! [`from_bytes`].
//!
//! **Invariant:** decoding returns either the original message, with its sender and receiver, or
//! [`Malformed`]. Each frame has a checksum that misses damage with a probability of one in 2^32.
//! TCP's own checksum has only 16 bits.
//!
//! **Invariant:** decoding never panics, whatever the input.
//!
//! Decoding validates a peer's input, so malformed messages never reach the replica. This crate
//! does not manage connections, admit callers or limit the frame size. It does not protect against
//! malicious peers, because any sender can compute a checksum.

mod checksum;
mod decode;
mod encode;
mod frame;
mod framing;

/// The frames, as generated from `peer.proto` in `quorate-proto`.
#[allow(clippy::allow_attributes, reason = "the output of the generator varies")]
#[allow(
    missing_docs,
    unused_qualifications,
    clippy::all,
    clippy::wildcard_enum_match_arm,
    clippy::too_many_lines,
    clippy::use_self,
    clippy::allow_attributes_without_reason,
    reason = "generated code"
)]
pub mod peer {
    include!("../generated/peer.rs");
}

// The fuzz targets repair the checksums of their frames.
#[doc(hidden)]
pub use checksum::Checked;
pub use decode::Incoming;
pub use encode::{Outgoing, encode};
pub use frame::{Malformed, Route};
pub use framing::{from_bytes, to_bytes};
