//! The limit on client connections, and the choice of connections to close at that limit.
//!
//! Each connection uses a file descriptor and some memory. Legitimate clients stay idle for hours,
//! so there is no idle timeout. However, a new connection must soon send a request or complete the
//! HTTP/2 handshake.
//!
//! A connection is *anonymous* until it is established, and a call on it has identified a user. If
//! users are disabled, any call on a client URL is enough. The connections of a user beyond its
//! share stay anonymous. Near the limit, anonymous connections are closed first, even with active
//! calls. Then idle connections are closed, beginning with those idle the longest. A new connection
//! thus never waits for silent ones.
//!
//! A user's connection with an active call is closed only if it has left a response unread, and
//! other clients need its resources ([`crate::delivery`]). The last few connections below the limit
//! are reserved for health probes, so that a busy member is not mistaken for a dead one.
//!
//! The metrics URLs have their own, smaller table, in which all connections are anonymous.
//!
//! There is no per-address limit, because all clients behind a proxy or a NAT have the same
//! address. However, the address with the most anonymous connections loses its own first.
//! Established connections are ranked apart, so that idle gRPC channels outlast a flood.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_net::RemoteAddress;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use crate::budget::{Budget, Charge, Owner};
use crate::delivery::Outgoing;

/// The bounds on the number of connections to metrics URLs.
const METRICS_CONNECTIONS_MIN: usize = 16;
const METRICS_CONNECTIONS_MAX: usize = 256;

/// The ratio of the available file descriptors to those that the metrics URLs receive.
const METRICS_DIVISOR: usize = 8;

/// The file descriptors reserved for the log, peer connections and other internal uses.
const DESCRIPTORS_RESERVED: usize = 128;

/// The time in which a new connection must send a request or complete the HTTP/2 handshake.
pub(crate) const FIRST_CALL_MAX: Duration = Duration::from_secs(10);

/// The connections of all members in a process, which share its file descriptors.
#[derive(Clone, Debug)]
pub struct ConnectionTables {
    /// The connections to the client URLs.
    pub(crate) clients: Arc<Connections>,
    /// The connections to the metrics URLs.
    pub(crate) metrics: Arc<Connections>,
}

impl ConnectionTables {
    /// Divides the limits of a process between the two tables. `clients_max` is the number of
    /// connections for which it has memory, and `descriptors` its limit on open files.
    pub fn new(clients_max: usize, descriptors: usize) -> Self {
        let available = descriptors.saturating_sub(DESCRIPTORS_RESERVED);
        let metrics =
            (available / METRICS_DIVISOR).clamp(METRICS_CONNECTIONS_MIN, METRICS_CONNECTIONS_MAX);
        let clients = available.saturating_sub(metrics).min(clients_max);

        Self {
            clients: Connections::new(clients.max(1), FIRST_CALL_MAX),
            metrics: Connections::new(metrics, FIRST_CALL_MAX),
        }
    }
}

/// The table of open connections.
#[derive(Debug)]
pub(crate) struct Connections {
    /// The permits, of which each open connection holds one.
    slots: Arc<Semaphore>,
    /// The connections of identified users. One user may have three quarters of the slots.
    users: Budget,
    /// The number of open connections above which some are evicted.
    evict_threshold: usize,
    /// The number of open connections above which new ones serve only probes.
    probe_threshold: usize,
    /// The number of connections to evict at a time.
    batch: usize,
    /// The time limit for the first call on a connection.
    first_call_max: Duration,
    open: Mutex<Open>,
    /// The reference point of [`Connection::idle_since`].
    epoch: Instant,
}

/// The open connections of a table.
#[derive(Debug, Default)]
struct Open {
    /// The key of the next connection.
    next_number: u64,
    connections: BTreeMap<u64, Arc<Connection>>,
    /// The number of connections that were evicted, but have not closed yet.
    ending: usize,
}

/// An open connection.
#[derive(Debug)]
pub struct Connection {
    /// The reference point of `idle_since`.
    epoch: Instant,
    /// The client's address.
    pub address: RemoteAddress,
    /// The number of active calls.
    calls: AtomicUsize,
    /// True once a call on the connection was allowed to use the member's data.
    is_identified: AtomicBool,
    user: OnceLock<FirstUser>,
    /// The table's [`Connections::users`].
    users: Budget,
    /// The time when the last call ended or the connection opened, in milliseconds since `epoch`.
    idle_since: AtomicU64,
    /// True if the connection serves only probes.
    is_for_probes: bool,
    /// True once the table has evicted the connection.
    is_ending: AtomicBool,
    /// True if the client has stopped reading, so the connection closes despite active calls.
    is_stalled: AtomicBool,
    /// True once the HTTP/2 handshake, a request, or the start of a large request is complete.
    is_established: AtomicBool,
    /// The signal that the connection must close.
    end: Notify,
}

