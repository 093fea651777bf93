//! The limit on client connections, which share their slots by the rule of a [`Budget`].
//!
//! Each connection uses a file descriptor and some memory. Legitimate clients stay idle for hours,
//! so there is no idle timeout. However, a new connection must soon send a request or complete the
//! HTTP/2 handshake.
//!
//! A new connection is *anonymous*, and always receives an anonymous caller's slot. Once it is
//! established, and a call on it has identified a user, it claims a slot of that user. If users are
//! disabled, any call on a client URL is enough, and the connection is its own owner. If the claim
//! fails, the connection is still served, but stays anonymous. Probes and logins therefore always
//! get in.
//!
//! The metrics URLs have their own, smaller table, in which all connections are anonymous.
//!
//! There is no per-address limit, because all clients behind a proxy or a NAT have the same
//! address. However, the anonymous connections of each address have their own owner. Established
//! ones have a second owner, so that idle gRPC channels outlast a flood.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_net::RemoteAddress;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use crate::budget::{Budget, Occupancy, Occupant, Owner};

/// The bounds on the number of connections to metrics URLs.
const METRICS_CONNECTIONS_MIN: usize = 16;
const METRICS_CONNECTIONS_MAX: usize = 256;

/// The ratio of the available file descriptors to those that the metrics URLs receive.
const METRICS_DIVISOR: usize = 8;

/// The ratio of all file descriptors to those that no client connection may use. The member needs
/// them for its log, its peers and its value files. It stops if it cannot open its log.
const RESERVED_DIVISOR: usize = 8;

/// The number of such descriptors under a low limit. It leaves none for value files.
const RESERVED_MIN: usize = 128;

/// The ratio of a table's descriptors to those that it keeps for connections that are closing.
const CLOSING_DIVISOR: usize = 32;

/// The number of such descriptors in a small table.
const CLOSING_MIN: usize = 4;

/// The number of slots that a table never gives up for value files.
const SLOTS_MIN: usize = 32;

/// The time in which a new connection must send a request or complete the HTTP/2 handshake.
pub(crate) const FIRST_CALL_MAX: Duration = Duration::from_secs(10);

/// The connections of all members in a process, which share its file descriptors.
#[derive(Clone, Debug)]
pub struct ConnectionTables {
    /// The connections to the client URLs.
    pub(crate) clients: Arc<Connections>,
    /// The connections to the metrics URLs.
    pub(crate) metrics: Arc<Connections>,
    /// The number of value files that can be open while both tables are full.
    value_files_max: usize,
}

impl ConnectionTables {
    /// Divides the limits of a process between the two tables. `clients_max` is the number of
    /// connections for which it has memory, and `descriptors` its limit on open files.
    pub fn new(clients_max: usize, descriptors: usize) -> Self {
        let reserved = (descriptors / RESERVED_DIVISOR).max(RESERVED_MIN);
        let available = descriptors.saturating_sub(reserved);
        let metrics =
            (available / METRICS_DIVISOR).clamp(METRICS_CONNECTIONS_MIN, METRICS_CONNECTIONS_MAX);
        let clients = available.saturating_sub(metrics).min(clients_max);

        Self {
            clients: Connections::new(clients.max(1), FIRST_CALL_MAX),
            metrics: Connections::new(metrics, FIRST_CALL_MAX),
            value_files_max: descriptors.saturating_sub(clients + metrics + RESERVED_MIN),
        }
    }

    /// Leaves a descriptor for each of this number of value files, and closes client connections
    /// if necessary. Call this periodically, because those connections need time to close.
    pub fn reserve_descriptors(&self, value_files: usize) {
        self.clients.withhold(value_files.saturating_sub(self.value_files_max));
    }
}

