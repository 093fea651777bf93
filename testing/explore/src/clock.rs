//! The model of time, and the encoding under which two member states are equal.
//!
//! A clock moves in two ways. A *step* precedes every input, and is longer than all timers that
//! derive from the heartbeat interval. A *jump* is longer than all other timers. A time therefore
//! matters only as long ago, recent, or a number of units ahead.

use std::hash::{Hash, Hasher};
use std::time::Duration;

use quorate_raft::{Config, Instant, LeaseConfig, NodeId};

/// The first reading of every clock, in seconds. No term, index or setting is this large, so
/// [`encode`] recognizes times by their size.
const START_SECONDS: u64 = 1 << 40;
/// The resolution of encoded times. All steps of a run add up to much less.
const UNIT_SECONDS: u64 = 400;
const JUMP_SECONDS: u64 = 8 * UNIT_SECONDS;

pub(crate) const START: Instant = Instant::new(Duration::from_secs(START_SECONDS));
pub(crate) const STEP: Duration = Duration::from_millis(1);
pub(crate) const JUMP: Duration = Duration::from_secs(JUMP_SECONDS);

/// Returns settings under which no random timeout ends between a step and a jump.
pub(crate) fn config(id: NodeId, has_lease: bool, seed: u64) -> Config {
    let election_timeout = Duration::from_secs(4 * UNIT_SECONDS);
    Config {
        id,
        election_timeout_min: election_timeout,
        election_timeout_max: election_timeout,
        heartbeat_interval: Duration::from_nanos(1),
        append_bytes_max: 1 << 20,
        append_entries_max: 64,
        linger: Duration::ZERO,
        inflight_appends_max: 64,
        inflight_bytes_max: 1 << 20,
        lease: has_lease
            .then_some(LeaseConfig { duration: election_timeout / 2, clock_drift_max: 100 }),
        seed,
    }
}

/// Returns the number of jumps before `time`.
pub(crate) const fn jumps(time: Instant) -> u64 {
    time.since(START).as_secs() / JUMP_SECONDS
}

/// Returns the time at which the last jump before `time` ended.
pub(crate) const fn without_steps(time: Instant) -> Instant {
    START.after(Duration::from_secs(jumps(time) * JUMP_SECONDS))
}

/// Returns all bytes that `value` hashes, with each time replaced by its distance from `now`.
pub(crate) fn encode(value: &impl Hash, now: Instant) -> Vec<u8> {
    let now_seconds = now.since_epoch().as_secs();
    let mut encoder = Encoder { bytes: Vec::with_capacity(512), now_seconds, is_in_time: false };
    value.hash(&mut encoder);
    encoder.bytes
}

/// A hasher that keeps its input, so that different states cannot collide.
struct Encoder {
    bytes: Vec<u8>,
    now_seconds: u64,
    /// True between the seconds and the nanoseconds of a time.
    is_in_time: bool,
}

impl Encoder {
    /// The first byte of a number that needs eight more bytes.
    const LARGE: u8 = 255;
    /// The first byte of a time.
    const TIME: u8 = 254;

    fn number(&mut self, number: u64) {
        match u8::try_from(number) {
            Ok(byte) if byte < Self::TIME => self.bytes.push(byte),
            Ok(_) | Err(_) => {
                self.bytes.push(Self::LARGE);
                self.bytes.extend(number.to_le_bytes());
            }
        }
    }
}

impl Hasher for Encoder {
    fn finish(&self) -> u64 {
        unreachable!("the bytes are the result")
    }

    fn write(&mut self, bytes: &[u8]) {
        self.bytes.extend(bytes);
    }

    fn write_u64(&mut self, mut number: u64) {
        self.is_in_time = (START_SECONDS..2 * START_SECONDS).contains(&number);
        if self.is_in_time {
            self.bytes.push(Self::TIME);
            // 0 is before the last jump, 1 is since then, and larger numbers are ahead.
            number =
                (number + UNIT_SECONDS * 3 / 2).saturating_sub(self.now_seconds) / UNIT_SECONDS;
        }
        self.number(number);
    }

    fn write_u32(&mut self, number: u32) {
        if !std::mem::take(&mut self.is_in_time) {
            self.number(number.into());
        }
    }

    fn write_usize(&mut self, number: usize) {
        self.number(number as u64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_equal_unless_a_jump_or_a_long_timeout_separates_them() {
        let now = START.after(JUMP * 2 + STEP * 5);
        let recent = encode(&now, now);
        assert_eq!(encode(&without_steps(now), now), recent);
        assert_eq!(encode(&START, START), recent);
        let old = encode(&START, now);
        assert_eq!(encode(&START.after(JUMP), now), old);
        let ahead = encode(&now.after(config(NodeId::ZERO, false, 0).election_timeout_min), now);
        let all = [old, recent, ahead, encode(&Instant::NEVER, now)];
        assert!((1..all.len()).all(|at| !all[..at].contains(&all[at])), "{all:?}");
    }

    #[test]
    fn other_numbers_are_kept() {
        assert_ne!(encode(&(START, 1_u32), START), encode(&(START, 2_u32), START));
        assert_ne!(encode(&Duration::from_nanos(1), START), encode(&Duration::ZERO, START));
        assert_ne!(encode(&(254_u64, 1_u64), START), encode(&START, START));
    }
}