/// The first user that has called on a connection.
#[derive(Debug)]
struct FirstUser {
    owner: Owner,
    /// The connection's part of [`Connections::users`].
    _charge: Charge,
}

/// An open connection's share of the connection limit, which is released on drop.
#[derive(Debug)]
pub(crate) struct Slot {
    connections: Arc<Connections>,
    /// The connection's key in [`Open::connections`].
    number: u64,
    connection: Arc<Connection>,
    /// The deadline for the first call.
    first_call_by: Instant,
    _permit: OwnedSemaphorePermit,
}

impl Connections {
    /// Creates a table for at most `slots` connections.
    pub(crate) fn new(slots: usize, first_call_max: Duration) -> Arc<Self> {
        Arc::new(Self {
            slots: Arc::new(Semaphore::new(slots.min(Semaphore::MAX_PERMITS))),
            // An owner receives half of a budget, which gives three quarters of the slots.
            users: Budget::new(slots + slots / 2),
            evict_threshold: slots - slots / 10,
            probe_threshold: slots - slots / 32,
            // Each eviction visits all connections, so a large table evicts several at once.
            batch: (slots / 100).max(1),
            first_call_max,
            open: Mutex::default(),
            epoch: Instant::now(),
        })
    }

    /// Waits for a free slot.
    pub(crate) async fn reserve(&self) -> OwnedSemaphorePermit {
        self.slots.clone().acquire_owned().await.expect("the semaphore is never closed")
    }

    /// Registers an accepted connection. If too many are open, closes some others.
    pub(crate) fn open(
        self: &Arc<Self>,
        permit: OwnedSemaphorePermit,
        address: RemoteAddress,
    ) -> Slot {
        let mut open = self.open.lock();

        // Evicted connections are excluded, because they will soon free their slots.
        // The last slots serve only probes, so that a full member still answers its health checks.
        let staying = open.connections.len() - open.ending;
        let is_for_probes = staying >= self.probe_threshold;
        let connection = Arc::new(Connection::new(self, address, is_for_probes));

        // The new connection is not listed yet, so it cannot be evicted itself.
        if staying >= self.evict_threshold {
            open.evict(self.batch);
        }

        let number = open.next_number;
        open.next_number += 1;
        open.connections.insert(number, connection.clone());

        let first_call_by = Instant::now() + self.first_call_max;
        Slot { connections: self.clone(), number, connection, first_call_by, _permit: permit }
    }
}

impl Open {
    /// Closes up to `count` connections, in the order that the module's comment describes.
    fn evict(&mut self, count: usize) {
        // The order among the chosen ones does not matter, so they need no sorting.
        let mut chosen = self.candidates();
        if count < chosen.len() {
            chosen.select_nth_unstable_by_key(count, |candidate| candidate.rank);
            chosen.truncate(count);
        }

        let evicted = chosen.len();
        for Candidate { connection, .. } in chosen {
            connection.is_ending.store(true, Ordering::Relaxed);
            connection.end.notify_one();
        }
        self.ending += evicted;
    }

    /// Returns the connections that may be evicted, which are the anonymous and the idle ones.
    fn candidates(&self) -> Vec<Candidate<'_>> {
        // The largest crowd of anonymous connections is evicted first, so all are counted first.
        let mut crowd_sizes = BTreeMap::<Crowd, usize>::new();
        for connection in self.staying() {
            if connection.is_anonymous() {
                *crowd_sizes.entry(connection.crowd()).or_default() += 1;
            }
        }

        let mut candidates = Vec::new();
        for connection in self.staying() {
            let crowd_size = if connection.is_anonymous() {
                // The connection may have become established since it was counted.
                crowd_sizes.get(&connection.crowd()).copied().unwrap_or(0)
            } else if connection.is_idle() {
                // An identified connection belongs to no crowd, and is evicted last.
                0
            } else {
                continue;
            };

            let idle_since = connection.idle_since.load(Ordering::Relaxed);
            let rank = Rank { crowd_size: Reverse(crowd_size), idle_since };
            candidates.push(Candidate { rank, connection });
        }
        candidates
    }

    /// Returns the connections that were not evicted.
    fn staying(&self) -> impl Iterator<Item = &Connection> {
        let all = self.connections.values().map(Arc::as_ref);
        all.filter(|connection| !connection.is_ending.load(Ordering::Relaxed))
    }
}

/// A connection that may be evicted.
struct Candidate<'a> {
    rank: Rank,
    connection: &'a Connection,
}

