use super::*;
use crate::status::model::{
    Alarm, BackupStatus, Capacity, Peer, Quota, Quotas, Role, Syncs, TopicWarning,
};

/// Returns three healthy members, as `n1` sees them. `n3` leads.
fn healthy() -> ClusterStatus {
    let member = |id: &str| {
        let is_leader = id == "3";
        let peer = |id: &str| Peer { id: id.to_owned(), match_index: 9000, ..Peer::default() };
        let status = Status {
            id: id.to_owned(),
            name: format!("n{id}"),
            role: if is_leader { Role::Leader } else { Role::Follower },
            term: 4,
            leader: Some("3".to_owned()),
            history: Some("a".to_owned()),
            uptime_ms: 60_000,
            election_timeout_ms: 1000,
            commit_index: 9000,
            applied_index: 9000,
            revision: Some(1),
            peers: if is_leader { vec![peer("1"), peer("2")] } else { Vec::new() },
            ..Status::default()
        };

        Member {
            id: id.to_owned(),
            name: status.name.clone(),
            client_urls: vec![format!("http://n{id}:2379")],
            peer_urls: vec![format!("http://n{id}:2380")],
            status: Some(status),
            ..Member::default()
        }
    };

    let members = ["1", "2", "3"].map(member).into();
    ClusterStatus { cluster: String::new(), collected_by: "1".to_owned(), members }
}

/// Returns the status of the member with this number.
fn status(cluster: &mut ClusterStatus, number: usize) -> &mut Status {
    cluster.members[number - 1].status.as_mut().unwrap()
}

/// Removes the status of a follower, and the leader's connection to it.
fn kill(cluster: &mut ClusterStatus, number: usize) {
    cluster.members[number - 1].status = None;
    status(cluster, 3).disconnected.push(number.to_string());
}

/// Returns three members without a leader, whose logs end at their numbers.
fn leaderless() -> ClusterStatus {
    let mut cluster = healthy();
    for number in 1..=3 {
        let status = status(&mut cluster, number);
        status.role = Role::Candidate;
        status.leader = None;
        status.last_index = number as u64;
    }
    cluster
}

/// Restarts a member on an empty data directory.
fn lose_data(cluster: &mut ClusterStatus, number: usize) {
    let status = status(cluster, number);
    let Status { id, name, .. } = status.clone();
    *status = Status { id, name, is_learner: true, ..Status::default() };
}

/// Returns the view of a member without data, whose settings give it other ids than it had.
fn view_of_empty(name: &str) -> ClusterStatus {
    let id = format!("new {name}");
    let status = Status { cluster: "b".into(), is_learner: true, ..Status::default() };
    let member = Member {
        id: id.clone(),
        name: name.to_owned(),
        peer_urls: vec![format!("http://{name}:2380")],
        status: Some(status),
        ..Member::default()
    };
    ClusterStatus { cluster: "b".into(), collected_by: id, members: vec![member] }
}

/// Returns the causes of all findings.
fn causes(cluster: &ClusterStatus) -> Vec<String> {
    Verdict::of(cluster).findings.into_iter().map(|finding| finding.cause).collect()
}

/// Returns the only finding after a change to the status of `n2`, which must name that member.
fn finding_at_n2(change: impl FnOnce(&mut Status)) -> (Check, Severity) {
    let mut cluster = healthy();
    change(status(&mut cluster, 2));

    let verdict = Verdict::of(&cluster);
    let [finding] = &verdict.findings[..] else { panic!("{verdict:?}") };
    assert_eq!(finding.member.as_deref(), Some("n2"));
    assert!(finding.cause.contains("n2") && finding.remedy.ends_with('.'), "{finding:?}");
    assert_eq!(verdict.health == Health::Healthy, finding.severity == Severity::Advice);
    (finding.check, finding.severity)
}

#[test]
fn a_member_with_a_number_for_its_name_is_not_read_as_a_count() {
    let mut cluster = healthy();
    for member in &mut cluster.members {
        member.name.clone_from(&member.id);
        member.status.as_mut().unwrap().name.clone_from(&member.id);
    }

    kill(&mut cluster, 2);
    let summary = Verdict::of(&cluster).summary;
    assert_eq!(summary, "Member 3 leads in term 4. Member 2 does not respond.");
    assert!(causes(&cluster).contains(&"Member 2 does not respond to 1.".to_owned()));
}