/// The table of open connections.
#[derive(Debug)]
pub(crate) struct Connections {
    /// The permits, of which each connection holds one until it has closed.
    descriptors: Arc<Semaphore>,
    /// The number of permits that [`Self::withhold`] has removed.
    withheld: Mutex<usize>,
    /// The slots of the connections that were not evicted.
    slots: Budget,
    /// The time limit for the first call on a connection.
    first_call_max: Duration,
    /// The reference point of [`Connection::idle_since`].
    epoch: Instant,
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
    /// The first user that has called on the connection.
    user: OnceLock<Owner>,
    /// The connection's part of [`Connections::slots`], while it has a [`Slot`].
    occupancy: Mutex<Option<Occupancy>>,
    /// True once the connection has claimed the slot of an authenticated owner.
    has_claimed: AtomicBool,
    /// True until such a claim succeeds.
    is_anonymous: AtomicBool,
    /// The time when the last call ended or the connection opened, in milliseconds since `epoch`.
    idle_since: AtomicU64,
    /// True once another connection has received its slot.
    is_evicted: AtomicBool,
    /// True if the client has stopped reading, so the connection closes despite active calls.
    is_stalled: AtomicBool,
    /// True once the HTTP/2 handshake, a request, or the start of a large request is complete.
    is_established: AtomicBool,
    /// The signal that the connection must close.
    end: Notify,
}

/// An open connection's share of the connection limit, which is released on drop.
#[derive(Debug)]
pub(crate) struct Slot {
    connections: Arc<Connections>,
    connection: Arc<Connection>,
    /// The deadline for the first call.
    first_call_by: Instant,
    _descriptor: OwnedSemaphorePermit,
}

impl Connections {
    /// Creates a table for at most `descriptors` connections.
    pub(crate) fn new(descriptors: usize, first_call_max: Duration) -> Arc<Self> {
        // A new connection should not wait until the one that it evicts has closed.
        let closing = (descriptors / CLOSING_DIVISOR).max(CLOSING_MIN).min(descriptors / 2);

        Arc::new(Self {
            descriptors: Arc::new(Semaphore::new(descriptors.min(Semaphore::MAX_PERMITS))),
            withheld: Mutex::new(0),
            slots: Budget::displaceable(descriptors - closing),
            first_call_max,
            epoch: Instant::now(),
        })
    }

    /// Shrinks the table by this number of descriptors from its original size.
    fn withhold(&self, descriptors: usize) {
        // Some slots remain, because an operator must be able to connect and delete data.
        let descriptors = descriptors.min(self.slots.capacity().saturating_sub(SLOTS_MIN));
        self.slots.withhold(descriptors);

        let mut withheld = self.withheld.lock();
        if let Some(missing) = descriptors.checked_sub(*withheld) {
            *withheld += self.descriptors.forget_permits(missing);
        } else {
            self.descriptors.add_permits(*withheld - descriptors);
            *withheld = descriptors;
        }
    }

    /// Registers an accepted connection, and evicts another if the table is full. Waits while too
    /// many evicted connections are still closing.
    pub(crate) async fn open(self: &Arc<Self>, address: RemoteAddress) -> Slot {
        let descriptor = self.descriptors.clone().acquire_owned().await;
        let descriptor = descriptor.expect("the semaphore is never closed");

        let connection = Arc::new(Connection::new(self.epoch, address));
        let occupancy = self.slots.occupy(connection.unidentified(), connection.clone());
        *connection.occupancy.lock() = occupancy;

        let first_call_by = Instant::now() + self.first_call_max;
        Slot { connections: self.clone(), connection, first_call_by, _descriptor: descriptor }
    }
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
        // The budget and the connection refer to each other until now.
        *self.connection.occupancy.lock() = None;
    }
}

impl Occupant for Connection {
    fn idle_since(&self) -> Option<u64> {
        if self.is_idle() { Some(self.idle_since.load(Ordering::Relaxed)) } else { None }
    }

    fn displace(&self) {
        self.is_evicted.store(true, Ordering::Relaxed);
        self.end.notify_one();
    }
}

