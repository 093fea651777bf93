//! The lines that wait for the audit log's thread. Their owners share one [`Budget`].
//!
//! **Invariants**
//! - A change to access control has a budget of its own, so no other line displaces it.
//! - Each line is written, counted as lost, or counted as omitted.

use std::collections::BTreeMap;
use std::mem;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::SystemTime;

use parking_lot::Mutex;
use quorate_http::budget::{Budget, Charge, Occupancy, Occupant, Owner};
use tokio::sync::oneshot;

use super::Record;

/// The number of lines of anonymous callers that each method or route may have between two
/// summaries.
pub(super) const ANONYMOUS_LINES_MAX: u64 = 100;

/// The queue of an audit log.
#[derive(Debug)]
pub(super) struct Queue {
    /// The items by their numbers, which rise.
    items: Mutex<BTreeMap<u64, Item>>,
    next_number: AtomicU64,
    lines: Budget,
    changes: Budget,
    /// The number of lines of anonymous callers for each method or route, since the last summary.
    anonymous: Mutex<BTreeMap<&'static str, u64>>,
    /// The number of lines that were displaced, refused, or part of a failed write.
    pub(super) lost: AtomicU64,
}

#[derive(Debug)]
pub(super) enum Item {
    Line(Box<Line>),
    /// A sender that is dropped once the earlier lines are written.
    Flush(oneshot::Sender<()>),
}

#[derive(Debug)]
pub(super) struct Line {
    pub(super) time: SystemTime,
    pub(super) record: Record,
    _payment: Payment,
}

/// The part of a budget that a line holds.
#[derive(Debug)]
enum Payment {
    Displaceable { _occupancy: Occupancy },
    Change { _charge: Charge },
}

/// The handle through which the budget removes a line.
#[derive(Debug)]
struct Queued {
    queue: Weak<Queue>,
    number: u64,
}

impl Occupant for Queued {
    /// Reports all lines as equally idle, so an owner loses its oldest one.
    fn idle_since(&self) -> Option<u64> {
        Some(0)
    }

    fn displace(&self) {
        let Some(queue) = self.queue.upgrade() else { return };

        // If the writer has already taken the line, it is not lost.
        let line = queue.items.lock().remove(&self.number);
        if line.is_some() {
            queue.lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Queue {
    /// Creates a queue for `lines_max` lines, and as many changes.
    pub(super) fn new(lines_max: usize) -> Arc<Self> {
        Arc::new(Self {
            items: Mutex::default(),
            next_number: AtomicU64::new(0),
            lines: Budget::displaceable(lines_max),
            changes: Budget::displaceable(lines_max),
            anonymous: Mutex::default(),
            lost: AtomicU64::new(0),
        })
    }

    /// Appends a line, unless it is omitted or lost. Returns true if it was appended.
    pub(super) fn push_line(self: &Arc<Self>, record: Record) -> bool {
        if record.owner.is_anonymous() && !record.is_change {
            let mut anonymous = self.anonymous.lock();
            let count = anonymous.entry(record.call).or_default();
            *count += 1;
            if ANONYMOUS_LINES_MAX < *count {
                return false;
            }
        }

        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let Some(payment) = self.pay(&record, number) else {
            self.lost.fetch_add(1, Ordering::Relaxed);
            return false;
        };

        let line = Line { time: SystemTime::now(), record, _payment: payment };
        self.insert(number, Item::Line(Box::new(line)));
        true
    }

    fn pay(self: &Arc<Self>, record: &Record, number: u64) -> Option<Payment> {
        if record.is_change {
            return Some(Payment::Change { _charge: self.changes.try_reserve(Owner::Member, 1)? });
        }

        let queued = Arc::new(Queued { queue: Arc::downgrade(self), number });
        Some(Payment::Displaceable { _occupancy: self.lines.occupy(record.owner, queued)? })
    }

    pub(super) fn push_flush(&self, sender: oneshot::Sender<()>) {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        self.insert(number, Item::Flush(sender));
    }

    /// Puts an item at the position of `number`.
    pub(super) fn insert(&self, number: u64, item: Item) {
        self.items.lock().insert(number, item);
    }

    /// Removes the first item, and returns it with its number.
    pub(super) fn pop(&self) -> Option<(u64, Item)> {
        self.items.lock().pop_first()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.items.lock().is_empty()
    }

    /// Returns the number of omitted lines of each method or route, and begins a new count.
    pub(super) fn take_omitted(&self) -> BTreeMap<&'static str, u64> {
        let mut counts = mem::take(&mut *self.anonymous.lock());
        for count in counts.values_mut() {
            *count = count.saturating_sub(ANONYMOUS_LINES_MAX);
        }
        counts.retain(|_, omitted| 0 < *omitted);
        counts
    }
}
