//! Log messages about a missing leader: the duration of the outage and the number of reachable
//! voters.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use quorate_raft::{Instant, Membership, NodeId};

use super::{Driver, logging};
use crate::ids::member_number;

/// The number of election timeouts before a missing leader is logged. A healthy cluster elects a
/// leader sooner.
const ELECTIONS: u32 = 5;

/// The number of election timeouts before missing initial members are logged.
const ELECTIONS_AT_FOUNDING: u32 = 2;

/// The longest time between two reports of a missing leader.
const REPORT_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// The state that decides when a missing leader, or the end of an outage, is logged.
#[derive(Debug)]
pub(super) struct Leadership {
    /// The time of the lost leader's last heartbeat. `None` while there is a leader.
    missing_since: Option<Instant>,
    /// The leader at the previous update, and the time of its last heartbeat.
    last_contact: Option<Contact>,
    /// The time of the next report.
    report_at: Instant,
    /// The time before the first report.
    report_delay: Duration,
    /// True once a leader was seen or its absence was logged.
    is_reported: bool,
    /// The missing initial members as last published.
    founders_missing: Vec<NodeId>,
}

/// A leader, and the last time at which this member heard from it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Contact {
    leader: NodeId,
    at: Instant,
}

/// A change in leadership that is logged for the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Report {
    /// There is still no leader after this time.
    Missing(Duration),
    /// There is a leader again after this time without one.
    Back { leader: NodeId, outage: Duration },
}

impl Leadership {
    /// Returns the state of a member that has just started. If its log is blank, it may be founding
    /// a cluster, and the first report is due sooner.
    pub(super) fn new(now: Instant, election_timeout: Duration, is_blank: bool) -> Self {
        let report_delay = election_timeout * ELECTIONS;
        let first_delay =
            if is_blank { election_timeout * ELECTIONS_AT_FOUNDING } else { report_delay };

        Self {
            missing_since: Some(now),
            last_contact: None,
            report_at: now.after(first_delay),
            report_delay,
            is_reported: false,
            founders_missing: Vec::new(),
        }
    }

    /// Returns the time at which [`Self::update`] must be called next.
    pub(super) fn deadline(&self) -> Instant {
        if self.missing_since.is_some() { self.report_at } else { Instant::NEVER }
    }

    /// Records the leader known at `now`, and returns a report if one is due.
    pub(super) fn update(&mut self, now: Instant, contact: Option<Contact>) -> Option<Report> {
        let leader = contact.map(|contact| contact.leader);

        // If the leader is lost or replaced, date the outage from its last heartbeat. Writes have
        // stalled since then, although the election timer fires later.
        if let Some(previous) = std::mem::replace(&mut self.last_contact, contact)
            && Some(previous.leader) != leader
        {
            self.missing_since = Some(previous.at);
            self.report_at = previous.at.after(self.report_delay);
        }

        match leader {
            Some(leader) => self.on_leader(now, leader),
            None => self.on_no_leader(now),
        }
    }

    fn on_leader(&mut self, now: Instant, leader: NodeId) -> Option<Report> {
        let missing_since = self.missing_since.take()?;

        // The first election after a start is expected, so it is not reported.
        if !self.is_reported {
            self.is_reported = true;
            return None;
        }

        Some(Report::Back { leader, outage: now.since(missing_since) })
    }

    fn on_no_leader(&mut self, now: Instant) -> Option<Report> {
        let missing_since = self.missing_since?;
        if now < self.report_at {
            return None;
        }

        // Wait as long again as the outage has lasted, up to a limit. The interval thus doubles, so
        // that a long outage does not flood the log.
        let outage = now.since(missing_since);
        self.report_at = now.after(outage.min(REPORT_INTERVAL_MAX));
        self.is_reported = true;
        Some(Report::Missing(outage))
    }
}

