//! The comparison of the members' clocks. `quorate_state::time::Clock` makes the decisions.

mod boot;

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use bytes::{Buf, Bytes};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_node::MemberInfo;
use quorate_proto::entry::ClockJump;
use quorate_state::time::{BootTime, CLOCK_TOLERANCE, Clock, ClockSteps, Reading};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use self::boot::{BootFile, uptime};
use super::LocalMember;

/// The peer call that requests a member's clocks. No protobuf message begins with a zero byte.
pub(crate) const CLOCK_CALL: Bytes = Bytes::from_static(b"\0clock");

/// The time between two comparisons, and that while the cluster's time is unknown.
const INTERVAL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The longest round trip of a reading. The reading is wrong by at most half of it.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);

/// The change of the boot's time that is saved, in milliseconds. Smaller ones are only noise.
const SAVED_CHANGE_MIN_MS: u64 = 250;

/// The cluster's time, as this member knows it.
#[derive(Debug)]
pub(crate) struct SharedClock {
    clock: watch::Sender<Clock>,
    boot_file: Option<BootFile>,
    /// The time that `boot_file` has.
    saved: watch::Sender<Option<BootTime>>,
}

impl SharedClock {
    /// Creates a clock without a time. `directory` has the member's files.
    pub(crate) fn new(directory: &Path) -> Self {
        let boot_file = BootFile::new(directory);
        let saved = boot_file.as_ref().and_then(BootFile::load);
        Self { clock: watch::Sender::default(), boot_file, saved: watch::Sender::new(saved) }
    }

    /// Returns the time since 1970, if this member knows it.
    pub(crate) fn now(&self) -> Option<Duration> {
        self.clock.borrow().now(uptime())
    }

    /// Returns the cluster's time, or else that of this host. Use it only for display.
    pub(crate) fn best_time(&self) -> Duration {
        let Reading { wall, shared, .. } = self.read();
        shared.unwrap_or(wall)
    }

    /// Returns the milliseconds by which the cluster's time is ahead of this host, if it is known.
    pub(crate) fn offset_ms(&self) -> Option<i64> {
        let Reading { wall, shared, .. } = self.read();
        let signed_millis = |time: Duration| i64::try_from(time.as_millis()).ok();
        Some(signed_millis(shared?)? - signed_millis(wall)?)
    }

    /// Returns the later one of this host's clock and that of its only peer.
    pub(crate) fn latest_wall(&self) -> Duration {
        let behind_ms = self.deviation_ms().min(0).unsigned_abs();
        self.read().wall + Duration::from_millis(behind_ms)
    }

    /// Returns the milliseconds by which this host's clock is ahead of the cluster's time.
    pub(crate) fn deviation_ms(&self) -> i64 {
        self.clock.borrow().deviation_ms()
    }

    /// Describes the difference between this host's clock and the others, if it is too large.
    pub(crate) fn warning(&self) -> Option<String> {
        let deviation_ms = self.deviation_ms();
        let difference = Duration::from_millis(deviation_ms.unsigned_abs());
        if difference <= CLOCK_TOLERANCE {
            return None;
        }

        let seconds = difference.as_secs();
        let direction = if deviation_ms < 0 { "behind" } else { "ahead of" };
        Some(format!("the clock is {seconds} s {direction} the cluster's time; synchronize it"))
    }

    /// Answers [`CLOCK_CALL`] with the wall clock and the cluster's time or 0, in milliseconds.
    pub(crate) fn answer(&self) -> Bytes {
        let Reading { wall, shared, .. } = self.read();
        [encode_millis(wall), encode_millis(shared.unwrap_or_default())].concat().into()
    }

    /// Reads this host's clocks, and the cluster's time.
    fn read(&self) -> Reading {
        let wall = UNIX_EPOCH.elapsed().unwrap_or_default();
        Reading { at: uptime(), wall, shared: self.now() }
    }

    /// Returns true if these readings would give a time to a member that has none.
    fn can_know_time(&self, peers: &[Reading], members: usize) -> bool {
        let mut trial = Clock::default();
        trial.compare(self.read(), peers, members, false);
        trial.has_time()
    }

    /// Continues the time of the previous run, unless the host has rebooted.
    fn resume(&self, steps: &ClockSteps) {
        let saved = *self.saved.borrow();
        if let Some(saved) = saved {
            self.clock.send_replace(Clock::resume(saved, steps));
        }
    }

