//! The display state, derived from samples and key presses. This module does no I/O.
//!
//! Times are relative to the start of the command.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::sample::{Cluster, Member, Role, Status};

/// The number of throughput values to keep. Each poll adds one value, which fills one column of the
/// plot.
const RATES_MAX: usize = 400;
/// The minimum time over which throughput is averaged. A shorter time would make the plot noisy.
const RATE_SPAN: Duration = Duration::from_millis(900);
/// The gap between two samples at which the throughput is shown as unknown.
const GAP_MAX: Duration = Duration::from_secs(10);
/// The number of events to keep.
const EVENTS_MAX: usize = 50;

/// The state of the display.
#[derive(Debug, Default)]
pub(super) struct Model {
    /// The latest sample.
    cluster: Option<Cluster>,
    /// The endpoint that sent the latest sample.
    endpoint: String,
    /// The time of the latest sample.
    seen_at: Duration,
    /// The error of the latest poll, if it failed.
    failure: Option<String>,
    /// The last status of each member, by id.
    last: BTreeMap<String, LastStatus>,
    /// Recent commit indexes, each with the time of its sample.
    commits: VecDeque<(Duration, u64)>,
    /// Committed entries per second, newest first. `None` stands for an unknown rate.
    rates: VecDeque<Option<u64>>,
    /// The events, newest first.
    events: VecDeque<(Duration, String)>,
    /// The last leader, with its term.
    leader: Option<(String, u64)>,
    /// The time at which the last leader was last seen, if there is currently no leader.
    leader_lost_at: Option<Duration>,
    /// The id of the member that the user selected.
    chosen: Option<String>,
    /// True if only the selected member is shown.
    pub(super) is_zoomed: bool,
    pub(super) is_paused: bool,
}

/// The last status that a member reported.
#[derive(Clone, Debug)]
pub(super) struct LastStatus {
    pub(super) at: Duration,
    pub(super) status: Status,
}

/// The health of the cluster, which selects the colour of the banner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Health {
    /// There is a leader, and all members respond without a problem.
    Healthy,
    /// There is a leader, but some members do not respond or report a problem.
    Degraded,
    /// There is no leader.
    Lost,
}

impl Model {
    /// Records the result of a poll, unless the display is paused.
    pub(super) fn record(&mut self, at: Duration, answer: Result<(String, Cluster), String>) {
        if self.is_paused {
            return;
        }
        match answer {
            Ok((endpoint, cluster)) => self.on_answer(at, endpoint, cluster),
            Err(cause) => {
                if self.failure.replace(cause).is_none() {
                    self.push_event(at, "no member answers".to_owned());
                }
                self.lose_leader();
                self.push_rate(None);
            }
        }
    }

    fn on_answer(&mut self, at: Duration, endpoint: String, cluster: Cluster) {
        if let Some(before) = self.cluster.take() {
            self.compare(at, &before, &cluster);
        }
        self.compare_leaders(at, &cluster);
        for member in &cluster.members {
            if let Some(status) = &member.status {
                self.last.insert(member.id.clone(), LastStatus { at, status: status.clone() });
            }
        }
        self.last.retain(|id, _| cluster.member(id).is_some());
        self.count(at, &cluster);
        self.failure = None;
        self.endpoint = endpoint;
        self.seen_at = at;
        self.cluster = Some(cluster);
    }

    /// Records an event for each member that joined, left, stopped responding or recovered.
    fn compare(&mut self, at: Duration, before: &Cluster, now: &Cluster) {
        for member in &now.members {
            let name = member.name();
            match before.member(&member.id).map(|old| (old.status.is_some(), &member.status)) {
                None => self.push_event(at, format!("{name} is a member now")),
                Some((true, None)) => self.push_event(at, format!("{name} does not answer")),
                Some((false, Some(_))) => self.push_event(at, format!("{name} answers again")),
                Some((true, Some(_)) | (false, None)) => {}
            }
        }
        for gone in before.members.iter().filter(|old| now.member(&old.id).is_none()) {
            self.push_event(at, format!("{} is no longer a member", gone.name()));
        }
    }