#[test]
fn a_healthy_cluster_has_no_finding() {
    let verdict = Verdict::of(&healthy());
    assert_eq!(verdict.to_string(), "Healthy: n3 leads in term 4. All 3 members respond.");
    assert_eq!((verdict.tolerated_failures, verdict.findings), (Some(1), Vec::new()));
}

#[test]
fn each_check_names_the_member_and_only_advice_leaves_the_cluster_healthy() {
    use Severity::{Advice, Failure, Warning};
    type Change = fn(&mut Status);

    let changes: [(Change, Check, Severity); 12] = [
        (|status| status.set_impairment(Some(Impairment::Stalled)), Check::Members, Warning),
        (|status| status.impairment = Some("of_a_later_release".into()), Check::Members, Warning),
        (|status| status.disconnected.push("1".into()), Check::Network, Warning),
        (|status| status.applied_index = 3999, Check::Lag, Advice),
        (|status| status.syncs = Syncs { all: 2000, slow: 21 }, Check::Disk, Advice),
        (|status| status.lost_values = 1, Check::Disk, Failure),
        (|status| status.lost_data_at = Some("2027-01-15T10:15:00Z".into()), Check::Disk, Advice),
        (
            |status| status.warnings.push("a.crt expires; renew it".into()),
            Check::Certificates,
            Warning,
        ),
        (
            |status| status.client_certificates.push("app expires".into()),
            Check::Certificates,
            Advice,
        ),
        (
            |status| {
                status.exposures.push("the listener is open".into());
                status.warnings.clone_from(&status.exposures);
            },
            Check::Ports,
            Advice,
        ),
        (|status| status.clock_offset_ms = -30_200, Check::Clocks, Warning),
        (|status| status.history = Some("b".into()), Check::Members, Failure),
    ];
    for (change, check, severity) in changes {
        assert_eq!(finding_at_n2(change), (check, severity));
    }
}

#[test]
fn no_clock_is_compared_with_a_time_that_the_voters_have_not_agreed_on() {
    let mut cluster = healthy();
    status(&mut cluster, 2).lacks_agreed_time = true;
    assert_eq!(causes(&cluster), [""; 0], "the member has not compared its clock yet");

    status(&mut cluster, 2).clock_offset_ms = -30_000;
    let expected = "The clock of n2 is 30 s behind another member's, and they have no agreed time.";
    assert_eq!(causes(&cluster), [expected]);
}

#[test]
fn a_few_slow_syncs_and_a_member_that_still_connects_are_no_findings() {
    let mut cluster = healthy();
    status(&mut cluster, 1).syncs = Syncs { all: 10, slow: 10 };
    status(&mut cluster, 1).disconnected.push("2".into());
    status(&mut cluster, 2).uptime_ms = 100;
    assert_eq!(causes(&cluster), [""; 0]);
}

#[test]
fn two_clusters_with_their_own_leaders_have_not_lost_a_majority() {
    let mut cluster = healthy();
    let forced = status(&mut cluster, 2);
    forced.cluster = "forced".to_owned();
    forced.role = Role::Leader;
    forced.leader = Some("2".to_owned());
    forced.term = 9;

    let causes = causes(&cluster);
    assert!(causes[0].contains("belong to separate clusters"), "{causes:?}");
    assert_ne!(Verdict::of(&cluster).health, Health::WritesFail);

    // A member of another cluster does not hide that the own leader has lost its majority.
    status(&mut cluster, 2).term = 1;
    status(&mut cluster, 1).set_impairment(Some(Impairment::DiskFull));
    assert_eq!(Verdict::of(&cluster).health, Health::WritesFail);
}

#[test]
fn the_quorum_follows_the_lost_members() {
    let mut cluster = healthy();
    kill(&mut cluster, 2);
    let verdict = Verdict::of(&cluster);
    assert_eq!(verdict.to_string(), "Degraded: n3 leads in term 4. n2 does not respond.");
    assert_eq!(verdict.tolerated_failures, Some(0));
    assert_eq!(
        causes(&cluster),
        ["2 of 3 voters serve. One more failure stops the cluster.", "n2 does not respond to n1."]
    );

    // The leader has not noticed yet that it has lost its majority.
    status(&mut cluster, 1).set_impairment(Some(Impairment::DiskFull));
    let verdict = Verdict::of(&cluster);
    assert_eq!((verdict.health, verdict.tolerated_failures), (Health::WritesFail, None));
    assert!(verdict.findings[0].remedy.starts_with("A majority still runs"), "{verdict:?}");

    cluster.members[2].status = None;
    assert!(Verdict::of(&cluster).findings[0].remedy.contains("#lost-majority"));
    assert_eq!(Verdict::of(&cluster).health, Health::NoLeader);
    assert_eq!(causes(&cluster)[0], "1 of 3 voters are reachable. That is not a majority.");
}

