//! The leader's replication progress and flow control for one peer.
//!
//! The leader first *probes* a peer, one append at a time, to find the index at which their logs
//! match. It then *replicates*: it pipelines appends, up to a limit on appends and bytes in flight.
//! A rejection or a stall returns the peer to probing. A peer that needs compacted entries receives
//! no appends until it has a snapshot.
//!
//! A peer with a slow disk reports the appends that it has *received* but not yet synced. They then
//! leave the window, so the peer keeps receiving and applying committed entries. Such a report
//! never counts towards a commit.
//!
//! Invariant: `match_index < next_index <= last_index + 1`, and `match_index` never decreases
//! within a term.

use alloc::collections::VecDeque;
use core::time::Duration;

use crate::reads::lease::Support;
use crate::{Config, Index, Instant, NodeId};

/// The maximum number of appends that a peer may hold without a sync, as a multiple of
/// [`Config::inflight_appends_max`]. A limit on bytes is not enough, because even a tiny append
/// needs a record in the peer's log.
const UNSYNCED_WINDOWS_MAX: usize = 512;

/// The leader's state for one peer.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Progress {
    pub(crate) id: NodeId,
    /// The highest index known to be replicated and durable on the peer (matchIndex in Figure 2).
    pub(crate) match_index: Index,
    /// The index of the next entry to send (nextIndex in Figure 2).
    pub(crate) next_index: Index,
    /// The highest index sent in this term. Acknowledgements above it are ignored.
    pub(crate) sent: Index,
    pub(crate) state: PeerState,
    /// The limit on bytes in flight on the current connection.
    pub(crate) congestion: CongestionWindow,
    /// The unacknowledged appends that were in flight when the leader started to probe after a
    /// stall. If their acknowledgements arrive late, they still adjust `congestion`.
    overdue: Inflights,
    /// The appends that the peer has received, but not acknowledged as durable.
    pub(crate) unsynced: Inflights,
    /// The time of the peer's last message (thesis 6.2).
    pub(crate) heard_at: Instant,
    /// The time at which `match_index`, `unsynced` or `state` last changed.
    pub(crate) advanced_at: Instant,
    /// The send time of the last heartbeat.
    pub(crate) heartbeat_at: Instant,
    /// The send time of the last append.
    pub(crate) append_at: Instant,
    /// The newest read round that the peer has replied to.
    pub(crate) round: u64,
    /// The peer's latest lease promise.
    pub(crate) support: Support,
    /// The highest commit index sent to the peer.
    pub(crate) sent_commit: Index,
    /// The highest index that a client of the peer is waiting to see committed.
    pub(crate) awaited: Index,
    /// True if the last append was sent within [`Config::linger`] of an acknowledgement. Another
    /// append is then likely to follow soon.
    pub(crate) is_busy: bool,
}

/// A peer's [`crate::ReplicationState`], with the data of that state.
#[derive(Clone, Debug, Hash)]
pub(crate) enum PeerState {
    /// At most one append is in flight. `None` means that the next probe may be sent.
    Probing(Option<Inflight>),
    /// Appends are pipelined.
    Replicating(Inflights),
    /// The peer needs compacted entries, so no appends are sent.
    Snapshot {
        /// The send time of the last `InstallSnapshot`.
        sent_at: Instant,
    },
}

/// An append in flight.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct Inflight {
    /// The index before the first entry of the append.
    pub(crate) previous: Index,
    /// The index of the last entry, or `previous` for an empty append.
    pub(crate) last: Index,
    /// The payload size.
    pub(crate) bytes: u64,
    /// The payload bytes in flight at the send time, including this append.
    pub(crate) in_flight: u64,
    /// The send time.
    pub(crate) at: Instant,
}

/// The appends in flight to a replicating peer, oldest first.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Inflights {
    appends: VecDeque<Inflight>,
    bytes: u64,
}

impl Inflights {
    pub(crate) fn count(&self) -> usize {
        self.appends.len()
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.appends.is_empty()
    }

