//! The effect of each kind of caller on a member that is the only voter of its cluster.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;

use futures_util::stream;
use hyper_util::client::legacy::connect::HttpConnector;
use quorate_harness::pki::{Pki, Port};
use quorate_log::{Identity, Options, RealDisk};
use quorate_net::Url;
use quorate_raft::Membership;
use quorate_replica::start::FirstStart;
use quorate_replica::{Members, OpenError, RawStateMachine, bootstrap};
use quorate_tls::pki::{LIFETIME, Subject, Validity};
use tempfile::TempDir;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;
use tonic::Request;
use tonic::codegen::http;
use tower::ServiceExt;

use super::certificates::{TIMEOUT, single, two_certificates};
use super::*;
use crate::driver::EmptyMachine;
use crate::handle::RawNode;
use crate::transport::services::raft_client::RaftClient;
use crate::{Halted, NodeBuilder, StartError};

/// The address that each caller advertises. Nothing listens there.
const CALLER_ADDRESS: &str = "127.0.0.1:1";

#[derive(Clone, Copy, Debug)]
enum Caller {
    Bytes(&'static [u8]),
    EtcdOfThisCluster,
    EtcdOfAnotherCluster,
    /// A member with the cluster id and the history that the receiver has founded.
    SameHistory,
    OtherHistory,
    /// A member whose cluster lists the receiver, but has another id.
    OtherClusterId,
}

/// The event between the receiver's founding and the call.
#[derive(Clone, Copy, Debug)]
enum After {
    Nothing,
    RemovalOfCaller,
    Restore,
    /// The import of a single etcd, whose cluster had removed the member with this id.
    Import(NodeId),
    ForcedCluster,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Certificate {
    NotRequired,
    Presented,
    Missing,
}

/// The effect that a call has if the receiver trusts its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    None,
    /// The call shows that the cluster exists elsewhere, so the receiver must stop.
    Contradiction,
}

const CASES: [(Caller, After, Effect); 13] = [
    // These are the first bytes of HTTP/2 and of a TLS handshake.
    (Caller::Bytes(b"PRI"), After::Nothing, Effect::None),
    (Caller::Bytes(b"\x16\x03\x01"), After::Nothing, Effect::None),
    (Caller::EtcdOfAnotherCluster, After::Nothing, Effect::None),
    (Caller::EtcdOfThisCluster, After::Nothing, Effect::Contradiction),
    (Caller::EtcdOfThisCluster, After::Restore, Effect::None),
    (Caller::EtcdOfThisCluster, After::Import(PEER), Effect::None),
    (Caller::EtcdOfThisCluster, After::Import(NodeId::new(3)), Effect::Contradiction),
    (Caller::OtherHistory, After::Nothing, Effect::Contradiction),
    (Caller::OtherClusterId, After::Nothing, Effect::Contradiction),
    // A caller with the same history could mean that the receiver runs from an old copy. No quorum
    // confirms that here, so the receiver keeps serving.
    (Caller::SameHistory, After::Nothing, Effect::None),
    (Caller::SameHistory, After::RemovalOfCaller, Effect::None),
    (Caller::SameHistory, After::Restore, Effect::None),
    (Caller::SameHistory, After::ForcedCluster, Effect::None),
];

/// The state of the receiver after a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Serves,
    /// The member has stopped, but serves the same history after a restart.
    StopsOnce,
    /// The member has stored the contradiction, and starts again only as a forced new cluster.
    StopsForGood,
}

