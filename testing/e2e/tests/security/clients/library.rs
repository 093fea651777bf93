//! The Rust client.

use std::process::Command;

use futures_util::future::join_all;
use quorate_client::{
    Client, Code, Error, Keys, Lock, Loss, Options, PermissionType, PutOptions, RangeOptions,
    SnapshotFormat, Tls, TopicOptions, WatchOptions,
};
use quorate_harness::Cluster;
use quorate_harness::pki::Port;
use quorate_harness::process::{Process, WAIT_MAX};
use quorate_harness::programs::require_etcd;
use tokio::time::timeout;

use super::start;

fn connect(cluster: &Cluster, options: Options) -> Client {
    let address = format!("127.0.0.1:{}", cluster.members[0].client_port);
    Client::connect([address], options.connect_timeout(WAIT_MAX).request_timeout(WAIT_MAX)).unwrap()
}

async fn put(client: &Client, key: &'static str) -> Result<(), Error> {
    client.put(key, "v", PutOptions::new()).await.map(drop)
}

/// Uses one client while users are enabled, disabled and changed. Returns the clients of `root` and
/// of `ann`, who may use the prefix `app/`.
async fn survive_token_changes(cluster: &Cluster) -> (Client, Client) {
    // All clients have root's certificate, which a password or a token must override.
    let options = || Options::new().tls(cluster.pki().root.clone());
    let root = connect(cluster, options().user("root", "root-secret"));
    let ann = connect(cluster, options().user("ann", "ann-secret"));
    for name in ["root", "ann"] {
        root.user_add(name, Some(&format!("{name}-secret"))).await.unwrap();
        root.role_add(name).await.unwrap();
        root.user_grant_role(name, name).await.unwrap();
    }
    root.role_grant_permission("ann", PermissionType::Readwrite, Keys::prefix("app/"))
        .await
        .unwrap();
    put(&ann, "other").await.unwrap();
    let mut watch = ann.watch("app/k", WatchOptions::new()).await.unwrap();
    root.auth_enable().await.unwrap();
    assert_eq!(put(&ann, "other").await.unwrap_err().code(), Some(Code::PermissionDenied));

    let invalidate = async |name| {
        root.user_change_password(name, &format!("{name}-secret")).await.unwrap();
    };
    let token = root.authenticate("ann", "ann-secret").await.unwrap();
    let fixed = connect(cluster, options().token(&token));
    put(&fixed, "app/k").await.unwrap();
    let debug = format!("{fixed:?} {ann:?}");
    assert!(!debug.contains(&token) && !debug.contains("ann-secret"), "{debug}");
    invalidate("ann").await;
    assert!(put(&fixed, "app/k").await.unwrap_err().is_access_denied());
    join_all((0..20).map(|_| put(&ann, "app/k"))).await.into_iter().for_each(Result::unwrap);
    invalidate("ann").await;
    ann.watch("app/", WatchOptions::new().prefix()).await.unwrap();
    let guard = Lock::new(&ann, "app/lock").ttl(600).acquire().await.unwrap();
    invalidate("ann").await;
    ann.keep_alive(guard.lease().id()).await.unwrap();
    guard.release().await.unwrap();
    invalidate("root").await;
    let endpoint = cluster.members[0].endpoint();
    let mut snapshot = root.snapshot(&endpoint, SnapshotFormat::Etcd).await.unwrap();
    while snapshot.next().await.unwrap().is_some() {}

    root.auth_disable().await.unwrap();
    put(&ann, "other").await.unwrap();
    root.auth_enable().await.unwrap();
    ann.delete("app/k", Default::default()).await.unwrap();
    for version in (1..=21).chain([0]) {
        let changes = timeout(WAIT_MAX, watch.next()).await.unwrap().unwrap();
        assert_eq!(changes.events[0].kv.as_ref().unwrap().version, version);
    }

    let denied = ann.watch("app/", WatchOptions::new().until("b")).await.unwrap_err();
    assert_eq!(denied.code(), Some(Code::PermissionDenied), "{denied}");
    let error = put(&connect(cluster, options().user("ann", "wrong")), "app/k").await.unwrap_err();
    assert!(error.is_access_denied() && error.to_string().contains("password"), "{error}");
    assert!(matches!(root.user_add("", None).await, Err(Error::Rejected { .. })));
    (root, ann)
}

