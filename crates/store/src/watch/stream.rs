//! The watchers of one stream, which are served in turns.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::task::Waker;

use quorate_proto::etcdserverpb::WatchCreateRequest;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;

use super::search::Found;
use super::{Event, Hub, Notification, Search, SearchResult, WatchError, WatchStatus, WatchStep};
use crate::mvcc::Shared;
use crate::mvcc::span::{End, Span};

/// The approximate memory of a watcher without its keys.
const WATCHER_BYTES: usize = 448;

/// The number of examined events after which a turn ends at the next revision.
const TURN_EVENTS_MAX: usize = 4096;

/// The number of unread events above which a watcher leaves the index, and scans all recent events.
const HITS_MAX: usize = 32;

/// The state of a [`WatchStream`](super::WatchStream).
#[derive(Debug, Default)]
pub(super) struct Stream {
    number: u64,
    watchers: BTreeMap<i64, Watcher>,
    /// The first candidate for the next automatic id.
    next_id: i64,
    /// An upper bound on the start revisions of the watchers.
    start_max: i64,
    turns: VecDeque<Turn>,
    /// The replaying watchers. Only the first one searches, which limits a stream's memory.
    replaying: VecDeque<i64>,
    is_searching: bool,
    /// The unsent part of the last search. It belongs to the first replaying watcher.
    found: Option<Found>,
    /// The number of unanswered progress requests.
    progress_requests: u64,
    /// The revision of the queued [`Turn::Progress`]. Earlier turns stop at this revision.
    barrier: Option<i64>,
    waker: Option<Waker>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    Watcher(i64),
    Progress,
}

#[derive(Debug)]
struct Watcher {
    filter: Arc<Filter>,
    /// The first unread revision. A synced watcher has also read all dispatched revisions.
    next: i64,
    /// The numbers of the unread recent events, or `None` if the watcher is not in the index.
    hits: Option<Vec<usize>>,
    /// True if the watcher has had an event since the last periodic progress.
    has_sent: bool,
}

impl Watcher {
    fn is_synced(&self) -> bool {
        self.hits.as_ref().is_some_and(Vec::is_empty)
    }
}

/// The immutable settings of a watcher.
#[derive(Debug)]
pub(super) struct Filter {
    key: Box<[u8]>,
    range_end: Box<[u8]>,
    /// The requested start revision, or 0.
    start: i64,
    /// The compacted revision when the watcher was created.
    compacted: i64,
    omits_puts: bool,
    omits_deletes: bool,
    prev_kv: bool,
    progress_notify: bool,
    fragment: bool,
}

impl Filter {
    fn new(request: &WatchCreateRequest, compacted: i64) -> Self {
        Self {
            key: if request.key.is_empty() { [0].into() } else { request.key[..].into() },
            range_end: request.range_end[..].into(),
            start: request.start_revision,
            compacted,
            omits_puts: request.filters.contains(&FilterType::Noput.into()),
            omits_deletes: request.filters.contains(&FilterType::Nodelete.into()),
            prev_kv: request.prev_kv,
            progress_notify: request.progress_notify,
            fragment: request.fragment,
        }
    }

    pub(super) fn span(&self) -> Span<'_> {
        Span::new(&self.key, &self.range_end)
    }

    /// Returns whether the events of `revision` include their previous pairs. As in etcd, a watcher
    /// that starts at the compacted revision does not receive the compacted pairs.
    pub(super) fn wants_previous(&self, revision: i64) -> bool {
        self.prev_kv && self.compacted < revision
    }

    fn bytes(&self) -> usize {
        WATCHER_BYTES + 2 * self.key.len() + self.range_end.len()
    }

    /// Selects whole revisions from `source`, up to `through`. Returns the events, and the revision
    /// through which they are complete.
    fn select<'a>(
        &self,
        source: impl Iterator<Item = &'a Event>,
        through: i64,
        bytes_max: usize,
    ) -> (Vec<Event>, i64) {
        let (span, mut events) = (self.span(), Vec::<Event>::new());
        let (mut bytes, mut last) = (0, 0);
        for (examined, event) in source.take_while(|event| event.revision() <= through).enumerate()
        {
            let revision = event.revision();
            if last < revision && TURN_EVENTS_MAX <= examined {
                return (events, revision - 1);
            }
            last = revision;
            let is_omitted = if event.is_delete() { self.omits_deletes } else { self.omits_puts };
            if is_omitted || !span.has(event.key()) {
                continue;
            }
            let event = event.share(self.wants_previous(revision));
            bytes += event.bytes();
            if bytes_max < bytes && events.first().is_some_and(|first| first.revision() < revision)
            {
                events.retain(|event| event.revision() < revision);
                return (events, revision - 1);
            }
            events.push(event);
        }
        (events, through)
    }
}

impl Stream {
    pub(super) fn new(number: u64) -> Self {
        Self { number, ..Self::default() }
    }

