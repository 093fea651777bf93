//! The keys that have outlived their deadlines, because the leader has not ended their leases yet.

use std::ops::ControlFlow;
use std::time::Duration;

use crate::Reader;
use crate::mvcc::leaf::Visitor;
use crate::mvcc::span::Span;
use crate::mvcc::version::Version;

/// A lease with a deadline. The order of the fields is the order in which such leases end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deadline {
    /// The cluster's time since 1970.
    pub time: Duration,
    /// The id of the lease.
    pub lease: i64,
}

impl Reader {
    /// Returns the earliest deadline of any lease, as the cluster's time since 1970.
    pub fn first_deadline(&self) -> Option<Duration> {
        self.shared.read().leases.table.first_deadline()
    }

    /// Returns the deadline of a lease, if it exists and has one.
    pub fn deadline(&self, lease: i64) -> Option<Deadline> {
        let deadline_ms = self.shared.read().leases.table.get(lease)?.deadline_ms?;
        Some(Deadline { time: Duration::from_millis(deadline_ms.get()), lease })
    }

    /// Returns the last deadline up to `time` among the keys of a range. It visits every key.
    pub fn last_overdue(&self, key: &[u8], range_end: &[u8], time: Duration) -> Option<Deadline> {
        let view = self.view();
        let context = view.context();

        let mut search = Search { reader: self, time, last: None };
        context.scan(&Span::new(key, range_end), context.status.revision, &mut search);
        search.last
    }
}

/// The visitor of [`Reader::last_overdue`].
struct Search<'r> {
    reader: &'r Reader,
    time: Duration,
    last: Option<Deadline>,
}

impl Visitor for Search<'_> {
    fn visit(&mut self, version: &Version) -> ControlFlow<()> {
        let lease = version.metadata().lease;
        if lease != 0 {
            let overdue = self.reader.deadline(lease).filter(|deadline| deadline.time <= self.time);
            self.last = self.last.max(overdue);
        }
        ControlFlow::Continue(())
    }

    /// A visit takes the store's lock, so the scan must not hold it.
    fn is_slow(&self) -> bool {
        true
    }
}