async fn fail_on_refused_certificates(cluster: &Cluster) {
    for (label, config) in cluster.pki().refused(Port::Client) {
        let client = connect(cluster, Options::new().tls(Tls::load(config).unwrap()));
        let reads = join_all((0..4).map(|_| client.get("k", RangeOptions::new()))).await;
        let mut errors: Vec<_> = reads.into_iter().map(Result::unwrap_err).collect();
        errors.push(put(&client, "k").await.unwrap_err());
        errors.push(client.role_add("r").await.unwrap_err());
        for error in errors {
            assert!(error.is_access_denied(), "{label}: {error}");
            assert!(error.to_string().contains("certificate"), "{label}: {error}");
        }
    }
}

#[tokio::test]
async fn a_client_renews_its_token_and_reports_a_revoked_permission() {
    let cluster = start(1, &[]);
    let (root, ann) = survive_token_changes(&cluster).await;
    root.role_grant_permission("ann", PermissionType::Readwrite, Keys::topic("jobs"))
        .await
        .unwrap();
    root.create_topic("jobs", TopicOptions::new()).await.unwrap();
    let (taken, ()) = tokio::join!(ann.pop("jobs", 1, Some(WAIT_MAX)), async {
        root.user_change_password("ann", "ann-secret").await.unwrap();
        root.append("jobs", ["a", "b"]).await.unwrap();
    });
    assert_eq!((taken.unwrap().len(), ann.topic_length("jobs").await.unwrap()), (1, 1));

    let mut watch = ann.watch("app/k", WatchOptions::new()).await.unwrap();
    let guard = Lock::new(&ann, "app/lock").ttl(600).acquire().await.unwrap();
    root.role_revoke_permission("ann", Keys::prefix("app/")).await.unwrap();
    let error = timeout(WAIT_MAX, watch.next()).await.unwrap().unwrap_err();
    assert_eq!(error.code(), Some(Code::PermissionDenied), "{error}");
    assert_eq!(timeout(WAIT_MAX, guard.lost()).await, Ok(Loss::AccessDenied));
}

#[tokio::test]
async fn a_client_renews_a_signed_token() {
    let key = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&key, [b'k'; 64]).unwrap();
    let flag = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", key.path().display());
    survive_token_changes(&start(1, &[&flag])).await;
}

#[tokio::test]
async fn a_refused_certificate_fails_requests_and_ends_watches() {
    let cluster = start(1, &[]);
    fail_on_refused_certificates(&cluster).await;
    let error = connect(&cluster, Options::new()).get("k", RangeOptions::new()).await.unwrap_err();
    assert!(error.is_access_denied() && error.to_string().contains("requires TLS"), "{error}");

    let tls = Tls::load(cluster.pki().client("ann")).unwrap();
    let client = connect(&cluster, Options::new().tls(tls));
    let mut watch = client.watch("k", WatchOptions::new()).await.unwrap();
    let error = client.fetch(&cluster.members[0].endpoint(), "/missing").await.unwrap_err();
    assert!(error.to_string().contains("/missing returned 404"), "{error}");
    cluster.pki().revoke("ann");
    let error = timeout(WAIT_MAX, watch.next()).await.unwrap().unwrap_err();
    assert!(error.is_access_denied() && error.to_string().contains("revoked"), "{error}");
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_client_renews_its_token_at_etcd() {
    let mut cluster = Cluster::new_tls(1);
    let mut command = Command::new(require_etcd());
    command.env_clear().current_dir(cluster.pki().folder("n1"));
    let member = &mut cluster.members[0];
    let url = member.client_url();
    let port = member.peer_port;
    let flags = format!(
        "--listen-client-urls={url} --advertise-client-urls={url} \
         --listen-peer-urls=http://127.0.0.1:{port} --heartbeat-interval=30 --election-timeout=300 \
         --cert-file=server.crt --key-file=server.key --trusted-ca-file=ca.crt --client-cert-auth \
         --enable-grpc-gateway=false --bcrypt-cost=4 --unsafe-no-fsync"
    );
    member.process = Some(Process::spawn(command.args(flags.split(' '))));
    member.wait_until_ready();
    survive_token_changes(&cluster).await;
}