/// The position in the order of eviction, lowest first. The order of the fields is the sort order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// The size of the connection's [`Crowd`], or 0 if it is not anonymous.
    crowd_size: Reverse<usize>,
    idle_since: u64,
}

/// A group of anonymous connections that are counted together.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Crowd {
    address: IpAddr,
    is_established: bool,
}

impl Slot {
    pub(crate) fn connection(&self) -> &Arc<Connection> {
        &self.connection
    }

    /// Restarts the time for the first call, after the connection has waited for the server.
    pub(crate) fn restart_deadline(&mut self) {
        self.first_call_by = Instant::now() + self.connections.first_call_max;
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
        let signalled = timeout_at(self.first_call_by, connection.end.notified()).await;
        if signalled.is_ok() {
            return;
        }

        // The deadline has passed, which ends only a connection that is still unused.
        if connection.is_identified() || connection.is_established() {
            connection.end.notified().await;
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut open = self.connections.open.lock();
        open.connections.remove(&self.number);
        if self.connection.is_ending.load(Ordering::Relaxed) {
            open.ending -= 1;
        }
    }
}

impl Connection {
    /// Creates an anonymous and idle connection for `table`.
    fn new(table: &Connections, address: RemoteAddress, is_for_probes: bool) -> Self {
        Self {
            epoch: table.epoch,
            address,
            calls: AtomicUsize::new(0),
            is_identified: AtomicBool::new(false),
            user: OnceLock::new(),
            users: table.users.clone(),
            idle_since: AtomicU64::new(milliseconds_since(table.epoch)),
            is_for_probes,
            is_ending: AtomicBool::new(false),
            is_stalled: AtomicBool::new(false),
            is_established: AtomicBool::new(false),
            end: Notify::new(),
        }
    }

    /// Returns a connection that belongs to no table.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn unlisted() -> Arc<Self> {
        let table = Connections::new(100, FIRST_CALL_MAX);
        Arc::new(Self::new(&table, RemoteAddress::Unix(1), false))
    }

    /// Returns true if no call is active.
    fn is_idle(&self) -> bool {
        self.calls.load(Ordering::Relaxed) == 0
    }

    fn is_identified(&self) -> bool {
        self.is_identified.load(Ordering::Relaxed)
    }

    /// Returns true until the connection is both identified and established.
    pub fn is_anonymous(&self) -> bool {
        !(self.is_identified() && self.is_established())
    }

    /// Returns the group in which the connection is counted while it is anonymous.
    fn crowd(&self) -> Crowd {
        Crowd { address: self.address.ip(), is_established: self.is_established() }
    }

    /// Records that a caller on this connection may use the member's data.
    pub fn on_identified(&self) {
        self.is_identified.store(true, Ordering::Relaxed);
    }

    /// Records that a user has called. Beyond that user's share, the connection stays anonymous.
    pub fn on_user(&self, user: Owner) {
        let Some(charge) = self.users.try_reserve(user, 1) else { return };

        // If the connection already has a user, this drops the new charge.
        self.user.set(FirstUser { owner: user, _charge: charge }).ok();
        self.on_identified();
    }

    /// Returns the first user on this connection.
    pub fn user(&self) -> Option<Owner> {
        self.user.get().map(|user| user.owner)
    }

    /// Returns true if the connection was closed to make room for others.
    pub(crate) fn is_evicted(&self) -> bool {
        self.is_ending.load(Ordering::Relaxed) && !self.is_stalled.load(Ordering::Relaxed)
    }

    /// Returns true if the connection was evicted while anonymous. It gets no graceful shutdown.
    pub(crate) fn is_evicted_anonymous(&self) -> bool {
        self.is_ending.load(Ordering::Relaxed) && self.is_anonymous()
    }

    /// Closes the connection despite its active calls.
    pub(crate) fn end_as_stalled(&self) {
        self.is_stalled.store(true, Ordering::Relaxed);
        self.end.notify_one();
    }

    /// Returns true if the connection may be dropped after the grace period.
    pub(crate) fn can_end(&self) -> bool {
        self.is_idle() || self.is_stalled.load(Ordering::Relaxed) || self.is_evicted_anonymous()
    }

