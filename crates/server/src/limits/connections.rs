//! The limit on client connections, and the choice of connections to close at that limit.
//!
//! Each connection uses a file descriptor and some memory. Legitimate clients stay idle for hours,
//! so there is no idle timeout. However, a new connection must soon send a request or complete the
//! HTTP/2 handshake.
//!
//! A connection is *anonymous* until a call on it has identified a user. If users are disabled, any
//! call on a client URL is enough. Near the limit, anonymous connections are closed first, even
//! with active calls. Then idle connections are closed, beginning with those idle the longest.
//!
//! A user's connection with an active call is closed only if it has left a response unread, and
//! other clients need its resources ([`super::old_budget`]). The last few connections below the limit
//! are reserved for health probes, so that a busy member is not mistaken for a dead one.
//!
//! The metrics URLs have their own, smaller table, in which all connections are anonymous.
//!
//! There is no per-address limit, because all clients behind a proxy or a NAT have the same
//! address. However, the address with the most anonymous connections loses its own first.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use rustix::process::{Resource, getrlimit};
use tokio::sync::{Notify, Semaphore, SemaphorePermit, SetOnce, oneshot};
use tokio::time::{timeout, timeout_at};

/// The maximum number of connections to client URLs. Further connections wait to be accepted.
const CONNECTIONS_MAX: usize = 16_000;

/// The maximum number of concurrent calls on one connection.
pub(crate) const STREAMS_MAX: u32 = 1_000;

/// The number of concurrent calls above which a connection accepts no call that waits.
pub(crate) const WAITING_CALLS_MAX: usize = STREAMS_MAX as usize * 9 / 10;

/// The bounds on the number of connections to metrics URLs.
const METRICS_CONNECTIONS_MIN: usize = 16;
pub(crate) const METRICS_CONNECTIONS_MAX: usize = 256;

/// The file descriptors reserved for the log, peer connections and other internal uses.
const DESCRIPTORS_RESERVED: usize = 128;

/// See [`Connections::first_call_max`].
pub(crate) const FIRST_CALL_MAX: Duration = Duration::from_secs(10);

/// The seconds without progress after which a response is considered stalled. Its client may be
/// disconnected to free its resources.
const STALL_SECONDS_MAX: u64 = 30;

/// The time in which a client must read a response that is outside the memory budget.
pub(crate) const READ_TIME_MAX: Duration = Duration::from_secs(10);

/// The maximum size of a chunk passed to hyper. While the client's flow-control window is closed,
/// hyper buffers a chunk. The memory budget does not cover that buffer, so chunks must be small.
const CHUNK_BYTES_MAX: usize = 16 * 1024;

/// The minimum interval between scans for stalled clients.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);

/// The connections to the client URLs of all members in this process, which share its descriptors.
pub(crate) static CONNECTIONS: LazyLock<Connections> = LazyLock::new(|| {
    let slots = descriptors().saturating_sub(metrics_slots()).clamp(1, CONNECTIONS_MAX);
    Connections::new(slots, FIRST_CALL_MAX)
});

/// The connections to the metrics URLs.
pub(crate) static METRICS_CONNECTIONS: LazyLock<Connections> =
    LazyLock::new(|| Connections::new(metrics_slots(), FIRST_CALL_MAX));

/// Returns the number of file descriptors for both kinds of connections.
fn descriptors() -> usize {
    let limit = getrlimit(Resource::Nofile).current.and_then(|limit| limit.try_into().ok());
    limit.unwrap_or(usize::MAX).saturating_sub(DESCRIPTORS_RESERVED)
}

fn metrics_slots() -> usize {
    (descriptors() / 8).clamp(METRICS_CONNECTIONS_MIN, METRICS_CONNECTIONS_MAX)
}

/// The table of open connections.
#[derive(Debug)]
pub(crate) struct Connections {
    slots: Semaphore,
    /// The number of open connections above which some are evicted.
    evict_threshold: usize,
    /// The number of open connections above which new ones serve only probes.
    probe_threshold: usize,
    /// The number of connections to evict at a time.
    batch: usize,
    /// The time limit for the first call on a connection.
    first_call_max: Duration,
    open: Mutex<Open>,
    /// The reference point of [`Connection::idle_since`] and [`Connection::unread`].
    epoch: Instant,
}

