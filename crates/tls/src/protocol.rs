//! The bytes that tell TLS and clear text apart.

/// The first byte of every TLS handshake.
pub const HANDSHAKE_RECORD: u8 = 22;

/// The response to clear text at a TLS port.
pub const TLS_REQUIRED: &[u8] = b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\r\n\
    this port requires TLS; use https://\n";
