//! Acknowledgements and redelivery.

use std::process::Command;
use std::time::{Duration, Instant};

use quorate_cluster::Cluster;
use quorate_cluster::clients::http::Request;
use quorate_cluster::process::{Process, WAIT_MAX, quorate};
use quorate_cluster::programs::program;

use super::{bodies, client, exclusive, runtime};

#[test]
fn a_message_survives_its_consumer_and_the_leader() {
    let (_guard, runtime) = (exclusive(), runtime());
    let _inside = runtime.enter();
    let mut cluster = Cluster::start(3);
    let client = client(&cluster, 0);
    let urls = [0, 1, 2].map(|index| cluster.members[index].client_url()).join(",");
    let spawn = |line: &str| {
        let options = ["--endpoints", &urls, "--command-timeout", "1m"];
        Process::spawn(quorate(&options).args(line.split(' ')))
    };
    runtime.block_on(client.create_topic("t")).unwrap();
    runtime.block_on(client.append("t", ["job"])).unwrap();
    let leader = runtime.block_on(cluster.leader());

    // The first consumer dies while it processes the message.
    let begun = Instant::now();
    let script = r#""$0" take t --ack-within 1s --endpoints "$1" && exec sleep 60"#;
    let arguments = ["-c", script, program(), &urls];
    let mut first = Process::spawn(Command::new("sh").args(arguments));
    first.stdout.wait_for("job");
    let mut second = spawn("take t --wait --ack-within 1h -w json");
    first.kill();
    cluster.members[leader].kill();
    second.stdout.wait_for(r#"{"id":1,"body":"am9i","delivery":2,"delivery_count":2}"#);
    assert!(begun.elapsed() >= Duration::from_secs(1), "the redelivery was early");
    assert!(second.wait(WAIT_MAX).success());
    assert_eq!(runtime.block_on(client.ack("t", [1])).unwrap(), [1], "the first delivery expired");
    assert_eq!(runtime.block_on(client.topics()).unwrap()[0].in_flight, 1);

    cluster.members[leader].start();
    cluster.members[leader].wait_until_ready();
    let leader = runtime.block_on(cluster.leader());
    let mut ack = spawn("ack t 2");
    cluster.members[leader].kill();
    assert!(ack.wait(WAIT_MAX).success(), "{}", ack.stderr.text());
    let topic = runtime.block_on(client.topics()).unwrap().remove(0);
    assert_eq!((topic.length, topic.in_flight), (0, 0));
}

#[test]
fn deliveries_over_http_survive_a_restart() {
    let (_guard, runtime) = (exclusive(), runtime());
    let _inside = runtime.enter();
    let mut cluster = Cluster::start(1);
    let (client, port) = (client(&cluster, 0), cluster.members[0].client_port);
    let send = |request: Request, key| request.header("idempotency-key", key).send(port).unwrap();
    let take =
        |query, key| send(Request::new("GET", &format!("/message/t?ack_within_ms={query}")), key);
    let ack = |body: &str, key| send(Request::new("POST", "/ack").body(body), key).status;
    runtime.block_on(client.create_topic("t")).unwrap();
    runtime.block_on(client.append("t", ["10", "20"])).unwrap();

    assert_eq!(send(Request::new("GET", "/message/t?ack_within=30"), "typo").status, 400);
    for query in ["0", "-1", "soon", "86400001", "18446744073709551615&wait_ms=1"] {
        assert_eq!(take(query, "invalid").status, 400, "{query}");
    }
    for body in
        [r#"{"topic":"t"}"#, r#"{"topic":"t","delivery":-1}"#, r#"{"topic":"","delivery":1}"#]
    {
        assert_eq!(ack(body, "invalid"), 400, "{body}");
    }
    for count in [0, 10_001] {
        let error = runtime.block_on(client.ack("t", 0..count)).unwrap_err().to_string();
        assert!(error.contains("acknowledge 1 to 10000 per request (InvalidArgument)"), "{error}");
    }
    assert_eq!(ack(r#"{"topic":"other","delivery":1}"#, "other"), 404);

    let first = r#"{"success":true,"message":10,"delivery":1,"delivery_count":1}"#;
    assert_eq!(take("86400000", "first").parts(), (200, first));
    assert_eq!(take("300&wait_ms=1", "second").json()["delivery"], 2);
    cluster.members[0].kill();
    cluster.start_all();
    assert_eq!(take("86400000", "first").parts(), (200, first));
    let again = runtime.block_on(client.take_wait("t", 9, Some(WAIT_MAX))).unwrap();
    assert_eq!(bodies(&again), ["20"]);
    // A retry receives the saved reply, but a new request finds no delivery.
    let statuses = ["ack", "ack", "new"].map(|key| ack(r#"{"topic":"t","delivery":1}"#, key));
    assert_eq!(statuses, [200, 200, 404]);
}