    pub(super) fn create(
        &mut self,
        hub: &mut Hub,
        request: &WatchCreateRequest,
        compacted: i64,
    ) -> Result<i64, WatchError> {
        let filter = Arc::new(Filter::new(request, compacted));
        if filter.start < 0 {
            return Err(WatchError::NegativeRevision);
        }
        if matches!(filter.span().end, End::Before(end) if end <= &filter.key[..]) {
            return Err(WatchError::EmptyRange);
        }
        if hub.limits.watchers_bytes_max < hub.watchers_bytes + filter.bytes() {
            return Err(WatchError::TooManyWatchers);
        }
        let id = self.choose_id(request.watch_id)?;
        hub.watchers_bytes += filter.bytes();
        self.start_max = self.start_max.max(filter.start);
        let next = if filter.start == 0 { hub.recent.head() + 1 } else { filter.start };
        self.watchers.insert(id, Watcher { filter, next, hits: None, has_sent: false });
        self.postpone_progress();
        self.schedule(hub, id);
        Ok(id)
    }

    fn choose_id(&mut self, requested: i64) -> Result<i64, WatchError> {
        if requested != 0 {
            let is_free = !self.watchers.contains_key(&requested);
            return is_free.then_some(requested).ok_or(WatchError::DuplicateId);
        }
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        Ok(self.next_id - 1)
    }

    pub(super) fn cancel(&mut self, hub: &mut Hub, id: i64) -> bool {
        let Some(watcher) = self.watchers.remove(&id) else { return false };
        hub.watchers_bytes -= watcher.filter.bytes();
        hub.index.remove(&watcher.filter.span(), (self.number, id));
        if !watcher.is_synced() {
            self.found.take_if(|_| self.replaying.front() == Some(&id));
            self.replaying.retain(|other| *other != id);
            self.turns.retain(|turn| *turn != Turn::Watcher(id));
        }
        true
    }

    pub(super) fn ranges(&self) -> impl Iterator<Item = (i64, &[u8], &[u8])> {
        self.watchers.iter().map(|(id, it)| (*id, &*it.filter.key, &*it.filter.range_end))
    }

    pub(super) fn close(mut self, hub: &mut Hub) {
        self.turns.clear();
        self.replaying.clear();
        while let Some((&id, _)) = self.watchers.first_key_value() {
            self.cancel(hub, id);
        }
    }

    /// Handles changes in `revisions` for an indexed watcher. `event` is the number and key of the
    /// change, or `None` if the changes are unknown. Returns whether the watcher leaves the index.
    pub(super) fn on_change(
        &mut self,
        id: i64,
        event: Option<(usize, &[u8])>,
        revisions: Range<i64>,
        wakers: &mut Vec<Waker>,
    ) -> bool {
        let watcher = self.watchers.get_mut(&id).expect(EXISTS);
        let next = watcher.next.max(revisions.start);
        if revisions.end <= next || event.is_some_and(|(_, key)| !watcher.filter.span().has(key)) {
            return false;
        }
        if watcher.is_synced() {
            watcher.next = next;
            self.turns.push_back(Turn::Watcher(id));
            wakers.extend(self.waker.take());
        }
        match (&mut watcher.hits, event) {
            (Some(hits), Some((number, _))) if hits.len() < HITS_MAX => hits.push(number),
            (hits, _) => *hits = None,
        }
        watcher.hits.is_none()
    }

    pub(super) fn is_replaying(&self) -> bool {
        !self.replaying.is_empty()
    }

    pub(super) fn on_searched(&mut self, SearchResult { filter, found }: SearchResult) {
        self.is_searching = false;
        if let Some(&id) = self.replaying.front()
            && Arc::ptr_eq(&self.watchers[&id].filter, &filter)
        {
            self.found = Some(found);
            self.turns.push_back(Turn::Watcher(id));
        }
    }

    pub(super) fn request_progress(&mut self) {
        self.progress_requests += u64::from(!self.watchers.is_empty());
    }

    pub(super) fn periodic_progress(&mut self, hub: &Hub) -> Vec<Notification> {
        // A queued notification must not follow these with a lower revision.
        self.postpone_progress();
        let revision = hub.recent.head();
        let progress = |(&id, watcher): (&i64, &mut Watcher)| {
            let is_due = !std::mem::take(&mut watcher.has_sent) && watcher.filter.progress_notify;
            (is_due && watcher.is_synced() && watcher.filter.start <= revision)
                .then_some(Notification::Progress { id: Some(id), revision })
        };
        self.watchers.iter_mut().filter_map(progress).collect()
    }

    pub(super) fn step(&mut self, hub: &mut Hub, shared: &Arc<Shared>, waker: &Waker) -> WatchStep {
        let head = hub.recent.head();
        if let Some(id) = self.replaying.front()
            && !self.is_searching
            && self.found.is_none()
        {
            self.is_searching = true;
            let Watcher { filter, next, .. } = &self.watchers[id];
            let (shared, filter) = (Arc::clone(shared), Arc::clone(filter));
            let (from, events_max) = (*next, hub.limits.search_events_max);
            return WatchStep::Search(Search { shared, filter, from, through: head, events_max });
        }
        // A barrier would make all watchers wait for a replay, so the progress waits instead.
        if self.progress_requests > 0 && self.barrier.is_none() && self.replaying.is_empty() {
            self.barrier = Some(head);
            self.turns.push_back(Turn::Progress);
        }
        let notification = match self.turns.pop_front() {
            Some(Turn::Watcher(id)) => self.serve(hub, id),
            Some(Turn::Progress) => self.answer_progress(),
            None => {
                self.waker = Some(waker.clone());
                return WatchStep::Idle;
            }
        };
        notification.map_or(WatchStep::Again, WatchStep::Send)
    }