impl Connection {
    /// Creates an anonymous and idle connection.
    fn new(epoch: Instant, address: RemoteAddress) -> Self {
        Self {
            epoch,
            address,
            calls: AtomicUsize::new(0),
            is_identified: AtomicBool::new(false),
            user: OnceLock::new(),
            occupancy: Mutex::new(None),
            has_claimed: AtomicBool::new(false),
            is_anonymous: AtomicBool::new(true),
            idle_since: AtomicU64::new(milliseconds_since(epoch)),
            is_evicted: AtomicBool::new(false),
            is_stalled: AtomicBool::new(false),
            is_established: AtomicBool::new(false),
            end: Notify::new(),
        }
    }

    /// Returns a connection that belongs to no table.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn unlisted() -> Arc<Self> {
        Arc::new(Self::new(Instant::now(), RemoteAddress::Unix(1)))
    }

    /// Returns true if no call is active.
    fn is_idle(&self) -> bool {
        self.calls.load(Ordering::Relaxed) == 0
    }

    fn is_identified(&self) -> bool {
        self.is_identified.load(Ordering::Relaxed)
    }

    /// Returns true while the connection has an anonymous caller's slot.
    pub fn is_anonymous(&self) -> bool {
        self.is_anonymous.load(Ordering::Relaxed)
    }

    /// Returns the owner of the connection while it is anonymous.
    fn unidentified(&self) -> Owner {
        Owner::unidentified((self.address.ip(), self.is_established()))
    }

    /// Records that a caller on this connection may use the member's data.
    pub fn on_identified(&self) {
        if self.is_anonymous() {
            self.is_identified.store(true, Ordering::Relaxed);
            self.maybe_claim_slot();
        }
    }

    /// Records that a user has called.
    pub fn on_user(&self, user: Owner) {
        self.user.get_or_init(|| user);
        self.on_identified();
    }

    /// Returns the first user on this connection.
    pub fn user(&self) -> Option<Owner> {
        self.user.get().copied()
    }

    /// Moves the connection to the owner that it has now, if the rule allows that.
    fn maybe_claim_slot(&self) {
        let mut occupancy = self.occupancy.lock();
        let Some(occupancy) = occupancy.as_mut() else { return };
        if !self.is_anonymous() || !self.is_established() {
            return;
        }

        // The search for a connection to evict is costly, so later calls take only a free slot.
        let may_claim = self.is_identified()
            && (!self.has_claimed.load(Ordering::Relaxed) || occupancy.budget().has_vacancy());
        if may_claim {
            self.has_claimed.store(true, Ordering::Relaxed);
            let owner = self.user().unwrap_or(Owner::connection(self.address));
            let is_granted = occupancy.transfer(owner);
            self.is_anonymous.store(!is_granted, Ordering::Relaxed);
        }

        if self.is_anonymous() {
            occupancy.transfer(self.unidentified());
        }
    }

    /// Returns true if the connection was closed to make room for others.
    pub(crate) fn is_evicted(&self) -> bool {
        self.is_evicted.load(Ordering::Relaxed)
    }

    /// Returns true if the connection was evicted while anonymous. It gets no graceful shutdown.
    pub(crate) fn is_evicted_anonymous(&self) -> bool {
        self.is_evicted() && self.is_anonymous()
    }

    /// Closes the connection despite its active calls.
    pub(crate) fn end_as_stalled(&self) {
        self.is_stalled.store(true, Ordering::Relaxed);
        self.end.notify_one();
    }

    /// Returns true if the connection may be dropped after the grace period.
    pub(crate) fn can_end(&self) -> bool {
        self.is_idle() || self.is_stalled.load(Ordering::Relaxed) || self.is_evicted()
    }

    /// Records that the client has done more than a silent or trickling one would.
    pub(crate) fn establish(&self) {
        if !self.is_established() {
            self.is_established.store(true, Ordering::Relaxed);
            self.maybe_claim_slot();
        }
    }

    pub(crate) fn is_established(&self) -> bool {
        self.is_established.load(Ordering::Relaxed)
    }

    pub(crate) fn on_call_begun(&self) {
        self.calls.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn on_call_ended(&self) {
        self.idle_since.store(milliseconds_since(self.epoch), Ordering::Relaxed);
        self.calls.fetch_sub(1, Ordering::Relaxed);
    }
}

