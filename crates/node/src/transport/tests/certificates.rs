//! Tests of members that require certificates, and of callers that have none.

use std::path::Path;

use futures_util::stream;
use quorate_tls::pki::{Directory, LIFETIME};
use quorate_tls::{HANDSHAKE_RECORD, Tls, TlsConfig};
use tokio::time::timeout;
use tonic::Request;
use tonic::transport::Endpoint;

use super::*;
use crate::transport::services::raft_client::RaftClient;
use crate::{Halted, NodeBuilder, RawNode, Timing, rejoin_urls};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the TLS settings of two members.
fn two_certificates(dir: &Path) -> [Tls; 2] {
    let pki = Directory::create(dir.join("pki"), &[], LIFETIME).unwrap();
    ["n1", "n2"].map(|name| {
        pki.add_member(name, &[], LIFETIME).unwrap();
        Tls::load(TlsConfig::peer_port_folder(pki.folder(name))).unwrap()
    })
}

/// Returns the settings of a single member at `address`.
fn single(dir: &Path, address: &str) -> NodeBuilder {
    let timing = Timing::new(Duration::from_millis(10), Duration::from_millis(100));
    NodeBuilder::new(ME.value(), dir.join("data")).members([(ME.value(), address)]).timing(timing)
}

async fn start_single(dir: &Path, address: &str) -> RawNode<EmptyMachine> {
    single(dir, address).start_raw(EmptyMachine).await.unwrap()
}

/// Opens a leader's stream without a certificate, as a member with the given cluster and history.
async fn call(address: &str, cluster: u64, history: u64) -> Result<(), Status> {
    let caller = LocalIdentity::for_test(cluster, PEER);
    caller.publish_history(HistoryId::from_numbers([history, 0, 0]));

    let mut request = Request::new(stream::pending());
    identity::introduce(&mut request, &caller, ME);
    identity::advertise_urls(&mut request, &["http://127.0.0.1:1".to_owned()]);

    let channel = Endpoint::from_shared(format!("http://{address}")).unwrap().connect_lazy();
    RaftClient::new(channel).append_entries(request).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_without_a_certificate_neither_locks_nor_leads_a_single_member() {
    let dir = tempfile::tempdir().unwrap();
    let address = quorate_cluster::ports::free_address();
    let node = start_single(dir.path(), &address).await;
    node.linearize().await.unwrap();
    let history = node.history_id().unwrap();

    call(&address, node.cluster(), history ^ 1).await.unwrap_err();
    let halted = timeout(TIMEOUT, node.stopped()).await.unwrap();
    assert!(matches!(halted, Halted::Contested(_)), "{halted}");

    // A member without a leader usually admits an unknown caller as its leader.
    let node = start_single(dir.path(), &address).await;
    let refusal = call(&address, node.cluster(), history).await.unwrap_err();
    assert!(refusal.message().contains("is not a member"), "{refusal}");

    timeout(TIMEOUT, node.linearize()).await.unwrap().unwrap();
    assert_eq!(node.history_id(), Some(history));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_founder_starts_although_a_caller_has_named_a_cluster_that_does_not_exist() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let address = quorate_cluster::ports::free_address();

    // This member cannot found its cluster before the call, because the other founder is missing.
    let founders = [(ME.value(), &*address), (3, "127.0.0.1:2")];
    let builder = || NodeBuilder::new(ME.value(), &data).members(founders);
    let node = builder().start_raw(EmptyMachine).await.unwrap();
    let cluster = node.cluster();

    call(&address, cluster ^ 1, 7).await.unwrap_err();
    assert_eq!(timeout(TIMEOUT, node.stopped()).await.unwrap(), Halted::MustRejoin);

    let node = builder().start_raw(EmptyMachine).await.unwrap();
    assert_eq!(node.cluster(), cluster);
    assert!(rejoin_urls(&data).is_empty());
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_requires_certificates_sends_no_clear_text_to_a_clear_url() {
    let dir = tempfile::tempdir().unwrap();
    let [tls, _] = two_certificates(dir.path());
    let address = quorate_cluster::ports::free_address();
    let builder = single(dir.path(), &address).tls(tls);
    let node = builder.start_raw(EmptyMachine).await.unwrap();
    node.linearize().await.unwrap();

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let urls = vec![format!("http://{}", listener.local_addr().unwrap())];
    node.change(crate::Change::Add { id: PEER, urls, promote: false }).await.unwrap();

    let (mut stream, _) = timeout(TIMEOUT, listener.accept()).await.unwrap().unwrap();
    assert_eq!(stream.read_u8().await.unwrap(), HANDSHAKE_RECORD);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_joining_member_that_requires_certificates_trusts_no_answer_in_clear_text() {
    let dir = tempfile::tempdir().unwrap();
    let [tls, _] = two_certificates(dir.path());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peers = [format!("http://{}", listener.local_addr().unwrap())];
    let own = ["https://127.0.0.1:1".to_owned()];

    let timing = Timing::new(Duration::from_millis(10), Duration::from_millis(100));
    let first_byte = async { listener.accept().await.unwrap().0.read_u8().await.unwrap() };
    tokio::select! {
        byte = first_byte => assert_eq!(byte, HANDSHAKE_RECORD),
        _ = crate::Joined::find(&peers, &own, timing, Some(&tls), None) => panic!("no dial"),
    }
}

/// During a move to TLS, the peer has its certificate, but still its former URL and listener.
#[tokio::test]
async fn a_member_that_has_moved_to_tls_connects_to_one_that_has_not() {
    let dir = tempfile::tempdir().unwrap();
    let [own_tls, peer_tls] = two_certificates(dir.path());

    let mut own = dialer(TIMEOUTS, Some(&own_tls));
    own.requires_certificates = true;
    let Started { mut transport, inbox, .. } = start_dialling(ME, own);
    let peer = dialer(TIMEOUTS, Some(&peer_tls));
    let Started { transport: peer_transport, address, .. } = start_dialling(PEER, peer);
    peer_transport.admit([(ME, vec!["https://127.0.0.1:1".to_owned()])].into());

    transport.connect_to(&BTreeMap::from([(PEER, Some(vec![format!("http://{address}")]))]));
    wait_for(&inbox, |event| matches!(event, Event::Connected(PEER, _))).await;
}
