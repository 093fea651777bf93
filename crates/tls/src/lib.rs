//! TLS for members and clients, with files that reload.
//! `docs/reference/configuration.md#certificates` describes the behaviour.
//!
//! A [`TlsConfig`] names the files, and has the meaning of etcd's flags. [`Tls`] loads them,
//! follows their changes, and performs handshakes. `pki` creates certificates.
//!
//! The feature `tls` is needed for handshakes, and `certs` for `pki`. Without them, this crate has
//! only the settings, and types without values that stand in for the rest.
//!
//! Sessions are never resumed, so every connection is verified with the current files.

#[cfg(feature = "tls")]
mod certificate;
mod config;
#[cfg(feature = "tls")]
mod connection;
#[cfg(not(feature = "tls"))]
mod disabled;
mod error;
#[cfg(feature = "tls")]
mod files;
#[cfg(feature = "tls")]
mod key_exchange;
#[cfg(feature = "certs")]
pub mod pki;
mod protocol;
#[cfg(feature = "tls")]
mod reload;
#[cfg(feature = "tls")]
mod session;
#[cfg(test)]
mod tests;
#[cfg(feature = "tls")]
mod tls;
#[cfg(feature = "tls")]
mod trust;

#[cfg(feature = "tls")]
pub use certificate::{Certificate, EXPIRY_WARNING, Expiry};
pub use config::{TlsConfig, Version};
#[cfg(feature = "tls")]
pub use connection::handshake::HANDSHAKE_TIMEOUT;
#[cfg(feature = "tls")]
pub use connection::stream::TlsStream;
#[cfg(not(feature = "tls"))]
pub use disabled::{Certificate, Tls, TlsStream};
pub use error::Error;
pub use protocol::{HANDSHAKE_RECORD, TLS_REQUIRED};
#[cfg(feature = "tls")]
pub use tls::Tls;
#[cfg(feature = "tls")]
pub use trust::Remote;
