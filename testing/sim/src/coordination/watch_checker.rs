//! Checks the notifications of one watcher against the model's history.
//!
//! Each notification completes a range of revisions, and must contain exactly the model's events
//! in that range. This one rule covers order, uniqueness, gaps, atomicity, filters and progress.

use quorate_proto::etcdserverpb::WatchCreateRequest;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::mvccpb::Event;
use quorate_proto::mvccpb::event::EventType;

use super::model::{Model, is_in};
use crate::checkers::ensure;

/// A watcher, as its client knows it.
#[derive(Debug)]
pub(super) struct Watcher {
    /// The request with which the client would resume at another member.
    pub(super) request: WatchCreateRequest,
    /// The first revision that is not known to be complete.
    pub(super) next: i64,
    /// The member's compacted revision when it created the watcher.
    compacted: i64,
}

impl Watcher {
    /// Describes a watcher that a member created at `revision`.
    pub(super) fn new(mut request: WatchCreateRequest, revision: i64, compacted: i64) -> Self {
        if request.start_revision == 0 {
            request.start_revision = revision + 1;
        }
        Self { next: request.start_revision, request, compacted }
    }

    /// Checks a notification. Progress has no events. Like etcd's client, the watcher will resume
    /// after the last event or progress.
    pub(super) fn on_notified(&mut self, model: &Model, revision: i64, events: &[Event]) {
        self.advance(model, revision, events, "a notification");
        let last = events.last().and_then(|event| event.kv.as_ref());
        self.request.start_revision = last.map_or(revision, |pair| pair.mod_revision) + 1;
    }

    /// Checks that an idle stream has returned all dispatched events.
    pub(super) fn on_idle(&mut self, model: &Model, dispatched: i64) {
        if self.next <= dispatched {
            self.advance(model, dispatched, &[], "an idle stream");
        }
    }

    /// Checks that a compaction has removed history that the watcher needs.
    pub(super) fn on_compacted(&self, model: &Model, compacted: i64) {
        let is_needed = self.next < compacted || self.next == compacted && self.has_prev(compacted);
        ensure!(
            is_needed && compacted <= model.compacted,
            Watch,
            "{self:?} was cancelled as compacted at {compacted}; the model is compacted at {}",
            model.compacted
        );
    }

    /// Returns whether events have previous pairs. They are missing at the compacted revision.
    fn has_prev(&self, revision: i64) -> bool {
        self.request.prev_kv && self.compacted < revision
    }

    fn advance(&mut self, model: &Model, through: i64, events: &[Event], source: &str) {
        ensure!(self.compacted <= self.next, Watch, "{self:?} was not cancelled as compacted");
        ensure!(
            (self.next - 1..=model.revision()).contains(&through),
            Watch,
            "{self:?} received revision {through}; the cluster is at {}",
            model.revision()
        );

        let mut expected = Vec::new();
        for revision in self.next..=through {
            for event in model.events(revision).iter().filter(|event| self.wants(event)) {
                let prev_kv = event.prev_kv.clone().filter(|_| self.has_prev(revision));
                expected.push(Event { prev_kv, ..event.clone() });
            }
        }

        let same = events.iter().zip(&expected).take_while(|(one, other)| one == other).count();
        let event = events.get(same);
        let expected = expected.get(same);
        ensure!(
            event == expected,
            Watch,
            "{source} at revision {through} has {event:?} instead of {expected:?}, for {self:?}"
        );

        self.next = through + 1;
    }

    fn wants(&self, event: &Event) -> bool {
        let WatchCreateRequest { key, range_end, filters, .. } = &self.request;
        let filter = match event.r#type() {
            EventType::Put => FilterType::Noput,
            EventType::Delete => FilterType::Nodelete,
        };
        !filters.contains(&filter.into())
            && event.kv.as_ref().is_some_and(|pair| is_in(&pair.key, key, range_end))
    }
}
