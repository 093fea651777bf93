//! Checks watch streams against the events of the writes (`docs/using/keys.md#watches`).
//!
//! A notification must contain exactly the events since the previous notification. This rule covers
//! gaps, duplicates, order, whole revisions and progress.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

use anyhow::{Context, Result, ensure};
use quorate_sim::history::{Key, Operation, Outcome, Pair, Request};

use crate::cluster::name;

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Event {
    pub(crate) revision: i64,
    pub(crate) key: Key,
    /// The new pair, or `None` for a deletion.
    pub(crate) pair: Option<Pair>,
    pub(crate) previous: Option<Pair>,
}

/// A response with events, or with progress only.
#[derive(Clone, Debug)]
pub(crate) struct Notification {
    /// The revision through which the stream claims to be complete.
    pub(crate) revision: i64,
    pub(crate) events: Vec<Event>,
}

/// A watch stream with one watcher.
#[derive(Clone, Debug)]
pub(crate) struct Stream {
    pub(crate) member: usize,
    pub(crate) keys: Range<Key>,
    pub(crate) start: i64,
    pub(crate) notifications: Vec<Notification>,
    /// The compacted revision, if a compaction cancelled the watcher.
    pub(crate) compacted: Option<i64>,
}

impl Stream {
    pub(crate) const fn new(member: usize, keys: Range<Key>, start: i64) -> Self {
        Self { member, keys, start, notifications: Vec::new(), compacted: None }
    }

    /// Returns the revision at which the next stream resumes.
    pub(crate) fn next(&self) -> i64 {
        let last = self.compacted.or(self.notifications.last().map(|last| last.revision));
        last.map_or(self.start, |revision| revision + 1)
    }

    fn check(&self, events: &BTreeMap<i64, Vec<Event>>, compactions: &BTreeSet<i64>) -> Result<()> {
        let last = events.last_key_value().map_or(1, |(revision, _)| *revision);
        let mut next = self.start;
        for Notification { revision, events: received } in &self.notifications {
            ensure!(next - 1 <= *revision, "it went back from revision {} to {revision}", next - 1);
            ensure!(*revision <= last, "it reached revision {revision}, but {last} is the last");
            let all = events.range(next..revision + 1).flat_map(|(_, events)| events);
            let mut expected = all.filter(|event| self.keys.contains(&event.key));
            for event in received {
                let expected = expected.next();
                // A watcher that starts at the compacted revision receives no previous pairs there.
                let may_lack = event.revision == self.start && compactions.contains(&self.start);
                let without = |it: &Event| *event == Event { previous: None, ..it.clone() };
                let is_equal = expected.is_some_and(|it| event == it || may_lack && without(it));
                ensure!(is_equal, "it received {event:?} instead of {expected:?}");
            }
            let omitted = expected.next();
            ensure!(omitted.is_none(), "it reached revision {revision} without {omitted:?}");
            next = revision + 1;
        }
        if let Some(compacted) = self.compacted {
            ensure!(
                next <= compacted && compactions.contains(&compacted),
                "it was cancelled at revision {next} by a compaction to {compacted}, which either \
                 does not affect it or never happened"
            );
        }
        Ok(())
    }
}

pub(super) fn check(
    operations: &[Operation],
    events: &BTreeMap<i64, Vec<Event>>,
    streams: &[Stream],
) -> Result<()> {
    let mut compactions = BTreeSet::new();
    for operation in operations.iter().filter(|it| it.outcome != Outcome::Rejected) {
        if let Request::Compact { revision } = operation.request {
            compactions.insert(revision);
        }
    }
    streams.iter().enumerate().try_for_each(|(index, stream)| {
        let context = || format!("watch stream {index} {stream} is wrong");
        stream.check(events, &compactions).with_context(context)
    })
}

impl fmt::Display for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { member, keys, start, .. } = self;
        write!(f, "at {} for the keys {keys:?} from revision {start}", name(*member))
    }
}