#[test]
fn a_majority_without_data_is_named_with_the_survivor() {
    let mut cluster = leaderless();
    lose_data(&mut cluster, 1);
    lose_data(&mut cluster, 3);

    let verdict = Verdict::of(&cluster);
    assert_eq!(verdict.summary, "All 3 members respond. n1, n3 have lost their data.");
    let members = Vec::from_iter(verdict.findings.iter().map(|finding| finding.member.as_deref()));
    assert_eq!(members, [None, Some("n1"), Some("n3")]);

    let text = verdict.findings[0].to_string();
    for part in ["n1, n3 have lost", "mount it", "keep n2 running", "repair.md#", "helm.md#"] {
        assert!(text.contains(part), "{part}: {text}");
    }

    // The members of a new cluster have never had any data.
    lose_data(&mut cluster, 2);
    assert!(!format!("{:?}", Verdict::of(&cluster)).contains("have lost"));
}

#[test]
fn a_stopped_voter_is_started_before_a_survivor_continues_alone() {
    let mut cluster = leaderless();
    lose_data(&mut cluster, 2);
    assert!(Verdict::of(&cluster).summary.ends_with("An election is in progress."));

    cluster.members[2].status = None;
    let verdict = Verdict::of(&cluster);
    assert_eq!(verdict.summary, "n3 does not respond. n2 has lost its data.");
    assert!(verdict.findings[0].remedy.starts_with("Start the voters"), "{verdict:?}");
}

#[test]
fn a_member_that_has_lost_its_ids_with_its_data_is_found_by_its_url() {
    let mut cluster = leaderless();
    cluster.members[1].status = None;
    cluster.members[2].status = None;
    cluster.merge(view_of_empty("n2"));
    cluster.merge(view_of_empty("n3"));

    let verdict = Verdict::of(&cluster);
    assert_eq!(verdict.summary, "All 3 members respond. n2, n3 have lost their data.");
    assert!(!verdict.findings.iter().any(Finding::is_split), "{verdict:?}");
}

#[test]
fn empty_members_beside_a_forced_survivor_are_neither_voters_nor_a_cluster() {
    let mut cluster = healthy();
    cluster.members.drain(..2);
    cluster.collected_by = "3".into();
    cluster.merge(view_of_empty("n1"));

    let verdict = Verdict::of(&cluster);
    assert_eq!(verdict.to_string(), "Degraded: n3 leads in term 4. The only member responds.");
    assert_eq!(verdict.findings[0].cause, "n1 has no data, and has not joined the cluster of n3.");
}

#[test]
fn voters_that_respond_but_are_cut_off_hold_no_election() {
    let mut cluster = leaderless();
    status(&mut cluster, 1).disconnected = vec!["2".into(), "3".into()];
    assert!(Verdict::of(&cluster).summary.ends_with("An election is in progress."));

    status(&mut cluster, 2).disconnected = vec!["3".into()];
    let verdict = Verdict::of(&cluster);
    assert_eq!(verdict.summary, "All 3 members respond. Too few of them can reach each other.");
    assert!(verdict.findings[0].remedy.ends_with("Repair the network between them."));
}

#[test]
fn history_that_gives_way_does_not_degrade_the_cluster() {
    let health = |reclaimable, capacity| {
        let quota = Quota { used: 950, reclaimable, limit: Some(1000) };
        let mut cluster = healthy();
        let status = status(&mut cluster, 2);
        status.quotas = Some(Quotas { memory: quota, disk: quota });
        status.capacity =
            Some(Capacity { memory: capacity, disk: 1000, free_bytes: None, free_bytes_min: 0 });
        Verdict::of(&cluster).health
    };

    assert_eq!(health(51, 1000), Health::Healthy);
    assert_eq!(health(50, 1000), Health::Degraded, "the live data is at 90 %");
    assert_eq!(health(200, 990), Health::Healthy, "equal members differ a little");
    assert_eq!(health(900, 899), Health::Degraded, "no compaction comes in time for this member");
}

