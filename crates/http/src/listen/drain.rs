//! The connections of a draining member.
//!
//! etcd's clients spread their calls over all connections, and leave a member only if its
//! connection fails. A member that begins to drain therefore closes its connections with GOAWAY.
//!
//! Those clients reconnect at once, but send no call before they have the server's SETTINGS. A
//! draining member withholds that frame, so they use the other members until it recovers. Browsers
//! and quorate's tools send a request without waiting. They are served, and can read the status.

use std::io::{self, ErrorKind};

use tokio::io::AsyncReadExt;
use tokio::sync::watch;

use super::authority::has_request;
use super::{Handler, Stream, rewind};

/// The maximum number of bytes that are read in search of a request.
const BYTES_MAX: usize = 1024;

/// The signal that a connection must close. A shutdown waits until all of them are dropped.
pub(super) struct Dismissal {
    is_stopping: watch::Receiver<bool>,
    /// True if the client connected while the member was draining, probably to see its status.
    was_draining: bool,
}

impl Dismissal {
    /// Waits until the member begins to drain or to stop.
    pub(super) async fn wait(&mut self, handler: &dyn Handler) {
        let drained = async {
            // A client that connected during a drain may stay until the next one.
            if self.was_draining {
                handler.wait_for_draining(false).await;
            }
            handler.wait_for_draining(true).await;
        };

        tokio::select! {
            () = drained => {}
            _ = self.is_stopping.wait_for(|is_stopping| *is_stopping) => {}
        }
    }
}

/// A connection on which the server may begin to speak.
pub(super) struct Admitted {
    /// The stream, with all received bytes still unread.
    pub(super) stream: Box<dyn Stream>,
    pub(super) dismissal: Dismissal,
}

/// Waits until the server may begin to speak on a new connection. Fails if the client disconnects.
///
/// Only HTTP/2 connections to a draining member wait, until they send a request or it recovers.
pub(super) async fn admit(
    handler: &dyn Handler,
    mut stream: Box<dyn Stream>,
    is_http2: bool,
) -> io::Result<Admitted> {
    let mut is_draining = handler.is_draining();

    if is_draining && is_http2 {
        let mut received = Vec::with_capacity(BYTES_MAX);
        while is_draining && may_await_settings(&received) {
            tokio::select! {
                count = stream.read_buf(&mut received) => {
                    if count? == 0 {
                        return Err(ErrorKind::UnexpectedEof.into());
                    }
                }
                () = handler.wait_for_draining(false) => {
                    is_draining = false;
                }
            }
        }

        // `h2` still needs the bytes that were consumed in search of a request.
        stream = rewind(stream, received);
    }

    let is_stopping = handler.stopping();
    let dismissal = Dismissal { is_stopping, was_draining: is_draining };
    Ok(Admitted { stream, dismissal })
}

/// Returns true if a client that has sent only these bytes may be waiting for the SETTINGS frame.
fn may_await_settings(received: &[u8]) -> bool {
    !has_request(received) && received.len() < BYTES_MAX
}
