//! A history of client operations, and a linearizability check for it.
//!
//! Each response carries a revision, so the store's claimed order of operations is known. The check
//! compares that order with real time: an operation must follow every operation that ended before
//! it began. A write with an unknown outcome may be applied at any later time, or never.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Mutex;
use std::time::Instant;

use tokio::sync::watch;

/// The outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The write was applied at this revision.
    Acked(i64),
    /// The write was definitely not applied.
    Failed,
    /// The write may have been applied.
    Unknown,
}

/// A client operation and its result.
#[derive(Clone, Debug)]
pub(crate) enum Action {
    /// A write.
    Write { key: String, value: u64, outcome: Outcome },
    /// A linearizable read at `revision`. `seen` has the value and its mod revision.
    Read { key: String, seen: Option<(u64, i64)>, revision: i64 },
    /// A linearizable read that failed.
    Unanswered,
}

/// An action with its start and end times.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    pub(crate) member: usize,
    pub(crate) begun: Instant,
    pub(crate) ended: Instant,
    pub(crate) action: Action,
}

impl Event {
    /// Returns the position of the event in the store's order, if known.
    fn revision(&self) -> Option<i64> {
        match self.action {
            Action::Write { outcome: Outcome::Acked(revision), .. } => Some(revision),
            Action::Read { revision, .. } => Some(revision),
            Action::Write { .. } | Action::Unanswered => None,
        }
    }
}

/// All events, and a watchable count of acknowledged writes.
#[derive(Debug)]
pub(crate) struct History {
    events: Mutex<Vec<Event>>,
    acked: watch::Sender<u64>,
}

/// The number of operations by outcome.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Summary {
    pub(crate) acked: usize,
    pub(crate) failed: usize,
    pub(crate) unknown: usize,
    pub(crate) reads: usize,
    pub(crate) unanswered: usize,
}

impl History {
    pub(crate) fn new() -> Self {
        Self { events: Mutex::new(Vec::new()), acked: watch::channel(0).0 }
    }

    /// Records an action that has just ended.
    pub(crate) fn record(&self, member: usize, begun: Instant, action: Action) {
        self.record_at(member, begun, Instant::now(), action);
    }

    /// Records an action with an explicit end time.
    pub(crate) fn record_at(&self, member: usize, begun: Instant, ended: Instant, action: Action) {
        let acked = matches!(action, Action::Write { outcome: Outcome::Acked(_), .. });
        self.events.lock().unwrap().push(Event { member, begun, ended, action });
        if acked {
            self.acked.send_modify(|count| *count += 1);
        }
    }

    /// Waits until `count` more writes are acknowledged.
    pub(crate) async fn more_acks(&self, count: u64) {
        let mut acked = self.acked.subscribe();
        let goal = *acked.borrow() + count;
        acked.wait_for(|acked| *acked >= goal).await.unwrap();
    }

