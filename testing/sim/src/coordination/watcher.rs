//! A client with several watchers on one stream, which it resumes at any member.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Wake, Waker};

use quorate_proto::etcdserverpb::WatchCreateRequest;
use quorate_store::{Error, Notification, WatchStep, WatchStream};

use super::watch_checker::Watcher;
use super::{Cluster, Model, requests};
use crate::checkers::{Checker, ensure, violated};
use crate::runner::{Mark, Trace};
use crate::workloads::is_unavailable;
use crate::world::{SECOND, Time};

/// The number of watch ids of a client. They are few, so that they are often reused.
const IDS: u64 = 6;

/// A client's watchers and their stream.
#[derive(Default)]
pub(super) struct WatchClient {
    /// The watchers that the stream has not created yet.
    requests: BTreeMap<i64, WatchCreateRequest>,
    connection: Option<Connection>,
    /// True once a watcher has received an event, or has ended.
    pub(super) has_fired: bool,
}

/// A stream at a member, and the task that serves it.
struct Connection {
    member: usize,
    incarnation: u32,
    stream: WatchStream,
    watchers: BTreeMap<i64, Watcher>,
    /// The task runs only if it was woken, so a lost wake-up is detected.
    is_awake: Arc<Flag>,
    /// The time until which a slow client reads nothing.
    read_at: Time,
    /// The mean time between two reads of the client.
    pace: Time,
    /// The member's revision at a progress request that it must answer.
    progress: Option<i64>,
    /// True if a value was unreadable, which ends the stream.
    has_failed: bool,
}

#[derive(Default)]
struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

impl WatchClient {
    pub(super) fn with(requests: Vec<WatchCreateRequest>) -> Self {
        Self { requests: (1..).zip(requests).collect(), ..Self::default() }
    }

    /// Occasionally adds a watcher, or replaces one.
    pub(super) fn maybe_change_watchers(&mut self, cluster: &mut Cluster) {
        if !cluster.is_closing && cluster.every(SECOND / 2) {
            let id = cluster.random.between(1, IDS).cast_signed();
            self.requests.insert(id, requests::random_watch(cluster));
        }
    }

    pub(super) fn tick(&mut self, cluster: &mut Cluster, trace: &mut Trace) {
        if let Some(old) = self.connection.take_if(|connection| connection.ends(cluster)) {
            for (id, watcher) in old.watchers {
                self.requests.entry(id).or_insert(watcher.request);
                cluster.marks.hit(Mark::WatchResumed);
            }
        }

        let Some(connection) = &mut self.connection else {
            self.connection = Connection::open(cluster);
            return;
        };
        if cluster.servers[connection.member].process.is_some_and(|process| process.is_paused) {
            return;
        }

        while let Some((watch_id, request)) = self.requests.pop_first() {
            trace.append(format_args!("; m{} creates {request:?}", connection.member + 1));
            connection.create(cluster, WatchCreateRequest { watch_id, ..request });
        }

        for notification in connection.read(cluster) {
            let Some(notification) = connection.load(cluster, notification) else {
                connection.has_failed = true;
                return;
            };
            self.has_fired |= !matches!(notification, Notification::Progress { .. });
            connection.check(cluster, notification, trace);
        }

        connection.check_idle(cluster);
    }

    /// Describes a watcher that has not reached the model's revision, if any.
    pub(super) fn unfinished(&self, model: &Model) -> Option<String> {
        if let Some(request) = self.requests.values().next() {
            return Some(format!("{request:?} has no stream"));
        }

        let mut watchers = self.connection.as_ref()?.watchers.values();
        let behind = watchers.find(|watcher| watcher.next <= model.revision())?;
        Some(format!("{behind:?} has not reached revision {}", model.revision()))
    }
}

impl Connection {
    fn open(cluster: &mut Cluster) -> Option<Self> {
        let member = cluster.random.index(cluster.servers.len());
        let server = &cluster.servers[member];
        Some(Self {
            member,
            incarnation: server.process.filter(|process| !process.is_paused)?.incarnation,
            stream: server.reader().watch(),
            watchers: BTreeMap::new(),
            is_awake: Arc::default(),
            read_at: 0,
            pace: cluster.random.magnitude(1000, SECOND / 20),
            progress: None,
            has_failed: false,
        })
    }

    /// Returns whether the connection breaks now. At the end of a run, a client leaves only a
    /// lagging member, because a new stream could hide a stuck one.
    fn ends(&self, cluster: &mut Cluster) -> bool {
        if self.has_failed {
            return true;
        }

        let process = cluster.servers[self.member].process;
        process.filter(|process| process.incarnation == self.incarnation).is_none_or(|process| {
            if cluster.is_closing {
                process.applied < cluster.model.index && cluster.every(SECOND)
            } else {
                cluster.every(10 * SECOND)
            }
        })
    }

    fn wake(&self) {
        self.is_awake.0.store(true, Relaxed);
    }