    /// Returns the send time of the oldest append.
    pub(crate) fn oldest_at(&self) -> Option<Instant> {
        self.appends.front().map(|sent| sent.at)
    }

    pub(crate) fn push(&mut self, sent: Inflight) {
        self.bytes += sent.bytes;
        self.appends.push_back(sent);
    }

    /// Removes the appends that end at or before `match_index`, and returns the last of them.
    fn free(&mut self, match_index: Index) -> Option<Inflight> {
        let mut last = None;
        while let Some(sent) = self.pop_through(match_index) {
            last = Some(sent);
        }

        assert!(!self.appends.is_empty() || self.bytes == 0, "an empty window holds no bytes");
        last
    }

    /// Removes the oldest append, if it ends at or before `index`.
    fn pop_through(&mut self, index: Index) -> Option<Inflight> {
        let sent = self.appends.pop_front_if(|sent| sent.last <= index)?;
        self.bytes -= sent.bytes;
        Some(sent)
    }
}

/// The effect of an acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ack {
    /// The index was already known to match.
    Known,
    /// `match_index` increased.
    Advanced,
}

impl Progress {
    /// Figure 2, State: `next_index` starts at the leader's last index + 1, and `match_index` at 0.
    pub(crate) fn new(id: NodeId, last: Index, now: Instant) -> Self {
        Self {
            id,
            match_index: Index::ZERO,
            next_index: last.next(),
            sent: Index::ZERO,
            state: PeerState::Probing(None),
            congestion: CongestionWindow::new(),
            overdue: Inflights::default(),
            unsynced: Inflights::default(),
            heard_at: now,
            advanced_at: now,
            heartbeat_at: now,
            append_at: now,
            round: 0,
            support: Support::default(),
            sent_commit: Index::ZERO,
            awaited: Index::ZERO,
            is_busy: false,
        }
    }

    /// Records a sent append.
    pub(crate) fn on_sent(&mut self, sent: Inflight) {
        assert!(self.next_index == sent.previous.next(), "appends are contiguous");

        self.append_at = sent.at;
        self.sent = self.sent.max(sent.last);

        match &mut self.state {
            PeerState::Probing(probe) => *probe = Some(sent),
            PeerState::Replicating(window) => {
                window.push(sent);
                self.next_index = sent.last.next();
            }
            PeerState::Snapshot { .. } => {
                unreachable!("no append is sent to a peer that needs a snapshot")
            }
        }
    }

    /// Records a sent `InstallSnapshot` for the entries up to `last`.
    pub(crate) fn on_offered(&mut self, last: Index, now: Instant) {
        assert!(self.match_index < last, "the peer lacks entries of the snapshot");
        self.append_at = now;
        self.sent = self.sent.max(last);
        self.state = PeerState::Snapshot { sent_at: now };
    }

    /// Figure 2, Leaders: if AppendEntries succeeds, update `next_index` and `match_index`.
    ///
    /// The caller must have checked that the acknowledged entries were sent.
    pub(crate) fn on_accepted(&mut self, config: &Config, match_index: Index, now: Instant) -> Ack {
        assert!(match_index <= self.sent, "only sent entries are acknowledged");

        let ack = if self.match_index < match_index { Ack::Advanced } else { Ack::Known };
        if ack == Ack::Advanced {
            self.match_index = match_index;
            self.advanced_at = now;
        }

        self.unsynced.free(match_index);
        if let Some(sent) = self.overdue.free(match_index) {
            self.congestion.on_acknowledged(&sent, now, config);
        }

        match &mut self.state {
            PeerState::Replicating(window) => {
                if let Some(sent) = window.free(match_index) {
                    self.congestion.on_acknowledged(&sent, now, config);
                }
                self.next_index = self.next_index.max(match_index.next());
            }
            // The logs match at the probe's previous index, so the leader can start pipelining.
            PeerState::Probing(Some(probe)) if probe.previous <= match_index => {
                let mut window = Inflights::default();
                self.next_index = self.match_index.next();
                if self.match_index < probe.last {
                    // Keep the probe in the window, because some of its entries still wait for the
                    // peer's disk.
                    self.next_index = probe.last.next();
                    window.push(*probe);
                }

                self.advanced_at = now;
                self.state = PeerState::Replicating(window);
            }
            // Keep probing, because this acknowledgement is for an append before the probe. Later
            // appends may still be in flight, and the reply to the probe will show whether they
            // arrived.
            PeerState::Probing(_) => self.next_index = self.next_index.max(self.match_index.next()),
            // Resume replication, because the peer has acknowledged further entries. It has
            // installed a snapshot, or had more entries than the leader knew.
            PeerState::Snapshot { .. } if ack == Ack::Advanced => {
                self.next_index = self.match_index.next();
                self.state = PeerState::Replicating(Inflights::default());
            }
            PeerState::Snapshot { .. } => {}
        }

        assert!(self.match_index < self.next_index, "next_index is above match_index");
        ack
    }

