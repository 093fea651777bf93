//! The peer URL, as etcd's tools and scripts use it.

use quorate_client::{MemberAddOptions, MemberListOptions};
use quorate_harness::clients::http::Request;
use quorate_harness::process::WAIT_MAX;
use quorate_harness::{Cluster, Member};
use serde_json::json;

#[tokio::test]
async fn the_peer_url_lists_the_members_as_etcd_does() {
    let cluster = Cluster::start(1);
    let member = &cluster.members[0];
    let client = member.client(WAIT_MAX);
    let learner_urls = ["http://127.0.0.1:1".to_owned()];
    let learner = client
        .member_add(&learner_urls, MemberAddOptions::new().learner())
        .await
        .unwrap()
        .member
        .unwrap();
    let header = member.status().await.unwrap().header.unwrap();

    let answer = Request::new("GET", "/members").send(member.peer_port).unwrap();

    let mut expected = [
        json!({"id": learner.id, "peerURLs": learner_urls, "isLearner": true}),
        json!({
            "id": header.member_id,
            "peerURLs": [member.peer_url()],
            "name": "n1",
            "clientURLs": [member.client_url()],
        }),
    ];
    expected.sort_by_key(|row| row["id"].as_u64());
    assert_eq!(answer.json(), json!(expected));
    assert_eq!(answer.header("x-etcd-cluster-id"), Some(&*format!("{:x}", header.cluster_id)));

    assert_eq!(Request::new("POST", "/members").send(member.peer_port).unwrap().status, 405);
}

#[tokio::test]
async fn a_member_joins_under_its_listed_name_or_its_advertised_address() {
    for host in ["localhost", "127.0.0.1"] {
        let cluster = Cluster::start(1);
        let first = &cluster.members[0];
        let client = first.client(WAIT_MAX);

        let directory = tempfile::tempdir().unwrap();
        let mut second = Member::new("n2", directory.path());
        let port = second.peer_port;
        second.initial_cluster = format!("n1={},n2=http://localhost:{port}", first.peer_url());
        second.flags.push("--initial-cluster-state=existing".to_owned());

        client
            .member_add(&[format!("http://{host}:{port}")], MemberAddOptions::new().learner())
            .await
            .unwrap();
        second.start();
        second.wait_until_ready();

        let members = client.member_list(MemberListOptions::new()).await.unwrap().members;
        assert_eq!(members.len(), 2, "{host}");
        let log = second.process().stderr.text();
        assert!(!log.contains("peer URLs differ"), "{log}");
    }
}

#[tokio::test]
async fn a_rejected_caller_repeats_no_key_of_the_json_log() {
    let mut cluster = Cluster::new(1);
    cluster.members[0].flags.push("--log-format=json".to_owned());
    cluster.start_all();
    let member = &mut cluster.members[0];
    let id = member.status().await.unwrap().header.unwrap().cluster_id;

    // The member may stop before it responds to a member of etcd.
    let request = Request::new("GET", "/raft").header("x-etcd-cluster-id", &format!("{id:x}"));
    request.send(member.peer_port).ok();

    let line = member.process().stderr.wait_for("rejected a connection to the peer URL");
    assert_eq!(line.matches(r#""caller":"#).count(), 1, "{line}");
    assert!(line.contains(r#""remote":"127.0.0.1:"#), "{line}");
}