    fn compare_leaders(&mut self, at: Duration, now: &Cluster) {
        let Some((leader, status)) = now.leader() else { return self.lose_leader() };
        let now = (leader.id.clone(), status.term);
        if self.leader.as_ref() != Some(&now) {
            let pause = self.leader_lost_at.map_or(String::new(), |lost_at| {
                let pause = at.saturating_sub(lost_at).as_secs_f64();
                // The time is measured between samples, so it is an upper bound.
                format!(", after less than {pause:.1} s without a leader")
            });
            self.push_event(at, format!("{} leads in term {}{pause}", leader.name(), status.term));
        }
        self.leader = Some(now);
        self.leader_lost_at = None;
    }

    /// Records that the leader was lost at some time after the previous sample.
    fn lose_leader(&mut self) {
        if self.leader.is_some() {
            self.leader_lost_at.get_or_insert(self.seen_at);
        }
    }

    fn push_event(&mut self, at: Duration, text: String) {
        self.events.push_front((at, text));
        self.events.truncate(EVENTS_MAX);
    }

    /// Records the commit index and its growth rate.
    fn count(&mut self, at: Duration, now: &Cluster) {
        let commits = now.members.iter().filter_map(Member::status).map(|s| s.commit_index);
        let known = self.commits.back().map_or(0, |(_, commit)| *commit);
        // If the most up-to-date member stops responding, the highest reported commit index may
        // fall. Keep the earlier value in that case.
        let commit = commits.max().unwrap_or(0).max(known);
        let from =
            self.commits.iter().rev().find(|(then, _)| RATE_SPAN <= at.saturating_sub(*then));
        let rate = from.and_then(|(then, from)| {
            let span = at.saturating_sub(*then);
            let millis = u64::try_from(span.as_millis()).ok()?;
            (commit - from).saturating_mul(1000).checked_div(millis).filter(|_| span < GAP_MAX)
        });
        self.push_rate(rate);
        self.commits.push_back((at, commit));
        self.commits.retain(|(then, _)| at.saturating_sub(*then) <= GAP_MAX);
    }

    fn push_rate(&mut self, rate: Option<u64>) {
        self.rates.push_front(rate);
        self.rates.truncate(RATES_MAX);
    }
}

/// Queries and selection.
impl Model {
    /// Returns the latest sample and the endpoint that sent it.
    pub(super) fn cluster(&self) -> Option<(&Cluster, &str)> {
        self.cluster.as_ref().map(|cluster| (cluster, self.endpoint.as_str()))
    }

    /// Returns the error of the latest poll, if it failed.
    pub(super) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// Returns the last status of a member, and whether it is from the latest poll.
    pub(super) fn known(&self, id: &str) -> Option<(&LastStatus, bool)> {
        let known = self.last.get(id)?;
        Some((known, self.failure.is_none() && known.at == self.seen_at))
    }

    /// Returns the role of a member, if it responded to the latest poll.
    pub(super) fn role(&self, id: &str) -> Option<Role> {
        self.known(id).filter(|(_, is_new)| *is_new).map(|(known, _)| known.status.role)
    }

    /// Returns the rates in entries per second, oldest first.
    pub(super) fn rates(&self) -> impl DoubleEndedIterator<Item = Option<u64>> {
        self.rates.iter().rev().copied()
    }

    /// Returns the events, newest first.
    pub(super) fn events(&self) -> impl Iterator<Item = (Duration, &str)> {
        self.events.iter().map(|(at, text)| (*at, text.as_str()))
    }

    /// Returns the member whose details are shown. The default is the polled member.
    pub(super) fn selected(&self) -> Option<&Member> {
        let cluster = self.cluster.as_ref()?;
        let chosen = self.chosen.as_deref().and_then(|id| cluster.member(id));
        chosen.or_else(|| cluster.member(&cluster.polled)).or_else(|| cluster.members.first())
    }

    /// Returns the number of entries by which a member lags behind the leader. If the leader has no
    /// match index for the member, the member's own last status is used.
    pub(super) fn lag(&self, id: &str) -> Option<u64> {
        let (_, leader) = self.cluster.as_ref().filter(|_| self.failure.is_none())?.leader()?;
        let peer = leader.peers.iter().find(|peer| peer.id == id)?;
        let match_index = match peer.match_index {
            0 => self.last.get(id)?.status.last_index,
            match_index => match_index,
        };
        Some(leader.last_index.saturating_sub(match_index))
    }