#[derive(Debug, Default)]
struct Open {
    next: u64,
    connections: BTreeMap<u64, Arc<Connection>>,
    /// The number of connections that are closing.
    ending: usize,
    /// The time of the last scan for stalled clients.
    searched_at: Option<Instant>,
}

/// An open connection.
#[derive(Debug)]
pub(crate) struct Connection {
    epoch: Instant,
    pub(crate) address: SocketAddr,
    /// The number of active calls.
    calls: AtomicUsize,
    is_anonymous: AtomicBool,
    /// The time when the last call ended or the connection opened, in milliseconds since `epoch`.
    idle_since: AtomicU64,
    /// The number of responses that wait for the client, by the second of their last progress.
    unread: Mutex<BTreeMap<u64, usize>>,
    /// True if the connection serves only probes.
    is_for_probes: bool,
    is_ending: AtomicBool,
    /// True if the client has stopped reading, so the connection closes despite active calls.
    is_stalled: AtomicBool,
    /// A flag that is set once the connection is no longer pending (`net::listen`).
    established: SetOnce<()>,
    /// True if the connection lost its permit while it was pending.
    has_lost_permit: AtomicBool,
    end: Notify,
}

/// An open connection's share of the connection limit, which is released on drop.
#[derive(Debug)]
pub(crate) struct Slot<'c> {
    connections: &'c Connections,
    number: u64,
    connection: Arc<Connection>,
    first_call_by: tokio::time::Instant,
    _permit: SemaphorePermit<'c>,
}

impl Connections {
    fn new(slots: usize, first_call_max: Duration) -> Self {
        Self {
            slots: Semaphore::new(slots.min(Semaphore::MAX_PERMITS)),
            evict_threshold: slots - slots / 10,
            probe_threshold: slots - slots / 32,
            batch: (slots / 100).max(1),
            first_call_max,
            open: Mutex::default(),
            epoch: Instant::now(),
        }
    }

    /// Waits for a free slot, and closes stalled connections in the meantime.
    pub(crate) async fn reserve(&self) -> SemaphorePermit<'_> {
        loop {
            match timeout(SEARCH_PAUSE, self.slots.acquire()).await {
                Ok(permit) => return permit.expect("the semaphore is never closed"),
                Err(_) => self.end_stalled(),
            }
        }
    }

    /// Registers an accepted connection. If too many are open, closes some others.
    pub(crate) fn open<'c>(&'c self, permit: SemaphorePermit<'c>, address: SocketAddr) -> Slot<'c> {
        let mut open = self.lock();
        let connection = Arc::new(Connection {
            epoch: self.epoch,
            calls: AtomicUsize::new(0),
            address: SocketAddr::new(address.ip().to_canonical(), address.port()),
            is_anonymous: AtomicBool::new(true),
            idle_since: AtomicU64::new(milliseconds(self.epoch)),
            unread: Mutex::default(),
            is_for_probes: open.connections.len() >= self.probe_threshold,
            is_ending: AtomicBool::new(false),
            is_stalled: AtomicBool::new(false),
            established: SetOnce::new(),
            has_lost_permit: AtomicBool::new(false),
            end: Notify::new(),
        });
        if open.connections.len() - open.ending >= self.evict_threshold {
            open.evict(self.batch);
        }
        let number = open.next;
        open.next += 1;
        open.connections.insert(number, connection.clone());
        let first_call_by = tokio::time::Instant::now() + self.first_call_max;
        Slot { connections: self, number, connection, first_call_by, _permit: permit }
    }

    /// Closes the connections with a response that made no progress for [`STALL_SECONDS_MAX`].
    pub(crate) fn end_stalled(&self) {
        let mut open = self.lock();
        if open.searched_at.is_some_and(|time| time.elapsed() < SEARCH_PAUSE) {
            return;
        }
        open.searched_at = Some(Instant::now());
        let stalled_since = self.epoch.elapsed().as_secs().saturating_sub(STALL_SECONDS_MAX);
        let is_stalled = |connection: &&Arc<Connection>| {
            connection.unread().keys().next().is_some_and(|second| *second < stalled_since)
                && !connection.is_ending.load(Ordering::Relaxed)
        };
        let stalled: Vec<_> = open.connections.values().filter(is_stalled).cloned().collect();
        if stalled.is_empty() {
            return;
        }
        let connections = stalled.len();
        tracing::warn!(connections, "closing connections whose clients stopped reading");
        for connection in &stalled {
            connection.is_ending.store(true, Ordering::Relaxed);
            connection.end_as_stalled();
        }
        open.ending += connections;
    }

    fn lock(&self) -> MutexGuard<'_, Open> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Open {
    /// Closes up to `count` connections, in the order that the module's comment describes.
    fn evict(&mut self, count: usize) {
        let open = self.connections.values().filter(|it| !it.is_ending.load(Ordering::Relaxed));
        let mut anonymous = BTreeMap::<IpAddr, usize>::new();
        for connection in open.clone().filter(|connection| connection.is_anonymous()) {
            *anonymous.entry(connection.address.ip()).or_default() += 1;
        }
        let mut ranked: Vec<_> = (open.filter(|it| it.is_anonymous() || it.is_idle()))
            .map(|connection| {
                let crowd =
                    anonymous.get(&connection.address.ip()).filter(|_| connection.is_anonymous());
                ((Reverse(crowd), connection.idle_since.load(Ordering::Relaxed)), connection)
            })
            .collect();
        if count < ranked.len() {
            ranked.select_nth_unstable_by_key(count, |&(rank, _)| rank);
            ranked.truncate(count);
        }
        for (_, connection) in &ranked {
            connection.is_ending.store(true, Ordering::Relaxed);
            connection.end.notify_one();
        }
        self.ending += ranked.len();
    }
}

