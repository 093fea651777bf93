//! If one member's disk is full, it sends its clients away until space is freed.
//!
//! That member's data directory is on a small private file system.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::path::Path;

use futures_util::stream::{self, StreamExt};
use quorate_client::{Client, Options, PutOptions, RangeOptions};
use quorate_harness::clients::http::{Answer, Request, connect};
use quorate_harness::process::{WAIT_MAX, run};
use quorate_harness::programs::require_user_namespaces;
use quorate_harness::{Cluster, Member, wait_for};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::request_op::Request::RequestPut;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest,
    RequestOp, TxnRequest,
};
use quorate_proto::v3lockpb::LockRequest;
use quorate_proto::v3lockpb::lock_client::LockClient;
use tokio::runtime::Builder;
use tonic::Code;
use tonic::transport::Endpoint;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

/// A script that mounts 64 MB at `$0`, fills most of it, and runs the remaining arguments.
const ON_SMALL_DISK: &str = r#"
    mkdir -p "$0" && mount -t tmpfs -o size=64m tmpfs "$0" &&
    head -c 40000000 /dev/zero > "$0/ballast" && exec "$@"
"#;

/// The number of 1 MB puts that is sure to fill the remaining space of the small disk.
const PUTS_MAX: usize = 60;

fn get(member: &Member, path: &str) -> Answer {
    Request::new("GET", path).send(member.client_port).unwrap()
}

async fn alarms(member: &Member, action: AlarmAction) -> Vec<AlarmMember> {
    let endpoint = Endpoint::from_shared(member.client_url()).unwrap();
    let mut client = MaintenanceClient::new(endpoint.connect().await.unwrap());
    let request = AlarmRequest { action: action.into(), ..AlarmRequest::default() };
    client.alarm(request).await.unwrap().into_inner().alarms
}

/// Writes one megabyte to the log, and returns true if the cluster accepted it. The state does not
/// grow, because the member would then lack space for it before its disk is full.
async fn put(member: &Member) -> bool {
    let value = vec![b'x'; 1_000_000].into();
    let put = PutRequest { key: "key".into(), value, ..PutRequest::default() };
    let failure = vec![RequestOp { request: Some(RequestPut(put)) }];
    let txn = TxnRequest { failure, ..TxnRequest::default() };
    KvClient::new(member.channel()).txn(txn).await.is_ok()
}

#[test]
#[ignore = "needs user namespaces"]
fn a_full_disk_shows_until_there_is_space_again() {
    on_small_disk(fill_and_free);
}

#[test]
#[ignore = "needs user namespaces"]
fn a_full_member_ends_its_watches_and_frees_the_locks_of_its_waiters_but_renews_leases() {
    on_small_disk(async |full, other, _| {
        let lock = async |member: &Member, lease| {
            let grant = LeaseGrantRequest { id: lease, ttl: 600 };
            LeaseClient::new(member.channel()).lease_grant(grant).await.unwrap();
            LockClient::new(member.channel()).lock(LockRequest { name: "job".into(), lease }).await
        };
        let client = other.client(WAIT_MAX);
        let is_queued =
            async || !client.get("job/2", RangeOptions::new()).await.unwrap().kvs.is_empty();
        lock(other, 1).await.unwrap();
        let watch = WatchClient::new(full.channel()).watch(stream::pending()).await;
        let (renew, renewal_due) = tokio::sync::oneshot::channel();
        let renewal = stream::once(async { renewal_due.await.unwrap() });
        let renewals = LeaseClient::new(full.channel()).lease_keep_alive(renewal).await;
        let mut rest_watch = connect(full.client_port, WAIT_MAX).unwrap();
        rest_watch.write_all(&Request::new("GET", "/watch?prefix=none").bytes()).unwrap();
        rest_watch.read_exact(&mut [0]).unwrap();

        let (waiter, ()) = tokio::join!(lock(full, 2), async {
            wait_for("the waiter is queued", async || is_queued().await.then_some(())).await;
            fill_until_draining(full, other).await;
        });
        let watch = watch.unwrap().into_inner().next().await.unwrap();
        for status in [waiter.unwrap_err(), watch.unwrap_err()] {
            assert_eq!(status.code(), Code::Unavailable, "{status}");
            assert!(status.message().contains("its disk is full"), "{status}");
        }
        let mut lines = String::new();
        rest_watch.read_to_string(&mut lines).unwrap();
        assert!(lines.contains("its disk is full"), "{lines}");
        wait_for("the claim is withdrawn", async || (!is_queued().await).then_some(())).await;

        // A renewal needs no disk, so a client without another endpoint keeps its lease.
        renew.send(LeaseKeepAliveRequest { id: 1 }).unwrap();
        let renewed = renewals.unwrap().into_inner().next().await.unwrap();
        assert_eq!(renewed.unwrap().ttl, 600);
    });
}