impl Driver {
    /// Logs a warning if there has been no leader for a long time, and logs when a leader is known
    /// again.
    pub(super) fn report_leadership(&mut self, now: Instant, leader: Option<NodeId>) {
        let founders_missing = self.founders_missing();
        if founders_missing != self.leadership.founders_missing {
            self.shared.status.publish_founders_missing(&founders_missing);
            self.leadership.founders_missing.clone_from(&founders_missing);
        }

        // Take the time of the last heartbeat from the election timer, which each heartbeat resets.
        // A leader and a learner have no such timer, and use the current time.
        let heard_at = self.replica.raft().election_timer().map_or(now, |timer| timer.set_at);
        let contact = leader.map(|leader| Contact { leader, at: heard_at });

        let Some(report) = self.leadership.update(now, contact) else { return };
        match report {
            Report::Back { leader, outage } => {
                self.shared.status.publish_outage(self.replica.raft().term().value(), outage);

                let leader = self.shared.peers.name(leader);
                let outage = HumanDuration(outage);
                tracing::info!("{leader} leads, after {outage} without a leader");
            }
            Report::Missing(outage) if founders_missing.is_empty() => self.warn_no_leader(outage),
            Report::Missing(_) => self.warn_founders_missing(&founders_missing),
        }
    }

    /// Warns that the cluster cannot start without the initial members `missing`.
    fn warn_founders_missing(&self, missing: &[NodeId]) {
        let names = logging::names(missing, &self.shared.peers);

        if self.replica.history().is_restored() {
            tracing::warn!(
                "waiting for {names}: a restored cluster starts once all its members run with the \
                 same backup. To continue without a member, omit it from the initial members, both \
                 for a new restore and for the start. Alternatively, force a new cluster on one \
                 member, and add the others"
            );
        } else {
            tracing::warn!(
                "waiting for a leader, or for {names}: a new cluster starts once all initial \
                 members are running. If this cluster has never served, you can continue without a \
                 member: omit it from the initial members of the others, and restart them"
            );
        }
    }

    /// Warns that there has been no leader during `outage`, and names the likely cause.
    fn warn_no_leader(&self, outage: Duration) {
        if self.is_waiting_to_rejoin() {
            tracing::warn!(
                "the data directory is empty, but other members have the cluster's data; waiting \
                 for their leader. If they cannot form a majority, force a new cluster on one of \
                 them, or restore a backup"
            );
            return;
        }

        let outage = HumanDuration(outage);
        let membership = self.replica.raft().membership();
        if membership.incoming.is_empty() {
            tracing::warn!("no leader for {outage}: this member has no data yet");
            return;
        }

        let mut replaced = self.replica.replaced_peers();
        replaced.retain(|id| self.can_reach(*id));
        if !replaced.is_empty() {
            let names = logging::names(&replaced, &self.shared.peers);
            tracing::warn!(
                "no leader for {outage}: a replaced data directory is in use at {names}, and has \
                 no vote. Check the mounts of all members, and start each with the directory that \
                 has its newest data. Forcing a new cluster would lose that data"
            );
            return;
        }

        let reach = Reach::of(membership, |id| self.can_reach(id));
        tracing::warn!("no leader for {outage}: {reach}; writes and linearizable reads time out");
    }

    /// Returns whether `id` is this member, or a peer that exchanges messages with it.
    fn can_reach(&self, id: NodeId) -> bool {
        if id == self.replica.raft().id() {
            return true;
        }

        // Check the isolation too, because `set_isolated` keeps the connections open and only drops
        // their messages.
        !self.transport.is_isolated() && self.transport.is_connected(id)
    }

    /// Returns whether this member has no data and does not try to found a cluster.
    fn is_waiting_to_rejoin(&self) -> bool {
        self.replica.raft().is_blank() && self.replica.raft().election_timer().is_none()
    }

    /// Returns the initial members that are unreachable. The list is empty once the log has data.
    fn founders_missing(&self) -> Vec<NodeId> {
        if !self.replica.raft().is_blank() {
            return Vec::new();
        }

        // Select the peers whose ids have no data directory part, because the core lists the other
        // founders by their numbers alone.
        let own_number = member_number(self.replica.raft().id());
        let founders =
            self.replica.peers().filter(|id| *id == member_number(*id) && *id != own_number);
        founders.filter(|id| !self.transport.is_connected(*id)).collect()
    }
}

/// The voters that this member reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Reach {
    reachable: usize,
    voters: usize,
}

