//! The display state, derived from samples and key presses. This module does no I/O.
//!
//! Times are relative to the start of the command.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_server::report::{ClusterStatus, Leader, Member, Role, Status, Verdict};

/// The number of throughput values to keep. Each poll adds one value, which fills one column of the
/// plot.
const RATES_MAX: usize = 400;

/// The minimum time over which throughput is averaged. A shorter time would make the plot noisy.
const RATE_SPAN: Duration = Duration::from_millis(900);

/// The gap between two samples at which the throughput is shown as unknown.
const GAP_MAX: Duration = Duration::from_secs(10);

/// The number of events to keep.
const EVENTS_MAX: usize = 50;

/// The result of a poll: a sample, or the causes why no member sent one.
pub(super) type PollResult = Result<Sample, String>;

/// The response to one poll.
#[derive(Debug)]
pub(super) struct Sample {
    /// The endpoint that has responded.
    pub(super) endpoint: String,
    pub(super) cluster: ClusterStatus,
}

/// The state of the display.
#[derive(Debug, Default)]
pub(super) struct Model {
    /// The latest sample.
    cluster: Option<ClusterStatus>,
    /// The endpoint that sent the latest sample.
    endpoint: String,
    /// The time of the latest sample.
    seen_at: Duration,
    /// The error of the latest poll, if it failed.
    failure: Option<String>,
    /// The last status of each member, by id.
    last: BTreeMap<String, LastStatus>,
    /// Recent commit indexes, oldest first.
    commits: VecDeque<Commit>,
    /// Committed entries per second, newest first. `None` stands for an unknown rate.
    rates: VecDeque<Option<u64>>,
    /// The events, newest first.
    events: VecDeque<Event>,
    /// The last leader, with its term.
    leadership: Option<Leadership>,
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

/// A change in the cluster, with the time of the poll that showed it.
#[derive(Debug)]
pub(super) struct Event {
    pub(super) at: Duration,
    pub(super) text: String,
}

/// The cluster's commit index at the time of a sample.
#[derive(Clone, Copy, Debug)]
struct Commit {
    at: Duration,
    index: u64,
}

/// A leader in one term. The same member in a later term is a new leadership.
#[derive(Debug, PartialEq, Eq)]
struct Leadership {
    id: String,
    term: u64,
}

impl Model {
    /// Records the result of a poll, unless the display is paused.
    pub(super) fn record(&mut self, at: Duration, result: PollResult) {
        if self.is_paused {
            return;
        }

        match result {
            Ok(sample) => self.on_sample(at, sample),
            Err(cause) => self.on_failure(at, cause),
        }
    }

    fn on_sample(&mut self, at: Duration, sample: Sample) {
        let Sample { endpoint, cluster } = sample;

        if let Some(before) = self.cluster.take() {
            self.compare_members(at, &before, &cluster);
        }
        self.compare_leaders(at, &cluster);
        self.record_statuses(at, &cluster);
        self.record_commit(at, &cluster);

        // These fields change last, because the loss of a leader is dated to the previous sample.
        self.failure = None;
        self.endpoint = endpoint;
        self.seen_at = at;
        self.cluster = Some(cluster);
    }

    fn on_failure(&mut self, at: Duration, cause: String) {
        // A series of failed polls is one event.
        if self.failure.is_none() {
            self.push_event(at, "lost contact with all members".to_owned());
        }
        self.failure = Some(cause);

        self.lose_leader();
        self.push_rate(None);
    }

    /// Records an event for each member that joined, left, stopped responding or recovered.
    fn compare_members(&mut self, at: Duration, before: &ClusterStatus, now: &ClusterStatus) {
        for member in &now.members {
            let name = member.name();
            let Some(earlier) = before.member(&member.id) else {
                self.push_event(at, format!("{name} is a member now"));
                continue;
            };

            match (earlier.status(), member.status()) {
                (Some(_), None) => self.push_event(at, format!("{name} stopped responding")),
                (None, Some(_)) => self.push_event(at, format!("{name} answers again")),
                (Some(_), Some(_)) | (None, None) => {}
            }
        }

        for member in &before.members {
            if now.member(&member.id).is_none() {
                self.push_event(at, format!("{} is no longer a member", member.name()));
            }
        }
    }

