//! The watchers of one stream, which are served in turns.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::task::Waker;

use quorate_proto::etcdserverpb::WatchCreateRequest;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;

use super::index::Entry;
use super::read::{Read, Scope};
use super::{Events, Hub, Lag, Notification, WatchError, WatchStatus, WatchStep};
use crate::mvcc::history::{Missing, Position, Update};
use crate::mvcc::span::{End, Span};
use crate::mvcc::version::Version;
use crate::shared::{Shared, Status};

/// The approximate memory of a watcher, including the positions of its unread changes but not its
/// keys.
const WATCHER_BYTES: usize = 768;

/// The number of unread events above which a watcher leaves the index, and scans all changes.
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
    /// The store's revision when the client last created a watcher or requested progress. No
    /// progress notification may report a lower revision.
    progress_min: i64,
    /// The memory of the watchers.
    pub(super) bytes: usize,
    turns: VecDeque<Turn>,
    replaying: BTreeSet<i64>,
    /// The incomplete notification of the watcher whose turn is next. A stream keeps only one,
    /// which limits its memory.
    read: Option<Box<Read>>,
    /// The number of unanswered progress requests.
    progress_requests: u64,
    /// The revision of the queued [`Turn::Progress`]. Earlier turns stop at this revision.
    barrier: Option<i64>,
    pub(super) waker: Option<Waker>,
    /// The name of the client, for reports.
    pub(super) client: Arc<str>,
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
    /// The positions of the unread changes. This is `None` if they are unknown, so that the watcher
    /// must scan the history. An empty list means that the watcher is synced.
    hits: Option<Vec<Position>>,
    /// True if the last turn found many changes.
    is_dense: bool,
    /// True if the watcher has had an event since the last periodic progress.
    has_sent: bool,
}

impl Watcher {
    fn is_synced(&self) -> bool {
        self.hits.as_ref().is_some_and(Vec::is_empty)
    }

    /// Starts the watcher's next notification.
    fn begin_read(&self) -> Read {
        let position = Position::start_of(self.next);
        Read { events: Events::default(), position, is_dense: self.is_dense }
    }

    /// Moves past the changes of a complete read.
    fn finish_read(&mut self, read: &Read) {
        self.next = read.position.revision;
        self.is_dense = read.is_dense;
        self.has_sent |= 0 < read.events.len();
        if let Some(hits) = &mut self.hits {
            hits.retain(|hit| read.position <= *hit);
        }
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
    pub(super) fn new(request: &WatchCreateRequest, compacted: i64) -> Self {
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

    pub(super) fn selects(&self, Update { version, .. }: &Update) -> bool {
        let is_omitted = if version.is_tombstone() { self.omits_deletes } else { self.omits_puts };
        !is_omitted && self.span().has(version.key_bytes())
    }

    /// Returns the previous pair that the event of a change includes.
    pub(super) fn previous<'a>(&self, update: &'a Update) -> Option<&'a Version> {
        let previous = update.previous.as_ref().filter(|_| self.wants_previous(update));
        previous.filter(|previous| !previous.is_tombstone())
    }

    /// Returns whether a compaction has removed a previous pair that the event needs.
    pub(super) fn lacks_previous(&self, update: &Update) -> bool {
        let replaces_pair = || update.version.metadata().version != 1;
        self.wants_previous(update) && update.previous.is_none() && replaces_pair()
    }

    /// Returns whether the event of a change should include the previous pair. As in etcd, an event
    /// at the compacted revision does not.
    fn wants_previous(&self, update: &Update) -> bool {
        self.prev_kv && self.compacted < update.version.revision()
    }
}

pub(super) fn watcher_bytes(key: &[u8], range_end: &[u8]) -> usize {
    WATCHER_BYTES + key.len().max(1) + range_end.len()
}

impl Stream {
    pub(super) fn new(number: u64) -> Self {
        Self { number, ..Self::default() }
    }