    /// Saves the time for the next run, if it has changed.
    async fn save(&self, steps: &ClockSteps) {
        let Some(file) = self.boot_file.clone() else { return };
        let saved = *self.saved.borrow();
        let Some(time) = self.clock.borrow().boot_time(saved, steps) else { return };

        let is_current = |saved: BootTime| {
            saved.last_jump == time.last_jump
                && saved.time_ms.abs_diff(time.time_ms) < SAVED_CHANGE_MIN_MS
        };
        if saved.is_some_and(is_current) {
            return;
        }

        // A full disk has its own alarm, and the next comparison tries again.
        let result = spawn_blocking(move || file.save(time)).await;
        if matches!(result, Ok(Ok(()))) {
            self.saved.send_replace(Some(time));
        }
    }
}

impl LocalMember {
    /// Compares the clocks until the member stops, and logs a difference when it begins.
    pub(crate) async fn follow_clocks(&self) {
        self.lifecycle.caught_up.wait().await;

        let mut was_wrong = false;
        loop {
            let warning = self.clock.warning();
            if !was_wrong && let Some(warning) = &warning {
                tracing::warn!("{warning}");
            }
            was_wrong = warning.is_some();

            let interval = if self.clock.now().is_some() { INTERVAL } else { RETRY_INTERVAL };
            sleep(interval).await;
            self.compare_clocks().await;
        }
    }

    /// Asks all peers for their clocks, and adopts the time that a majority shares.
    pub(crate) async fn compare_clocks(&self) {
        let Ok(members) = self.node.members().await else { return };

        let is_first = !self.clock.clock.borrow().has_time();
        if is_first {
            let Some(steps) = self.clock_steps().await else { return };
            self.clock.resume(&steps);
        }

        let readings = self.read_peer_clocks(&members, is_first).await;
        if let Some(jump) = self.compare(&readings, members.len()) {
            self.record_jump(jump).await;
        }

        if let Some(steps) = self.clock_steps().await {
            self.clock.save(&steps).await;
        }
    }

    /// Returns the recorded jumps, unless the member has stopped.
    async fn clock_steps(&self) -> Option<ClockSteps> {
        self.node.stale_read(|machine| machine.state.times().steps().clone()).await.ok()
    }

    /// Returns the clocks of the peers that answer in time.
    async fn read_peer_clocks(&self, members: &[MemberInfo], is_first: bool) -> Vec<Reading> {
        let peers = members.iter().filter(|member| member.id != self.identity.id);
        let mut calls: FuturesUnordered<_> = peers.map(|peer| self.read_clock(peer.id)).collect();

        let mut readings = Vec::new();
        while let Some(reading) = calls.next().await {
            readings.extend(reading);

            // Clients wait for the first comparison, so it must not wait for a peer that is down.
            if is_first && self.clock.can_know_time(&readings, members.len()) {
                break;
            }
        }
        readings
    }

    /// Updates the cluster's time from the readings of `peers`. Returns a jump to record, if any.
    fn compare(&self, peers: &[Reading], members: usize) -> Option<ClockJump> {
        let own = self.clock.read();
        let is_leader = self.node.status().leader == Some(self.identity.id);

        let mut jump = None;
        self.clock.clock.send_modify(|clock| jump = clock.compare(own, peers, members, is_leader));
        jump
    }

    /// Proposes the entry for a jump, and reports the outcome to the clock.
    async fn record_jump(&self, jump: ClockJump) {
        let is_applied = self.propose_as_system(jump).await.is_ok();
        self.clock.clock.send_modify(|clock| clock.on_recorded(is_applied));

        if is_applied {
            let seconds = jump.to.cast_signed() - jump.from.cast_signed();
            tracing::warn!(seconds, "the clock has jumped; times near the jump may be ambiguous");
        }
    }

    /// Requests a peer's clocks. Returns `None` unless a valid answer arrives in time.
    async fn read_clock(&self, peer: u64) -> Option<Reading> {
        let sent_at = uptime();
        let call = self.node.call(peer, CLOCK_CALL);
        let Ok(Ok(mut answer)) = timeout(ROUND_TRIP_MAX, call).await else { return None };

        // A pause of this process can delay the answer without a timeout.
        let round_trip = uptime() - sent_at;
        if round_trip > ROUND_TRIP_MAX {
            return None;
        }

        let wall = Duration::from_millis(answer.try_get_u64().ok()?);
        let shared = Duration::from_millis(answer.try_get_u64().ok()?);
        let shared = if shared.is_zero() { None } else { Some(shared) };
        Some(Reading { at: sent_at + round_trip / 2, wall, shared })
    }
}

/// Encodes a time for the answer to [`CLOCK_CALL`].
fn encode_millis(time: Duration) -> [u8; 8] {
    u64::try_from(time.as_millis()).unwrap_or(0).to_be_bytes()
}