    /// Returns the keys of the definitely failed writes that match `is_wanted`.
    pub(crate) fn failed_writes(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<String> {
        let failed = |action: &Action| match action {
            Action::Write { key, outcome: Outcome::Failed, .. } if is_wanted(key) => {
                Some(key.clone())
            }
            Action::Write { .. } | Action::Read { .. } | Action::Unanswered => None,
        };
        self.events.lock().unwrap().iter().filter_map(|event| failed(&event.action)).collect()
    }

    pub(crate) fn summary(&self) -> Summary {
        let mut summary = Summary::default();
        for event in &*self.events.lock().unwrap() {
            match event.action {
                Action::Write { outcome: Outcome::Acked(_), .. } => summary.acked += 1,
                Action::Write { outcome: Outcome::Failed, .. } => summary.failed += 1,
                Action::Write { outcome: Outcome::Unknown, .. } => summary.unknown += 1,
                Action::Read { .. } => summary.reads += 1,
                Action::Unanswered => summary.unanswered += 1,
            }
        }
        summary
    }

    /// Returns the keys of all attempted writes.
    pub(crate) fn keys(&self) -> BTreeSet<String> {
        let key = |event: &Event| match &event.action {
            Action::Write { key, .. } => Some(key.clone()),
            Action::Read { .. } | Action::Unanswered => None,
        };
        self.events.lock().unwrap().iter().filter_map(key).collect()
    }

    /// Returns the numbers of acknowledged and unknown writes to a key.
    pub(crate) fn writes_of(&self, key: &str) -> (u64, u64) {
        let (mut acked, mut unknown) = (0, 0);
        for event in &*self.events.lock().unwrap() {
            match &event.action {
                Action::Write { key: k, outcome: Outcome::Acked(_), .. } if k == key => acked += 1,
                Action::Write { key: k, outcome: Outcome::Unknown, .. } if k == key => unknown += 1,
                Action::Write { .. } | Action::Read { .. } | Action::Unanswered => {}
            }
        }
        (acked, unknown)
    }

    /// Panics at the first violation in the history.
    pub(crate) fn check(&self) {
        let events = self.events.lock().unwrap();
        let writes = Writes::of(&events);
        check_order(&events);
        for event in &*events {
            writes.check_read(event);
        }
    }
}

/// An index of the writes.
#[derive(Default)]
struct Writes {
    /// The acknowledged writes, by revision.
    acked: HashMap<i64, (String, u64)>,
    /// The revisions of the acknowledged writes, by key.
    revisions: HashMap<String, BTreeSet<i64>>,
    /// The writes with an unknown outcome.
    unknown: BTreeSet<(String, u64)>,
}

impl Writes {
    fn of(events: &[Event]) -> Self {
        let mut writes = Self::default();
        for event in events {
            let Action::Write { key, value, outcome } = &event.action else { continue };
            match outcome {
                Outcome::Acked(revision) => {
                    let before = writes.acked.insert(*revision, (key.clone(), *value));
                    assert!(
                        before.is_none(),
                        "two writes at revision {revision}: {before:?}, {event:?}"
                    );
                    writes.revisions.entry(key.clone()).or_default().insert(*revision);
                }
                Outcome::Unknown => {
                    writes.unknown.insert((key.clone(), *value));
                }
                Outcome::Failed => {}
            }
        }
        writes
    }

    /// Checks that a read returned the latest write at its revision.
    fn check_read(&self, event: &Event) {
        let Action::Read { key, seen, revision } = &event.action else { return };
        let written = match *seen {
            Some((value, written)) => {
                assert!(written <= *revision, "a read returned a later write: {event:?}");
                match self.acked.get(&written) {
                    Some(write) => {
                        assert_eq!(*write, (key.clone(), value), "not what was written: {event:?}");
                    }
                    None => assert!(
                        self.unknown.contains(&(key.clone(), value)),
                        "the value was never written, or its write failed: {event:?}"
                    ),
                }
                written
            }
            None => 0,
        };
        let later = self.revisions.get(key).and_then(|all| all.range(written + 1..).next());
        if let Some(later) = later {
            assert!(later > revision, "the write at revision {later} is lost to {event:?}");
        }
    }
}

/// Checks that the order of revisions respects real time.
fn check_order(events: &[Event]) {
    let ordered = || events.iter().filter(|event| event.revision().is_some());
    let mut begun: Vec<_> = ordered().collect();
    begun.sort_by_key(|event| event.begun);
    let mut ended: Vec<_> = ordered().collect();
    ended.sort_by_key(|event| event.ended);
    let mut ended = ended.into_iter().peekable();
    let mut latest: Option<&Event> = None;
    for event in begun {
        while let Some(done) = ended.next_if(|done| done.ended < event.begun) {
            if latest.is_none_or(|latest| latest.revision() < done.revision()) {
                latest = Some(done);
            }
        }
        let Some(before) = latest else { continue };
        let is_write = matches!(event.action, Action::Write { .. });
        let in_order = match is_write {
            true => before.revision() < event.revision(),
            false => before.revision() <= event.revision(),
        };
        assert!(
            in_order,
            "{event:#?}\nbegan after the end of\n{before:#?}\nbut is ordered before it"
        );
    }
}

/// The value and mod revision of each key in a response.
pub(crate) type Content = BTreeMap<String, (u64, i64)>;