#[tokio::test(flavor = "multi_thread")]
async fn a_contradiction_in_clear_text_stops_the_only_voter_until_its_restart() {
    check_cases(Certificate::NotRequired, Outcome::StopsOnce).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_contradiction_with_a_certificate_stops_the_only_voter_for_good() {
    check_cases(Certificate::Presented, Outcome::StopsForGood).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_without_the_required_certificate_never_stops_the_only_voter() {
    check_cases(Certificate::Missing, Outcome::Serves).await;
}

/// Checks that each contradiction has the given outcome, and that no other call has any effect.
async fn check_cases(certificate: Certificate, after_contradiction: Outcome) {
    for (caller, after, effect) in CASES {
        let expected = match effect {
            Effect::None => Outcome::Serves,
            Effect::Contradiction => after_contradiction,
        };
        check_call(&Host::new(certificate), caller, after, expected).await;
    }
}

async fn check_call(host: &Host, caller: Caller, after: After, expected: Outcome) {
    let case = format!("{caller:?} after {after:?}");
    let founder = serve(host.builder()).await;
    let cluster = founder.cluster();
    let history = founder.history_id().unwrap();
    let node = host.advance(founder, after).await;
    let served_history = node.history_id();
    let files_before = host.file_names();

    // Call the member, and then test it with a read. The driver learns of a call before the caller
    // is rejected, so the read fails if the call stops the member.
    host.call(caller, cluster, history).await;
    let serves = timeout(TIMEOUT, node.linearize()).await.unwrap().is_ok();
    let has_new_files = host.file_names() != files_before;
    node.stop().await;

    assert_eq!(serves, expected == Outcome::Serves, "{case}");
    assert_eq!(has_new_files, expected == Outcome::StopsForGood, "{case}");

    match expected {
        Outcome::Serves => {}
        Outcome::StopsOnce => {
            let restarted = serve(host.builder()).await;
            assert_eq!(restarted.history_id(), served_history, "{case}");
            restarted.stop().await;
        }
        Outcome::StopsForGood => {
            let refusal = host.builder().start_machine(EmptyMachine).await.expect_err(&case);
            let StartError::Open(cause) = refusal else { panic!("{case}: {refusal}") };
            assert!(matches!(cause.of_replica(), OpenError::Superseded { .. }), "{case}");

            let forced = serve(host.builder().force_new_cluster().accept_data_loss()).await;
            forced.stop().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_founder_stores_the_urls_of_a_caller_with_a_certificate() {
    let host = Host::new(Certificate::Presented);

    let contacts = contacts_after_call_to_rejoin(&host).await;

    assert_eq!(contacts, [host.url(CALLER_ADDRESS)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_founder_does_not_store_the_urls_of_a_caller_in_clear_text() {
    let host = Host::new(Certificate::NotRequired);

    let contacts = contacts_after_call_to_rejoin(&host).await;

    assert!(contacts.is_empty(), "{contacts:?}");
}

/// Starts an empty founder, and stops it with a call from a running cluster that lists it. Returns
/// the stored contacts, through which its next start joins that cluster.
async fn contacts_after_call_to_rejoin(host: &Host) -> Vec<String> {
    const ANY_HISTORY: u64 = 7;

    // The member stays empty until the call, because the other founder, member 3, never starts.
    let builder = host.builder().members([(3, "127.0.0.1:2")]);
    let node = builder.start_machine(EmptyMachine).await.unwrap();

    host.call(Caller::OtherClusterId, node.cluster(), ANY_HISTORY).await;
    let halted = timeout(TIMEOUT, node.stopped()).await.unwrap();
    assert_eq!(halted, Halted::MustRejoin { urls: vec![host.url(CALLER_ADDRESS)] });

    let disk = RealDisk::at(host.data_dir()).unwrap();
    FirstStart::read(&disk).unwrap().unwrap().contacts
}

/// A member without a leader usually admits an unknown caller, which may be its leader. An only
/// voter needs no other leader, so it rejects that caller even before its own election.
#[tokio::test(flavor = "multi_thread")]
async fn an_only_voter_rejects_an_unknown_caller_even_before_its_election() {
    let host = Host::new(Certificate::NotRequired);
    let founder = serve(host.builder()).await;
    let history = founder.history_id().unwrap();
    founder.stop().await;

    let node = host.builder().start_machine(EmptyMachine).await.unwrap();
    let refusal = host.call_as_member(node.cluster(), history).await.unwrap_err();

    assert!(refusal.message().contains("is not a member"), "{refusal}");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_members_page_is_open_to_the_same_certificates_as_the_member_list() {
    let pki = Pki::new(2);
    let mut host = Host::new(Certificate::NotRequired);
    host.own_tls = Some(Tls::load(pki.peer("n1")).unwrap());
    let node = serve(host.builder()).await;

    let mut requests = node.accept_member_requests();
    tokio::spawn(async move {
        while let Some(request) = requests.recv().await {
            request.send("[]".into()).ok();
        }
    });

    let issue = |subject| pki.issue(Port::Peer, &subject, Validity::from_now(LIFETIME));
    let mut refused = pki.refused(Port::Peer).to_vec();
    refused.push(("no host", issue(Subject::client("app"))));
    let hosts = vec!["192.0.2.1".to_owned()];
    refused.push(("other address", issue(Subject { hosts, ..Subject::client("app") })));

    host.caller_tls = Some(Tls::load(pki.peer("n2")).unwrap());
    assert!(host.shows_members().await);
    for (label, config) in refused {
        host.caller_tls = Some(Tls::load(config).unwrap());
        assert!(!host.shows_members().await, "{label}");
    }
    node.stop().await;
}

/// Starts a member, and waits until it serves reads.
async fn serve(builder: NodeBuilder) -> RawNode<EmptyMachine> {
    let node = builder.start_machine(EmptyMachine).await.unwrap();
    timeout(TIMEOUT, node.linearize()).await.unwrap().unwrap();
    node
}

/// The host of the member that receives the calls.
struct Host {
    dir: TempDir,
    address: String,
    own_tls: Option<Tls>,
    caller_tls: Option<Tls>,
}

impl Host {
    fn new(certificate: Certificate) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let [own_tls, caller_tls] = two_certificates(dir.path());

        Self {
            dir,
            address: quorate_harness::ports::free_address(),
            own_tls: (certificate != Certificate::NotRequired).then_some(own_tls),
            caller_tls: (certificate == Certificate::Presented).then_some(caller_tls),
        }
    }

    fn builder(&self) -> NodeBuilder {
        let builder = single(self.dir.path(), &self.address);
        match &self.own_tls {
            Some(tls) => builder.tls(tls.clone()),
            None => builder,
        }
    }

    fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    fn file_names(&self) -> BTreeSet<OsString> {
        let entries = fs::read_dir(self.data_dir()).unwrap();
        entries.map(|entry| entry.unwrap().file_name()).collect()
    }

    /// Returns the member that serves after the event.
    async fn advance(&self, founder: RawNode<EmptyMachine>, after: After) -> RawNode<EmptyMachine> {
        match after {
            After::Nothing => founder,
            After::RemovalOfCaller => {
                founder.add_learner(PEER.value(), CALLER_ADDRESS).await.unwrap();
                founder.remove(PEER.value()).await.unwrap();
                founder
            }
            After::Restore => {
                let backup = self.dir.path().join("backup");
                founder.backup(&backup).await.unwrap();
                founder.stop().await;

                fs::remove_dir_all(self.data_dir()).unwrap();
                self.builder().restore(&backup).unwrap();
                serve(self.builder()).await
            }
            After::Import(removed) => {
                founder.stop().await;
                self.import(founder.cluster(), removed);
                serve(self.builder()).await
            }
            After::ForcedCluster => {
                founder.stop().await;
                serve(self.builder().force_new_cluster().accept_data_loss()).await
            }
        }
    }

    /// Replaces the data directory, as the server does when it imports that of a single etcd.
    fn import(&self, cluster: u64, removed: NodeId) {
        fs::remove_dir_all(self.data_dir()).unwrap();
        let disk = RealDisk::at(self.data_dir()).unwrap();

        let identity = Identity { cluster, member: ME.value(), directory: 1 };
        let members = Members::from(Membership::of_voters([ME])).continued(&[removed]);
        let last = EntryId::new(Term::new(1), Index::new(1));
        bootstrap(&disk, identity, Options::default(), members, last, EmptyMachine.snapshot())
            .unwrap();
    }

    /// Calls the member that has founded `cluster` and `history`, and waits for the rejection.
    async fn call(&self, caller: Caller, cluster: u64, history: u64) {
        let result = match caller {
            Caller::Bytes(bytes) => return self.send_bytes(bytes).await,
            Caller::EtcdOfThisCluster => return self.call_as_etcd(cluster).await,
            Caller::EtcdOfAnotherCluster => return self.call_as_etcd(!cluster).await,
            Caller::SameHistory => self.call_as_member(cluster, history).await,
            Caller::OtherHistory => self.call_as_member(cluster, !history).await,
            Caller::OtherClusterId => self.call_as_member(!cluster, !history).await,
        };
        assert!(result.is_err(), "{caller:?} is admitted");
    }

    async fn send_bytes(&self, bytes: &[u8]) {
        let mut stream = TcpStream::connect(&self.address).await.unwrap();
        stream.write_all(bytes).await.unwrap();

        // The member may reset the connection.
        stream.shutdown().await.ok();
        stream.read_to_end(&mut Vec::new()).await.ok();
    }

    async fn shows_members(&self) -> bool {
        let Ok(channel) = self.connect().await else { return false };
        let request = http::Request::get("/members").body(tonic::body::Body::empty()).unwrap();
        channel.oneshot(request).await.is_ok_and(|response| response.status().is_success())
    }

    async fn call_as_etcd(&self, cluster: u64) {
        let request = http::Request::get("/raft/stream/message/2")
            .header("x-etcd-cluster-id", format!("{cluster:x}"))
            .header("x-server-from", PEER.value())
            .header("x-peerurls", self.url(CALLER_ADDRESS))
            .body(tonic::body::Body::empty())
            .unwrap();

        // The call fails if it lacks a certificate, or if the member stops before it responds.
        if let Ok(channel) = self.connect().await {
            channel.oneshot(request).await.ok();
        }
    }

    /// Opens a leader's stream.
    async fn call_as_member(&self, cluster: u64, history: u64) -> Result<(), Status> {
        let request = self.introduce(stream::pending(), cluster, history);
        RaftClient::new(self.connect().await?).append_entries(request).await.map(drop)
    }

    /// Returns a request with the metadata of a member.
    fn introduce<T>(&self, message: T, cluster: u64, history: u64) -> Request<T> {
        let caller = LocalIdentity::for_test(cluster, PEER);
        caller.publish_history(HistoryId::from_numbers([history, 0, 0]));

        let mut request = Request::new(message);
        identity::introduce(&mut request, &caller, ME);
        identity::advertise_urls(&mut request, &[self.url(CALLER_ADDRESS)]);
        request
    }

    async fn connect(&self) -> Result<Channel, Status> {
        let url = self.url(&self.address);
        let url = Url::parse(&url).unwrap();
        let dial = dialer(TIMEOUTS, self.caller_tls.as_ref()).dial(None, url, HttpConnector::new());
        dial.connect(outbound::endpoint(url, TIMEOUTS).unwrap()).await
    }

    /// Returns the URL that the caller uses for `address`.
    fn url(&self, address: &str) -> String {
        let scheme = if self.caller_tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{address}")
    }
}
