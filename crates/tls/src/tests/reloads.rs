//! Changes of files, and their effect on open connections.

use std::fs;
use std::os::unix::fs::symlink;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::yield_now;
use tokio::time::timeout;

use super::{Fixture, connect, load};
use crate::pki::LIFETIME;
use crate::session::GRACE_PERIOD;
use crate::{Tls, TlsConfig};

/// Returns loaded settings, and a function that advances their clock and applies all changes.
fn reloading(config: TlsConfig) -> (Tls, impl FnMut(Duration)) {
    let (tls, mut reloader) = Tls::with_reloader(config).unwrap();
    let mut now = Instant::now();
    (tls.clone(), move |elapsed| {
        now += elapsed;
        reloader.poll(&tls.0, now);
        reloader.poll(&tls.0, now);
    })
}

#[tokio::test]
async fn a_swapped_link_changes_only_new_connections() {
    let fixture = Fixture::new();
    fixture.directory.add_member("n2", &[], LIFETIME).unwrap();
    symlink("n1", fixture.path("..data")).unwrap();
    let (server, mut reload) = reloading(TlsConfig::client_port_folder(fixture.path("..data")));
    let client = load(&fixture.client());
    let [mut old, _far] = connect(&server, &client).await.unwrap();

    symlink("n2", fixture.path("..next")).unwrap();
    fs::rename(fixture.path("..next"), fixture.path("..data")).unwrap();
    reload(Duration::ZERO);

    let [_, new] = connect(&server, &client).await.unwrap();
    assert_eq!(new.certificate().unwrap().common_name(), Some("n2"));

    reload(GRACE_PERIOD);
    old.write_u8(1).await.unwrap();
    assert_eq!(old.outdated().now_or_never(), None);
}

#[tokio::test]
async fn broken_files_neither_block_nor_undo_a_revocation() {
    let fixture = Fixture::new();
    let (server, mut reload) = reloading(fixture.server());
    let client = load(&fixture.client());
    let ca = fixture.path("n1/ca.crt");
    let crl = fixture.path("n1/crl.pem");
    let stale = fs::read(&crl).unwrap();

    fs::copy(fixture.path("n1/peer.key"), fixture.path("n1/server.key")).unwrap();
    fs::write(&ca, &fs::read(&ca).unwrap()[..100]).unwrap();
    reload(Duration::ZERO);
    reload(GRACE_PERIOD);
    assert_eq!((server.reloads(), server.reload_failures()), (0, 2));
    connect(&server, &client).await.unwrap();

    fixture.directory.revoke("root").unwrap();
    for contents in [&fs::read(&crl).unwrap(), &stale[..100], &[], &stale] {
        fs::write(&crl, contents).unwrap();
        reload(Duration::ZERO);
        assert!(connect(&server, &client).await.unwrap_err()[0].contains("revoked"));
    }
}

#[tokio::test]
async fn a_revocation_wakes_an_idle_server_and_a_blocked_client() {
    let fixture = Fixture::new();
    let (server, mut reload_server) = reloading(fixture.server());
    let (client, mut reload_client) = reloading(fixture.client());
    let [mut idle, _far] = connect(&server, &client).await.unwrap();
    let [_near, mut blocked] = connect(&server, &client).await.unwrap();

    let read = tokio::spawn(async move { idle.read_u8().await.map(drop) });
    let write = tokio::spawn(async move { blocked.write_all(&vec![0; 1 << 20]).await });

    for (name, task) in [("root", read), ("n1", write)] {
        yield_now().await;
        assert!(!task.is_finished());

        fixture.directory.revoke(name).unwrap();
        reload_server(Duration::ZERO);
        reload_client(Duration::ZERO);
        let error = timeout(Duration::from_mins(1), task).await.unwrap().unwrap().unwrap_err();
        assert!(error.to_string().contains("revoked"), "{error}");
    }
}

#[tokio::test]
async fn a_removed_ca_closes_connections_unless_it_returns_in_time() {
    let fixture = Fixture::new();
    let (tls, mut reload) = reloading(TlsConfig::peer_port_folder(fixture.path("n1")));
    let mut streams = connect(&tls, &tls).await.unwrap();
    let trust = |ca| fs::copy(fixture.path(ca), fixture.path("n1/peer-ca.crt")).unwrap();

    for (final_ca, is_open) in [("ca/1/peer-ca.crt", true), ("ca/1/ca.crt", false)] {
        trust("ca/1/ca.crt");
        reload(Duration::ZERO);
        connect(&tls, &tls).await.unwrap_err();

        trust(final_ca);
        reload(GRACE_PERIOD / 2);
        reload(GRACE_PERIOD / 2);

        for stream in &mut streams {
            assert_eq!(stream.outdated().now_or_never(), Some(()));
            assert_eq!(stream.write_u8(1).await.is_ok(), is_open);
        }
    }
}