impl Reach {
    /// Computes the reachable voters. In a joint configuration, uses the outgoing voters if only
    /// they lack a reachable majority, and otherwise the incoming voters.
    fn of(membership: &Membership, is_reachable: impl Fn(NodeId) -> bool) -> Self {
        let incoming = Self::count(&membership.incoming, &is_reachable);
        let outgoing = Self::count(&membership.outgoing, &is_reachable);

        let is_outgoing_blocked = membership.is_joint() && !outgoing.has_majority();
        if is_outgoing_blocked && incoming.has_majority() { outgoing } else { incoming }
    }

    fn count(voters: &BTreeSet<NodeId>, is_reachable: impl Fn(NodeId) -> bool) -> Self {
        let reachable = voters.iter().filter(|id| is_reachable(**id)).count();
        Self { reachable, voters: voters.len() }
    }

    const fn has_majority(self) -> bool {
        self.needed() <= self.reachable
    }

    /// Returns the size of a majority.
    const fn needed(self) -> usize {
        self.voters / 2 + 1
    }
}

impl fmt::Display for Reach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { reachable, voters } = self;
        write!(f, "{reachable} of {voters} voters reachable, {} needed", self.needed())
    }
}

/// A human-readable duration: `36 ms`, `1.4 s`, `76 s`.
struct HumanDuration(Duration);