fn milliseconds_since(epoch: Instant) -> u64 {
    u64::try_from(epoch.elapsed().as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::sync::atomic::AtomicU16;
    use std::task::Context;

    use bytes::Bytes;
    use hyper::body::Body;
    use tokio::time::timeout;

    use super::*;
    use crate::delivery::{ActiveCall, CallBody};

    /// The slots of a table of 100 descriptors, and those that authenticated owners may hold.
    const SLOTS: usize = 96;
    const USER_SLOTS: usize = 90;

    const HOST: RemoteAddress = RemoteAddress::Unix(1);
    const ROOT: Owner = Owner::User(0);

    #[test]
    fn connections_leave_descriptors_for_the_files_of_a_large_store() {
        // The limit of the packages' unit file, and 100 GB in files of 16 MiB.
        const LIMIT: usize = 65_536;
        const VALUE_FILES: usize = 6000;

        let ConnectionTables { clients, metrics, .. } = ConnectionTables::new(usize::MAX, LIMIT);
        let connections =
            clients.descriptors.available_permits() + metrics.descriptors.available_permits();
        assert!(connections + VALUE_FILES + RESERVED_MIN <= LIMIT, "{connections}");
    }

    #[tokio::test]
    async fn connections_give_way_to_value_files_under_a_low_limit() {
        const LIMIT: usize = 1024;
        const VALUE_FILES: usize = 300;

        let tables = ConnectionTables::new(usize::MAX, LIMIT);
        let ConnectionTables { clients, metrics, .. } = &tables;
        let unused =
            || clients.descriptors.available_permits() + metrics.descriptors.available_permits();
        let unused_at_start = unused();

        // Half of a full table belongs to users.
        let mut slots = open(clients, clients.slots.capacity()).await;
        for slot in slots.iter().step_by(2) {
            drop(user_call(slot));
        }

        tables.reserve_descriptors(VALUE_FILES);
        slots.retain(|slot| !slot.connection.is_evicted());
        tables.reserve_descriptors(VALUE_FILES);
        assert_eq!(slots.len() + unused() + VALUE_FILES + RESERVED_MIN, LIMIT);

        // Even too many files leave room for a newcomer.
        tables.reserve_descriptors(2 * LIMIT);
        slots.retain(|slot| !slot.connection.is_evicted());
        assert_eq!(slots.len(), SLOTS_MIN);
        assert!(!open(clients, 1).await[0].connection.is_evicted());

        drop(slots);
        tables.reserve_descriptors(0);
        assert_eq!(unused(), unused_at_start);
    }

    fn user_call(slot: &Slot) -> ActiveCall {
        slot.connection.establish();
        slot.connection.on_identified();
        slot.connection.begin_call(Arc::default())
    }

    /// Opens connections of one host, each from its own port.
    async fn open(connections: &Arc<Connections>, count: usize) -> Vec<Slot> {
        static PORT: AtomicU16 = AtomicU16::new(1);

        let mut slots = Vec::new();
        for _ in 0..count {
            let port = PORT.fetch_add(1, Ordering::Relaxed);
            slots.push(connections.open(RemoteAddress::Tcp(([10, 0, 0, 1], port).into())).await);
        }
        slots
    }

    /// Opens `count` connections with an active call, and closes those in `busy` that are evicted.
    async fn flood(
        connections: &Arc<Connections>,
        busy: &mut Vec<(ActiveCall, Slot)>,
        user: Option<Owner>,
        count: usize,
    ) {
        for _ in 0..count {
            let slot = connections.open(HOST).await;
            slot.connection.establish();
            if let Some(user) = user {
                slot.connection.on_user(user);
            }

            busy.push((slot.connection.begin_call(Arc::default()), slot));
            busy.retain(|(_, slot)| !slot.connection.is_evicted());
        }
    }

    fn evicted(slots: &[Slot]) -> Vec<usize> {
        (0..slots.len()).filter(|&slot| slots[slot].connection.is_evicted()).collect()
    }

    fn held(busy: &[(ActiveCall, Slot)], user: Owner) -> usize {
        let connections = busy.iter().map(|(_, slot)| &slot.connection);
        connections.filter(|held| !held.is_anonymous() && held.user() == Some(user)).count()
    }

    #[tokio::test]
    async fn without_users_only_idle_connections_give_way_beginning_with_the_longest_idle() {
        let connections = Connections::new(100, FIRST_CALL_MAX);
        let mut slots = open(&connections, USER_SLOTS + 3).await;
        let mut calls: Vec<_> = slots[..USER_SLOTS].iter().map(user_call).collect();

        for (position, idle_since) in [(20, 1), (10, 2)] {
            calls.remove(position);
            slots[position].connection.idle_since.store(idle_since, Ordering::Relaxed);
        }
        assert!(evicted(&slots).is_empty());

        calls.push(user_call(&slots[USER_SLOTS]));
        assert_eq!(evicted(&slots), [20]);

        calls.extend(slots[USER_SLOTS + 1..].iter().map(user_call));
        assert_eq!(evicted(&slots), [10, 20]);

        // The last connection has found no slot, and takes the next free one.
        let last = slots.pop().unwrap();
        assert!(last.connection.is_anonymous());
        slots.remove(0);
        drop(user_call(&last));
        assert!(!last.connection.is_anonymous());
    }

    #[tokio::test]
    async fn anonymous_callers_displace_only_anonymous_callers_and_the_largest_crowd_goes_first() {
        let connections = Connections::new(100, FIRST_CALL_MAX);
        let others = open(&connections, 2).await;
        drop(user_call(&others[0]));

        let mut anonymous = Vec::new();
        flood(&connections, &mut anonymous, None, 500).await;
        assert_eq!(anonymous.len(), SLOTS - others.len());
        assert!(evicted(&others).is_empty());
    }

    #[tokio::test]
    async fn root_gets_in_and_stays_although_users_hold_all_slots_and_anonymous_callers_flood() {
        let connections = Connections::new(100, FIRST_CALL_MAX);
        let [first, second] = [1, 2].map(Owner::User);
        let mut busy = Vec::new();

        flood(&connections, &mut busy, Some(first), 200).await;
        assert_eq!(held(&busy, first), USER_SLOTS);
        flood(&connections, &mut busy, Some(second), 200).await;
        assert_eq!([held(&busy, first), held(&busy, second)], [USER_SLOTS / 2; 2]);

        // Anonymous callers from the same address keep arriving during the login.
        let root = connections.open(HOST).await;
        root.connection.establish();
        flood(&connections, &mut busy, None, SLOTS - USER_SLOTS - 1).await;
        root.connection.on_user(ROOT);

        for user in [None, Some(first), Some(second)] {
            flood(&connections, &mut busy, user, 200).await;
        }
        assert!(!root.connection.is_anonymous());
        assert!(!root.connection.is_evicted());
        assert_eq!(held(&busy, first) + held(&busy, second), USER_SLOTS - 1);
    }

    #[tokio::test]
    async fn a_closed_connection_is_freed() {
        let slot = Connections::new(100, FIRST_CALL_MAX).open(HOST).await;
        let connection = Arc::downgrade(slot.connection());
        drop(slot);
        assert!(connection.upgrade().is_none());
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
