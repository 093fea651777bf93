//! Topics in snapshots and backups.

use quorate_cluster::Cluster;
use quorate_cluster::process::{WAIT_MAX, run};

use super::{bodies, client, exclusive, runtime};

/// A few dozen messages of this size fill a log segment.
const MESSAGE_BYTES: usize = 900_000;

/// Topics survive the installation of a peer's snapshot and a restart from a snapshot.
#[test]
fn topics_come_with_snapshots() {
    let _guard = exclusive();
    let runtime = runtime();
    let mut cluster = Cluster::new(3);
    for member in &mut cluster.members {
        let settings = ["--snapshot-log-bytes", "8000000", "--snapshot-trailing-bytes", "0"];
        member.flags = settings.map(str::to_owned).to_vec();
    }
    cluster.start_all();
    let leader = runtime.block_on(cluster.leader());
    let away = (leader + 1) % 3;
    let worker = client(&cluster, leader);
    runtime.block_on(async {
        worker.create_topic("later").await.unwrap();
        worker.create_topic("early").await.unwrap();
        worker.append("early", ["one", "two", "three"]).await.unwrap();
        worker.take("early", 1).await.unwrap();
    });
    cluster.members[away].kill();
    runtime.block_on(async {
        for _ in 0..100 {
            worker.append("later", [vec![7; MESSAGE_BYTES]]).await.unwrap();
            assert_eq!(worker.take("later", 1).await.unwrap().len(), 1);
        }
    });
    cluster.members[away].start();
    cluster.members[away].process().stderr.wait_for("installed a peer's snapshot");
    cluster.members[away].wait_until_ready();
    let holds = |cluster: &Cluster| {
        runtime.block_on(async {
            let client = cluster.members[away].client(WAIT_MAX);
            let topics = client.topics().await.unwrap();
            let names: Vec<_> = topics.iter().map(|topic| (&*topic.name, topic.length)).collect();
            assert_eq!(names, [("later", 0), ("early", 2)]);
            assert_eq!(bodies(&client.peek("early", 9).await.unwrap()), ["two", "three"]);
        });
    };
    holds(&cluster);
    for member in &mut cluster.members {
        member.kill();
    }
    cluster.start_all();
    holds(&cluster);
    let last = runtime.block_on(client(&cluster, away).append("later", ["x"])).unwrap();
    assert_eq!(last, 101, "message ids continue after the snapshot");
}

/// A backup contains the topics, and a restored cluster has them.
#[test]
fn topics_come_with_backups() {
    let _guard = exclusive();
    let runtime = runtime();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup");
    let file = file.to_str().unwrap();
    let mut cluster = Cluster::start(1);
    runtime.block_on(async {
        let client = client(&cluster, 0);
        client.create_topic("t").await.unwrap();
        client.append("t", ["one", "two", "three"]).await.unwrap();
        client.take("t", 1).await.unwrap();
    });
    let endpoint = cluster.members[0].client_url();
    let saved = run(&["snapshot", "save", file, "--endpoints", &endpoint]);
    assert_eq!(saved.code, Some(0), "{}", saved.stderr);
    let status = run(&["snapshot", "status", file, "-w", "json"]).stdout;
    assert!(status.contains("\"topics\":1,\"messages\":2"), "{status}");
    let member = &mut cluster.members[0];
    member.kill();
    member.data_dir = directory.path().join("restored");
    member.token = "after-the-fire".into();
    let restored = run(&[
        "snapshot",
        "restore",
        file,
        "--name",
        &member.name,
        "--data-dir",
        member.data_dir.to_str().unwrap(),
        "--initial-cluster",
        &member.initial_cluster,
        "--initial-cluster-token",
        &member.token,
    ]);
    assert_eq!(restored.code, Some(0), "{}", restored.stderr);
    cluster.start_all();
    runtime.block_on(async {
        let taken = client(&cluster, 0).take("t", 9).await.unwrap();
        assert_eq!(bodies(&taken), ["two", "three"]);
        assert_eq!(taken[0].id, 2);
    });
}
