//! Accepted and refused handshakes.

use std::fs;
use std::sync::Arc;
use std::time::SystemTime;

use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional, duplex};
use tokio::task::yield_now;

use super::{Fixture, assert_refused, connect, load};
use crate::pki::{Authority, LIFETIME, Port, Subject, Validity};
use crate::tls::State;
use crate::{EXPIRY_WARNING, Tls, TlsConfig, Version};

fn past() -> Validity {
    Validity { not_before: SystemTime::UNIX_EPOCH, not_after: SystemTime::now() - LIFETIME }
}

#[tokio::test]
async fn peers_see_names_and_exchange_bulk_data() {
    let fixture = Fixture::new();
    let tls = load(&TlsConfig::peer_port_folder(fixture.path("n1")));
    let [mut server, mut client] = connect(&tls, &tls).await.unwrap();

    let seen = server.certificate().unwrap();
    assert_eq!((seen.common_name(), seen.member_name()), (Some("n1"), Some("n1")));
    assert!(seen.is_valid_for("[::1]") && !seen.is_valid_for("n1") && server.is_http2());

    let sent: Vec<_> = (0..200_000_u32).flat_map(u32::to_le_bytes).collect();
    let mut received = Vec::new();
    let send = async { client.write_all(&sent).await.and(client.shutdown().await) };
    tokio::try_join!(send, server.read_to_end(&mut received)).unwrap();
    assert!(received == sent);
}

#[tokio::test]
async fn both_sides_learn_the_reason_for_a_refusal() {
    let fixture = Fixture::new();
    let valid = Validity::from_now(LIFETIME);
    let ca = fixture.directory.authority(Port::Client).unwrap();
    let other = Authority::new("other", valid).unwrap();

    let subject = Subject::peer("x", &["localhost"]);
    let expired = fixture.with(&ca.issue(&subject, past()).unwrap());
    let foreign = fixture.with(&other.issue(&subject, valid).unwrap());
    fixture.directory.add_client("gone", LIFETIME).unwrap();
    fixture.directory.revoke("gone").unwrap();

    for max_version in [Some(Version::Tls12), None] {
        // The CA file alone requires certificates.
        let server = TlsConfig { max_version, client_cert_auth: false, ..fixture.server() };
        connect(&load(&server), &load(&fixture.client())).await.unwrap();

        let none = TlsConfig { cert_file: None, key_file: None, ..fixture.client() };
        assert_refused(&server, &none, ["sent no certificate", "requires a client cert"]).await;
        assert_refused(&server, &expired, ["expired"; 2]).await;
        assert_refused(&server, &foreign, ["trusted CA"; 2]).await;
        assert_refused(&server, &fixture.presenting("gone/client"), ["revoked"; 2]).await;
        let misnamed = TlsConfig { server_name: Some("n2".into()), ..fixture.client() };
        assert_refused(&server, &misnamed, ["names", "not valid for the host n2"]).await;
    }

    assert_refused(&expired, &fixture.client(), ["expired"; 2]).await;
    assert_refused(&foreign, &fixture.client(), ["trusted CA"; 2]).await;
}

#[tokio::test]
async fn a_certificate_is_useless_without_its_key() {
    let fixture = Fixture::new();
    let other_key = load(&fixture.client()).0.state().material.identity.clone().unwrap().key;
    for max_version in [Some(Version::Tls12), None] {
        let config = TlsConfig { max_version, ..TlsConfig::peer_port_folder(fixture.path("n1")) };
        let owner = load(&config);
        let thief = load(&config);

        let mut material = thief.0.state().material.clone();
        Arc::make_mut(&mut material.identity.as_mut().unwrap().key).key = other_key.key.clone();
        *thief.0.state.lock() = Arc::new(State::new(material).unwrap());

        connect(&owner, &owner).await.unwrap();
        connect(&owner, &thief).await.unwrap_err();
        connect(&thief, &owner).await.unwrap_err();
    }
}

#[tokio::test]
async fn the_transcript_covers_the_type_of_the_server_name() {
    let fixture = Fixture::new();
    let client = load(&fixture.client());
    let tls12 = Some(Version::Tls12);

    for (max_version, kind) in [(tls12, 0), (tls12, 46), (None, 0), (None, 46)] {
        let server = load(&TlsConfig { max_version, ..fixture.server() });
        let (near, mut to_server) = duplex(100_000);
        let (mut to_client, far) = duplex(100_000);

        let relay = async move {
            let mut hello = Vec::with_capacity(10_000);
            to_client.read_buf(&mut hello).await.unwrap();
            let name = hello.array_windows().position(|window| window == b"localhost").unwrap();
            hello[name - 8] = kind;

            // The server reads one byte at a time.
            for byte in hello {
                to_server.write_u8(byte).await.unwrap();
                yield_now().await;
            }
            drop(copy_bidirectional(&mut to_client, &mut to_server).await);
        };

        let accept = async { server.accept(near).await.is_ok() };
        let dial = async { client.connect("localhost", far).await?.read(&mut [0]).await };
        let (is_accepted, _, ()) = tokio::join!(accept, dial, relay);
        assert_eq!(is_accepted, kind == 0);
    }
}