#[test]
fn a_replaced_directory_is_named_instead_of_a_lost_majority() {
    let mut cluster = healthy();
    status(&mut cluster, 2).replaced_peers.push("1".into());
    assert_eq!(causes(&cluster), [""; 0], "with a leader, the member stops by itself");

    cluster.members[2].status = None;
    status(&mut cluster, 1).is_learner = true;
    let verdict = Verdict::of(&cluster);
    assert!(verdict.findings[0].cause.contains("directory is in use at n1,"), "{verdict:?}");
    assert!(!format!("{verdict:?}").contains("#lost-majority"), "{verdict:?}");

    // The report outlasts the connection, so it proves nothing about a member that has stopped.
    cluster.members[0].status = None;
    assert!(Verdict::of(&cluster).findings[0].remedy.contains("#lost-majority"));
}

#[test]
fn a_member_that_the_leader_hears_is_not_reported_as_down() {
    let mut cluster = healthy();
    cluster.members[1].status = None;

    assert_eq!(causes(&cluster), ["n2 follows the leader, but does not respond to n1."]);
    assert_eq!(Verdict::of(&cluster).tolerated_failures, Some(1));
}

#[test]
fn members_that_catch_up_after_their_start_are_no_outage() {
    let mut cluster = healthy();
    for number in 1..=3 {
        status(&mut cluster, number).set_impairment(Some(Impairment::CatchingUp));
        status(&mut cluster, number).revision = None;
    }

    let verdict = Verdict::of(&cluster);
    assert_eq!(verdict.tolerated_failures, Some(1));
    assert!(verdict.findings.iter().all(|finding| finding.severity == Severity::Warning));
}

#[test]
fn an_added_member_does_not_count_before_it_has_its_vote() {
    let mut cluster = healthy();
    let peer_urls = vec!["http://n4:2380".to_owned()];
    let added = Member { id: "4".into(), peer_urls, awaits_promotion: true, ..Member::default() };
    cluster.members.push(added);

    assert_eq!(causes(&cluster), ["Member 4 was added at http://n4:2380, but has not started."]);
    assert_eq!(Verdict::of(&cluster).tolerated_failures, Some(1));
}

#[test]
fn a_missing_backup_url_is_a_failure_only_on_the_leader() {
    let unset = || Some(BackupStatus { problems: vec!["unset".into()], ..BackupStatus::default() });
    assert_eq!(finding_at_n2(|status| status.backup = unset()), (Check::Backup, Severity::Warning));

    let mut cluster = healthy();
    status(&mut cluster, 3).backup = unset();
    let verdict = Verdict::of(&cluster);
    assert_eq!(
        (verdict.health, verdict.findings[0].severity),
        (Health::Degraded, Severity::Failure)
    );
}

#[test]
fn a_quota_warns_until_its_alarm_replaces_the_warning() {
    let memory = Quota { used: 970, reclaimable: 0, limit: Some(1000) };
    let quotas = Some(Quotas { memory, disk: Quota { limit: None, ..memory } });
    assert_eq!(finding_at_n2(|status| status.quotas = quotas), (Check::Quota, Severity::Warning));

    let mut cluster = healthy();
    status(&mut cluster, 2).quotas = quotas;
    for number in 1..=3 {
        let status = status(&mut cluster, number);
        status.alarms.push(Alarm { member: "n2".into(), cause: "memory".into() });
        status.rejects_writes = true;
    }

    assert_eq!(Verdict::of(&cluster).health, Health::WritesFail);
    assert_eq!(
        causes(&cluster),
        ["Alarm NOSPACE rejects new data, because n2 exceeds its quota of memory."]
    );
}

#[test]
fn many_leases_without_keys_are_counted_once() {
    let expected = ["1000 leases have no keys, and use 437.5 KiB of the quota until they end."];

    for (count, expected) in [(999, &[][..]), (1000, &expected)] {
        let mut cluster = healthy();
        for number in 1..=3 {
            let status = status(&mut cluster, number);
            status.revision = Some(1);
            status.empty_leases = count;
        }
        assert_eq!(causes(&cluster), expected);
    }
}