    /// Handles a report that the peer has the entries up to `index`, at least in memory.
    ///
    /// The report is ignored if the peer already holds the maximum of unsynced appends or bytes.
    /// The appends then stay in the window, which stops the leader from sending more.
    pub(crate) fn on_received(&mut self, config: &Config, index: Index, now: Instant) {
        let count_max = config.inflight_appends_max.saturating_mul(UNSYNCED_WINDOWS_MAX);
        if count_max <= self.unsynced.count() || config.inflight_bytes_max <= self.unsynced.bytes {
            return;
        }

        if let PeerState::Probing(Some(probe)) = self.state
            && probe.last <= index
        {
            let mut window = core::mem::take(&mut self.overdue);
            window.push(probe);
            self.next_index = probe.last.next();
            self.state = PeerState::Replicating(window);
        }

        let mut held = self.held_index();
        let PeerState::Replicating(window) = &mut self.state else { return };
        while let Some(sent) = window.pop_through(index) {
            self.advanced_at = now;
            if held < sent.last {
                held = sent.last;
                self.unsynced.push(sent);
                self.congestion.on_acknowledged(&sent, now, config);
            }
        }
    }

    /// Returns the highest index that the peer has reported, whether it is durable or not.
    pub(crate) fn held_index(&self) -> Index {
        self.unsynced.appends.back().map_or(self.match_index, |sent| sent.last)
    }

    /// Starts probing at `next_index`. If the probe directly follows the appends in flight, they
    /// are kept in `overdue`. Appends without a payload are not kept, because their
    /// acknowledgements do not measure the speed of the link.
    pub(crate) fn probe(&mut self, next_index: Index, now: Instant) {
        assert!(self.match_index < next_index, "entries that match are never sent again");

        let is_behind_appends = self.next_index == next_index;
        self.next_index = next_index;
        if !is_behind_appends {
            // The probe does not follow the entries already sent, so forget which of them the peer
            // has reported as received. The peer may have restarted and lost its unsynced entries.
            self.unsynced = Inflights::default();
        }

        let before = core::mem::replace(&mut self.state, PeerState::Probing(None));
        self.overdue = match before {
            PeerState::Replicating(window) if is_behind_appends && 0 < window.bytes => window,
            PeerState::Replicating(_) | PeerState::Probing(_) | PeerState::Snapshot { .. } => {
                Inflights::default()
            }
        };
        self.advanced_at = now;
    }

    /// Returns whether an append whose previous index is `rejected` is still awaiting a reply.
    pub(crate) fn is_in_flight(&self, rejected: Index) -> bool {
        if rejected <= self.match_index {
            return false;
        }

        match &self.state {
            PeerState::Probing(probe) => probe.is_some_and(|probe| probe.previous == rejected),
            PeerState::Replicating(window) => {
                window.appends.iter().any(|sent| sent.previous == rejected)
            }
            PeerState::Snapshot { .. } => false,
        }
    }

    /// Returns whether all entries up to `last` have been sent and no append is in flight.
    pub(crate) fn is_idle(&self, last: Index) -> bool {
        match &self.state {
            PeerState::Probing(_) | PeerState::Snapshot { .. } => false,
            PeerState::Replicating(window) => window.is_empty() && last < self.next_index,
        }
    }
}

