//! The statistics of a run.

use std::collections::BTreeMap;
use std::fmt;

use super::calls::Answer;
use super::comparison::Exception;

/// The numbers of compared calls and of explained differences.
#[derive(Default)]
pub(crate) struct Summary {
    /// For each kind, the number of calls and the number that etcd rejected.
    kinds: BTreeMap<&'static str, (u64, u64)>,
    events: usize,
    compacted_watchers: usize,
    excused: BTreeMap<Exception, u64>,
}

impl Summary {
    pub(crate) fn calls(&self) -> u64 {
        self.kinds.values().map(|(calls, _)| calls).sum()
    }

    pub(crate) fn count(&mut self, kind: &'static str, answer: &Answer) {
        let (calls, rejected) = self.kinds.entry(kind).or_default();
        *calls += 1;
        *rejected += u64::from(matches!(answer, Answer::Error(..)));
        let Answer::Watch(responses) = answer else { return };
        for response in responses {
            *rejected += u64::from(response.created && response.canceled);
            self.events += response.events.len();
            self.compacted_watchers += usize::from(response.compact_revision != 0);
        }
    }

    pub(crate) fn excuse(&mut self, exception: Exception) {
        *self.excused.entry(exception).or_default() += 1;
    }

    pub(crate) fn merge(mut self, other: Self) -> Self {
        for (kind, (calls, rejected)) in other.kinds {
            let sum = self.kinds.entry(kind).or_default();
            *sum = (sum.0 + calls, sum.1 + rejected);
        }
        for (exception, count) in other.excused {
            *self.excused.entry(exception).or_default() += count;
        }
        self.events += other.events;
        self.compacted_watchers += other.compacted_watchers;
        self
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} calls without an unexplained difference", self.calls())?;
        for (kind, (calls, rejected)) in &self.kinds {
            write!(f, "\n{calls:>9} {kind} ({rejected} rejected)")?;
        }
        write!(f, "\n{:>9} watch events", self.events)?;
        write!(f, "\n{:>9} compacted watchers", self.compacted_watchers)?;
        for (exception, count) in &self.excused {
            write!(f, "\n{count:>9} explained: {}", exception.why())?;
        }
        Ok(())
    }
}