    /// Records that the client has done more than a silent or trickling one would.
    pub(crate) fn establish(&self) {
        self.is_established.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_established(&self) -> bool {
        self.is_established.load(Ordering::Relaxed)
    }

    /// Records the start of a call.
    pub fn begin_call(self: &Arc<Self>, outgoing: Arc<Outgoing>) -> ActiveCall {
        self.calls.fetch_add(1, Ordering::Relaxed);
        if self.is_for_probes {
            // Close the connection after this call, to free the slot for the next probe.
            self.end.notify_one();
        }
        ActiveCall { connection: self.clone(), outgoing }
    }
}

/// An active call. Its connection is not idle until this guard is dropped.
#[derive(Debug)]
pub struct ActiveCall {
    /// The call's connection.
    pub connection: Arc<Connection>,
    /// The state of the call's response.
    pub outgoing: Arc<Outgoing>,
}

impl ActiveCall {
    /// Returns true if the connection serves only probes.
    pub fn is_for_probes(&self) -> bool {
        self.connection.is_for_probes
    }
}

impl Drop for ActiveCall {
    fn drop(&mut self) {
        let connection = &self.connection;
        connection.idle_since.store(milliseconds_since(connection.epoch), Ordering::Relaxed);
        connection.calls.fetch_sub(1, Ordering::Relaxed);
    }
}

fn milliseconds_since(epoch: Instant) -> u64 {
    u64::try_from(epoch.elapsed().as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::Context;

    use bytes::Bytes;
    use hyper::body::Body;
    use tokio::time::timeout;

    use super::*;
    use crate::delivery::CallBody;

    const HOST: RemoteAddress = RemoteAddress::Unix(1);

    fn user_call(slot: &Slot) -> ActiveCall {
        slot.connection.establish();
        slot.connection.on_identified();
        slot.connection.begin_call(Arc::default())
    }

    async fn open(connections: &Arc<Connections>, count: usize) -> Vec<Slot> {
        let mut slots = Vec::new();
        for _ in 0..count {
            slots.push(connections.open(connections.reserve().await, HOST));
        }
        slots
    }

    fn ending(slots: &[Slot]) -> Vec<usize> {
        let is_ending = |slot: &Slot| slot.connection.is_ending.load(Ordering::Relaxed);
        (0..slots.len()).filter(|&slot| is_ending(&slots[slot])).collect()
    }

    fn has_been_idle_since(slot: &Slot, time: u64) {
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

        let call = slots[88].connection.begin_call(Arc::default());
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
    async fn anonymous_calls_keep_no_slot_and_the_largest_crowd_goes_first() {
        let connections = Connections::new(100, FIRST_CALL_MAX);
        let user = open(&connections, 1).await;
        has_been_idle_since(&user[0], 0);

        let other_host = RemoteAddress::Tcp(([10, 0, 0, 1], 1).into());
        let probe = connections.open(connections.reserve().await, other_host);

        let mut attackers: Vec<(ActiveCall, Slot)> = Vec::new();
        for _ in 0..500 {
            let new = connections.open(connections.reserve().await, HOST);
            attackers.retain(|(_, slot)| !slot.connection.is_evicted_anonymous());
            attackers.push((new.connection.begin_call(Arc::default()), new));
        }

        assert_eq!(attackers.len(), 88);
        assert!(ending(&user).is_empty());
        assert!(ending(&[probe]).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_deadline_lasts_until_the_last_chunk_is_written() {
        let connections = Connections::new(100, FIRST_CALL_MAX);
        let slots = open(&connections, 2).await;
        let mut context = Context::from_waker(std::task::Waker::noop());

        let [written, _buffered] = [0, 1].map(|slot| {
            let body = http_body_util::Full::new(Bytes::from_static(b"page"));
            let mut response = CallBody::new(body, user_call(&slots[slot])).uncharged();
            Pin::new(&mut response).poll_frame(&mut context)
        });

        drop(written);
        assert!(timeout(Duration::from_mins(1), slots[0].end()).await.is_err());
        slots[1].end().await;
    }

    #[tokio::test]
    async fn one_user_cannot_keep_all_slots() {
        let connections = Connections::new(100, FIRST_CALL_MAX);
        let mut slots = Vec::new();
        let mut calls = Vec::new();
        for _ in 0..500 {
            let new = connections.open(connections.reserve().await, HOST);
            new.connection.establish();
            new.connection.on_user(Owner::User(1));
            calls.push(new.connection.begin_call(Arc::default()));
            slots.push(new);
            slots.retain(|slot| !slot.connection.is_evicted_anonymous());
        }

        assert!(!calls.iter().any(ActiveCall::is_for_probes));
        assert_eq!(slots.iter().filter(|slot| !slot.connection.is_anonymous()).count(), 75);
    }

    #[tokio::test]
    async fn the_last_slots_are_for_probes() {
        let connections = Connections::new(100, FIRST_CALL_MAX);
        let mut busy = Vec::new();
        let mut calls = Vec::new();
        for position in 0..97 {
            busy.extend(open(&connections, 1).await);
            calls.push(user_call(&busy[position]));
        }
        assert!(!calls.iter().any(ActiveCall::is_for_probes));

        let last = connections.open(connections.reserve().await, HOST);
        let call = last.connection.begin_call(Arc::default());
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