impl Slot<'_> {
    pub(crate) fn connection(&self) -> &Arc<Connection> {
        &self.connection
    }

    /// Restarts the time for the first call, after the connection has waited for the server.
    pub(crate) fn restart_deadline(&mut self) {
        self.first_call_by = tokio::time::Instant::now() + self.connections.first_call_max;
    }

    /// Runs a step. Returns `None` if the connection must close first.
    pub(crate) async fn unless_ended<T>(&self, step: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            output = step => Some(output),
            () = self.end() => None,
        }
    }

    /// Waits until the connection must close.
    pub(crate) async fn end(&self) {
        let connection = &self.connection;
        let notified = timeout_at(self.first_call_by, connection.end.notified()).await;
        let may_stay = !connection.is_anonymous() || connection.is_established();
        if notified.is_err() && may_stay {
            connection.end.notified().await;
        }
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        let mut open = self.connections.lock();
        open.connections.remove(&self.number);
        open.ending -= usize::from(self.connection.is_ending.load(Ordering::Relaxed));
    }
}

impl Connection {
    /// Returns true if no call is active.
    fn is_idle(&self) -> bool {
        self.calls.load(Ordering::Relaxed) == 0
    }

    pub(crate) fn is_anonymous(&self) -> bool {
        self.is_anonymous.load(Ordering::Relaxed)
    }

    /// Records that a caller on this connection may use the member's data.
    pub(crate) fn on_identified(&self) {
        self.is_anonymous.store(false, Ordering::Relaxed);
    }

    /// Returns true if the connection was evicted while anonymous. It gets no graceful shutdown.
    pub(crate) fn is_evicted_anonymous(&self) -> bool {
        self.is_ending.load(Ordering::Relaxed) && self.is_anonymous()
    }

    fn end_as_stalled(&self) {
        self.is_stalled.store(true, Ordering::Relaxed);
        self.end.notify_one();
    }

    fn unread(&self) -> MutexGuard<'_, BTreeMap<u64, usize>> {
        self.unread.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns true if the connection may be dropped after the grace period.
    pub(crate) fn can_end(&self) -> bool {
        self.is_idle()
            || self.is_stalled.load(Ordering::Relaxed)
            || self.is_displaced()
            || self.is_evicted_anonymous()
    }

    /// Records that the connection is no longer pending.
    pub(crate) fn establish(&self) {
        self.established.set(()).ok();
    }

    pub(crate) fn is_established(&self) -> bool {
        self.established.initialized()
    }

    /// Waits until the connection is established.
    pub(crate) async fn established(&self) {
        self.established.wait().await;
    }

