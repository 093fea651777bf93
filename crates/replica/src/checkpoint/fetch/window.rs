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
    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(1000);

    fn at(milliseconds: u64) -> Instant {
        Instant::default().after(Duration::from_millis(milliseconds))
    }

    fn part(length: usize) -> Bytes {
        Bytes::from(vec![7; length])
    }

    /// Returns the milliseconds needed to transfer a file of 100 parts. The link has a round-trip
    /// time of `latency` milliseconds, and needs `each` milliseconds to transmit one part.
    fn transfer(latency: u64, each: u64) -> u64 {
        let mut parts = ReceiveWindow::new(0, 1000, 10);
        let mut now = 0;
        let mut free_at = 0;
        let mut in_flight = std::collections::VecDeque::new();

        while parts.end() < 1000 {
            for offset in parts.request(at(now)) {
                free_at = (now + latency).max(free_at) + each;
                in_flight.push_back((free_at, offset));
            }
            assert!(in_flight.len() <= 8, "{}", in_flight.len());

            let (arrives_at, offset) = in_flight.pop_front().expect("a part is in flight");
            now = arrives_at;
            assert!(parts.on_part(at(now), offset, part(10), TIMEOUT));
            assert_eq!(parts.take().expect("it is the next").0, offset);
        }

        now
    }

    #[test]
    fn a_long_round_trip_is_used_by_several_parts_at_once() {
        assert!(transfer(600, 1) < 100 * 601 / 6);
    }

    #[test]
    fn on_a_slow_link_few_parts_queue_up() {
        let mut parts = ReceiveWindow::new(0, 1000, 10);
        let mut now = 0;
        let mut most = 0;
        let mut in_flight = std::collections::VecDeque::new();

        while parts.end() < 1000 {
            in_flight.extend(parts.request(at(now)));
            most = most.max(in_flight.len());
            now += 800;
            let offset = in_flight.pop_front().expect("a part is in flight");
            assert!(parts.on_part(at(now), offset, part(10), TIMEOUT));
            parts.take().expect("it is the next");
        }

        assert_eq!(most, 3);
    }

    #[test]
    fn parts_are_written_in_order_whatever_the_order_of_their_arrival() {
        let mut parts = ReceiveWindow::new(20, 95, 10);
        assert_eq!(parts.request(at(0)), [20]);

        assert!(!parts.on_part(at(1), 30, part(10), TIMEOUT), "nobody requested it");
        assert!(parts.on_part(at(1), 20, part(10), TIMEOUT));
        assert!(!parts.on_part(at(1), 20, part(10), TIMEOUT), "a duplicate");
        assert_eq!(parts.take(), Some((20, part(10))));

        assert_eq!(parts.request(at(1)), [30, 40]);
        assert!(parts.on_part(at(2), 40, part(10), TIMEOUT));
        assert_eq!(parts.take(), None);
        assert!(parts.on_part(at(2), 30, part(10), TIMEOUT));
        assert_eq!(parts.take(), Some((30, part(10))));
        assert_eq!(parts.take(), Some((40, part(10))));
        assert_eq!(parts.request(at(2)), [50, 60, 70, 80], "each part widens the window");

        parts.on_timeout();
        assert_eq!(parts.request(at(3)), [50]);
    }

    #[test]
    fn a_sender_may_change_the_part_size() {
        let mut parts = ReceiveWindow::new(0, 100, 10);
        parts.window = 3;
        assert_eq!(parts.request(at(0)), [0, 10, 20]);

        for offset in [0, 10, 20] {
            parts.on_part(at(1), offset, part(15), TIMEOUT);
        }

        assert_eq!(parts.take(), Some((0, part(15))));
        assert_eq!(parts.take(), None);
        assert_eq!(parts.request(at(1))[..2], [15, 30]);
    }

    #[test]
    fn the_queueing_delay_determines_the_window() {
        for (queued, window) in [(250, 5), (251, 4), (500, 4), (501, 3)] {
            let mut parts = ReceiveWindow::new(0, 1000, 10);
            parts.window = 3;
            parts.request(at(0));
            parts.on_part(at(100), 0, part(10), TIMEOUT);
            parts.on_part(at(100 + queued), 10, part(10), TIMEOUT);
            assert_eq!(parts.window, window, "{queued} ms");
        }
    }

    #[test]
    fn an_empty_part_is_requested_again_and_nothing_after_the_end() {
        let mut parts = ReceiveWindow::new(0, 20, 10);
        parts.window = 3;
        assert_eq!(parts.request(at(0)), [0, 10]);
        assert!(!parts.on_part(at(1), 0, part(0), TIMEOUT));
        assert_eq!(parts.request(at(1)), [0]);
    }

    #[test]
    fn only_aligned_parts_survive_a_change_of_the_part_size() {
        let mut parts = ReceiveWindow::new(5, 100, 10);
        parts.window = 5;
        assert_eq!(parts.request(at(0)), [5, 15, 25, 35, 45]);

        for offset in [5, 25, 35] {
            parts.on_part(at(1), offset, part(20), TIMEOUT);
        }

        parts.take();
        assert!(parts.arrived.keys().eq(&[25]) && parts.in_flight.keys().eq(&[45]));
    }
}