    /// Returns the distinct problems that the members report, such as alarms and full disks.
    pub(super) fn problems(&self) -> BTreeSet<&str> {
        let members = self.cluster.iter().filter(|_| self.failure.is_none());
        let statuses = members.flat_map(|cluster| &cluster.members).filter_map(Member::status);
        statuses.flat_map(|status| &status.problems).map(String::as_str).collect()
    }

    /// Returns the health of the cluster and the text of the banner.
    pub(super) fn health(&self) -> (Health, String) {
        let Some(cluster) = self.cluster.as_ref().filter(|_| self.failure.is_none()) else {
            let cause = self.failure.as_deref().unwrap_or("waiting for the first poll");
            return (Health::Lost, format!("No member answers: {cause}"));
        };
        let silent: Vec<_> =
            cluster.members.iter().filter(|m| m.status.is_none()).map(Member::name).collect();
        let missing = match silent[..] {
            [] => String::new(),
            [one] => format!(" {one} does not answer."),
            [_, _, ..] => format!(" {} do not answer.", silent.join(", ")),
        };
        let Some((leader, status)) = cluster.leader() else {
            let voters = cluster.members.iter().filter(|member| !member.is_learner);
            let answering = voters.clone().filter_map(Member::status).count();
            let what = match answering * 2 > voters.count() {
                true => "An election is in progress.",
                false => "Start a majority of the voters.",
            };
            return (Health::Lost, format!("No leader.{missing} {what}"));
        };
        let leads = format!("{} leads in term {}.", leader.name(), status.term);
        let is_apart =
            |it: &&Member| it.status().is_some_and(|it| it.leader.as_ref() != Some(&leader.id));
        let apart = cluster.members.iter().filter(is_apart);
        let apart = apart.map(|member| format!(" {} does not follow it.", member.name()));
        let faults = String::from_iter(apart) + &missing;
        match (faults.is_empty() && self.problems().is_empty(), cluster.members.len()) {
            (false, _) => (Health::Degraded, format!("Degraded: {leads}{faults}")),
            (true, 1) => (Health::Healthy, format!("Healthy: {leads}")),
            (true, all) => (Health::Healthy, format!("Healthy: {leads} All {all} members answer.")),
        }
    }

    /// Selects the next or previous member.
    pub(super) fn select(&mut self, direction: Direction) {
        let Some(cluster) = &self.cluster else { return };
        let selected = self.selected().map(|member| &member.id);
        let count = cluster.members.len();
        let index = cluster.members.iter().position(|member| Some(&member.id) == selected);
        let index = match (index, direction) {
            (None, Direction::Down | Direction::Up) => 0,
            (Some(index), Direction::Down) => (index + 1) % count,
            (Some(index), Direction::Up) => (index + count - 1) % count,
        };
        self.chosen = cluster.members.get(index).map(|member| member.id.clone());
    }
}

/// A direction in the member list.
#[derive(Clone, Copy, Debug)]
pub(super) enum Direction {
    Up,
    Down,
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    #[test]
    fn a_member_that_answers_but_has_no_leader_degrades_the_cluster() {
        let mut sample = cluster([Some("Leader"), Some("Follower"), Some("Candidate")], 2, 100);
        sample.members[2].status.as_mut().unwrap().leader = None;
        let text = Model { cluster: Some(sample), ..Model::default() }.health().1;
        assert_eq!(text, "Degraded: n1 leads in term 2. n3 does not follow it.");
    }

    /// Returns a sample of three members. A member without a role does not respond.
    pub(in super::super) fn cluster(roles: [Option<&str>; 3], term: u64, commit: u64) -> Cluster {
        let leader = roles.iter().position(|role| *role == Some("Leader"));
        let id = |index: usize| format!("{}", index + 1).repeat(16);
        let member = |(index, role): (usize, &Option<&str>)| {
            let peers: Vec<_> =
                (0..3).filter(|other| role == &Some("Leader") && *other != index).collect();
            let peer = |other: usize| {
                serde_json::json!({
                    "id": id(other), "state": "replicate", "next_index": commit + 1,
                    "silent_ms": 20,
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
                    "watchers": 4, "watch_revisions_behind": 3 * index, "leases": 5,
                    "election_timer": if role == "Leader" { None } else { Some(timer) },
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
    pub(in super::super) const NEW_LEADER: [Option<&str>; 3] =
        [Some("Follower"), None, Some("Leader")];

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
        // Each rate is averaged over one second. The drop from 350 to 340 in the last sample is
        // treated as no change.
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
}
