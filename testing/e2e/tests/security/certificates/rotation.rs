//! Renewal, rotation and revocation while members run.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fs, iter};

use quorate_harness::process::WAIT_MAX;
use quorate_harness::{Cluster, Member, wait_for};
use quorate_net::Connector;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest};
use quorate_tls::{Certificate, Tls, TlsConfig};
use tokio::io::AsyncReadExt;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::Channel;

use super::certs;

const RELOADED: &str = "reloaded TLS files";
const CLOSED: &str = "closed a TLS connection";

fn count(member: &Member, text: &str) -> u64 {
    member.process.as_ref().unwrap().stderr.text().matches(text).count() as u64
}

/// Returns whether a request met a connection that was ending gracefully, so that no server
/// processed it (RFC 9113 §8.7). gRPC libraries resend such a request, but tonic does not.
fn is_unsent(status: &Status) -> bool {
    let is_refused = |error: &h2::Error| {
        error.is_go_away() && error.is_remote() && error.reason() == Some(h2::Reason::NO_ERROR)
    };
    let mut causes = iter::successors(status.source(), |&error| error.source());
    causes.any(|error| {
        error.downcast_ref().is_some_and(hyper::Error::is_canceled)
            || error.downcast_ref().is_some_and(is_refused)
    })
}

/// Writes a key, and returns its version from a linearizable read. No request is processed twice.
async fn write_and_read(channel: &Channel, key: &str) -> Result<i64, Status> {
    let mut kv = KvClient::new(channel.clone());
    let put = PutRequest { key: key.to_owned().into(), ..PutRequest::default() };
    let get = RangeRequest { key: put.key.clone(), ..RangeRequest::default() };
    match kv.put(put.clone()).await {
        Err(status) if is_unsent(&status) => kv.put(put).await?,
        result => result?,
    };
    let response = match kv.range(get.clone()).await {
        Err(status) if is_unsent(&status) => kv.range(get).await?,
        result => result?,
    };
    Ok(response.get_ref().kvs[0].version)
}

/// A client that sends requests until the first failure.
struct Worker {
    task: JoinHandle<()>,
    rounds: Arc<AtomicU64>,
}

impl Worker {
    fn start(member: &Member, tls: &Tls, reconnects: bool) -> Self {
        let endpoint = Channel::from_shared(member.client_url()).unwrap();
        let connector = Connector::new(Some(tls.clone()));
        let connect = move || endpoint.connect_with_connector_lazy(connector.clone());
        let key = format!("{}/{reconnects}", member.name);
        let rounds = Arc::new(AtomicU64::new(0));
        let counter = rounds.clone();
        let task = tokio::spawn(async move {
            let kept = connect();
            for version in 1.. {
                let channel = if reconnects { connect() } else { kept.clone() };
                assert_eq!(write_and_read(&channel, &key).await.expect(&key), version, "{key}");
                counter.fetch_add(1, Ordering::Relaxed);
            }
        });
        Self { task, rounds }
    }
}

async fn assert_progress(workers: &[Worker], step: &str) {
    for Worker { task, rounds } in workers {
        let target = rounds.load(Ordering::Relaxed) + 2;
        wait_for("requests complete", async || {
            assert!(!task.is_finished(), "a request failed after: {step}");
            (target <= rounds.load(Ordering::Relaxed)).then_some(())
        })
        .await;
    }
}

/// Returns the certificates that all ports present, which must be those in the files.
async fn presented(cluster: &Cluster) -> Vec<Arc<Certificate>> {
    let pki = cluster.pki();
    let mut all = Vec::new();
    let peer = Tls::load(pki.peer("n1")).unwrap();
    for member in &cluster.members {
        for (url, tls, file) in
            [(member.client_url(), &pki.root, "server.crt"), (member.peer_url(), &peer, "peer.crt")]
        {
            let connection = Connector::new(Some(tls.clone())).connect(url.parse().unwrap()).await;
            let seen = connection.unwrap().certificate().unwrap();
            assert_eq!(*seen, Certificate::read(&pki.folder(&member.name).join(file)).unwrap());
            all.push(seen);
        }
    }
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn all_certificates_and_cas_are_replaced_under_load_without_a_failed_request() {
    let cluster = Cluster::start_tls(3);
    let pki = cluster.pki();
    let members = &cluster.members;
    let [cert, key] = ["client.crt", "client.key"].map(|file| {
        fs::copy(pki.folder("root").join(file), pki.path().join(file)).unwrap();
        pki.path().join(file)
    });
    let start = |member| [false, true].map(|fresh| Worker::start(member, &pki.root, fresh));
    let workers: Vec<_> = members.iter().flat_map(start).collect();
    assert_progress(&workers, "start").await;

    let mut previous = presented(&cluster).await;
    // The numbers are the total reloads of each port. A rotation also rewrites the revocation list.
    for (step, reloads, renews) in [
        ("renew --new-keys", 1, true),
        ("rotate-ca begin", 3, false),
        ("rotate-ca switch", 5, true),
        ("rotate-ca finish", 7, false),
    ] {
        certs(pki.path(), step);
        let has_reloaded = |member| count(member, RELOADED) == 2 * reloads;
        let is_done = || pki.root.reloads() == reloads && members.iter().all(has_reloaded);
        wait_for(step, async || is_done().then_some(())).await;
        assert_progress(&workers, step).await;
        let current = presented(&cluster).await;
        assert!(iter::zip(&previous, &current).all(|(old, new)| (old != new) == renews), "{step}");
        previous = current;
    }
    // Every old peer connection has an end at one of any two members.
    let closers = || members.iter().filter(|member| count(member, CLOSED) > 0).count();
    wait_for("old connections close", async || (closers() >= 2).then_some(())).await;
    assert_progress(&workers, "the end of the old connections").await;

    let old = Tls::load(TlsConfig::mutual(pki.folder("root").join("ca.crt"), cert, key)).unwrap();
    for member in members {
        assert!(refusal(member, &old).await.contains("not signed by a trusted CA"));
    }
    for worker in workers {
        worker.task.abort();
        assert!(worker.task.await.unwrap_err().is_cancelled());
    }
}

async fn refusal(member: &Member, tls: &Tls) -> String {
    let url = member.client_url().parse().unwrap();
    let mut connection = Connector::new(Some(tls.clone())).connect(url).await.unwrap();
    timeout(WAIT_MAX, connection.read_u8()).await.unwrap().unwrap_err().to_string()
}

#[tokio::test]
async fn a_revocation_closes_open_connections_even_of_an_earlier_certificate() {
    let cluster = Cluster::start_tls(1);
    let pki = cluster.pki();
    let member = &cluster.members[0];
    let alice = member.channel_with(pki.client("alice"));
    let root = member.channel();
    write_and_read(&root, "key").await.unwrap();
    let idle = futures_util::stream::pending();
    let mut watch = WatchClient::new(alice).watch(idle).await.unwrap().into_inner();

    certs(pki.path(), "renew alice");
    certs(pki.path(), "revoke alice");
    timeout(WAIT_MAX, watch.message()).await.unwrap().unwrap_err();
    let line = member.process.as_ref().unwrap().stderr.wait_for(CLOSED);
    assert!(line.contains("revoked") && line.contains("CN=alice"), "{line}");
    assert!(refusal(member, &Tls::load(pki.client("alice")).unwrap()).await.contains("revoked"));
    write_and_read(&root, "key").await.unwrap();
    assert_eq!(count(member, CLOSED), 1);
}