#[test]
#[ignore = "needs user namespaces"]
fn a_full_member_moves_its_clients_and_remains_visible() {
    on_small_disk(async |full, other, ballast| {
        let mut old = open_like_etcd(full);
        old.read_exact(&mut [0]).unwrap();
        fill_until_draining(full, other).await;
        old.read_to_end(&mut Vec::new()).expect("the member closes the connection");

        let mut new = open_like_etcd(full);
        let health = HealthClient::new(full.channel()).check(HealthCheckRequest::default()).await;
        assert_eq!(health.unwrap().into_inner().status(), ServingStatus::NotServing);
        let paths = ["/livez", "/metrics", "/", "/cluster", "/readyz/serving", "/kv/key"];
        assert_eq!(paths.map(|path| get(full, path).status), [200, 200, 200, 200, 503, 503]);
        assert!(get(other, "/cluster").body.contains("n1 cannot serve, because its disk is full"));
        assert!(
            run(&["endpoint", "status", "--endpoints", &full.client_url()])
                .stdout
                .contains("disk is full")
        );
        let refused = run(&["move-leader", "n1", "--endpoints", &other.client_url()]);
        assert!(refused.stderr.contains("cannot serve"), "{refused:?}");
        let urls = [full.client_url(), other.client_url()];
        let client = Client::connect(urls, Options::new().sessions(false)).unwrap();
        client.put("key", "", PutOptions::new()).await.expect("the client tries the next member");

        new.set_nonblocking(true).unwrap();
        assert_eq!(new.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
        new.set_nonblocking(false).unwrap();
        // The first connection could reach its time limit before the member recovers.
        let mut waiting = open_like_etcd(full);
        fs::remove_file(ballast).unwrap();
        waiting.read_exact(&mut [0]).expect("the member sends its settings once it recovers");
    });
}

/// Opens an HTTP/2 connection that sends no request before it has the server's settings.
fn open_like_etcd(member: &Member) -> TcpStream {
    let mut connection = connect(member.client_port, WAIT_MAX).unwrap();
    connection.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").unwrap();
    connection
}

async fn fill_until_draining(full: &Member, other: &Member) {
    wait_for("the member drains", async || {
        let status = get(full, "/status").json();
        if !status["problems"].to_string().contains("disk is full") {
            put(other).await;
            return None;
        }
        (status["availability"] == "draining").then_some(())
    })
    .await;
}

/// Runs `test` with a member that has a small disk, another member, and the ballast.
fn on_small_disk(test: impl AsyncFnOnce(&Member, &Member, &Path)) {
    require_user_namespaces();

    let mut cluster = Cluster::new(3);
    let volume = cluster.members[0].data_dir.with_file_name("volume");
    let small = &mut cluster.members[0];
    small.data_dir = volume.join("n1");
    let wrapper = ["unshare", "-rm", "sh", "-c", ON_SMALL_DISK, volume.to_str().unwrap()];
    small.wrapper = wrapper.map(str::to_owned).to_vec();
    cluster.start_all();
    let process = cluster.members[0].process().id();
    let ballast = format!("/proc/{process}/root{}/ballast", volume.display());
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(test(&cluster.members[0], &cluster.members[1], Path::new(&ballast)));
}

async fn fill_and_free(full: &Member, other: &Member, ballast: &Path) {
    for _ in 0..PUTS_MAX {
        if get(full, "/health").status != 200 {
            break;
        }
        put(other).await;
    }
    let health = get(full, "/health");
    assert_eq!(health.parts(), (503, r#"{"health":"false","reason":"ALARM NOSPACE"}"#));
    assert_eq!(get(full, "/health?exclude=NOSPACE&serializable=true").status, 200);
    let ready = get(full, "/readyz");
    assert!(ready.status == 503 && ready.body.contains("[-]space failed"), "{ready:?}");
    assert!(!put(full).await, "the full member refuses writes");

    // The other members accept writes, even if the full member was the leader.
    wait_for("the others take writes", async || put(other).await.then_some(())).await;
    wait_for("the other is healthy", async || (get(other, "/health").status == 200).then_some(()))
        .await;
    let member_id = full.status().await.unwrap().header.unwrap().member_id;
    let alarm = AlarmMember { member_id, alarm: AlarmType::Nospace.into() };
    let errors = full.status().await.unwrap().errors;
    let reason = "the member cannot serve, because its disk is full";
    assert_eq!(errors, [&format!("memberID:{member_id} alarm:NOSPACE"), reason]);
    assert_eq!(alarms(other, AlarmAction::Get).await, [], "etcdctl reports it as healthy");
    assert_eq!(alarms(full, AlarmAction::Deactivate).await, [], "it lasts as long as its cause");
    assert_eq!(alarms(full, AlarmAction::Get).await, [alarm]);

    fs::remove_file(ballast).unwrap();
    wait_for("it is healthy", async || (get(full, "/health").status == 200).then_some(())).await;
    assert_eq!(alarms(full, AlarmAction::Get).await, []);
    assert!(put(full).await, "there is space again");
}