    fn answer_progress(&mut self) -> Option<Notification> {
        let revision = self.barrier.take().expect("the turn has a barrier");
        self.progress_requests -= 1;
        // A client resumes all its watchers at this revision, even one that starts later.
        if revision < self.start_max {
            // The latest request may follow that start, so it gets its own turn.
            self.progress_requests = self.progress_requests.min(1);
            self.start_max = self.watchers.values().map(|watcher| watcher.filter.start).max()?;
        }
        (self.start_max <= revision).then_some(Notification::Progress { id: None, revision })
    }

    /// Withdraws the queued progress notification. A later step queues it again.
    fn postpone_progress(&mut self) {
        if self.barrier.take().is_some() {
            self.turns.retain(|turn| *turn != Turn::Progress);
        }
    }

    /// Advances a watcher by one batch of revisions.
    fn serve(&mut self, hub: &mut Hub, id: i64) -> Option<Notification> {
        let Watcher { filter, next, hits, has_sent } = self.watchers.get_mut(&id).expect(EXISTS);
        let found = match *next < filter.compacted {
            true => Some(Found::Compacted(filter.compacted)),
            false => self.found.take_if(|_| self.replaying.front() == Some(&id)),
        };
        let bytes_max = hub.limits.batch_bytes_max;
        let (events, revision) = match found {
            Some(Found::Compacted(compacted)) => {
                self.cancel(hub, id);
                return Some(Notification::Compacted { id, compacted });
            }
            Some(Found::Events { mut events, through }) => {
                let (selected, revision) = filter.select(events.iter(), through, bytes_max);
                events.drain(..events.partition_point(|event| event.revision() <= revision));
                match revision < through {
                    true => self.found = Some(Found::Events { events, through }),
                    false => drop(self.replaying.pop_front()),
                }
                (selected, revision)
            }
            None => {
                let Some(recent) = hub.recent.since(*next) else {
                    *hits = None;
                    hub.index.remove(&filter.span(), (self.number, id));
                    self.replaying.push_back(id);
                    self.postpone_progress();
                    return None;
                };
                let through = self.barrier.unwrap_or(hub.recent.head());
                match hits {
                    Some(hits) => filter.select(
                        hits.iter().map(|hit| hub.recent.get(*hit)),
                        through,
                        bytes_max,
                    ),
                    None => filter.select(recent, through, bytes_max),
                }
            }
        };
        *next = revision + 1;
        if let Some(hits) = hits {
            hits.retain(|hit| revision < hub.recent.get(*hit).revision());
        }
        *has_sent |= !events.is_empty();
        hub.events_sent += events.len() as u64;
        let allows_fragments = filter.fragment;
        self.schedule(hub, id);
        (!events.is_empty()).then_some(Notification::Events {
            id,
            revision,
            events,
            allows_fragments,
        })
    }

    /// Queues the next turn of a watcher, or marks it as synced.
    fn schedule(&mut self, hub: &mut Hub, id: i64) {
        let watcher = self.watchers.get_mut(&id).expect(EXISTS);
        if watcher.is_synced() {
            return;
        }
        if hub.recent.head() < watcher.next {
            watcher.hits = Some(Vec::new());
            hub.index.insert(&watcher.filter.span(), (self.number, id));
        } else if self.barrier.is_some_and(|barrier| watcher.next <= barrier) {
            self.turns.push_front(Turn::Watcher(id));
        } else {
            self.turns.push_back(Turn::Watcher(id));
        }
    }

    /// Adds this stream to `status`.
    pub(super) fn count(&self, hub: &Hub, status: &mut WatchStatus) {
        status.streams += 1;
        status.watchers += self.watchers.len() as u64;
        for watcher in self.watchers.values().filter(|watcher| !watcher.is_synced()) {
            let behind = u64::try_from(hub.recent.head() + 1 - watcher.next).unwrap_or(0);
            status.revisions_behind = status.revisions_behind.max(behind);
            status.slow_watchers += u64::from(hub.recent.since(watcher.next).is_none());
        }
    }
}

const EXISTS: &str = "a cancelled watcher leaves the index and the queues";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Store;

    #[test]
    fn a_watcher_with_too_many_unread_events_leaves_the_index() {
        let mut stream = Store::new().reader().watch();
        let request = WatchCreateRequest { key: "a".into(), ..Default::default() };
        let (id, _) = stream.create(&request).unwrap();
        for (number, revision) in (0..=HITS_MAX).zip(2..) {
            let (event, revisions) = (Some((number, &b"a"[..])), revision..revision + 1);
            let leaves = stream.with(|it, _| it.on_change(id, event, revisions, &mut Vec::new()));
            assert_eq!(leaves, number == HITS_MAX);
        }
    }
}
