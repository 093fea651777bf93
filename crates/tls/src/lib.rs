//! TLS for members and clients, with files that reload. `docs/operating/tls.md` describes the
//! behaviour.
//!
//! A [`TlsConfig`] names the files, and has the meaning of etcd's flags. [`Tls`] loads them,
//! follows their changes, and performs handshakes. `pki` creates certificates.
//!
//! The feature `tls` is needed for handshakes, and `certs` for `pki`. Without them, this crate has
//! only URLs, listeners and connectors for clear text.
//!
//! Sessions are never resumed, so every connection is verified with the current files.

#[cfg(feature = "tls")]
mod certificate;
mod config;
mod error;
#[cfg(feature = "tls")]
mod files;
mod net;
#[cfg(feature = "certs")]
pub mod pki;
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
pub use certificate::{Certificate, EXPIRY_WARNING, Expiry, format_time};
pub use config::{TlsConfig, Version};
pub use error::Error;
pub use net::HANDSHAKE_RECORD;
pub use net::connector::{Connection, Connector};
#[cfg(not(feature = "tls"))]
pub use net::disabled::{Certificate, Tls, TlsStream};
#[cfg(feature = "tls")]
pub use net::handshake::HANDSHAKE_TIMEOUT;
pub use net::limiter::{Limiter, Permit};
pub use net::listener::{Incoming, Listener, RemoteAddress};
#[cfg(feature = "tls")]
pub use net::stream::TlsStream;
pub use net::url::{Address, Url, is_tls_url};
#[cfg(feature = "tls")]
pub use tls::Tls;
#[cfg(feature = "tls")]
pub use trust::Remote;
