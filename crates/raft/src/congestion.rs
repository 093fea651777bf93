//! Flow control for appends: how many bytes may be in flight to a peer.
//!
//! A slow link holds all that it was sent and cannot deliver yet. So the congestion window follows
//! what the peer acknowledges: about as much as it acknowledges in half an election timeout. It
//! starts small, grows with each acknowledgement that comes in time, and shrinks when one is late.
//! On a fast link it reaches [`Config::inflight_bytes_max`] within a few round trips.
//!
//! The peer's disk is part of the measurement. A disk that takes long for every write would look
//! like a slow link, though it could take more at once. Therefore the latency of a small append
//! that travelled alone is measured too, and the window covers at least twice that latency.

use core::time::Duration;

use crate::progress::Inflight;
use crate::ready::Config;
use crate::types::Instant;

/// The initial and minimum window size.
const WINDOW_BYTES_MIN: u64 = 64 * 1024;

/// The largest append whose round-trip time is used as a latency sample.
const SMALL_BYTES_MAX: u64 = 16 * 1024;

/// The limit on window growth, as a multiple of the bytes that one acknowledgement covers.
const GROWTH_MAX: u64 = 4;

/// The number of appends that fill the window. Several are needed to keep the link busy.
const APPENDS_PER_WINDOW: u64 = 4;

/// The limit on the bytes in flight to one peer.
///
/// A slow link buffers all data that it cannot deliver yet. The window therefore tracks the bytes
/// that the peer acknowledges in about half an election timeout. It starts small, grows with timely
/// acknowledgements and shrinks with late ones. On a fast link it reaches
/// [`Config::inflight_bytes_max`] within a few round trips.
///
/// The measurement includes the peer's disk. A disk with high latency would look like a slow link,
/// although it could accept larger writes. The window therefore covers at least twice the latency
/// of a small append.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CongestionWindow {
    bytes: u64,
    /// The round-trip time of the last small append that was sent with no other bytes in flight.
    latency: Duration,
}

impl CongestionWindow {
    pub(crate) const fn new() -> Self {
        Self { bytes: WINDOW_BYTES_MIN, latency: Duration::ZERO }
    }

    /// Returns the number of bytes that may be in flight.
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the size of the appends that fill the window.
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
            self.latency = elapsed;
        }
        let target = (config.election_timeout_min / 2).max(self.latency * 2);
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
    use crate::types::{Index, NodeId};

    const WINDOW_BYTES_MAX: u64 = 8 << 20;

    fn config() -> Config {
        Config {
            id: NodeId::new(1),
            election_timeout_min: Duration::from_secs(1),
            election_timeout_max: Duration::from_secs(2),
            heartbeat_interval: Duration::from_millis(100),
            append_bytes_max: 1 << 20,
            append_entries_max: 1,
            inflight_appends_max: 16,
            inflight_bytes_max: WINDOW_BYTES_MAX,
            lease: None,
            seed: 1,
        }
    }

    /// Sends `rounds` full windows, each after a single small append. `duration` returns the
    /// round-trip time for a number of bytes.
    fn window_after(rounds: u32, duration: impl Fn(u64) -> Duration) -> u64 {
        let (mut window, config) = (CongestionWindow::new(), config());
        for _ in 0..rounds {
            for bytes in [100, window.bytes()] {
                let at = Instant::default();
                let (previous, last) = (Index::ZERO, Index::ZERO);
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
        // 640 kB/s, and 20 ms until the acknowledgement.
        let slow = |bytes: u64| Duration::from_millis(20) + Duration::from_micros(bytes * 100 / 64);
        for rounds in 3..30 {
            let window = window_after(rounds, slow);
            assert!((250_000..=320_000).contains(&window), "{window} bytes after {rounds} rounds");
        }
    }

    #[test]
    fn disk_latency_does_not_shrink_the_window() {
        assert_eq!(window_after(10, |_| Duration::from_millis(900)), WINDOW_BYTES_MAX);
    }
}