    /// Ends a pending connection in favour of a new one.
    pub(crate) fn displace(&self) {
        self.has_lost_permit.store(true, Ordering::Relaxed);
        self.end.notify_one();
    }

    /// Returns true if the connection was displaced, and is still not established.
    pub(crate) fn is_displaced(&self) -> bool {
        self.has_lost_permit.load(Ordering::Relaxed) && !self.is_established()
    }

    /// Marks the connection as anonymous, so that it has a deadline and is evicted first.
    pub(crate) fn forget_calls(&self) {
        self.is_anonymous.store(true, Ordering::Relaxed);
    }

    /// Records the start of a call.
    pub(crate) fn begin_call(self: &Arc<Self>) -> Call {
        self.calls.fetch_add(1, Ordering::Relaxed);
        if self.is_for_probes {
            // Close the connection after this call, to free the slot for the next probe.
            self.end.notify_one();
        }
        Call { connection: self.clone() }
    }
}

/// An active call. Its connection is not idle until this guard is dropped.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) connection: Arc<Connection>,
}

impl Call {
    /// Returns the number of active calls on the connection.
    pub(crate) fn concurrent(&self) -> usize {
        self.connection.calls.load(Ordering::Relaxed)
    }

    /// Returns true if the connection serves only probes.
    pub(crate) fn is_for_probes(&self) -> bool {
        self.connection.is_for_probes
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let connection = &self.connection;
        connection.idle_since.store(milliseconds(connection.epoch), Ordering::Relaxed);
        connection.calls.fetch_sub(1, Ordering::Relaxed);
    }
}

fn milliseconds(epoch: Instant) -> u64 {
    u64::try_from(epoch.elapsed().as_millis()).unwrap_or(u64::MAX)
}

/// A response body that keeps its call active until the body is dropped. It yields small chunks and
/// records when each is read, so that a stalled client can be detected.
#[derive(Debug)]
pub(crate) struct CallBody<B> {
    body: B,
    call: Call,
    /// The unsent remainder of the current frame.
    rest: Bytes,
    /// The second under which [`Connection::unread`] lists this response.
    unread_since: Option<u64>,
    chunk_bytes_max: usize,
    /// The handle whose drop cancels the deadline. Each chunk has a copy.
    deadline: Option<Arc<oneshot::Sender<()>>>,
}

impl<B> CallBody<B> {
    /// Wraps a response body. It is unread even before the first poll, so that a client that
    /// never reads is also detected as stalled.
    pub(crate) fn new(body: B, call: Call) -> Self {
        let (rest, unread_since, deadline) = Default::default();
        let chunk_bytes_max = CHUNK_BYTES_MAX;
        let mut response = Self { body, call, rest, unread_since, chunk_bytes_max, deadline };
        response.on_progress(true);
        response
    }

    /// Closes the connection unless the whole response is written within `time_max`. This
    /// includes the chunks that hyper still buffers after the end of the body.
    pub(crate) fn with_deadline(mut self, time_max: Duration) -> Self {
        let (connection, (handle, dropped)) = (self.call.connection.clone(), oneshot::channel());
        tokio::spawn(async move {
            if timeout(time_max, dropped).await.is_err() {
                connection.end_as_stalled();
            }
        });
        self.deadline = Some(Arc::new(handle));
        self
    }

    /// Sends each frame as one chunk, for clients that parse each chunk separately.
    pub(crate) fn with_whole_frames(mut self) -> Self {
        self.chunk_bytes_max = usize::MAX;
        self
    }

    /// Records that the client has read the previous chunk, and whether another one waits.
    fn on_progress(&mut self, has_more: bool) {
        let connection = &self.call.connection;
        let now = has_more.then(|| connection.epoch.elapsed().as_secs());
        let before = std::mem::replace(&mut self.unread_since, now);
        if before == now {
            return;
        }
        let mut unread = connection.unread();
        if let Some(Entry::Occupied(mut count)) = before.map(|second| unread.entry(second)) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        if let Some(second) = now {
            *unread.entry(second).or_default() += 1;
        }
    }
}

/// Bytes that keep a value alive until their last slice is dropped.
pub(crate) struct Guarded<G>(pub(crate) Bytes, pub(crate) G);

