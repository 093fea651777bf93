//! Tests of members that require certificates.

use std::path::Path;

use quorate_tls::pki::{Directory, LIFETIME};
use quorate_tls::{HANDSHAKE_RECORD, Tls, TlsConfig};
use tokio::time::timeout;

use super::*;
use crate::driver::EmptyMachine;
use crate::membership::change::Change;
use crate::{NodeBuilder, Timing};

pub(super) const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the TLS settings of two members.
pub(super) fn two_certificates(dir: &Path) -> [Tls; 2] {
    let pki = Directory::create(dir.join("pki"), &[], LIFETIME).unwrap();
    ["n1", "n2"].map(|name| {
        pki.add_member(name, &[], LIFETIME).unwrap();
        Tls::load(TlsConfig::peer_port_folder(pki.folder(name))).unwrap()
    })
}

/// Returns the settings of a single member at `address`.
pub(super) fn single(dir: &Path, address: &str) -> NodeBuilder {
    let timing = Timing::new(Duration::from_millis(10), Duration::from_millis(100));
    NodeBuilder::new(ME.value(), dir.join("data")).members([(ME.value(), address)]).timing(timing)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_requires_certificates_sends_no_clear_text_to_a_clear_url() {
    let dir = tempfile::tempdir().unwrap();
    let [tls, _] = two_certificates(dir.path());
    let address = quorate_harness::ports::free_address();
    let builder = single(dir.path(), &address).tls(tls);
    let node = builder.start_machine(EmptyMachine).await.unwrap();
    node.linearize().await.unwrap();

    // The new learner's URL selects clear text.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let urls = vec![format!("http://{}", listener.local_addr().unwrap())];
    node.change(Change::Add { id: PEER, urls, promote: false }).await.unwrap();

    let (mut stream, _) = timeout(TIMEOUT, listener.accept()).await.unwrap().unwrap();
    let first_byte = stream.read_u8().await.unwrap();
    assert_eq!(first_byte, HANDSHAKE_RECORD, "the member begins a TLS handshake");

    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_joining_member_that_requires_certificates_trusts_no_answer_in_clear_text() {
    let dir = tempfile::tempdir().unwrap();
    let [tls, _] = two_certificates(dir.path());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peers = [format!("http://{}", listener.local_addr().unwrap())];
    let builder = single(dir.path(), &quorate_harness::ports::free_address()).tls(tls);

    let read_first_byte = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.read_u8().await.unwrap()
    };
    let first_byte = tokio::select! {
        byte = read_first_byte => byte,
        _ = builder.join(peers).start_machine(EmptyMachine) => panic!("the start has ended"),
    };

    assert_eq!(first_byte, HANDSHAKE_RECORD, "the member begins a TLS handshake");
}

/// During a move to TLS, the peer has its certificate, but still its former URL and listener.
#[tokio::test]
async fn a_member_that_has_moved_to_tls_connects_to_one_that_has_not() {
    let dir = tempfile::tempdir().unwrap();
    let [own_tls, peer_tls] = two_certificates(dir.path());

    let mut own = dialer(TIMEOUTS, Some(&own_tls));
    own.requires_certificates = true;
    let Started { mut transport, mut events, .. } = start_dialling(ME, own);

    let peer = dialer(TIMEOUTS, Some(&peer_tls));
    let Started { transport: peer_transport, address, .. } = start_dialling(PEER, peer);
    peer_transport.admit([(ME, vec!["https://127.0.0.1:1".to_owned()])].into());

    transport.connect_to(&BTreeMap::from([(PEER, Some(vec![format!("http://{address}")]))]));

    wait_for(&mut events, |event| matches!(event, PeerEvent::Connected(PEER, _))).await;
}
