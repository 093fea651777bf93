//! `doctor` and `alarm`, while a cluster loses members and space.

use quorate_cluster::clients::metrics::page_where;
use quorate_cluster::process::run;
use quorate_cluster::{Cluster, ports};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{AlarmRequest, AlarmType};
use quorate_proto::v1::queue_client::QueueClient;
use quorate_proto::v1::{AppendRequest, CreateTopicRequest, TopicSettings};
use tokio::runtime::Runtime;

#[test]
fn the_exit_status_follows_the_worst_finding() {
    let runtime = Runtime::new().unwrap();
    let mut cluster = Cluster::start_slow(3);
    let leader = runtime.block_on(cluster.leader());
    let url = cluster.members[leader].client_url();
    let name = cluster.members[leader].name.clone();
    let expect = |line: &str, code, text: &str| {
        let outcome = run(&Vec::from_iter(line.split(' ').chain(["--endpoints", &url])));
        assert!(outcome.code == Some(code) && outcome.stdout.contains(text), "{outcome:?}");
        outcome.stdout
    };
    // The disk of a busy machine may be slow, but its times must be found.
    let doctor = "doctor --skip disk";
    assert!(!run(&["doctor", "--endpoints", &url]).stdout.contains("no /metrics"));
    expect(doctor, 0, "3 of 3 voters serve. The cluster tolerates the failure of 1.");
    assert_eq!(
        [expect("doctor --skip disk --quiet", 0, ""), expect("alarm list", 0, "")],
        ["", ""]
    );

    runtime.block_on(async {
        let member = &cluster.members[leader];
        let member_id = member.status().await.unwrap().header.unwrap().member_id;
        let action = AlarmAction::Activate.into();
        let alarm = AlarmType::Nospace.into();
        let request = AlarmRequest { action, member_id, alarm };
        MaintenanceClient::new(member.channel()).alarm(request).await.unwrap();
    });
    expect(doctor, 1, "has alarm NOSPACE");
    let listed = expect("alarm list", 0, &format!("{name}, "));
    assert_eq!(expect("alarm disarm", 0, "NOSPACE"), listed);
    assert_eq!(expect("alarm list", 0, ""), "");

    cluster.members[(leader + 1) % 3].kill();
    expect(doctor, 3, "2 of 3 voters serve. One more failure stops the cluster.");
    expect("doctor --skip disk -w json", 3, r#"{"check":"members","level":"warning""#);
    cluster.members[(leader + 2) % 3].kill();
    expect("doctor --skip quorum", 1, "That is no majority.");
}

#[test]
fn a_member_is_neither_mistaken_for_another_nor_for_its_http_port() {
    let mut cluster = Cluster::new(3);
    let url = cluster.members[0].client_url();
    cluster.members[0].flags =
        vec![format!("--listen-client-http-urls=http://{}", ports::free_address())];
    cluster.members[2].flags = vec![format!("--advertise-client-urls={url}")];
    cluster.start_all();

    // A member is ready before its URLs are committed. The read makes n1 apply them.
    for member in &cluster.members {
        member.process.as_ref().unwrap().stderr.wait_for("published local member");
    }
    assert_eq!(run(&["get", "key", "--endpoints", &url]).stdout, "");

    let outcome = run(&["doctor", "--endpoints", &url]);
    for text in
        ["2 of 3 voters serve", "n3 does not respond (its URL reaches", "n1 has no /metrics"]
    {
        assert!(outcome.code == Some(3) && outcome.stdout.contains(text), "{outcome:?}");
    }
}

#[test]
fn doctor_status_and_du_name_a_full_topic() {
    let cluster = Cluster::start(1);
    let member = &cluster.members[0];
    let runtime = Runtime::new().unwrap();
    runtime.block_on(async {
        let limit = "quorate_queue_usage_max_bytes";
        page_where(member, "topics can have settings", |page| page.sum(limit) > 0.0).await;

        let mut queue = QueueClient::new(member.channel());
        let settings = Some(TopicSettings { max_bytes: Some(10), ..TopicSettings::default() });
        queue.create_topic(CreateTopicRequest { topic: "jobs".into(), settings }).await.unwrap();
        let messages = vec!["12345".into(); 2];
        queue.append(AppendRequest { topic: "jobs".into(), messages, delay_ms: 0 }).await.unwrap();
    });
    let url = member.client_url();
    let [doctor, status, du] =
        ["doctor", "status", "du"].map(|command| run(&[command, "--endpoints", &url]));

    let text = r#"Topic "jobs" is full, so its producers fail."#;
    assert!(doctor.code == Some(1) && doctor.stdout.contains(text), "{doctor:?}");
    assert!(status.code == Some(0) && status.stderr.contains(text), "{status:?}");
    assert!(du.stdout.contains(" 0 (topic jobs)\n") && du.stderr.contains("by topics"), "{du:?}");
}
