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

use super::{Stream, rewind};
use crate::member::LocalMember;
use crate::net::authority::has_request;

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
    pub(super) async fn wait(&mut self, member: &LocalMember) {
        let drained = async {
            if self.was_draining {
                member.until(|now| !now.is_draining()).await;
            }
            member.until(quorate_node::Availability::is_draining).await;
        };
        tokio::select! {
            () = drained => {}
            _ = self.is_stopping.wait_for(|is_stopping| *is_stopping) => {}
        }
    }
}

/// Waits until the server may begin to speak on a new connection.
pub(super) async fn admit(
    member: &LocalMember,
    mut stream: Box<dyn Stream>,
    is_http2: bool,
) -> io::Result<(Box<dyn Stream>, Dismissal)> {
    let mut was_draining = member.availability().is_draining();
    if was_draining && is_http2 {
        let mut received = Vec::with_capacity(BYTES_MAX);
        while was_draining && !has_request(&received) && received.len() < BYTES_MAX {
            tokio::select! {
                count = stream.read_buf(&mut received) => if count? == 0 {
                    return Err(ErrorKind::UnexpectedEof.into());
                },
                () = member.until(|now| !now.is_draining()) => was_draining = false,
            }
        }
        stream = rewind(stream, received);
    }
    Ok((stream, Dismissal { is_stopping: member.is_stopping.subscribe(), was_draining }))
}
