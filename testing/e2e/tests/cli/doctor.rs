//! `doctor`, the other reports, and the causes of failures, while a cluster has faults.

use quorate_harness::clients::metrics::page_where;
use quorate_harness::process::run;
use quorate_harness::{Cluster, Member, ports, wait_for};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{AlarmRequest, AlarmType};
use quorate_proto::v1::queue_client::QueueClient;
use quorate_proto::v1::{AppendRequest, CreateTopicRequest, TopicSettings};
use rustix::process::Signal;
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
    // The disk of a busy machine may be slow.
    let doctor = "doctor --skip disk";
    wait_until_published(&cluster);
    expect(doctor, 0, "The cluster tolerates 1 failure.");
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
    wait_for_doctor(&url, "Writes fail");
    expect(doctor, 1, "Alarm NOSPACE rejects new data, because an operator raised it");
    let listed = expect("alarm list", 0, &format!("{name}, "));
    assert_eq!(expect("alarm disarm", 0, "NOSPACE"), listed);
    assert_eq!(expect("alarm list", 0, ""), "");

    cluster.members[(leader + 1) % 3].kill();
    wait_for_doctor(&url, "does not respond");
    expect(doctor, 3, "2 of 3 voters serve. One more failure stops the cluster.");
    expect("doctor --skip disk -w json", 3, r#"{"check":"members","severity":"warning""#);

    // A failed command names the cause that the member knows.
    let fails = |line: &str, text: &str| {
        let outcome = run(&Vec::from_iter(line.split(' ').chain(["--endpoints", &url])));
        assert!(outcome.code == Some(1) && outcome.stderr.contains(text), "{outcome:?}");
        outcome.stderr
    };
    let dead = &cluster.members[(leader + 1) % 3].name;
    let refusal = fails("member add n4 --peer-urls http://127.0.0.1:1", "remove that member first");
    assert!(refusal.contains(dead) && !refusal.contains("unknown"), "{refusal}");

    cluster.members[(leader + 2) % 3].kill();
    wait_for_doctor(&url, "do not respond");
    expect("doctor --skip quorum", 1, "That is not a majority.");
    fails("put k v --command-timeout 500ms", "1 of 3 voters");
}

#[test]
fn advice_is_not_an_error_and_only_doctor_prints_it() {
    let cluster = Cluster::start(1);
    let url = cluster.members[0].client_url();

    let doctor = run(&["doctor", "--skip", "disk", "--endpoints", &url]);
    assert!(doctor.code == Some(0) && doctor.stdout.contains("\nadvice "), "{doctor:?}");
    let status = run(&["status", "--endpoints", &url]);
    assert!(status.code == Some(0) && !status.stderr.contains("advice"), "{status:?}");
}

#[test]
fn a_member_logs_its_leader_lease() {
    let mut cluster = Cluster::new(1);
    cluster.members[0].flags.push("--lease-duration=300ms".to_owned());
    cluster.start_all_slow();
    cluster.members[0].process().stderr.wait_for("leader leases are on");
}

/// Waits until `doctor` prints a text. A member caches the statuses for a moment.
fn wait_for_doctor(url: &str, text: &str) {
    let prints = async || run(&["doctor", "--endpoints", url]).stdout.contains(text).then_some(());
    Runtime::new().unwrap().block_on(wait_for(text, prints));
}

/// Waits until each member has applied the client URLs of all, which follow their readiness.
fn wait_until_published(cluster: &Cluster) {
    for member in &cluster.members {
        member.process.as_ref().unwrap().stderr.wait_for("published local member");
    }
    for member in &cluster.members {
        assert_eq!(run(&["get", "key", "--endpoints", &member.client_url()]).code, Some(0));
    }
}

/// The advertised URLs are closed, as behind a port-forward. The port serves no REST either.
#[test]
fn one_reachable_follower_is_enough_for_each_report() {
    let mut cluster = Cluster::new(3);
    for member in &mut cluster.members {
        member.flags = vec![
            format!("--advertise-client-urls=http://{}", ports::free_address()),
            format!("--listen-client-http-urls=http://{}", ports::free_address()),
        ];
    }
    cluster.start_all_slow();
    wait_until_published(&cluster);

    let leader = Runtime::new().unwrap().block_on(cluster.leader());
    let url = cluster.members[(leader + 1) % 3].client_url();
    let at_follower =
        |line: &str| run(&Vec::from_iter(line.split(' ').chain(["--endpoints", &url])));

    for (line, text) in [
        ("doctor --skip disk", "All 3 members respond."),
        ("status --cluster -w table", "| leader "),
        ("events", "n3 has started"),
        ("top", ""),
    ] {
        let outcome = at_follower(line);
        assert!(outcome.code == Some(0) && outcome.stdout.contains(text), "{line}: {outcome:?}");
        assert!(!outcome.stderr.contains("missing"), "{line}: {outcome:?}");
    }

    let stopped = &mut cluster.members[(leader + 2) % 3];
    stopped.kill();
    let text = format!("{} does not respond", stopped.name);
    wait_for_doctor(&url, &text);
    let doctor = at_follower("doctor --skip disk");
    assert!(doctor.code == Some(3) && doctor.stdout.contains(&text), "{doctor:?}");
    let status = at_follower("endpoint status --cluster");
    assert!(status.stdout.lines().count() == 2 && status.stderr.contains(&text), "{status:?}");
}

