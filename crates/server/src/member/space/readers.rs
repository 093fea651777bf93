//! The end of backups and long reads, if the history that they retain delays the cluster's writes,
//! or would exhaust this member's memory.

use std::time::Duration;

use quorate_state::space::VIEW_CHECK_INTERVAL;
use tokio::time::sleep;

use crate::member::LocalMember;

/// The seconds within which a reader must finish once writes wait for it.
const FINISH_SECONDS: u64 = 30;

/// Completes once a reader must drop its view, because the writes of the cluster wait for it and
/// it is too slow to finish in time, or because the member has no memory left. `compacted` is the
/// compacted revision of the view.
///
/// `left` returns the bytes that the client has yet to read, or `None` before the first byte.
pub(crate) async fn overdue(member: &LocalMember, compacted: i64, left: impl Fn() -> Option<u64>) {
    tokio::select! {
        () = until_too_slow(member, compacted, left) => {}
        () = until_memory_exhausted(member, compacted) => {}
    }
}

/// Completes once the writes wait for a reader that cannot finish in time.
async fn until_too_slow(member: &LocalMember, compacted: i64, left: impl Fn() -> Option<u64>) {
    let mut countdown = Countdown::default();
    loop {
        sleep(Duration::from_secs(1)).await;

        if !delays_writes(member, compacted) {
            countdown = Countdown::default();
            continue;
        }

        let is_behind = left().is_some_and(|bytes_left| countdown.is_behind(bytes_left));
        if is_behind || countdown.seconds == FINISH_SECONDS {
            return;
        }
        countdown.seconds += 1;
    }
}

/// Works like [`overdue`] for a read, which cannot report its progress, and so gets no extra time.
pub(crate) async fn read_overdue(member: &LocalMember, compacted: i64) {
    tokio::select! {
        () = until_delaying_writes(member, compacted) => {}
        () = until_memory_exhausted(member, compacted) => {}
    }
}

/// Completes once the writes wait for the history that a view retains.
async fn until_delaying_writes(member: &LocalMember, compacted: i64) {
    loop {
        sleep(Duration::from_secs(1)).await;
        if delays_writes(member, compacted) {
            return;
        }
    }
}

/// Completes once the member has no memory left for the history that a view retains.
async fn until_memory_exhausted(member: &LocalMember, compacted: i64) {
    loop {
        sleep(VIEW_CHECK_INTERVAL).await;
        if member.data.space.with(|space| space.must_drop_view(compacted)) {
            return;
        }
    }
}

/// Returns whether the writes wait for the history that a view retains from `compacted` onward.
fn delays_writes(member: &LocalMember, compacted: i64) -> bool {
    member.data.space.with(|space| space.awaits_view(compacted))
}

/// The progress of a reader since the writes began to wait for it.
#[derive(Default)]
struct Countdown {
    seconds: u64,
    /// The bytes that were left at the first measurement.
    bytes_total: Option<u64>,
}

impl Countdown {
    /// Returns whether the reader is behind a steady pace that ends at [`FINISH_SECONDS`]. The
    /// first call sets that pace.
    fn is_behind(&mut self, bytes_left: u64) -> bool {
        let bytes_total = *self.bytes_total.get_or_insert(bytes_left);
        let bytes_left_max = bytes_total / FINISH_SECONDS * (FINISH_SECONDS - self.seconds);

        // At second 0, the reader has had no time to show its pace.
        self.seconds > 0 && bytes_left > bytes_left_max
    }
}
