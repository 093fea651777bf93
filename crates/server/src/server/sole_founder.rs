//! The check before a member that cannot answer peers founds a cluster by itself.
//!
//! Without peer settings, a member closes its peer port. Without a certificate, it rejects TLS.
//! After the loss of its disk, it would then never hear the cluster that has grown from it. It
//! therefore listens for that cluster's calls before it founds, and waits as long as a contested
//! member would.
//!
//! **Invariant.** No call is answered, and nothing is stored. A caller without a certificate can
//! therefore neither act as a member nor affect a later start.

use std::io;
use std::time::Duration;

use quorate_net::{Incoming, Limiter, Listener, RemoteAddress};
use quorate_replica::CONTESTED_TIMEOUTS;
use quorate_tls::HANDSHAKE_RECORD;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The first bytes of the preface of HTTP/2, which peers send in clear text (RFC 9113, §3.4).
const HTTP2_PREFIX: [u8; 3] = *b"PRI";

/// The number of election timeouts between two log lines about the callers.
const NOTICE_TIMEOUTS: u32 = 10;

/// The number of silent connections above which the oldest is closed.
const SILENT_MAX: usize = 128;

/// The pause after a failed accept, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Returns once no peer calls at `listeners`. Fails if one of them cannot be used.
pub(super) async fn wait_until_uncalled(
    listeners: impl Iterator<Item = Listener>,
    election_timeout: Duration,
) -> io::Result<()> {
    // The channel keeps only one caller, so no backlog of calls prolongs the wait.
    let (report, mut callers) = mpsc::channel(1);
    let mut accepting = JoinSet::new();
    for listener in listeners {
        accepting.spawn(report_peers(listener.incoming()?, report.clone()));
    }

    let mut wait = quorate_raft::Config::only_voter_wait(election_timeout);
    while let Ok(Some(caller)) = timeout(wait, callers.recv()).await {
        wait = election_timeout * CONTESTED_TIMEOUTS;
        tracing::error!(
            "this member has no data, but {caller} calls its peer port, so it may have lost the \
             disk of a running cluster. To rejoin, restart it with its former --listen-peer-urls, \
             --initial-advertise-peer-urls and certificates. Stop it before you run 'member \
             remove', because it founds a new cluster once the calls have ended for {wait:?}"
        );
        sleep(election_timeout * NOTICE_TIMEOUTS).await;
    }

    // The tasks hold the sockets, which must close as soon as the node drops its listeners.
    accepting.shutdown().await;
    Ok(())
}

/// Accepts connections for ever, and reports those of peers.
async fn report_peers(incoming: Incoming, report: mpsc::Sender<RemoteAddress>) {
    // A silent connection, such as a probe of the port, must not hide a later one.
    let mut reading = JoinSet::new();
    let limiter = Limiter::new(SILENT_MAX);

    loop {
        let Ok((stream, address)) = incoming.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };

        while reading.try_join_next().is_some() {}

        let permit = limiter.admit_from(address.ip());
        let report = report.clone();
        reading.spawn(async move {
            let checked = permit.run(async { Ok(is_peer(stream).await) }).await;
            if matches!(checked, Ok(true)) {
                report.try_send(address).ok();
            }
        });
    }
}

/// Returns whether a connection begins like that of a peer, with HTTP/2 or with TLS.
async fn is_peer(mut stream: impl AsyncRead + Unpin) -> bool {
    let mut prefix = [0; HTTP2_PREFIX.len()];
    let is_complete = stream.read_exact(&mut prefix).await.is_ok();
    is_complete && (prefix == HTTP2_PREFIX || prefix[0] == HANDSHAKE_RECORD)
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::{TcpListener, TcpStream};

    use tokio::time::Instant;

    use super::*;

    #[tokio::test]
    async fn only_http2_and_tls_are_peers() {
        assert!(is_peer(&b"PRI * HTTP/2.0\r\n"[..]).await);
        assert!(is_peer(&[HANDSHAKE_RECORD, 3, 1][..]).await);
        assert!(!is_peer(&b"GET /health HTTP/1.1\r\n"[..]).await);
        assert!(!is_peer(&b""[..]).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_prolongs_the_wait_for_a_limited_time() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut peer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        peer.write_all(&HTTP2_PREFIX).unwrap();

        // The call is already pending, so it precedes the end of the first wait.
        let election_timeout = Duration::from_secs(1);
        let begun = Instant::now();
        wait_until_uncalled([listener.into()].into_iter(), election_timeout).await.unwrap();
        assert!(election_timeout * (NOTICE_TIMEOUTS + CONTESTED_TIMEOUTS) <= begun.elapsed());
    }

    #[tokio::test]
    async fn a_peer_is_found_behind_a_silent_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let _silent = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let mut peer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        peer.write_all(&HTTP2_PREFIX).unwrap();

        let (report, mut callers) = mpsc::channel(1);
        tokio::spawn(report_peers(Listener::from(listener).incoming().unwrap(), report));
        assert_eq!(callers.recv().await, Some(RemoteAddress::Tcp(peer.local_addr().unwrap())));
    }
}