#[test]
fn a_new_cluster_names_the_founder_for_which_it_waits() {
    let mut cluster = Cluster::new(3);
    for member in &mut cluster.members[..2] {
        member.start();
    }
    cluster.members[0].process().stderr.wait_for("or for n3: a new cluster");
    cluster.members[1].process().stderr.wait_for("or for n3: a new cluster");
    let url = cluster.members[0].client_url();

    let doctor = run(&["doctor", "--endpoints", &url]);
    assert!(doctor.code == Some(1) && doctor.stdout.contains("is waiting for n3."), "{doctor:?}");
    let status = run(&["status", "-w", "table", "--endpoints", &url]);
    assert!(status.stdout.contains("| waiting") && status.stderr.contains("for n3."), "{status:?}");
}

#[test]
fn the_members_that_have_lost_their_data_are_named_before_and_after_a_forced_start() {
    let mut cluster = Cluster::start(3);
    wait_until_published(&cluster);
    cluster.members[..2].iter_mut().for_each(Member::kill);
    for member in &mut cluster.members[..2] {
        std::fs::remove_dir_all(&member.data_dir).unwrap();
        member.start();
    }

    let urls = Vec::from_iter(cluster.members.iter().map(Member::client_url));
    for url in &urls {
        wait_for_doctor(url, "No leader: All 3 members respond. n1, n2 have lost their data.");
    }

    // The first endpoint has no names in its list of members.
    let all = urls.join(",");
    for line in ["status", "status --cluster"] {
        let status = run(&Vec::from_iter(line.split(' ').chain(["--endpoints", &all])));
        let rows = status.stdout.lines().filter_map(|row| row.strip_prefix("| "));
        let names = Vec::from_iter(rows.filter_map(|row| row.split(' ').next()));
        assert_eq!(names, ["MEMBER", "n1", "n2", "n3"], "{status:?}");
        assert!(status.stderr.contains("keep n3 running"), "{status:?}");
    }

    let survivor = &mut cluster.members[2];
    survivor.stop();
    survivor.flags.push("--force-new-cluster".to_owned());
    survivor.start();
    wait_for_doctor(&all, "Degraded: n3 leads");

    let doctor = run(&["doctor", "--endpoints", &all]).stdout;
    assert!(doctor.contains("n2 has no data, and has not joined the cluster of n3."), "{doctor}");
    assert!(!doctor.contains("separate clusters"), "{doctor}");
}

#[test]
fn a_report_without_a_login_asks_for_one() {
    let cluster = Cluster::start(1);
    let url = cluster.members[0].client_url();
    let at_member = |line: &str| run(&Vec::from_iter(line.split(' ').chain(["--endpoints", &url])));
    for line in ["user add root:secret", "auth enable"] {
        assert_eq!(at_member(line).code, Some(0), "{line}");
    }

    for line in ["get k", "doctor", "events", "top"] {
        let error = at_member(line).stderr;
        assert!(error.contains("use --user or a client certificate"), "{line}: {error}");
    }
    assert!(at_member("doctor --auth-jwt-token old").stderr.contains("invalid auth token"));
    assert!(at_member("doctor --user root:secret").stdout.contains("n1 leads"));
}

#[test]
fn a_bundle_has_the_reports_but_no_key_and_no_value() {
    let cluster = Cluster::start(1);
    let url = cluster.members[0].client_url();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("bundle.json");
    let save = || run(&["doctor", "--bundle", file.to_str().unwrap(), "--endpoints", &url]);

    run(&["put", "private-key", "private-value", "--endpoints", &url]);
    assert!(save().stderr.contains("Saved"));

    let bundle = std::fs::read_to_string(&file).unwrap();
    for part in ["One failure stops", "n1 has started", "step_ms", "etcd_server_has_leader 1"] {
        assert!(bundle.contains(part), "{part}: {bundle}");
    }
    assert!(!bundle.contains("private-"), "{bundle}");
    assert!(save().stderr.contains("name a new file"));
}

#[test]
fn a_lock_names_the_expiring_key_that_blocks_it() {
    let cluster = Cluster::start(1);
    let url = cluster.members[0].client_url();
    run(&["put", "orders/1", "x", "--ttl=1h", "--endpoints", &url]);

    let outcome = run(&["lock", "orders", "--no-wait", "--endpoints", &url, "--", "true"]);
    assert!(outcome.code == Some(124) && outcome.stderr.contains("'orders/1'"), "{outcome:?}");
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

#[test]
fn the_events_show_a_frozen_leader_and_a_killed_follower() {
    let mut cluster = Cluster::start(3);
    let runtime = Runtime::new().unwrap();
    let leader = runtime.block_on(cluster.leader());
    let url = cluster.members[(leader + 1) % 3].client_url();
    let wait_for_event = |text: String| {
        let has_event =
            async || run(&["events", "--endpoints", &url]).stdout.contains(&text).then_some(());
        runtime.block_on(wait_for(&text, has_event));
    };

    // A frozen process keeps its connections, so only its silence reveals it.
    let frozen = &mut cluster.members[leader];
    frozen.process().pause();
    wait_for_event(format!("! {} does not respond to", frozen.name));
    frozen.process().signal(Signal::CONT);
    wait_for_event(format!("{} responds to", frozen.name));

    let killed = &mut cluster.members[(leader + 2) % 3];
    killed.kill();
    wait_for_event(format!("! {} does not respond to", killed.name));
    killed.start();
    wait_for_event("after a crash, a kill or a loss of power".to_owned());

    killed.stop();
    killed.start();
    wait_for_event(format!("  {} has stopped.", killed.name));
}
