//! Flow control and reordering for the parts of an incoming snapshot.
//!
//! Several parts are requested at once, to fill a link with a long round trip. The window grows
//! while responses arrive promptly. It shrinks when they queue up, because heartbeats would wait
//! behind them on a slow link.
//!
//! **Invariants.** Parts are written in order, without gaps. At most [`WINDOW_MAX`] parts are in
//! flight or buffered. Unrequested parts are dropped.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_raft::Instant;

/// The maximum number of parts in flight. The sender's queue for one peer holds twice as many.
pub(crate) const WINDOW_MAX: u64 = 8;

/// The receive window for one file. Parts are identified by their byte offset.
#[derive(Debug)]
pub(crate) struct ReceiveWindow {
    /// The file offset up to which parts have been returned for writing.
    end: u64,
    file_bytes: u64,
    /// The sender's part size.
    part_bytes: u64,
    /// The current limit on parts in flight.
    window: u64,
    /// The request time of each part in flight, by offset.
    in_flight: BTreeMap<u64, Instant>,
    /// The received parts that wait for their predecessors.
    arrived: BTreeMap<u64, Bytes>,
    /// The shortest response time observed.
    fastest: Duration,
}

impl ReceiveWindow {
    /// Creates a window that starts at offset `end`. `part_bytes` is an estimate that is corrected
    /// later.
    pub(crate) fn new(end: u64, file_bytes: u64, part_bytes: u64) -> Self {
        Self {
            end,
            file_bytes,
            part_bytes: part_bytes.max(1),
            window: 1,
            in_flight: BTreeMap::new(),
            arrived: BTreeMap::new(),
            fastest: Duration::MAX,
        }
    }

    pub(crate) const fn end(&self) -> u64 {
        self.end
    }

    /// Returns the offsets of the parts to request now.
    pub(crate) fn request(&mut self, now: Instant) -> Vec<u64> {
        let offsets = (0..self.window).map(|slot| self.end + slot * self.part_bytes);
        let mut missing: Vec<u64> = offsets.take_while(|at| *at < self.file_bytes).collect();
        missing.retain(|at| !self.in_flight.contains_key(at) && !self.arrived.contains_key(at));

        self.in_flight.extend(missing.iter().map(|at| (*at, now)));
        missing
    }

    /// Buffers a received part and returns whether it was requested. `election_timeout` determines
    /// the acceptable queueing delay.
    pub(crate) fn on_part(
        &mut self,
        now: Instant,
        offset: u64,
        bytes: Bytes,
        election_timeout: Duration,
    ) -> bool {
        let Some(requested_at) = self.in_flight.remove(&offset) else { return false };
        if offset < self.end || bytes.is_empty() {
            return false;
        }

        // Estimate the queueing delay as the time beyond the fastest response. Widen the window
        // while that delay is short, and narrow it before heartbeats are delayed too much.
        let took = now.since(requested_at);
        self.fastest = self.fastest.min(took);
        let queued = took - self.fastest;
        if queued <= election_timeout / 4 {
            self.window = (self.window + 1).min(WINDOW_MAX);
        } else if election_timeout / 2 < queued {
            self.window = (self.window - 1).max(1);
        }

        self.arrived.insert(offset, bytes);
        true
    }

    /// Returns the next part to write, if it has arrived.
    pub(crate) fn take(&mut self) -> Option<(u64, Bytes)> {
        let offset = self.end;
        let bytes = self.arrived.remove(&offset)?;

        let length = u64::try_from(bytes.len()).expect("lengths have 64 bits");
        self.end += length;
        if self.end < self.file_bytes {
            // If the part size has changed, drop the parts that are no longer aligned.
            self.part_bytes = length;
            let end = self.end;
            let step = length;
            self.in_flight.retain(|at, _| end <= *at && (at - end).is_multiple_of(step));
            self.arrived.retain(|at, _| end <= *at && (at - end).is_multiple_of(step));
        }

        Some((offset, bytes))
    }