    fn create(&mut self, cluster: &mut Cluster, request: WatchCreateRequest) {
        let id = request.watch_id;
        let status = cluster.servers[self.member].reader().status();
        let existed = self.watchers.contains_key(&id);
        ensure!(self.stream.cancel(id) == existed, Watch, "cancelling {id} returned {}", !existed);

        let created = self.stream.create(&request);
        ensure!(
            created == Ok((id, status.revision)),
            Watch,
            "{request:?} returned {created:?} at revision {}",
            status.revision
        );

        if cluster.model.revision() + 1 < request.start_revision {
            cluster.marks.hit(Mark::WatchFuture);
        } else if status.revision + 1 < request.start_revision {
            cluster.marks.hit(Mark::WatchAheadOfMember);
        } else if status.compacted == request.start_revision {
            cluster.marks.hit(Mark::WatchAtCompacted);
        }

        self.watchers.insert(id, Watcher::new(request, status.revision, status.compacted));
        self.progress = None;
        self.wake();
    }

    /// Runs a few steps of the stream, unless the client is slow.
    fn read(&mut self, cluster: &mut Cluster) -> Vec<Notification> {
        if cluster.now.at < self.read_at {
            return Vec::new();
        }

        if cluster.every(SECOND / 4) {
            self.read_at = cluster.now.at + cluster.delay();
        }

        if cluster.every(SECOND / 4) {
            let revision = cluster.servers[self.member].reader().revision();
            let start = self.watchers.values().map(|watcher| watcher.request.start_revision).max();
            self.progress = start.filter(|start| *start <= revision).map(|_| revision);
            self.stream.request_progress();
            self.wake();
        }

        let mut notifications = Vec::new();
        if cluster.every(SECOND / 4) {
            notifications = self.stream.periodic_progress();
        }
        if !cluster.is_closing && !cluster.every(self.pace) {
            return notifications;
        }

        if 0 < cluster.servers[self.member].reader().watch_status().slow_watchers {
            cluster.marks.hit(Mark::WatchReplayed);
        }

        let waker = Waker::from(Arc::clone(&self.is_awake));
        for _ in 0..cluster.random.magnitude(1, 64) {
            if !self.is_awake.0.load(Relaxed) {
                break;
            }
            match self.stream.step(&waker) {
                WatchStep::Send(notification) => notifications.push(notification),
                WatchStep::Again => {}
                WatchStep::Idle => self.is_awake.0.store(false, Relaxed),
            }
        }

        notifications
    }

    /// Returns a notification with its values, unless one is unreadable.
    fn load(&self, cluster: &mut Cluster, notification: Notification) -> Option<Notification> {
        let Notification::Events { id, revision, events, allows_fragments } = notification else {
            return Some(notification);
        };
        if 0 < events.unloaded_bytes() {
            cluster.marks.hit(Mark::WatchLoaded);
        }

        let events = match cluster.servers[self.member].reader().load_events(events) {
            Ok(events) => events,
            // A recent event outlives a compaction, and its value may have left the files.
            Err(Error::Compacted) => return None,
            Err(error) if is_unavailable(&error) => return None,
            Err(error) => violated(Checker::Watch, format!("events cannot be loaded: {error}")),
        };
        Some(Notification::Events { id, revision, events, allows_fragments })
    }

    fn check(&mut self, cluster: &mut Cluster, notification: Notification, trace: &mut Trace) {
        let model = &cluster.model;
        let member = self.member + 1;
        let (mark, revision) = match notification {
            Notification::Events { id, revision, events, .. } => {
                let events: Vec<_> = events.map(|event| event.to_proto()).collect();
                self.watcher(id).on_notified(model, revision, &events);
                (Mark::WatchEvents, revision)
            }
            Notification::Progress { id: Some(id), revision } => {
                self.watcher(id).on_notified(model, revision, &[]);
                (Mark::ProgressPeriodic, revision)
            }
            Notification::Progress { id: None, revision } => {
                self.watchers.values_mut().for_each(|one| one.on_notified(model, revision, &[]));
                self.progress.take_if(|requested| *requested <= revision);
                (Mark::ProgressRequested, revision)
            }
            Notification::Compacted { id, compacted } => {
                self.watcher(id).on_compacted(model, compacted);
                self.watchers.remove(&id);
                self.progress.take_if(|_| self.watchers.is_empty());
                (Mark::WatchCompacted, compacted)
            }
        };

        cluster.marks.hit(mark);
        trace.add(revision.cast_unsigned());
        trace.append(format_args!("; m{member} sends {mark:?} at {revision}"));
    }

    fn check_idle(&mut self, cluster: &Cluster) {
        // A discarded state has no events. The dispatch must wake the stream after the snapshot.
        let server = &cluster.servers[self.member];
        if self.is_awake.0.load(Relaxed) || server.are_watches_paused {
            return;
        }

        ensure!(self.progress.is_none(), Watch, "an idle stream has an open progress request");
        let dispatched = server.dispatched;
        self.watchers.values_mut().for_each(|watcher| watcher.on_idle(&cluster.model, dispatched));
    }

    fn watcher(&mut self, id: i64) -> &mut Watcher {
        let unknown = || violated(Checker::Watch, format!("the ended watcher {id} was notified"));
        self.watchers.get_mut(&id).unwrap_or_else(unknown)
    }
}