/// The initial and minimum window size.
const WINDOW_BYTES_MIN: u64 = 64 * 1024;

/// The largest append whose round-trip time is used as a latency sample.
const SMALL_BYTES_MAX: u64 = 16 * 1024;

/// The limit on window growth. After an acknowledgement, the window grows to at most this multiple
/// of the bytes that were in flight.
const GROWTH_MAX: u64 = 4;

/// The time allowed for an acknowledgement, in round trips of a small append. An append may wait
/// for the peer's current write and then for its own, which is two round trips. The factor must
/// exceed two, or the window would never grow on a slow disk.
const LATENCY_FACTOR: u32 = 4;

/// The number of appends that fill the window. Several are needed to keep the link busy.
const APPENDS_PER_WINDOW: u64 = 4;

/// The limit on the bytes in flight to one peer.
///
/// A slow link buffers all data that it cannot deliver yet. To keep that backlog short, the window
/// is sized to the bytes that the peer can acknowledge in about half an election timeout. The
/// window starts small, grows with timely acknowledgements and shrinks with late ones. On a fast
/// link it reaches [`Config::inflight_bytes_max`] within a few round trips.
///
/// The time until an acknowledgement includes the peer's disk write. A disk with high latency would
/// look like a slow link, although it could accept larger writes. The time allowed for an
/// acknowledgement is therefore at least [`LATENCY_FACTOR`] times the round-trip time of a small
/// append.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct CongestionWindow {
    bytes: u64,
    /// The round-trip time of the last small append that was sent with no other bytes in flight.
    sample: Duration,
    /// The shorter of the last two samples, so that a single stall does not inflate the window.
    latency: Duration,
}

impl CongestionWindow {
    pub(crate) const fn new() -> Self {
        Self { bytes: WINDOW_BYTES_MIN, sample: Duration::ZERO, latency: Duration::ZERO }
    }

    /// Returns the number of bytes that may be in flight.
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the size limit for one append, which is a fixed fraction of the window.
    pub(crate) const fn append_bytes(&self) -> u64 {
        self.bytes / APPENDS_PER_WINDOW
    }