    /// Adds a watcher, and returns its id.
    pub(super) fn create(
        &mut self,
        hub: &mut Hub,
        request: &WatchCreateRequest,
        status: &Status,
    ) -> Result<i64, WatchError> {
        let filter = Arc::new(Filter::new(request, status.compacted));
        if filter.start < 0 {
            return Err(WatchError::NegativeRevision);
        }
        if matches!(filter.span().end, End::Before(end) if end <= &filter.key[..]) {
            return Err(WatchError::EmptyRange);
        }

        let id = self.choose_id(request.watch_id)?;
        self.bytes += watcher_bytes(&filter.key, &filter.range_end);

        // Never report progress below this watcher's start or the current revision. A client
        // resumes all its watchers after the last progress, and would then receive events from
        // before that start.
        self.start_max = self.start_max.max(filter.start);
        self.progress_min = status.revision;

        // As in etcd, a watcher without a start revision receives only future changes.
        let next = if filter.start == 0 { status.revision + 1 } else { filter.start };
        let watcher = Watcher { filter, next, hits: None, is_dense: false, has_sent: false };
        self.watchers.insert(id, watcher);

        // Withdraw a queued progress notification. Its revision was chosen without this watcher,
        // and may be too low now.
        self.postpone_progress();
        self.schedule(hub, id);
        Ok(id)
    }

    /// Returns the requested id, or the next free one if `requested` is 0.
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
        let Some(watcher) = self.watchers.get(&id) else { return false };
        if !watcher.is_synced() {
            self.read.take_if(|_| self.turns.front() == Some(&Turn::Watcher(id)));
            self.turns.retain(|turn| *turn != Turn::Watcher(id));
        }

