//! The display state, derived from samples and key presses. This module does no I/O.
//!
//! Times are relative to the start of the command.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::sample::{Cluster, Member, Role, Status};

/// The number of rates to keep. Each sample adds one, and each fills one column of the plot.
const RATES_MAX: usize = 400;
/// The minimum window of a rate. A shorter window would make the rate jump with each sample.
const RATE_SPAN: Duration = Duration::from_millis(900);
/// No rate is computed between samples that are this far apart.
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
    /// Committed entries per second, or `None` if unknown.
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
    /// There is a leader, and all members respond.
    Healthy,
    /// There is a leader, but some members do not respond.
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
        // The responding members may have a lower commit index than those of earlier samples.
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
        self.rates.push_back(rate);
        while self.rates.len() > RATES_MAX {
            self.rates.pop_front();
        }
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

    /// Returns the rates in entries per second, oldest first.
    pub(super) fn rates(&self) -> impl DoubleEndedIterator<Item = Option<u64>> {
        self.rates.iter().copied()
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
            let (count, answering) = voters.fold((0, 0), |(count, answering), member| {
                (count + 1, answering + usize::from(member.status.is_some()))
            });
            let what = match answering * 2 > count {
                true => "An election is in progress.",
                false => "Start a majority of the voters.",
            };
            return (Health::Lost, format!("No leader.{missing} {what}"));
        };
        let leads = format!("{} leads in term {}.", leader.name(), status.term);
        match (silent.is_empty(), cluster.members.len()) {
            (false, _) => (Health::Degraded, format!("Degraded: {leads}{missing}")),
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

/// Returns the label of a role. `None` stands for a member that does not respond.
pub(super) fn role_label(role: Option<Role>) -> &'static str {
    match role {
        Some(Role::Leader) => "Leader",
        Some(Role::Follower) => "Follower",
        Some(Role::Candidate) => "Candidate",
        None => "Down",
    }
}

#[cfg(test)]
pub(super) mod tests;