    /// Records an event if the leader or its term has changed.
    fn compare_leaders(&mut self, at: Duration, now: &ClusterStatus) {
        let Some(Leader { member, status }) = now.leader() else {
            self.lose_leader();
            return;
        };

        let leadership = Leadership { id: member.id.clone(), term: status.term };

        // The leader of the first sample was elected at an unknown time.
        let is_first_sample = self.last.is_empty();
        if !is_first_sample && self.leadership.as_ref() != Some(&leadership) {
            let mut text = format!("{} was elected in term {}", member.name(), status.term);
            if let Some(lost_at) = self.leader_lost_at {
                // The time is measured between samples, so it is an upper bound.
                let seconds = at.saturating_sub(lost_at).as_secs_f64();
                text += &format!(", after less than {seconds:.1} s without a leader");
            }
            self.push_event(at, text);
        }

        self.leadership = Some(leadership);
        self.leader_lost_at = None;
    }

    /// Records that the leader was lost at some time after the previous sample.
    fn lose_leader(&mut self) {
        if self.leadership.is_some() {
            self.leader_lost_at.get_or_insert(self.seen_at);
        }
    }

    fn push_event(&mut self, at: Duration, text: String) {
        self.events.push_front(Event { at, text });
        self.events.truncate(EVENTS_MAX);
    }

    /// Stores the status of each responding member. A silent member keeps its last one until it is
    /// removed.
    fn record_statuses(&mut self, at: Duration, now: &ClusterStatus) {
        for member in &now.members {
            if let Some(status) = &member.status {
                self.last.insert(member.id.clone(), LastStatus { at, status: status.clone() });
            }
        }

        self.last.retain(|id, _| now.member(id).is_some());
    }

    /// Records the commit index and its growth rate.
    fn record_commit(&mut self, at: Duration, now: &ClusterStatus) {
        // If the most up-to-date member stops responding, the highest reported commit index may
        // fall. Keep the earlier value in that case.
        let reported = now.statuses().map(|status| status.commit_index).max().unwrap_or(0);
        let known = self.commits.back().map_or(0, |commit| commit.index);
        let latest = Commit { at, index: reported.max(known) };

        let rate = self.rate_until(latest);
        self.push_rate(rate);

        self.commits.push_back(latest);
        self.commits.retain(|commit| at.saturating_sub(commit.at) <= GAP_MAX);
    }

    /// Returns the entries per second since the newest sample that is [`RATE_SPAN`] older than
    /// `latest`. Returns `None` if there is no such sample within [`GAP_MAX`].
    fn rate_until(&self, latest: Commit) -> Option<u64> {
        let start =
            self.commits.iter().rfind(|commit| latest.at.saturating_sub(commit.at) >= RATE_SPAN)?;

        let span = latest.at.saturating_sub(start.at);
        if span >= GAP_MAX {
            return None;
        }

        let entries = latest.index - start.index;
        let millis = u64::try_from(span.as_millis()).ok()?;
        entries.saturating_mul(1000).checked_div(millis)
    }

    fn push_rate(&mut self, rate: Option<u64>) {
        self.rates.push_front(rate);
        self.rates.truncate(RATES_MAX);
    }
}

/// Queries and selection.
impl Model {
    /// Returns the latest sample, even if later polls have failed.
    pub(super) fn cluster(&self) -> Option<&ClusterStatus> {
        self.cluster.as_ref()
    }

    /// Returns the sample of the latest poll, unless that poll has failed.
    fn current_cluster(&self) -> Option<&ClusterStatus> {
        if self.failure.is_some() { None } else { self.cluster.as_ref() }
    }

    /// Returns the endpoint that sent the latest sample.
    pub(super) fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// Returns the error of the latest poll, if it failed.
    pub(super) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// Returns the last status of a member, however old it is.
    pub(super) fn last_status(&self, id: &str) -> Option<&LastStatus> {
        self.last.get(id)
    }

    /// Returns the status of a member, if it responded to the latest poll.
    pub(super) fn current_status(&self, id: &str) -> Option<&Status> {
        let last = self.last.get(id)?;
        let is_current = self.failure.is_none() && last.at == self.seen_at;
        is_current.then_some(&last.status)
    }

    /// Returns the role of a member, if it responded to the latest poll.
    pub(super) fn role(&self, id: &str) -> Option<Role> {
        self.current_status(id).map(|status| status.role)
    }

    /// Returns the rates in entries per second, oldest first.
    pub(super) fn rates(&self) -> impl DoubleEndedIterator<Item = Option<u64>> {
        self.rates.iter().rev().copied()
    }

    /// Returns the events, newest first.
    pub(super) fn events(&self) -> impl Iterator<Item = &Event> {
        self.events.iter()
    }