impl fmt::Display for HumanDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(duration) = self;
        let millis = duration.as_millis();

        // Round to the nearest tenth of a second.
        let tenths = (millis + 50) / 100;
        let seconds = tenths / 10;
        let tenth = tenths % 10;

        if seconds == 0 {
            write!(f, "{millis} ms")
        } else if seconds < 10 && tenth != 0 {
            write!(f, "{seconds}.{tenth} s")
        } else {
            write!(f, "{seconds} s")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: NodeId = NodeId::new(1);
    const TWO: NodeId = NodeId::new(2);

    /// The times in milliseconds of the last heartbeat from `ONE`, and of the election of `TWO`.
    const LAST_HEARTBEAT: u64 = 1_000;
    const ELECTION: u64 = 2_750;

    fn at(millis: u64) -> Instant {
        Instant::new(Duration::from_millis(millis))
    }

    fn heard(leader: NodeId, millis: u64) -> Option<Contact> {
        Some(Contact { leader, at: at(millis) })
    }

    fn missing(millis: u64) -> Option<Report> {
        Some(Report::Missing(Duration::from_millis(millis)))
    }

    /// Returns the state of a member with data, which starts at the time 0. Its election timeout is
    /// one second, so it reports a missing leader after five.
    fn started() -> Leadership {
        let is_blank = false;
        Leadership::new(at(0), Duration::from_secs(1), is_blank)
    }

    /// Returns the state of a member that has followed a leader until `millis`, and then lost it.
    fn with_leader_lost_at(millis: u64) -> Leadership {
        let mut leadership = started();
        leadership.update(at(900), heard(ONE, 900));
        leadership.update(at(millis), heard(ONE, millis));
        leadership.update(at(millis), None);
        leadership
    }

    /// Returns the state of a member shortly before [`ELECTION`]. The member still follows `ONE`,
    /// which has been silent since [`LAST_HEARTBEAT`].
    fn with_silent_leader() -> Leadership {
        let mut leadership = started();
        leadership.update(at(LAST_HEARTBEAT), heard(ONE, LAST_HEARTBEAT));
        leadership.update(at(ELECTION - 50), heard(ONE, LAST_HEARTBEAT));
        leadership
    }

    fn back(leader: NodeId, outage_millis: u64) -> Option<Report> {
        Some(Report::Back { leader, outage: Duration::from_millis(outage_millis) })
    }

    #[test]
    fn the_first_leader_after_a_start_is_not_reported() {
        let mut leadership = started();

        let at_election = leadership.update(at(900), heard(ONE, 900));
        let at_later_heartbeat = leadership.update(at(10_000), heard(ONE, 10_000));

        assert_eq!(at_election, None);
        assert_eq!(at_later_heartbeat, None);
        assert_eq!(leadership.deadline(), Instant::NEVER);
    }

    #[test]
    fn a_missing_leader_is_reported_after_five_election_timeouts() {
        let mut leadership = started();
        leadership.update(at(10_000), heard(ONE, 10_000));

        assert_eq!(leadership.update(at(10_000), None), None);
        assert_eq!(leadership.deadline(), at(15_000));

        assert_eq!(leadership.update(at(14_999), None), None);
        assert_eq!(leadership.update(at(15_000), None), missing(5_000));
    }

    #[test]
    fn the_interval_between_reports_doubles_up_to_a_minute() {
        let mut leadership = with_leader_lost_at(10_000);

        // The next report is due when the outage has lasted twice as long.
        assert_eq!(leadership.update(at(15_000), None), missing(5_000));
        assert_eq!(leadership.deadline(), at(20_000));
        assert_eq!(leadership.update(at(20_000), None), missing(10_000));

        // After 100 s of outage, the next report follows after the limit of 60 s, not after another
        // 100 s.
        assert_eq!(leadership.update(at(110_000), None), missing(100_000));
        assert_eq!(leadership.deadline(), at(170_000));
    }

    #[test]
    fn the_end_of_an_outage_is_reported_once() {
        let mut leadership = with_leader_lost_at(10_000);
        leadership.update(at(110_000), None);

        let at_election = leadership.update(at(111_000), heard(TWO, 111_000));
        let afterwards = leadership.update(at(111_001), heard(TWO, 111_000));

        assert_eq!(at_election, back(TWO, 101_000));
        assert_eq!(afterwards, None);
    }

    #[test]
    fn an_outage_begins_at_the_last_heartbeat() {
        let mut leadership = with_silent_leader();

        // The election timer fires just before the new leader is known.
        leadership.update(at(ELECTION - 4), None);
        let report = leadership.update(at(ELECTION), heard(TWO, ELECTION));

        assert_eq!(report, back(TWO, ELECTION - LAST_HEARTBEAT));
    }

    #[test]
    fn an_outage_is_reported_even_if_the_election_timer_has_not_fired() {
        let mut leadership = with_silent_leader();

        let report = leadership.update(at(ELECTION), heard(TWO, ELECTION));

        assert_eq!(report, back(TWO, ELECTION - LAST_HEARTBEAT));
    }

    #[test]
    fn a_late_first_leader_is_reported_as_an_outage_since_the_start() {
        let mut leadership = started();

        let before_election = leadership.update(at(5_000), None);
        let at_election = leadership.update(at(6_000), heard(ONE, 6_000));

        assert_eq!(before_election, missing(5_000));
        assert_eq!(at_election, back(ONE, 6_000));
    }

    fn ids(numbers: &[u64]) -> BTreeSet<NodeId> {
        numbers.iter().copied().map(NodeId::new).collect()
    }

    fn describe_reach(membership: &Membership, reachable: &[u64]) -> String {
        Reach::of(membership, |id| reachable.contains(&id.value())).to_string()
    }

    #[test]
    fn the_reachable_voters_are_compared_with_a_majority() {
        let membership = Membership::of_voters(ids(&[1, 2, 3]));

        assert_eq!(describe_reach(&membership, &[1]), "1 of 3 voters reachable, 2 needed");
    }

    #[test]
    fn a_joint_configuration_is_described_by_the_half_without_a_majority() {
        let joint = Membership { outgoing: ids(&[1, 2, 3]), ..Membership::of_voters(ids(&[1, 4])) };

        let outgoing_blocked = describe_reach(&joint, &[1, 4]);
        let incoming_blocked = describe_reach(&joint, &[1, 2]);

        assert_eq!(outgoing_blocked, "1 of 3 voters reachable, 2 needed");
        assert_eq!(incoming_blocked, "1 of 2 voters reachable, 2 needed");
    }

    #[test]
    fn a_longer_duration_is_shown_with_less_precision() {
        for (millis, expected) in [
            (36, "36 ms"),
            (949, "949 ms"),
            (950, "1 s"),
            (1_440, "1.4 s"),
            (5_003, "5 s"),
            (9_960, "10 s"),
            (76_400, "76 s"),
        ] {
            assert_eq!(HumanDuration(Duration::from_millis(millis)).to_string(), expected);
        }
    }
}
