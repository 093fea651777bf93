//! URLs, listeners and connectors, for TCP and Unix sockets.
//!
//! A [`Url`] names an [`Address`]. A [`Listener`] accepts connections there, and a [`Limiter`]
//! bounds those that have not authenticated yet. A [`Connector`] opens connections, and leaves
//! their handshakes to `quorate_tls`.

mod connector;
mod limiter;
mod listener;
mod unix;
mod url;

pub use connector::{Connection, Connector};
pub use limiter::{Limiter, Permit};
pub use listener::{Incoming, Listener, RemoteAddress};
pub use url::{Address, Url, is_tls_url};