    /// Treats all requests in flight as lost.
    pub(crate) fn on_timeout(&mut self) {
        self.in_flight.clear();
        self.window = 1;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(1000);
    const PART_BYTES: u64 = 10;
    const LARGE_FILE_PARTS: u64 = 100;
    const LARGE_FILE_BYTES: u64 = LARGE_FILE_PARTS * PART_BYTES;

    fn at(milliseconds: u64) -> Instant {
        Instant::default().after(Duration::from_millis(milliseconds))
    }

    fn part(length: u64) -> Bytes {
        (0..length).map(|_| 7).collect()
    }

    /// Delivers a part of the normal size, and returns whether the window has accepted it.
    fn deliver(parts: &mut ReceiveWindow, now: Instant, offset: u64) -> bool {
        parts.on_part(now, offset, part(PART_BYTES), TIMEOUT)
    }

    /// Returns the window for a small file whose first 20 bytes are already written.
    fn resumed_at_20() -> ReceiveWindow {
        let file_bytes = 95;
        ReceiveWindow::new(20, file_bytes, PART_BYTES)
    }

    /// Requests all parts that the window allows, and then receives and writes them.
    fn receive_requested(parts: &mut ReceiveWindow, requested_at: Instant, arrives_at: Instant) {
        for offset in parts.request(requested_at) {
            deliver(parts, arrives_at, offset);
            parts.take().expect("the parts arrive in order");
        }
    }

    /// Returns the milliseconds that the transfer of a large file needs on a link with this round
    /// trip, and with this time to transmit one part.
    fn transfer_ms(round_trip_ms: u64, part_ms: u64) -> u64 {
        let mut parts = ReceiveWindow::new(0, LARGE_FILE_BYTES, PART_BYTES);
        let mut now = 0;
        let mut free_at = 0;
        let mut in_flight = VecDeque::new();

        while parts.end() < LARGE_FILE_BYTES {
            for offset in parts.request(at(now)) {
                free_at = (now + round_trip_ms).max(free_at) + part_ms;
                in_flight.push_back((free_at, offset));
            }
            assert!(in_flight.len() <= 8, "{} parts are in flight", in_flight.len());

            let (arrives_at, offset) = in_flight.pop_front().expect("a part is in flight");
            now = arrives_at;
            let is_accepted = deliver(&mut parts, at(now), offset);
            assert!(is_accepted);

            let (next_offset, _) = parts.take().expect("the parts arrive in order");
            assert_eq!(next_offset, offset);
        }

        now
    }

    #[test]
    fn a_long_round_trip_is_used_by_several_parts_at_once() {
        let round_trip_ms = 600;
        let part_ms = 1;

        let took_ms = transfer_ms(round_trip_ms, part_ms);

        let one_at_a_time_ms = LARGE_FILE_PARTS * (round_trip_ms + part_ms);
        assert!(took_ms < one_at_a_time_ms / 6, "the transfer took {took_ms} ms");
    }

    #[test]
    fn on_a_slow_link_few_parts_queue_up() {
        let part_ms = 800;
        let mut parts = ReceiveWindow::new(0, LARGE_FILE_BYTES, PART_BYTES);
        let mut now = 0;
        let mut in_flight = VecDeque::new();
        let mut in_flight_max = 0;

        while parts.end() < LARGE_FILE_BYTES {
            in_flight.extend(parts.request(at(now)));
            in_flight_max = in_flight_max.max(in_flight.len());

            now += part_ms;
            let offset = in_flight.pop_front().expect("a part is in flight");
            let is_accepted = deliver(&mut parts, at(now), offset);
            assert!(is_accepted);
            parts.take().expect("the parts arrive in order");
        }

        assert_eq!(in_flight_max, 3);
    }

    #[test]
    fn only_a_requested_part_is_accepted_and_only_once() {
        let mut parts = resumed_at_20();
        assert_eq!(parts.request(at(0)), [20]);

        let accepts_unrequested = deliver(&mut parts, at(1), 30);
        let accepts_requested = deliver(&mut parts, at(1), 20);
        let accepts_duplicate = deliver(&mut parts, at(1), 20);

        assert!(!accepts_unrequested);
        assert!(accepts_requested);
        assert!(!accepts_duplicate);
        assert_eq!(parts.take(), Some((20, part(PART_BYTES))));
        assert_eq!(parts.request(at(1)), [30, 40], "only the accepted part widens the window");
    }

    #[test]
    fn parts_are_written_in_order_whatever_the_order_of_their_arrival() {
        let mut parts = resumed_at_20();
        receive_requested(&mut parts, at(0), at(1));
        assert_eq!(parts.request(at(1)), [30, 40]);

        let accepts_later = deliver(&mut parts, at(2), 40);
        assert!(accepts_later);
        assert_eq!(parts.take(), None, "the part at 30 is still missing");

        let accepts_earlier = deliver(&mut parts, at(2), 30);
        assert!(accepts_earlier);
        assert_eq!(parts.take(), Some((30, part(PART_BYTES))));
        assert_eq!(parts.take(), Some((40, part(PART_BYTES))));
    }

    #[test]
    fn each_prompt_part_widens_the_window_and_a_timeout_resets_it() {
        let mut parts = resumed_at_20();
        receive_requested(&mut parts, at(0), at(1));
        receive_requested(&mut parts, at(1), at(2));
        assert_eq!(parts.request(at(2)), [50, 60, 70, 80], "three parts have arrived");

        parts.on_timeout();

        assert_eq!(parts.request(at(3)), [50]);
    }

    #[test]
    fn a_sender_may_change_the_part_size() {
        let file_bytes = 100;
        let mut parts = ReceiveWindow::new(0, file_bytes, PART_BYTES);
        parts.window = 3;
        assert_eq!(parts.request(at(0)), [0, 10, 20]);

        let larger = part(15);
        for offset in [0, 10, 20] {
            parts.on_part(at(1), offset, larger.clone(), TIMEOUT);
        }

        assert_eq!(parts.take(), Some((0, larger)));
        assert_eq!(parts.take(), None, "no part begins at 15");
        assert_eq!(parts.request(at(1))[..2], [15, 30]);
    }

    #[test]
    fn the_queueing_delay_determines_the_window() {
        let window_after_delay = |queued_ms: u64| {
            let mut parts = ReceiveWindow::new(0, LARGE_FILE_BYTES, PART_BYTES);
            parts.window = 3;
            parts.request(at(0));

            // The first part sets the fastest response time, and widens the window to 4.
            let fastest_ms = 100;
            deliver(&mut parts, at(fastest_ms), 0);
            deliver(&mut parts, at(fastest_ms + queued_ms), PART_BYTES);
            parts.window
        };

        assert_eq!(window_after_delay(250), 5, "up to a quarter of the timeout widens it");
        assert_eq!(window_after_delay(251), 4);
        assert_eq!(window_after_delay(500), 4);
        assert_eq!(window_after_delay(501), 3, "over half of the timeout narrows it");
    }

    #[test]
    fn an_empty_part_is_requested_again_and_nothing_after_the_end() {
        let mut parts = ReceiveWindow::new(0, 2 * PART_BYTES, PART_BYTES);
        parts.window = 3;
        assert_eq!(parts.request(at(0)), [0, 10], "the file has only two parts");

        let is_accepted = parts.on_part(at(1), 0, Bytes::new(), TIMEOUT);

        assert!(!is_accepted);
        assert_eq!(parts.request(at(1)), [0]);
    }

    #[test]
    fn only_aligned_parts_survive_a_change_of_the_part_size() {
        let file_bytes = 100;
        let mut parts = ReceiveWindow::new(5, file_bytes, PART_BYTES);
        parts.window = 5;
        assert_eq!(parts.request(at(0)), [5, 15, 25, 35, 45]);

        for offset in [5, 25, 35] {
            parts.on_part(at(1), offset, part(2 * PART_BYTES), TIMEOUT);
        }
        parts.take();

        // With the doubled size, the remaining parts begin at 25, 45 and so on.
        assert_eq!(Vec::from_iter(parts.arrived.into_keys()), [25]);
        assert_eq!(Vec::from_iter(parts.in_flight.into_keys()), [45]);
    }
}