    /// Returns the member whose details are shown. The default is the polled member.
    pub(super) fn selected(&self) -> Option<&Member> {
        let cluster = self.cluster.as_ref()?;

        // The chosen member may have been removed since.
        let chosen = self.chosen.as_deref().and_then(|id| cluster.member(id));
        chosen.or_else(|| cluster.member(&cluster.collected_by)).or_else(|| cluster.members.first())
    }

    /// Returns the number of entries by which a member lags behind the leader. If the leader has no
    /// match index for the member, the member's own last status is used.
    pub(super) fn lag(&self, id: &str) -> Option<u64> {
        let leader = self.current_cluster()?.leader()?;
        let peer = leader.status.peers.iter().find(|peer| peer.id == id)?;

        let match_index = match peer.match_index {
            0 => self.last.get(id)?.status.last_index,
            match_index => match_index,
        };
        Some(leader.status.last_index.saturating_sub(match_index))
    }

    /// Returns the verdict on the latest poll, unless that poll has failed.
    pub(super) fn verdict(&self) -> Option<Verdict> {
        self.current_cluster().map(Verdict::of)
    }

    /// Selects the next or previous member. The selection wraps around at both ends.
    pub(super) fn select(&mut self, direction: Direction) {
        let Some(cluster) = &self.cluster else { return };
        let count = cluster.members.len();

        let selected = self.selected().map(|member| &member.id);
        let current = cluster.members.iter().position(|member| Some(&member.id) == selected);
        let next = match (current, direction) {
            (None, Direction::Down | Direction::Up) => 0,
            (Some(index), Direction::Down) => (index + 1) % count,
            (Some(index), Direction::Up) => (index + count - 1) % count,
        };

        self.chosen = cluster.members.get(next).map(|member| member.id.clone());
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

    /// Returns a sample of three members. A member without a role does not respond.
    pub(in super::super) fn cluster(
        roles: [Option<&str>; 3],
        term: u64,
        commit: u64,
    ) -> ClusterStatus {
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

    /// Returns a successful poll.
    fn polled(cluster: ClusterStatus) -> PollResult {
        Ok(Sample { endpoint: "10.0.0.1:2379".to_owned(), cluster })
    }

    /// Returns a model that has received these samples, half a second apart.
    pub(in super::super) fn model(samples: &[ClusterStatus]) -> Model {
        let mut model = Model::default();
        for (sample, half_seconds) in samples.iter().zip(0u32..) {
            let at = half_seconds * Duration::from_millis(500);
            model.record(at, polled(sample.clone()));
        }
        model
    }

    fn events(model: &Model) -> Vec<&str> {
        let mut events: Vec<_> = model.events().map(|event| event.text.as_str()).collect();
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
                "n2 stopped responding",
                // The time is measured from the last sample with the old leader.
                "n3 was elected in term 8, after less than 1.5 s without a leader",
            ]
        );

        let verdict = model.verdict().unwrap().to_string();
        assert_eq!(verdict, "Degraded: n3 leads in term 8. n2 does not respond.");
        assert_eq!(model.lag(&"2".repeat(16)), Some(103 - 90), "the dead one falls behind");
        assert_eq!(model.lag(&"3".repeat(16)), None, "the leader has no lag");

        let at = Duration::from_secs(2);
        model.record(at, polled(cluster(HEALTHY.map(|_| Some("Follower")), 8, 101)));
        assert_eq!(events(&model).last(), Some(&"n2 answers again"));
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
        model.record(later, polled(cluster(HEALTHY, 7, 9000)));
        assert_eq!(model.rates().rev().take(2).collect::<Vec<_>>(), [None, None]);
    }

    #[test]
    fn the_last_status_is_kept_after_a_failed_poll() {
        let mut model = model(&[cluster(HEALTHY, 7, 100)]);
        model.record(Duration::from_secs(1), Err("connection refused".to_owned()));
        assert_eq!(model.failure(), Some("connection refused"));
        assert!(model.verdict().is_none());

        let id = "2".repeat(16);
        assert_eq!(model.last_status(&id).unwrap().status.commit_index, 100);
        assert!(model.current_status(&id).is_none());
        assert_eq!(model.lag(&"1".repeat(16)), None);
        assert_eq!(events(&model), ["lost contact with all members"]);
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
        model.record(Duration::from_secs(1), polled(fewer));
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
        model.record(Duration::from_secs(1), polled(cluster(NEW_LEADER, 8, 200)));
        assert_eq!(events(&model), [""; 0]);
    }
}
