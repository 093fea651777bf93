//! The verdict on each write that adds data, and the wait of those that are delayed.

use std::time::Duration;

use quorate_state::Entry;
use quorate_state::space::{Gate, Obstacles, Space, Verdict, WriteSize};
use quorate_store::ValueLimits;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use crate::common::Error;
use crate::member::{Call, LocalMember};

/// The time between two looks at the gate while writes wait.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The writes that wait for space.
#[derive(Debug, Default)]
pub(super) struct WaitingWrites {
    /// The last known gate. Each waiting write holds a receiver.
    gate: watch::Sender<Gate>,
    /// The signal that a write has begun to wait.
    has_arrived: Notify,
}

/// Returns the verdict on an entry now.
pub(crate) async fn verdict_on(call: &Call, entry: &Entry) -> Result<Verdict, Error> {
    let size = size_of_write(entry);
    if size.growth == 0 {
        return Ok(Verdict::Admitted);
    }

    // A full disk only turns a delay into a refusal, so most writes skip the node's status.
    if gate_with(&call.member, false).verdict(size) == Verdict::Admitted {
        return Ok(Verdict::Admitted);
    }

    // A member that lags would act on an old usage or an old alarm. The box keeps the future of
    // every other write small.
    Box::pin(call.linearize()).await?;
    Ok(gate(&call.member).verdict(size))
}

/// Waits until a delayed entry is admitted or refused. The task `QuotaCheck`, the checkpoints and
/// the defragmentation bring about one of the two.
pub(crate) async fn while_delayed(member: &LocalMember, entry: &Entry) {
    let waiting = &member.data.space.waiting;
    let size = size_of_write(entry);

    let mut changes = waiting.gate.subscribe();
    waiting.has_arrived.notify_one();

    // The write publishes the gate that has stopped it, so that any other gate wakes it.
    while publish_gate(member).verdict(size) == Verdict::Delayed {
        changes.changed().await.expect("the member has the sender");
    }
}

/// Wakes the waiting writes whenever the gate changes, and never returns. Thousands of writes may
/// wait, so only this task polls.
pub(crate) async fn wake_waiting(member: &LocalMember) {
    let space = &member.data.space;
    loop {
        space.waiting.has_arrived.notified().await;

        while 0 < space.waiting.gate.receiver_count() {
            space.with(Space::on_writes_waiting);
            publish_gate(member);
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn size_of_write(entry: &Entry) -> WriteSize {
    entry.write_size(ValueLimits::STANDARD.inline_bytes_max)
}

/// Returns the current gate, and wakes the waiting writes if it has changed.
fn publish_gate(member: &LocalMember) -> Gate {
    let current = gate(member);
    let replace = |published: &mut Gate| std::mem::replace(published, current) != current;
    member.data.space.waiting.gate.send_if_modified(replace);
    current
}

fn gate(member: &LocalMember) -> Gate {
    gate_with(member, member.node.status().rejects_writes)
}

fn gate_with(member: &LocalMember, is_disk_full: bool) -> Gate {
    // Without a response in progress, no wait would free these values.
    let mut retained_bytes = member.data.reader.retained_bytes();
    if 0 < retained_bytes && member.resources.deliveries.is_idle() {
        retained_bytes = 0;
    }

    let obstacles = Obstacles { retained_bytes, is_disk_full };
    member.data.space.with_time(|space, now| space.gate(now, obstacles))
}
