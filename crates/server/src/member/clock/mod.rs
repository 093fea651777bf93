//! The comparison of the members' clocks. `quorate_state::time::Clock` makes the decisions.

mod boot;

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use bytes::{Buf, Bytes};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_proto::entry::ClockJump;
use quorate_state::time::{CLOCK_TOLERANCE, Clock, Reading};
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

/// The change of the boot's time that is saved, in milliseconds. Smaller ones are only rounding.
const SAVED_CHANGE_MIN_MS: u64 = 100;

/// The cluster's time, as this member knows it.
#[derive(Debug)]
pub(crate) struct SharedClock {
    clock: watch::Sender<Clock>,
    boot_file: Option<BootFile>,
    /// The time that `boot_file` has.
    saved_ms: watch::Sender<Option<i64>>,
}

impl SharedClock {
    /// Creates a clock without a time. `directory` has the member's files.
    pub(crate) fn new(directory: &Path) -> Self {
        let boot_file = BootFile::new(directory);
        let saved_ms = boot_file.as_ref().and_then(BootFile::load);
        Self { clock: watch::Sender::default(), boot_file, saved_ms: watch::Sender::new(saved_ms) }
    }

    /// Returns the time since 1970, if this member knows it.
    pub(crate) fn now(&self) -> Option<Duration> {
        self.clock.borrow().now(uptime())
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
        let direction = if deviation_ms < 0 { "behind" } else { "ahead of" };

        (CLOCK_TOLERANCE < difference).then(|| {
            let seconds = difference.as_secs();
            format!("the clock is {seconds} s {direction} the cluster's time; synchronize it")
        })
    }

    /// Answers [`CLOCK_CALL`] with the wall clock and the cluster's time or 0, in milliseconds.
    pub(crate) fn answer(&self) -> Bytes {
        let Reading { wall, shared, .. } = self.read();
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(0).to_be_bytes();
        [millis(wall), millis(shared.unwrap_or_default())].concat().into()
    }

    fn read(&self) -> Reading {
        let wall = UNIX_EPOCH.elapsed().unwrap_or_default();
        Reading { at: uptime(), wall, shared: self.now() }
    }

    /// Continues the time of the previous run, unless this run has a time or the host has rebooted.
    fn resume(&self) {
        let has_time = self.clock.borrow().origin_ms().is_some();
        let saved_ms = *self.saved_ms.borrow();
        if !has_time && let Some(saved_ms) = saved_ms {
            self.clock.send_replace(Clock::resume(saved_ms));
        }
    }

    /// Saves the time for the next run, if it has changed.
    async fn save(&self) {
        let Some(file) = self.boot_file.clone() else { return };
        let Some(origin_ms) = self.clock.borrow().origin_ms() else { return };
        let saved_ms = *self.saved_ms.borrow();
        if saved_ms.is_some_and(|saved_ms| saved_ms.abs_diff(origin_ms) < SAVED_CHANGE_MIN_MS) {
            return;
        }

        // A full disk has its own alarm, and the next comparison tries again.
        let saved = spawn_blocking(move || file.save(origin_ms)).await;
        if matches!(saved, Ok(Ok(()))) {
            self.saved_ms.send_replace(Some(origin_ms));
        }
    }
}

impl LocalMember {
    /// Compares the clocks until the member stops, and logs a difference when it begins.
    pub(crate) async fn follow_clocks(&self) {
        self.caught_up.wait().await;

        let mut was_wrong = false;
        loop {
            let warning = self.clock.warning();
            if let Some(warning) = warning.as_ref().filter(|_| !was_wrong) {
                tracing::warn!("{warning}");
            }
            was_wrong = warning.is_some();

            sleep(if self.clock.now().is_some() { INTERVAL } else { RETRY_INTERVAL }).await;
            self.compare_clocks().await;
        }
    }

    /// Asks all peers for their clocks, and adopts the time that a majority shares.
    pub(crate) async fn compare_clocks(&self) {
        if !self.has_times() {
            return;
        }
        let Ok(members) = self.node.members().await else { return };

        // A single member can compare its wall clock only with its own earlier time.
        if members.len() == 1 {
            self.clock.resume();
            if let Some(jump) = self.compare(&[], 1) {
                self.record_jump(jump).await;
            }
            return self.clock.save().await;
        }

        let peers = members.iter().filter(|member| member.id != self.id);
        let mut calls = FuturesUnordered::from_iter(peers.map(|peer| self.read_clock(peer.id)));
        let is_starting = self.clock.now().is_none();
        let mut readings = Vec::new();
        while let Some(reading) = calls.next().await {
            readings.extend(reading);

            // Clients wait for the first comparison, so it must not wait for a peer that is down.
            if is_starting {
                // A clock that had no time cannot jump.
                self.compare(&readings, members.len());
                if self.clock.now().is_some() {
                    return;
                }
            }
        }

        if let Some(jump) = self.compare(&readings, members.len()) {
            self.record_jump(jump).await;
        }
    }

    fn compare(&self, peers: &[Reading], members: usize) -> Option<ClockJump> {
        let own = self.clock.read();
        let is_leader = self.node.status().leader == Some(self.id);

        let mut jump = None;
        self.clock.clock.send_modify(|clock| jump = clock.compare(own, peers, members, is_leader));
        jump
    }

    async fn record_jump(&self, jump: ClockJump) {
        let is_applied = self.propose_as_system(jump).await.is_ok();
        self.clock.clock.send_modify(|clock| clock.on_recorded(is_applied));

        if is_applied {
            let seconds = jump.to.cast_signed() - jump.from.cast_signed();
            tracing::warn!(seconds, "the clock has jumped; times near the jump may be ambiguous");
        }
    }

    async fn read_clock(&self, peer: u64) -> Option<Reading> {
        let sent_at = uptime();
        let mut answer =
            timeout(ROUND_TRIP_MAX, self.node.call(peer, CLOCK_CALL)).await.ok()?.ok()?;

        // A pause of this process can delay the answer without a timeout.
        let round_trip = uptime() - sent_at;
        if ROUND_TRIP_MAX < round_trip {
            return None;
        }

        let wall = Duration::from_millis(answer.try_get_u64().ok()?);
        let shared = Duration::from_millis(answer.try_get_u64().ok()?);
        let shared = Some(shared).filter(|time| !time.is_zero());
        Some(Reading { at: sent_at + round_trip / 2, wall, shared })
    }
}
