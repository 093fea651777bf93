use super::*;

/// Returns a sample of three members. A member without a role does not respond.
pub(in super::super) fn cluster(roles: [Option<&str>; 3], term: u64, commit: u64) -> Cluster {
    let leader = roles.iter().position(|role| *role == Some("Leader"));
    let id = |index: usize| format!("{}", index + 1).repeat(16);
    let member = |(index, role): (usize, &Option<&str>)| {
        let peers: Vec<_> =
            (0..3).filter(|other| role == &Some("Leader") && *other != index).collect();
        let peer = |other: usize| {
            serde_json::json!({
                "id": id(other), "state": "replicate", "next_index": commit + 1, "silent_ms": 20,
                "match_index": if roles[other].is_some() { commit } else { 90 },
            })
        };
        let entry = |index: u64| {
            serde_json::json!({
                "index": index, "term": term, "committed": index <= commit,
                "entry": format!("put \"k{index}\""),
            })
        };
        let timer = serde_json::json!({ "elapsed_ms": 335, "limit_ms": 1340 });
        let status = role.map(|role| {
            serde_json::json!({
                "role": role, "term": term, "id": id(index), "name": format!("n{}", index + 1),
                "voted_for": leader.map(id), "leader": leader.map(id), "commit_index": commit,
                "applied_index": commit, "durable_index": commit + 2, "last_index": commit + 2,
                "snapshot_index": 50, "revision": commit, "version": "0.1.0",
                "election_timer": if role == "Leader" { serde_json::Value::Null } else { timer },
                "peers": peers.into_iter().map(peer).collect::<Vec<_>>(),
                "log": (commit - 7..=commit + 2).map(entry).collect::<Vec<_>>(),
            })
        });
        serde_json::json!({
            "id": id(index), "name": format!("n{}", index + 1), "is_learner": false,
            "client_urls": [format!("http://10.0.0.{}:2379", index + 1)],
            "peer_urls": [format!("http://10.0.0.{}:2380", index + 1)],
            "error": if role.is_none() { Some("connection refused") } else { None },
            "status": status,
        })
    };
    let members: Vec<_> = roles.iter().enumerate().map(member).collect();
    let cluster = serde_json::json!({
        "cluster": "cdf818194e3a8c32", "asked": id(0), "members": members,
    });
    serde_json::from_value(cluster).unwrap()
}

pub(in super::super) const HEALTHY: [Option<&str>; 3] =
    [Some("Follower"), Some("Leader"), Some("Follower")];
pub(in super::super) const LEADER_DEAD: [Option<&str>; 3] =
    [Some("Follower"), None, Some("Candidate")];
pub(in super::super) const NEW_LEADER: [Option<&str>; 3] = [Some("Follower"), None, Some("Leader")];

/// Returns a model that has received these samples, half a second apart.
pub(in super::super) fn model(samples: &[Cluster]) -> Model {
    let mut model = Model::default();
    for (sample, half_seconds) in samples.iter().zip(0u32..) {
        let at = half_seconds * Duration::from_millis(500);
        model.record(at, Ok(("10.0.0.1:2379".to_owned(), sample.clone())));
    }
    model
}

fn events(model: &Model) -> Vec<&str> {
    let mut events: Vec<_> = model.events().map(|(_, text)| text).collect();
    events.reverse();
    events
}

#[test]
fn a_failover_is_recorded_as_events() {
    let mut model = model(&[
        cluster(HEALTHY, 7, 100),
        cluster(LEADER_DEAD, 8, 100),
        cluster(LEADER_DEAD, 8, 100),
        cluster(NEW_LEADER, 8, 101),
    ]);
    assert_eq!(
        events(&model),
        [
            "n2 leads in term 7",
            "n2 does not answer",
            // The time is measured from the last sample with the old leader.
            "n3 leads in term 8, after less than 1.5 s without a leader",
        ]
    );
    let (health, why) = model.health();
    assert_eq!(health, Health::Degraded);
    assert_eq!(why, "Degraded: n3 leads in term 8. n2 does not answer.");
    assert_eq!(model.lag(&"2".repeat(16)), Some(103 - 90), "the dead one falls behind");
    assert_eq!(model.lag(&"3".repeat(16)), None, "the leader has no lag");
    let at = Duration::from_secs(2);
    model.record(at, Ok((String::new(), cluster(HEALTHY.map(|_| Some("Follower")), 8, 101))));
    assert_eq!(events(&model).last(), Some(&"n2 answers again"));
}

#[test]
fn without_a_majority_nobody_is_elected() {
    let one = [Some("Candidate"), None, None];
    let (health, why) = model(&[cluster(HEALTHY, 7, 100), cluster(one, 9, 100)]).health();
    assert_eq!(health, Health::Lost);
    assert_eq!(why, "No leader. n2, n3 do not answer. Start a majority of the voters.");
    let (health, why) = model(&[cluster(LEADER_DEAD, 8, 100)]).health();
    assert_eq!(health, Health::Lost);
    assert_eq!(why, "No leader. n2 does not answer. An election is in progress.");
}

#[test]
fn rates_follow_the_commit_index_and_skip_gaps() {
    let samples = [100, 150, 250, 350, 340].map(|commit| cluster(HEALTHY, 7, commit));
    let mut model = model(&samples);
    // The window is one second. The lower commit index of the last sample is ignored.
    let expected = [None, None, Some(150), Some(200), Some(100)];
    assert_eq!(model.rates().collect::<Vec<_>>(), expected);
    model.record(Duration::from_secs(3), Err("refused".to_owned()));
    let later = Duration::from_secs(60);
    model.record(later, Ok((String::new(), cluster(HEALTHY, 7, 9000))));
    assert_eq!(model.rates().rev().take(2).collect::<Vec<_>>(), [None, None]);
}

#[test]
fn the_last_status_is_kept_after_a_failed_poll() {
    let mut model = model(&[cluster(HEALTHY, 7, 100)]);
    model.record(Duration::from_secs(1), Err("connection refused".to_owned()));
    assert_eq!(model.failure(), Some("connection refused"));
    assert_eq!(model.health(), (Health::Lost, "No member answers: connection refused".into()));
    let (known, is_new) = model.known(&"2".repeat(16)).unwrap();
    assert_eq!((known.status.commit_index, is_new), (100, false));
    assert_eq!(model.lag(&"1".repeat(16)), None);
    assert_eq!(events(&model), ["n2 leads in term 7", "no member answers"]);
}

#[test]
fn the_selection_wraps_and_survives_a_removal() {
    let mut model = model(&[cluster(HEALTHY, 7, 100)]);
    let name = |model: &Model| model.selected().unwrap().name().to_owned();
    assert_eq!(name(&model), "n1", "the polled member is the default");
    model.select(Direction::Up);
    assert_eq!(name(&model), "n3");
    model.select(Direction::Down);
    model.select(Direction::Down);
    assert_eq!(name(&model), "n2");
    let mut fewer = cluster(HEALTHY, 7, 101);
    fewer.members.remove(1);
    model.record(Duration::from_secs(1), Ok((String::new(), fewer)));
    assert_eq!(name(&model), "n1");
    assert!(events(&model).contains(&"n2 is no longer a member"));
    let mut nobody = Model::default();
    nobody.select(Direction::Down);
    assert!(nobody.selected().is_none());
}

#[test]
fn a_paused_display_ignores_samples() {
    let mut model = model(&[cluster(HEALTHY, 7, 100)]);
    model.is_paused = true;
    model.record(Duration::from_secs(1), Ok((String::new(), cluster(NEW_LEADER, 8, 200))));
    assert_eq!(events(&model), ["n2 leads in term 7"]);
}