#[tokio::test]
async fn a_member_is_no_user_and_a_client_is_no_member() {
    let fixture = Fixture::new();
    assert_refused(&fixture.server(), &fixture.presenting("n1/server"), ["key usage"; 2]).await;
    assert_refused(&fixture.server(), &fixture.presenting("n1/peer"), ["trusted CA"; 2]).await;

    let peer = TlsConfig::peer_port_folder(fixture.path("n1"));
    let client = TlsConfig { insecure_skip_verify: true, ..fixture.client() };
    assert_refused(&peer, &client, ["client's certificate", "trusted CA"]).await;
}

#[tokio::test]
async fn an_expired_ca_is_not_trusted() {
    let fixture = Fixture::new();
    let ca = Authority::new("old", past()).unwrap();
    fs::write(fixture.path("n1/ca.crt"), ca.cert_pem()).unwrap();
    let issued = ca.issue(&Subject::client("x"), Validity::from_now(LIFETIME)).unwrap();
    assert_refused(&fixture.server(), &fixture.with(&issued), ["trusted CA"; 2]).await;
}

#[tokio::test]
async fn a_wildcard_stands_for_exactly_one_label() {
    let fixture = Fixture::new();
    let ca = fixture.directory.authority(Port::Client).unwrap();
    let subject = Subject::server("x", &["*.etcd", "*.peers.svc", "etcd.0"]);
    let server = load(&fixture.with(&ca.issue(&subject, Validity::from_now(LIFETIME)).unwrap()));

    let valid = ["n1.etcd", "n1.ETCD", "n1.peers.svc", "etcd.0"];
    for host in valid.into_iter().chain(["etcd", "etcd.1", "a.n1.etcd", "n1.etcd.org", "peers.svc"])
    {
        let client = load(&TlsConfig { server_name: Some(host.into()), ..fixture.client() });
        assert_eq!(connect(&server, &client).await.is_ok(), valid.contains(&host), "{host}");
    }
}

#[tokio::test]
async fn allowed_names_apply_in_both_directions() {
    let fixture = Fixture::new();
    let peer = TlsConfig::peer_port_folder(fixture.path("n1"));
    let by_name = |name: &str| TlsConfig { allowed_cns: vec![name.into()], ..peer.clone() };
    let by_host = |host: &str| TlsConfig { allowed_hostnames: vec![host.into()], ..peer.clone() };

    connect(&load(&by_name("n1")), &load(&by_host("127.0.0.1"))).await.unwrap();
    for strict in [by_name("localhost"), by_host("n1")] {
        assert_refused(&strict, &peer, ["no allowed name"; 2]).await;
        assert_refused(&peer, &strict, ["no allowed name"; 2]).await;
    }
}

#[tokio::test]
async fn versions_and_cipher_suites_are_enforced() {
    let fixture = Fixture::new();
    let old = |names: &[&str], base| TlsConfig {
        cipher_suites: names.iter().map(|name| format!("TLS_ECDHE_ECDSA_WITH_{name}")).collect(),
        max_version: Some(Version::Tls12),
        ..base
    };

    let server = old(&["AES_128_CBC_SHA", "CHACHA20_POLY1305"], fixture.server());
    connect(&load(&server), &load(&fixture.client())).await.unwrap();
    assert_refused(&server, &old(&["AES_128_GCM_SHA256"], fixture.client()), ["suite"; 2]).await;

    let new = TlsConfig { min_version: Some(Version::Tls13), ..fixture.server() };
    assert_refused(&new, &old(&[], fixture.client()), ["version"; 2]).await;

    for (config, text) in [
        (old(&["AES_128_CBC_SHA"], fixture.server()), "no listed cipher suite"),
        (old(&["CHACHA20_POLY1305", "TYPO"], fixture.server()), "unknown"),
        (old(&[], new), "above the maximum"),
        (TlsConfig { trusted_ca_file: None, ..fixture.server() }, "without a CA"),
        (TlsConfig { key_file: fixture.client().key_file, ..fixture.server() }, "does not match"),
    ] {
        assert!(Tls::load(config).unwrap_err().to_string().contains(text), "{text}");
    }
}

#[tokio::test]
async fn a_self_signed_certificate_is_kept_and_identifies_nobody() {
    let folder = tempfile::tempdir().unwrap();
    let start = || load(&TlsConfig::self_signed(&folder, &["0.0.0.0"], LIFETIME).unwrap());
    let first = start();
    let second = start();
    assert_eq!(first.certificate(), second.certificate());
    assert_eq!(
        connect(&first, &second).await.unwrap().map(|side| side.certificate()),
        [None, None]
    );

    let expiry = &first.expiries()[0];
    assert_eq!(expiry.warning(SystemTime::now()), None);
    assert!(expiry.warning(expiry.not_after - EXPIRY_WARNING).unwrap().contains("cert.pem"));
}

#[tokio::test]
async fn a_server_without_tls_is_explained() {
    let fixture = Fixture::new();
    let tls = load(&fixture.server());
    let (near, mut far) = duplex(100_000);
    far.write_all(b"HTTP/1.1 400 Bad Request").await.unwrap();
    assert!(tls.connect("n1", near).await.unwrap_err().to_string().contains("does not use TLS"));
}

#[tokio::test]
async fn a_large_handshake_is_refused() {
    let fixture = Fixture::new();
    let file = fixture.path("root/client.crt");
    fs::write(&file, fs::read(&file).unwrap().repeat(110)).unwrap();
    assert_refused(&fixture.server(), &fixture.client(), ["too large", ""]).await;
}