    /// Adjusts the window after the append `sent` was acknowledged.
    pub(crate) fn on_acknowledged(&mut self, sent: &Inflight, now: Instant, config: &Config) {
        if sent.in_flight == 0 {
            return;
        }

        let elapsed = now.since(sent.at).max(Duration::from_nanos(1));
        if sent.in_flight == sent.bytes && sent.bytes <= SMALL_BYTES_MAX {
            self.latency = elapsed.min(self.sample);
            self.sample = elapsed;
        }

        let target = (config.election_timeout_min / 2).max(self.latency * LATENCY_FACTOR);
        // Estimate the bytes that the peer can acknowledge in the target time. The elapsed time
        // includes latency, so the estimate is conservative.
        let measured = u128::from(sent.in_flight) * target.as_nanos() / elapsed.as_nanos();
        let measured = u64::try_from(measured).unwrap_or(u64::MAX);

        let least = if elapsed <= target { self.bytes } else { self.bytes / 2 };
        self.bytes = measured
            .min(sent.in_flight.saturating_mul(GROWTH_MAX))
            .max(least)
            .min(config.inflight_bytes_max)
            .max(WINDOW_BYTES_MIN);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW_BYTES_MAX: u64 = 8 << 20;

    fn config() -> Config {
        Config {
            id: NodeId::new(1),
            election_timeout_min: Duration::from_secs(1),
            election_timeout_max: Duration::from_secs(2),
            heartbeat_interval: Duration::from_millis(100),
            append_bytes_max: 1 << 20,
            append_entries_max: 1,
            linger: Duration::ZERO,
            inflight_appends_max: 16,
            inflight_bytes_max: WINDOW_BYTES_MAX,
            lease: None,
            seed: 1,
        }
    }

    /// Sends `rounds` full windows, each after a single small append. `duration` returns the
    /// round-trip time for a number of bytes.
    fn window_after(rounds: u32, duration: impl Fn(u64) -> Duration) -> u64 {
        let mut window = CongestionWindow::new();
        let config = config();

        for _ in 0..rounds {
            for bytes in [100, window.bytes()] {
                let at = Instant::default();
                let previous = Index::ZERO;
                let last = Index::ZERO;
                let sent = Inflight { previous, last, bytes, in_flight: bytes, at };
                window.on_acknowledged(&sent, at.after(duration(bytes)), &config);
            }
        }

        window.bytes()
    }

    #[test]
    fn a_fast_link_gets_the_full_window_within_four_round_trips() {
        assert_eq!(window_after(4, |_| Duration::from_millis(1)), WINDOW_BYTES_MAX);
    }

    #[test]
    fn a_slow_link_gets_what_it_delivers_in_half_an_election_timeout() {
        // The link carries 640 kB/s and has a round-trip latency of 20 ms.
        let slow = |bytes: u64| Duration::from_millis(20) + Duration::from_micros(bytes * 100 / 64);
        for rounds in 3..30 {
            let window = window_after(rounds, slow);
            assert!((250_000..=320_000).contains(&window), "{window} bytes after {rounds} rounds");
        }
    }

    #[test]
    fn only_a_probe_behind_a_payload_keeps_the_appends_in_flight() {
        // Sends entry 1, probes at `next_index`, and returns the number of overdue appends.
        let overdue_count = |bytes, next_index| {
            let previous = Index::ZERO;
            let last = Index::new(1);
            let at = Instant::default();
            let mut peer = Progress::new(NodeId::new(2), previous, at);
            peer.state = PeerState::Replicating(Inflights::default());

            peer.on_sent(Inflight { previous, last, bytes, in_flight: bytes, at });
            peer.probe(next_index, at);
            peer.overdue.count()
        };
        let payload_bytes = 9;

        assert_eq!(overdue_count(payload_bytes, Index::new(2)), 1);
        assert_eq!(overdue_count(payload_bytes, Index::new(1)), 0, "the probe repeats the entry");
        assert_eq!(overdue_count(0, Index::new(2)), 0, "the append has no payload");
    }

    #[test]
    fn disk_latency_does_not_shrink_the_window() {
        assert_eq!(window_after(10, |_| Duration::from_millis(900)), WINDOW_BYTES_MAX);
    }

    /// The size of the window before the acknowledgement in [`window_after_acknowledgement`].
    const WINDOW_BYTES: u64 = 1 << 20;

    /// Returns the size of the window after an append of `bytes` was acknowledged in `elapsed`.
    /// `sample` is the round-trip time of the previous small append.
    fn window_after_acknowledgement(bytes: u64, elapsed: Duration, sample: Duration) -> u64 {
        let mut window = CongestionWindow { bytes: WINDOW_BYTES, sample, latency: Duration::ZERO };
        let at = Instant::default();
        let sent =
            Inflight { previous: Index::ZERO, last: Index::ZERO, bytes, in_flight: bytes, at };

        window.on_acknowledged(&sent, at.after(elapsed), &config());
        window.bytes()
    }

    #[test]
    fn a_late_acknowledgement_of_a_large_append_halves_the_window() {
        let large = 16_385;
        let timely = config().election_timeout_min / 2;
        let late = timely + Duration::from_millis(1);

        assert_eq!(window_after_acknowledgement(large, timely, late), WINDOW_BYTES);
        assert_eq!(window_after_acknowledgement(large, late, late), WINDOW_BYTES / 2);
    }

    #[test]
    fn a_late_acknowledgement_of_a_small_append_keeps_the_window_if_the_last_one_was_late_too() {
        let small = 16_384;
        let fast = Duration::from_millis(1);
        let late = Duration::from_millis(501);

        // Two slow samples in a row show a high latency, and not a full link.
        assert_eq!(window_after_acknowledgement(small, late, late), WINDOW_BYTES);
        assert_eq!(window_after_acknowledgement(small, late, fast), WINDOW_BYTES / 2);
    }
}