impl<G> AsRef<[u8]> for Guarded<G> {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl<B> Drop for CallBody<B> {
    fn drop(&mut self) {
        self.on_progress(false);
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for CallBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        if self.rest.is_empty() {
            let frame = Pin::new(&mut self.body).poll_frame(context).map_ok(Frame::into_data);
            if let Poll::Ready(Some(Ok(Ok(data)))) = frame {
                self.rest = data;
            } else {
                self.on_progress(false);
                return frame.map_ok(|frame| frame.map_or_else(|trailers| trailers, Frame::data));
            }
        }
        self.on_progress(true);
        let length = self.rest.len().min(self.chunk_bytes_max);
        let mut chunk = self.rest.split_to(length);
        if let Some(deadline) = &self.deadline {
            chunk = Bytes::from_owner(Guarded(chunk, deadline.clone()));
        }
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let (rest, body) = (self.rest.len() as u64, self.body.size_hint());
        let mut hint = SizeHint::new();
        hint.set_lower(body.lower() + rest);
        if let Some(upper) = body.upper() {
            hint.set_upper(upper + rest);
        }
        hint
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    const HOST: SocketAddr = SocketAddr::new(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 1);

    fn user_call(slot: &Slot<'_>) -> Call {
        slot.connection.on_identified();
        slot.connection.begin_call()
    }

    async fn open(connections: &Connections, count: usize) -> Vec<Slot<'_>> {
        let mut slots = Vec::new();
        for _ in 0..count {
            slots.push(connections.open(connections.reserve().await, HOST));
        }
        slots
    }

