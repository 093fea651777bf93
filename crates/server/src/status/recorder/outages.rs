//! Decides when a peer has stopped responding, and when it responds again.
//!
//! **Invariant:** an outage begins only if the peer has lost its connection, or has left requests
//! unanswered. Silence alone proves nothing: a leader that has stepped down is silent too, and a
//! member that sends nothing gets no responses.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::events::{EventKind, Observation};

/// The time in which a new peer must connect, in election timeouts.
const CONNECT_TIMEOUTS: u32 = 5;

/// The suspicion at which a silent peer has an outage.
const SUSPICION_MAX: u32 = 2;

/// The state of one peer at one moment.
#[derive(Clone, Debug)]
pub(super) struct PeerSample {
    pub(super) id: u64,
    pub(super) name: String,
    pub(super) is_connected: bool,
    /// The size of all Raft messages from the peer.
    pub(super) received_bytes: u64,
    /// A number that grows with each Raft message to the peer, even if its queue is full.
    pub(super) sent: u64,
    /// True if the peer has just reported the same leader and term as this member.
    pub(super) shares_leader: bool,
    pub(super) duty: Duty,
}

/// The messages that a working peer sends to this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Duty {
    /// This member leads, so the peer answers its heartbeats.
    AnswersHeartbeats,
    /// This member has no leader, so the peer answers its pre-votes (thesis 9.6).
    AnswersVotes,
    /// The peer is this member's leader, and sends heartbeats until it steps down.
    Leads,
    /// Followers exchange nothing.
    Nothing,
}

impl Duty {
    /// Returns the weight of a sample in which this member has sent, and the peer has not.
    const fn suspicion(self) -> u32 {
        match self {
            Self::AnswersHeartbeats => SUSPICION_MAX,
            // The message may itself have been an answer, so one is no proof.
            Self::AnswersVotes => 1,
            Self::Leads | Self::Nothing => 0,
        }
    }
}

/// The peers that do not respond.
#[derive(Debug)]
pub(super) struct Outages {
    election_timeout: Duration,
    peers: BTreeMap<u64, Peer>,
}

#[derive(Clone, Copy, Debug)]
struct Peer {
    received_bytes: u64,
    sent: u64,
    /// The weight of the unanswered requests since `trusted_at`.
    suspicion: u32,
    /// The last time at which nothing spoke against the peer.
    trusted_at: Instant,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The peer is new to this member, and may still be connecting.
    Connecting,
    Responding,
    /// The peer has an outage since `trusted_at`, but its connection has stayed open.
    Silent,
    /// The peer has an outage since `trusted_at`, and has lost its connection.
    Disconnected,
}

impl Outages {
    pub(super) fn new(election_timeout: Duration) -> Self {
        Self { election_timeout, peers: BTreeMap::new() }
    }

    /// Returns whether the member with this id has an outage.
    pub(super) fn has(&self, id: u64) -> bool {
        let state = self.peers.get(&id).map(|peer| peer.state);
        matches!(state, Some(State::Silent | State::Disconnected))
    }

    /// Forgets the silence of the responding peers, because this member did not run.
    pub(super) fn on_paused(&mut self) {
        self.peers.retain(|_, peer| matches!(peer.state, State::Silent | State::Disconnected));
    }

    /// Returns the outages that have begun or ended, each with the time since that happened.
    pub(super) fn update(
        &mut self,
        now: Instant,
        samples: &[PeerSample],
    ) -> Vec<(Observation, Duration)> {
        self.peers.retain(|id, _| samples.iter().any(|sample| sample.id == *id));

        let mut events = Vec::new();
        for sample in samples {
            let had_outage = self.has(sample.id);
            let peer = self.peers.entry(sample.id).or_insert(Peer::new(now));

            let absence = now - peer.trusted_at;
            let is_new = peer.state == State::Connecting;
            peer.update(now, sample, self.election_timeout);

            // The outage of a new member must not precede its addition.
            let age = if is_new { Duration::ZERO } else { absence };

            let event = |kind| Observation::new(kind, Some(&sample.name), "");
            match (had_outage, self.has(sample.id)) {
                (false, true) => events.push((event(EventKind::Unreachable), age)),
                (true, false) => {
                    events.push((event(EventKind::Reachable).after(absence), Duration::ZERO));
                }
                (false, false) | (true, true) => {}
            }
        }
        events
    }
}

