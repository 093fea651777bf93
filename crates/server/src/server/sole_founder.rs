//! The check before a member that cannot answer peers founds a cluster by itself.
//!
//! Without peer settings, a member closes its peer port. Without a certificate, it rejects TLS.
//! After the loss of its disk, it would then never hear the cluster that has grown from it. It
//! therefore waits for that cluster's calls once, before it founds.
//!
//! **Invariant.** No call is answered, and nothing is stored. A caller without a certificate can
//! therefore neither act as a member nor prevent a later start.

use std::io;
use std::time::Duration;

use quorate_net::{Listener, RemoteAddress};
use quorate_tls::HANDSHAKE_RECORD;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The first bytes of the preface of HTTP/2, which peers send in clear text (RFC 9113, §3.4).
const HTTP2_PREFIX: [u8; 3] = *b"PRI";

/// Returns the address of the first peer that calls at `listeners`, or `None` after a peer's
/// longest pause between two calls.
pub(super) async fn wait_for_peer(
    listeners: impl Iterator<Item = Listener>,
    election_timeout: Duration,
) -> io::Result<Option<RemoteAddress>> {
    let mut accepting = JoinSet::new();
    for listener in listeners {
        accepting.spawn(accept_peer(listener));
    }

    let wait = quorate_raft::Config::only_voter_wait(election_timeout);
    let first = timeout(wait, accepting.join_next()).await;

    // The tasks hold the sockets, which must close as soon as the node drops its listeners.
    accepting.shutdown().await;
    match first {
        Ok(Some(Ok(peer))) => peer.map(Some),
        Ok(Some(Err(_)) | None) | Err(_) => Ok(None),
    }
}

/// Accepts connections until one is from a peer.
async fn accept_peer(listener: Listener) -> io::Result<RemoteAddress> {
    let incoming = listener.incoming()?;

    // A silent connection, such as a probe of the port, must not hide a later one.
    let mut reading = JoinSet::new();
    loop {
        tokio::select! {
            accepted = incoming.accept() => {
                let (stream, address) = accepted?;
                reading.spawn(async move { is_peer(stream).await.then_some(address) });
            }
            Some(Ok(caller)) = reading.join_next() => {
                if let Some(address) = caller {
                    return Ok(address);
                }
            }
        }
    }
}

/// Returns whether a connection begins like that of a peer, with HTTP/2 or with TLS.
async fn is_peer(mut stream: TcpStream) -> bool {
    let mut prefix = [0; HTTP2_PREFIX.len()];
    let is_complete = stream.read_exact(&mut prefix).await.is_ok();
    is_complete && (prefix == HTTP2_PREFIX || prefix[0] == HANDSHAKE_RECORD)
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::{TcpListener, TcpStream};

    use super::*;

    /// Waits for a peer, after each of `greetings` was sent on its own connection.
    async fn finds_peer(greetings: &[&[u8]]) -> bool {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();

        let mut streams = Vec::new();
        for greeting in greetings {
            let mut stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            stream.write_all(greeting).unwrap();
            streams.push(stream);
        }

        let listeners = std::iter::once(listener.into());
        wait_for_peer(listeners, Duration::from_secs(1)).await.unwrap().is_some()
    }

    #[tokio::test]
    async fn a_peer_is_found_behind_a_silent_connection() {
        assert!(finds_peer(&[b"", b"PRI * HTTP/2.0\r\n"]).await);
        assert!(finds_peer(&[b"", &[HANDSHAKE_RECORD, 3, 1]]).await);
    }

    #[tokio::test]
    async fn a_probe_is_no_peer() {
        assert!(!finds_peer(&[b"", b"GET /health HTTP/1.1\r\n"]).await);
    }
}