        self.remove(hub, id);
        true
    }

    /// Removes a watcher that has no queued turn.
    fn remove(&mut self, hub: &mut Hub, id: i64) {
        let Watcher { filter, next, .. } = self.watchers.remove(&id).expect(EXISTS);
        let watcher = (self.number, id);
        self.bytes -= watcher_bytes(&filter.key, &filter.range_end);
        self.replaying.remove(&id);
        hub.searches.remove(&watcher);
        hub.waiting.remove(&(next, watcher));
        hub.index.remove(&Entry { filter, watcher });
    }

    pub(super) fn ranges(&self) -> impl Iterator<Item = (i64, &[u8], &[u8])> {
        self.watchers
            .iter()
            .map(|(id, Watcher { filter, .. })| (*id, &*filter.key, &*filter.range_end))
    }

    /// Removes up to `count` watchers. Returns whether any remain.
    pub(super) fn close(&mut self, hub: &mut Hub, count: usize) -> bool {
        self.turns.clear();
        for id in Vec::from_iter(self.watchers.keys().copied().take(count)) {
            self.cancel(hub, id);
        }
        !self.watchers.is_empty()
    }

    /// Handles a change at `revision`. `hit` is its position, or `None` if any key may have
    /// changed. Returns whether the watcher leaves the index.
    pub(super) fn on_change(
        &mut self,
        id: i64,
        revision: i64,
        hit: Option<Position>,
        wakers: &mut Vec<Waker>,
    ) -> bool {
        let watcher = self.watchers.get_mut(&id).expect(EXISTS);
        if watcher.is_synced() {
            watcher.next = revision;
            self.turns.push_back(Turn::Watcher(id));
            wakers.extend(self.waker.take());
        }

        // Remember the position of the change. If it is unknown, or if there are too many, the
        // watcher must scan the history instead.
        match (&mut watcher.hits, hit) {
            (Some(hits), Some(hit)) if hits.len() < HITS_MAX => hits.push(hit),
            (hits, _) => *hits = None,
        }
        watcher.hits.is_none()
    }

    pub(super) fn request_progress(&mut self, revision: i64) {
        self.progress_requests += u64::from(!self.watchers.is_empty());
        self.progress_min = revision;
    }

    /// Returns whether a progress request waits for a revision that is not dispatched.
    pub(super) fn awaits_dispatch(&self, hub: &Hub) -> bool {
        self.progress_requests > 0 && hub.head < self.progress_min
    }

    pub(super) fn periodic_progress(&mut self, hub: &Hub) -> Vec<Notification> {
        // Withdraw a queued progress notification for the whole stream. It could otherwise follow
        // the notifications below with a lower revision.
        self.postpone_progress();
        let revision = hub.head;
        if revision < self.progress_min {
            return Vec::new();
        }

        let progress = |(&id, watcher): (&i64, &mut Watcher)| {
            let is_due = !std::mem::take(&mut watcher.has_sent) && watcher.filter.progress_notify;
            (is_due && watcher.is_synced() && watcher.filter.start <= revision)
                .then_some(Notification::Progress { id: Some(id), revision })
        };
        self.watchers.iter_mut().filter_map(progress).collect()
    }

    /// Runs the next turn. If there is none, saves `waker` for the next dispatch.
    pub(super) fn step(&mut self, hub: &mut Hub, shared: &Shared, waker: &Waker) -> WatchStep {
        // Queue the answer to a progress request, unless a watcher is replaying old changes. All
        // watchers stop at the answer's revision until it is sent, so they would have to wait for
        // that replay.
        let can_answer = self.replaying.is_empty() && !self.awaits_dispatch(hub);
        if self.progress_requests > 0 && self.barrier.is_none() && can_answer {
            self.barrier = Some(hub.head);
            self.turns.push_back(Turn::Progress);
        }

        let notification = match self.turns.pop_front_if(|_| !hub.is_paused) {
            Some(Turn::Watcher(id)) => self.serve(hub, shared, id),
            Some(Turn::Progress) => self.answer_progress(),
            None if self.awaits_dispatch(hub) && !hub.is_paused => None,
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
        // Send no progress below the start revision of any watcher. A client would resume that
        // watcher at the reported revision, which is too early.
        if revision < self.start_max {
            // Drop the other pending requests too, except for the latest, which may have arrived
            // after the store reached that start revision. Then recompute `start_max`, because the
            // watcher with the highest start may have been cancelled.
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

    /// Runs one turn of a watcher.
    fn serve(&mut self, hub: &mut Hub, shared: &Shared, id: i64) -> Option<Notification> {
        let watcher = self.watchers.get_mut(&id).expect(EXISTS);
        let mut read = match self.read.take() {
            Some(incomplete) => *incomplete,
            None => watcher.begin_read(),
        };

        // End a watcher that starts before the compacted revision, even if this member still has
        // the changes. Otherwise the result would differ between members.
        if watcher.next < watcher.filter.compacted {
            return Some(self.end_compacted(hub, shared, id));
        }

        // Read only up to the revision of a queued progress notification, because later events must
        // follow it. The end is never before the watcher's own position.
        let last_revision = self.barrier.unwrap_or(hub.head);
        let end = Position::start_of(watcher.next.max(last_revision + 1));
        let scope = Scope { watcher: (self.number, id), filter: &watcher.filter, end };
        match read.run(hub, shared, scope, watcher.hits.as_deref()) {
            Ok(()) => {}
            Err(Missing::Discarded) => hub.is_paused = true,
            Err(Missing::Compacted(_)) => return Some(self.end_compacted(hub, shared, id)),
        }

        // If the notification is incomplete, give the same watcher the next turn too. The stream
        // can keep only one incomplete notification.
        if !read.is_complete() {
            self.read = Some(Box::new(read));
            self.turns.push_front(Turn::Watcher(id));
            return None;
        }

        watcher.finish_read(&read);
        let revision = watcher.next - 1;
        let allows_fragments = watcher.filter.fragment;
        let is_replaying = read.position != end && revision < hub.recent_after;
        self.set_replaying(id, is_replaying);
        self.schedule(hub, id);

        let events = read.events;
        hub.events_sent += events.len() as u64;
        let has_events = 0 < events.len();
        has_events.then_some(Notification::Events { id, revision, events, allows_fragments })
    }

    /// Removes a watcher whose next changes are compacted, and returns its last notification.
    fn end_compacted(&mut self, hub: &mut Hub, shared: &Shared, id: i64) -> Notification {
        self.remove(hub, id);
        Notification::Compacted { id, compacted: shared.read().status.compacted }
    }

    fn set_replaying(&mut self, id: i64, is_replaying: bool) {
        if !is_replaying {
            self.replaying.remove(&id);
            return;
        }

        // Withdraw a queued progress notification when a replay begins. All other watchers would
        // otherwise wait for that replay.
        let is_new = self.replaying.insert(id);
        if is_new {
            self.postpone_progress();
        }
    }

    /// Queues the next turn of a watcher, or marks it as synced.
    fn schedule(&mut self, hub: &mut Hub, id: i64) {
        let watcher = self.watchers.get_mut(&id).expect(EXISTS);
        if watcher.is_synced() {
            return;
        }

        // Mark a watcher as synced if it has read all dispatched revisions. The exception is a
        // watcher whose start is compacted, which can occur here while the dispatch lags behind a
        // compaction. That watcher needs a turn, because only a turn cancels it.
        let is_compacted = watcher.next < watcher.filter.compacted;
        if hub.head < watcher.next && watcher.hits.is_none() && !is_compacted {
            watcher.hits = Some(Vec::new());
            watcher.is_dense = false;
            // Put the watcher into `waiting` instead of the index if it starts at a later revision.
            // Also do so during a round, because the dispatch may already have searched the index
            // for the watcher's next changes, and the watcher would miss them.
            if hub.head + 1 < watcher.next || hub.is_dispatching() {
                hub.waiting.insert((watcher.next, (self.number, id)));
            } else {
                let filter = watcher.filter.clone();
                hub.index.insert(Entry { filter, watcher: (self.number, id) });
            }
        } else if self.barrier.is_some_and(|barrier| watcher.next <= barrier) {
            self.turns.push_front(Turn::Watcher(id));
        } else {
            self.turns.push_back(Turn::Watcher(id));
        }
    }

    /// Returns the lag of the slowest watcher, unless all are synced.
    pub(super) fn lag(&self, hub: &Hub) -> Option<Lag> {
        let unsynced = self.watchers.values().filter(|watcher| !watcher.is_synced());
        let slowest = unsynced.min_by_key(|watcher| watcher.next)?;
        let revisions = u64::try_from(hub.head + 1 - slowest.next).ok().filter(|lag| 0 < *lag)?;
        let key = slowest.filter.key.iter().take(Lag::KEY_BYTES_MAX).copied().collect();
        Some(Lag { client: self.client.clone(), key, revisions })
    }

    /// Adds this stream to `status`.
    pub(super) fn count(&self, hub: &Hub, status: &mut WatchStatus) {
        status.streams += 1;
        status.watchers += self.watchers.len() as u64;
        for watcher in self.watchers.values().filter(|watcher| !watcher.is_synced()) {
            let behind = u64::try_from(hub.head + 1 - watcher.next).unwrap_or(0);
            status.revisions_behind = status.revisions_behind.max(behind);
            status.slow_watchers += u64::from(watcher.next <= hub.recent_after);
        }
    }
}

const EXISTS: &str = "a cancelled watcher leaves the index and the queues";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Store;

    #[test]
    fn a_compacted_watcher_is_cancelled_although_its_start_is_not_dispatched() {
        let store = Store::new();
        let mut stream = store.reader().watch();

        // The dispatch is still at revision 1, but the store has been compacted beyond the start.
        let status = Status { revision: 12, compacted: 10, ..store.status() };
        let request =
            WatchCreateRequest { key: "a".into(), start_revision: 5, ..Default::default() };
        stream.with(|state, hub| state.create(hub, &request, &status)).unwrap();

        let step = stream.step(Waker::noop());

        assert!(matches!(step, WatchStep::Send(Notification::Compacted { .. })), "{step:?}");
    }

    #[test]
    fn a_watcher_with_too_many_unread_events_leaves_the_index() {
        let mut stream = Store::new().reader().watch();
        let request = WatchCreateRequest { key: "a".into(), ..Default::default() };
        let (id, _) = stream.create(&request).unwrap();

        // Report one change for each revision, and let the watcher read none of them.
        for (unread, revision) in (1..=HITS_MAX + 1).zip(2..) {
            let hit = Some(Position::start_of(revision));
            let is_leaving =
                stream.with(|state, _| state.on_change(id, revision, hit, &mut Vec::new()));

            assert_eq!(is_leaving, HITS_MAX < unread, "{unread} unread events");
        }
    }
}
