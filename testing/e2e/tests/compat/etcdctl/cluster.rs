//! Commands on the cluster and its members.

use serde_json::json;

use super::ctl::Ctl;
use crate::servers::{FIRST_NAME, Servers};

/// `member list` in every output format.
pub(crate) fn members(ctl: &Ctl, servers: &Servers) {
    let count = servers.urls.len();
    let text = ctl.stdout(&["member", "list"]);
    assert_eq!(text.lines().count(), count, "{text}");
    let mut ids = Vec::new();
    for (number, url) in servers.urls.iter().enumerate() {
        let rest =
            format!(", started, n{}, {}, {url}, false", number + 1, servers.peer_urls[number],);
        let id = text.lines().find_map(|line| line.strip_suffix(&rest));
        let id = id.unwrap_or_else(|| panic!("no member{rest} in {text}"));
        ids.push(u64::from_str_radix(id, 16).unwrap());
    }
    let answer = ctl.json(&["member", "list"]);
    let listed = answer["members"].as_array().unwrap();
    assert_eq!(listed.len(), count);
    assert!(ids.contains(&answer["header"]["member_id"].as_u64().unwrap()));
    let first = listed.iter().find(|member| member["name"] == FIRST_NAME).unwrap();
    assert_eq!(first["ID"], json!(ids[0]));
    assert_eq!(first["peerURLs"], json!([servers.peer_urls[0]]));
    assert_eq!(first["clientURLs"], json!([servers.urls[0]]));
    let rows = ctl.table(&["member", "list"]);
    assert_eq!(rows.len(), 1 + count);
    assert_eq!(rows[0], ["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"]);
    assert!(rows[1..].iter().all(|row| row[1] == "started" && row[5] == "false"), "{rows:?}");
}

/// `endpoint status` in every output format. All members must agree on one leader.
pub(crate) fn status(ctl: &Ctl, servers: &Servers) {
    let count = servers.urls.len();
    let hosts: Vec<_> =
        servers.urls.iter().map(|url| url.trim_start_matches("http://").to_owned()).collect();
    let text = ctl.stdout(&["endpoint", "status"]);
    let lines: Vec<Vec<&str>> = text.lines().map(|line| line.split(", ").collect()).collect();
    assert_eq!(lines.iter().map(|line| line[0]).collect::<Vec<_>>(), hosts, "{text}");
    assert_eq!(lines.iter().filter(|line| line[8] == "true").count(), 1, "{text}");

    let answer = ctl.json(&["endpoint", "status"]);
    let all = answer.as_array().unwrap();
    assert_eq!(all.len(), count);
    let leader = &all[0]["Status"]["leader"];
    assert!(all.iter().any(|one| &one["Status"]["header"]["member_id"] == leader), "{answer}");
    for one in all {
        let status = &one["Status"];
        assert_eq!(&status["leader"], leader, "{answer}");
        assert_eq!(status["raftTerm"], status["header"]["raft_term"]);
        assert_eq!(status["header"]["cluster_id"], all[0]["Status"]["header"]["cluster_id"]);
        assert_eq!(status["errors"], json!(null));
        let number = |name: &str| status[name].as_u64().unwrap_or_default();
        assert!(
            0 < number("raftAppliedIndex") && number("raftAppliedIndex") <= number("raftIndex")
        );
        let version: Vec<_> = status["version"].as_str().unwrap().split('.').collect();
        assert!(version.len() == 3 && version.iter().all(|part| part.parse::<u32>().is_ok()));
    }
    let rows = ctl.table(&["endpoint", "status"]);
    assert_eq!(rows.len(), 1 + count);
    let errors = rows[0].iter().position(|heading| heading == "ERRORS").unwrap();
    assert!(rows[1..].iter().all(|row| row[errors].is_empty()), "{rows:?}");
    let found = ctl.json(&["endpoint", "status", "--cluster"]);
    assert_eq!(found.as_array().map(Vec::len), Some(count));
}