impl Peer {
    fn new(now: Instant) -> Self {
        Self { received_bytes: 0, sent: 0, suspicion: 0, trusted_at: now, state: State::Connecting }
    }

    fn update(&mut self, now: Instant, sample: &PeerSample, election_timeout: Duration) {
        let has_sent = sample.shares_leader || sample.received_bytes != self.received_bytes;
        self.received_bytes = sample.received_bytes;

        if sample.sent != self.sent {
            self.suspicion = self.suspicion.saturating_add(sample.duty.suspicion());
        }
        self.sent = sample.sent;

        // A silent peer stays suspect when this member stops leading, because nothing has changed.
        let must_send = sample.duty != Duty::Nothing || self.state == State::Silent;
        if sample.is_connected && (has_sent || !must_send) {
            self.state = State::Responding;
            self.suspicion = 0;
            self.trusted_at = now;
            return;
        }

        let is_proven = self.suspicion >= SUSPICION_MAX;
        let absence = now - self.trusted_at;
        self.state = match self.state {
            State::Connecting if absence < election_timeout * CONNECT_TIMEOUTS => State::Connecting,
            State::Connecting | State::Responding | State::Silent | State::Disconnected
                if !sample.is_connected =>
            {
                State::Disconnected
            }
            State::Responding if absence < election_timeout => State::Responding,
            State::Connecting | State::Responding if is_proven => State::Silent,
            unchanged @ (State::Connecting
            | State::Responding
            | State::Silent
            | State::Disconnected) => unchanged,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Passes one sample for each second, and returns the events with the seconds of their times.
    ///
    /// | this member | signs |
    /// |---|---|
    /// | leads | `m` a message, `-` no answer, `x` no connection, `i` nothing was sent |
    /// | follows | `f` a silent follower, `a` one that has the same leader, `l` a silent leader |
    /// | has no leader | `v` no answer to a pre-vote, `w` nothing was sent |
    fn events(seconds: &str) -> Vec<(EventKind, u64, Option<u64>)> {
        let start = Instant::now();
        let mut outages = Outages::new(Duration::from_secs(1));
        let mut received_bytes = 0;
        let mut sent = 0;

        let mut found = Vec::new();
        for (second, sign) in (0..).zip(seconds.chars()) {
            received_bytes += u64::from(sign == 'm');
            sent += u64::from(matches!(sign, 'm' | '-' | 'x' | 'v'));
            let duty = match sign {
                'f' | 'a' => Duty::Nothing,
                'l' => Duty::Leads,
                'v' | 'w' => Duty::AnswersVotes,
                _ => Duty::AnswersHeartbeats,
            };

            let sample = PeerSample {
                id: 2,
                name: "n2".to_owned(),
                is_connected: sign != 'x',
                received_bytes,
                sent,
                shares_leader: sign == 'a',
                duty,
            };

            for (event, age) in outages.update(start + Duration::from_secs(second), &[sample]) {
                found.push((event.kind, second - age.as_secs(), event.duration_ms));
            }
        }
        found
    }

    #[test]
    fn an_outage_lasts_from_the_last_message_until_the_next_one() {
        let expected = [(EventKind::Unreachable, 1, None), (EventKind::Reachable, 5, Some(4000))];
        for seconds in ["mm---m", "mmxxxm", "mm-x-m", "mm-ffm", "mm-ffa", "ffxxxf"] {
            assert_eq!(events(seconds), expected, "{seconds}");
        }
    }

    #[test]
    fn silence_without_a_request_blames_nobody() {
        assert_eq!(events("mmiiiiwwww"), [], "this member is isolated");
        assert_eq!(events("mmllllwvm"), [], "the leader has stepped down");
    }

    #[test]
    fn a_member_without_a_leader_names_the_peer_that_ignores_its_votes() {
        assert_eq!(events("ffvwwvww"), [(EventKind::Unreachable, 1, None)]);
        assert_eq!(events("mmllvwv"), [(EventKind::Unreachable, 1, None)]);
    }

    #[test]
    fn followers_may_be_silent_and_a_new_peer_has_time_to_connect() {
        assert_eq!(events("xxxxmffffm"), []);
        assert_eq!(events("xxxxxx"), [(EventKind::Unreachable, 5, None)]);
    }
}