#[test]
fn a_member_with_little_space_is_named_with_its_free_bytes() {
    let quota = Quota { used: 95_000_000, reclaimable: 0, limit: Some(1_000_000_000) };
    let quotas = Some(Quotas { memory: Quota { used: 0, ..quota }, disk: quota });
    let ample =
        Capacity { memory: 1 << 30, disk: 1 << 30, free_bytes: Some(7_000_000), free_bytes_min: 0 };

    let mut cluster = healthy();
    status(&mut cluster, 3).quotas = quotas;
    status(&mut cluster, 2).quotas = quotas;
    status(&mut cluster, 2).capacity = Some(ample);
    assert_eq!(Verdict::of(&cluster).health, Health::Healthy);

    for (capacity, impairment, expected) in [
        (Capacity { free_bytes_min: 8_000_000, ..ample }, None, "n2 has only"),
        (Capacity { disk: 100_000_000, ..ample }, None, "n2 has less disk space"),
        (Capacity { disk: 1000, ..ample }, Some(Impairment::CatchingUp), "n2 needs 321.3 MiB"),
    ] {
        status(&mut cluster, 2).capacity = Some(capacity);
        status(&mut cluster, 2).set_impairment(impairment);

        let causes = causes(&cluster);
        let cause = causes.iter().find(|cause| cause.starts_with(expected));
        assert!(cause.is_some_and(|cause| cause.contains("6.7 MiB free")), "{causes:?}");
    }
}

#[test]
fn a_full_topic_is_named_only_if_the_status_names_it() {
    let mut cluster = healthy();
    status(&mut cluster, 3).has_full_topic = true;
    assert_eq!(causes(&cluster), ["A topic is full, so its producers fail."]);

    let text = r#"Topic "a. b" is full. Add workers."#.to_owned();
    let warning = TopicWarning { topic: "a. b".into(), kind: "full".into(), text };
    status(&mut cluster, 3).topic_warnings.push(warning);
    assert_eq!(causes(&cluster), [r#"Topic "a. b" is full."#]);
}

#[test]
fn another_view_completes_the_statuses_and_reveals_a_separate_cluster() {
    let mut cluster = healthy();
    cluster.members[1].status = None;
    cluster.merge(healthy());
    assert_eq!(causes(&cluster), [""; 0]);

    let mut other = healthy();
    other.members.truncate(1);
    other.cluster = "b".into();
    other.collected_by = "9".into();
    other.members[0].id = "9".into();
    status(&mut other, 1).cluster = "b".into();
    cluster.merge(other);
    assert!(causes(&cluster)[0].contains("separate clusters"), "{:?}", causes(&cluster));
}

/// A banner is the summary, followed by a finding.
#[test]
fn no_banner_repeats_a_sentence() {
    let changes: [fn(&mut Option<Status>); 9] = [
        |status| *status = Some(Status { is_learner: true, ..Status::default() }),
        |status| status.as_mut().unwrap().disconnected = vec!["2".into(), "3".into()],
        |_| {},
        |status| *status = None,
        |status| status.as_mut().unwrap().role = Role::Candidate,
        |status| status.as_mut().unwrap().is_learner = true,
        |status| status.as_mut().unwrap().history = Some("b".into()),
        |status| status.as_mut().unwrap().founders_missing.push("n3".into()),
        |status| status.as_mut().unwrap().set_impairment(Some(Impairment::DiskFull)),
    ];

    for mut combination in 0..changes.len().pow(3) {
        let mut cluster = healthy();
        for member in &mut cluster.members {
            changes[combination % changes.len()](&mut member.status);
            combination /= changes.len();
        }

        let Verdict { summary, findings, .. } = Verdict::of(&cluster);
        for finding in findings {
            let banner = format!("{summary} {finding} ");
            for sentence in banner.split_inclusive(". ") {
                assert_eq!(banner.matches(sentence).count(), 1, "{banner}");
            }
        }
    }
}

#[test]
fn the_error_of_a_backup_is_in_the_verdict_but_not_in_the_public_findings() {
    let error = Some("the server does not answer; check the network".to_owned());
    let backup = BackupStatus { problems: vec!["target".into()], error, ..BackupStatus::default() };
    let mut cluster = healthy();
    status(&mut cluster, 3).backup = Some(backup);

    let verdict = Verdict::of(&cluster);
    let [finding] = &verdict.findings[..] else { panic!("{verdict:?}") };
    assert!(finding.cause.ends_with("target: the server does not answer."), "{finding}");
    assert_eq!(finding.remedy, "Check the network.");

    let public = findings_of(status(&mut cluster, 3));
    assert!(!public[0].to_string().contains("the server"), "{public:?}");
}