/// `move-leader` to a member and to an unknown id.
pub(crate) fn move_leader(ctl: &Ctl, servers: &Servers) {
    let states = ctl.json(&["endpoint", "status"]);
    let leader = states[0]["Status"]["leader"].as_u64().unwrap();
    let ids: Vec<u64> = states.as_array().unwrap().iter().map(id_of).collect();
    assert_eq!(ids.len(), servers.urls.len());
    let to = *ids.iter().find(|id| **id != leader).unwrap();
    let text = ctl.stdout(&["move-leader", &format!("{to:x}")]);
    assert_eq!(text.trim(), format!("Leadership transferred from {leader:x} to {to:x}"));
    let states = ctl.json(&["endpoint", "status"]);
    assert!(states.as_array().unwrap().iter().all(|one| one["Status"]["leader"] == to), "{states}");
    let error = ctl.fails(&["move-leader", "abc"]);
    assert!(error.contains("etcdserver: bad leader transferee"), "{error}");
    // The command fails if no endpoint is the leader.
    let follower = ids.iter().position(|id| *id != to).unwrap();
    let ctl = ctl.at(&servers.urls[follower]);
    let error = ctl.fails(&["move-leader", &format!("{leader:x}")]);
    assert!(error.contains("no leader endpoint given at"), "{error}");
}

/// Adds, updates and removes a learner that never starts. Invalid changes return etcd's errors.
pub(crate) fn membership(ctl: &Ctl, servers: &Servers) {
    let (host, _) = servers.peer_urls[0].rsplit_once(':').unwrap();
    let url = format!("{host}:1");
    let add = ["member", "add", "late", "--learner", "--peer-urls", &url];
    let text = ctl.stdout(&add);
    assert!(text.contains(" added as learner to cluster "), "{text}");
    assert!(text.contains("ETCD_NAME=\"late\""), "{text}");
    assert!(text.contains("ETCD_INITIAL_CLUSTER_STATE=\"existing\""), "{text}");
    let listed = ctl.json(&["member", "list"]);
    let members = listed["members"].as_array().unwrap();
    let is_late = |member: &&serde_json::Value| member["isLearner"] == true;
    let late = members.iter().find(is_late).expect("it is a learner");
    assert_eq!(late["peerURLs"], json!([url]));
    let hex = |member: &serde_json::Value| format!("{:x}", member["ID"].as_u64().unwrap());
    let id = hex(late);
    let voter = hex(members.iter().find(|member| !is_late(member)).unwrap());
    let peer_urls = &format!("--peer-urls={url},{host}:3");
    let error = ctl.fails(&["member", "add", "other", "--learner", peer_urls]);
    assert!(error.contains("etcdserver: Peer URLs already exists"), "{error}");
    let error = ctl.fails(&["member", "promote", &id]);
    let in_sync = "etcdserver: can only promote a learner member which is in sync with leader";
    assert!(error.contains(in_sync), "{error}");
    let error = ctl.fails(&["member", "promote", &voter]);
    assert!(error.contains("etcdserver: can only promote a learner member"), "{error}");
    let text = ctl.stdout(&["member", "update", &id, &format!("--peer-urls={host}:2")]);
    assert!(text.contains(&format!("{id} updated in cluster ")), "{text}");
    let text = ctl.stdout(&["member", "list"]);
    assert!(text.contains(&format!("{id}, unstarted, , {host}:2, , true")), "{text}");
    let text = ctl.stdout(&["member", "remove", &id]);
    assert!(text.contains(&format!("{id} removed from cluster ")), "{text}");
    let error = ctl.fails(&["member", "remove", &id]);
    assert!(error.contains("etcdserver: member not found"), "{error}");
}

fn id_of(state: &serde_json::Value) -> u64 {
    state["Status"]["header"]["member_id"].as_u64().unwrap()
}

/// `endpoint health` in every output format.
pub(crate) fn health(ctl: &Ctl, servers: &Servers) {
    let count = servers.urls.len();
    let text = ctl.output(&["endpoint", "health"]);
    let well = "is healthy: successfully committed proposal: took = ";
    assert_eq!(text.matches(well).count(), count, "{text}");
    let answer = ctl.json(&["endpoint", "health"]);
    let all = answer.as_array().unwrap();
    assert_eq!(all.len(), count);
    assert!(all.iter().all(|one| one["health"] == true), "{answer}");
    let rows = ctl.table(&["endpoint", "health"]);
    assert_eq!(rows.len(), 1 + count);
    assert!(rows[1..].iter().all(|row| row[1] == "true" && row[3].is_empty()), "{rows:?}");
    let text = ctl.output(&["endpoint", "health", "--cluster"]);
    assert_eq!(text.matches(well).count(), count, "{text}");
}
