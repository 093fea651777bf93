//! The liveness probe at a metrics URL does not depend on the client thread.

use quorate_harness::clients::http::Request;
use quorate_harness::ports;
use quorate_server::Host;
use quorate_servers::Cluster;

#[tokio::test]
async fn a_probe_is_answered_while_the_client_thread_is_blocked() {
    let port = ports::free();
    let metrics_urls = format!("--listen-metrics-urls=http://127.0.0.1:{port}");
    let mut cluster = Cluster::new(1).with_flags(&[&metrics_urls]);

    // A host in memory has no further threads.
    let member = &mut cluster.members[0];
    member.start_on(Host::detect(1).unwrap()).await.unwrap();
    member.wait_until_ready().await;

    // This call blocks the thread of the test, which is the member's only client thread.
    assert_eq!(Request::new("GET", "/livez").send(port).unwrap().status, 200);
    member.stop().await;
}