    fn ending(slots: &[Slot<'_>]) -> Vec<usize> {
        let is_ending = |slot: &Slot<'_>| slot.connection.is_ending.load(Ordering::Relaxed);
        (0..slots.len()).filter(|&slot| is_ending(&slots[slot])).collect()
    }

    fn has_been_idle_since(slot: &Slot<'_>, time: u64) {
        drop(user_call(slot));
        slot.connection.idle_since.store(time, Ordering::Relaxed);
    }

    #[tokio::test]
    async fn idle_connections_end_only_when_there_are_many() {
        let connections = Connections::new(100, FIRST_CALL_MAX);
        let mut slots = open(&connections, 90).await;
        assert!(ending(&slots).is_empty(), "the limit is not reached");
        for (time, slot) in slots.iter().enumerate() {
            has_been_idle_since(slot, 100 - time as u64);
        }
        slots.extend(open(&connections, 1).await);
        assert_eq!(ending(&slots), [89], "it was idle for the longest time");
        let call = slots[88].connection.begin_call();
        slots.extend(open(&connections, 1).await);
        assert_eq!(ending(&slots), [89, 90], "it never had a call");
        slots.truncate(90);
        slots.extend(open(&connections, 1).await);
        has_been_idle_since(&slots[90], 1000);
        slots.extend(open(&connections, 1).await);
        assert_eq!(ending(&slots), [87, 89], "the one before has a call");
        drop(call);
    }

    #[tokio::test]
    async fn unused_connections_never_block_new_ones() {
        let connections = Connections::new(100, FIRST_CALL_MAX);
        let mut silent = open(&connections, 90).await;
        for _ in 0..1000 {
            let new = connections.open(connections.reserve().await, HOST);
            assert!(!new.connection.is_for_probes);
            silent.retain(|slot| !slot.connection.is_ending.load(Ordering::Relaxed));
            silent.push(new);
        }
        assert_eq!(silent.len(), 90);
    }

    #[tokio::test]
    async fn stalled_clients_are_disconnected_on_demand() {
        let mut connections = Connections::new(100, FIRST_CALL_MAX);
        // Pretend that the process started long ago.
        connections.epoch -= Duration::from_secs(2 * STALL_SECONDS_MAX);
        let slots = open(&connections, 3).await;
        let respond = |slot| CallBody::new((), user_call(slot));
        let mut responses: Vec<_> = slots.iter().map(respond).collect();
        connections.end_stalled();
        assert!(ending(&slots).is_empty(), "all have read just now");
        connections.lock().searched_at = None;
        for response in &mut responses {
            response.unread_since = Some(0);
            *response.call.connection.unread() = [(0, 1)].into();
        }
        responses[1].on_progress(true);
        // Progress on another response of the same connection is no excuse.
        drop(respond(&slots[2]));
        responses.push(respond(&slots[2]));
        connections.end_stalled();
        assert_eq!(ending(&slots), [0, 2], "the other one reads");
        assert!(slots[2].connection.can_end() && !slots[1].connection.can_end());
        drop(responses);
        assert!(slots.iter().all(|slot| slot.connection.unread().is_empty()));
    }

    #[tokio::test]
    async fn anonymous_calls_keep_no_slot_and_the_largest_crowd_goes_first() {
        let connections = Connections::new(100, FIRST_CALL_MAX);
        let user = open(&connections, 1).await;
        has_been_idle_since(&user[0], 0);
        let probe = connections.open(connections.reserve().await, ([10, 0, 0, 1], 1).into());
        let mut attackers: Vec<(Call, Slot<'_>)> = Vec::new();
        for _ in 0..500 {
            let new = connections.open(connections.reserve().await, HOST);
            attackers.retain(|(_, slot)| !slot.connection.is_evicted_anonymous());
            attackers.push((new.connection.begin_call(), new));
        }
        assert_eq!(attackers.len(), 88);
        assert!(ending(&user).is_empty() && ending(&[probe]).is_empty());
    }

    #[tokio::test]
    async fn a_deadline_lasts_until_the_last_chunk_is_written() {
        let connections = Connections::new(100, FIRST_CALL_MAX);
        let slots = open(&connections, 2).await;
        let mut context = Context::from_waker(std::task::Waker::noop());
        let moment = Duration::from_millis(5);
        let [written, _buffered] = [0, 1].map(|slot| {
            let body = http_body_util::Full::new(Bytes::from_static(b"page"));
            let mut response = CallBody::new(body, user_call(&slots[slot])).with_deadline(moment);
            Pin::new(&mut response).poll_frame(&mut context)
        });
        drop(written);
        assert!(timeout(5 * moment, slots[0].end()).await.is_err());
        slots[1].end().await;
    }

    /// A large response must be split into chunks, because hyper would otherwise buffer all of it
    /// outside the memory budget.
    #[tokio::test]
    async fn a_large_response_is_tracked_until_it_is_read() {
        let connections = Connections::new(100, FIRST_CALL_MAX);
        let slot = connections.open(connections.reserve().await, HOST);
        let unread = || slot.connection.unread().values().sum::<usize>();
        let body = http_body_util::Full::new(Bytes::from(vec![7; 40_000]));
        let mut response = CallBody::new(body, slot.connection.begin_call());
        assert_eq!((unread(), response.size_hint().exact()), (1, Some(40_000)));
        let mut context = Context::from_waker(std::task::Waker::noop());
        for taken in [16_384, 16_384, 7232] {
            assert!(!response.is_end_stream());
            let Poll::Ready(Some(Ok(frame))) = Pin::new(&mut response).poll_frame(&mut context)
            else {
                panic!("there is more");
            };
            assert_eq!(frame.into_data().unwrap(), vec![7; taken]);
            assert_eq!(unread(), 1);
        }
        assert!(response.is_end_stream());
        drop(response);
        assert_eq!(unread(), 0);
    }

    #[tokio::test]
    async fn the_last_slots_are_for_probes() {
        let connections = Connections::new(100, FIRST_CALL_MAX);
        let (mut busy, mut calls) = (Vec::new(), Vec::new());
        for position in 0..97 {
            busy.extend(open(&connections, 1).await);
            calls.push(user_call(&busy[position]));
        }
        assert!(!calls.iter().any(Call::is_for_probes));
        let last = connections.open(connections.reserve().await, HOST);
        let call = last.connection.begin_call();
        assert!(call.is_for_probes());
        last.end().await;
    }

    #[tokio::test]
    async fn a_connection_without_a_call_ends_and_one_that_had_a_call_stays() {
        let moment = Duration::from_millis(5);
        let connections = Connections::new(100, moment);
        let slots = open(&connections, 3).await;
        drop(user_call(&slots[1]));
        slots[2].connection.establish();
        slots[0].end().await;
        assert!(timeout(5 * moment, slots[1].end()).await.is_err());
        assert!(timeout(5 * moment, slots[2].end()).await.is_err(), "it is an idle gRPC channel");
    }
}
