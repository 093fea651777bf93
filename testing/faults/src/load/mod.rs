//! The clients. They send requests at a fixed rate, so a member that does not answer still
//! receives new ones.
//!
//! **Invariant:** no client compacts a revision before [`Load::resolve`] has passed it.

mod api;
pub(crate) mod counters;
mod deliveries;
mod expiries;
pub(crate) mod history;
pub(crate) mod members;
pub(crate) mod services;
mod side;
mod topics;
pub(crate) mod transfers;
mod watch;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::Result;
use fastrand::Rng;
use futures_util::future::join_all;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{MoveLeaderRequest, StatusRequest, StatusResponse};
use quorate_proto::v1::FinalizeRequest;
use quorate_proto::v1::upgrade_client::UpgradeClient;
use quorate_sim::history::{Key, Request, Response, Value};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::transport::Channel;

use self::api::Connection;
pub(crate) use self::api::{Credentials, ROOT_PASSWORD};
use self::counters::Counters;
use self::history::{Ack, History};
use self::services::{Services, Topics};
use self::transfers::Transfers;
use crate::check::{self, DELETED_KEYS, KEYS, Stream};

/// The time after which a client abandons a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// The limit of unanswered requests at one member. It prevents a collapse on a slow machine.
const PENDING_MAX: usize = 64;

/// The mean number of requests that are sent to a member at once.
const BURST: u32 = 3;

/// The number of watchers that move between members.
const ROAMING_WATCHERS: usize = 3;

/// The state that all clients share.
///
/// Further methods are in `services.rs`, `topics.rs`, `transfers.rs`, `counters.rs`,
/// `deliveries.rs`, `expiries.rs`, `side.rs` and `members.rs`.
#[derive(Debug)]
pub(crate) struct Load {
    pub(crate) history: RefCell<History>,
    pub(crate) services: Services,
    pub(crate) transfers: Transfers,
    pub(crate) counters: Counters,
    /// The number of keys whose TTL outlasts the run.
    lasting_keys: Cell<u32>,
    /// The deliveries that stay in flight during an upgrade.
    held_deliveries: RefCell<Vec<u64>>,
    connections: Vec<Connection>,
    begun: Instant,
    /// The revision up to which the history shows the change of every revision.
    resolved: Cell<i64>,
    /// The latest known revision of each key, so that many swaps succeed.
    modified: RefCell<[i64; KEYS as usize]>,
}

impl Load {
    pub(crate) fn new(ports: &[u16], credentials: Credentials) -> Result<Rc<Self>> {
        let channels = ports.iter().map(|port| api::connect(*port)).collect::<Result<Vec<_>>>()?;
        Ok(Self::over(channels.into_iter(), credentials))
    }

    /// Returns the clients of the members behind `channels`.
    pub(crate) fn over(
        channels: impl Iterator<Item = Channel>,
        credentials: Credentials,
    ) -> Rc<Self> {
        let connections: Vec<_> = channels.map(|it| Connection::new(it, credentials)).collect();
        Rc::new(Self {
            history: RefCell::new(History::new(connections.len())),
            services: Services::default(),
            transfers: Transfers::default(),
            counters: Counters::default(),
            lasting_keys: Cell::new(0),
            held_deliveries: RefCell::default(),
            connections,
            begun: Instant::now(),
            resolved: Cell::new(1),
            modified: RefCell::default(),
        })
    }

    /// Starts `rate` requests per second. They stop when the result is dropped.
    pub(crate) fn start_clients(self: &Rc<Self>, random: &mut Rng, rate: u32) -> JoinSet<()> {
        let members = u32::try_from(self.members()).expect("a cluster is small");
        let interval = Duration::from_secs(1) * members * BURST / rate;
        let mut tasks = JoinSet::new();
        for member in 0..self.members() {
            tasks.spawn_local(self.clone().send_bursts(member, random.fork(), interval));
        }
        tasks
    }

    /// Starts the watchers. They stop when the result is dropped.
    pub(crate) fn start_watchers(self: &Rc<Self>, random: &mut Rng) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        for member in 0..self.members() {
            tasks.spawn_local(watch::stay(self.clone(), member));
        }
        for _ in 0..ROAMING_WATCHERS {
            tasks.spawn_local(watch::roam(self.clone(), random.fork()));
        }
        tasks
    }

    /// Adds the clients of leases, topics, sessions and users to `tasks`.
    pub(crate) fn start_services(self: &Rc<Self>, tasks: &mut JoinSet<()>, topics: Topics) {
        tasks.spawn_local(self.clone().use_services(topics));
    }

    /// Adds the producer and the workers of the transfers to `tasks`.
    pub(crate) fn start_transfers(self: &Rc<Self>, tasks: &mut JoinSet<()>) {
        tasks.spawn_local(self.clone().use_transfers());
    }

    /// Adds the client whose messages stay unacknowledged to `tasks`.
    pub(crate) fn start_deliveries(self: &Rc<Self>, tasks: &mut JoinSet<()>) {
        tasks.spawn_local(self.clone().use_deliveries());
    }

    /// Adds the client whose keys expire to `tasks`.
    pub(crate) fn start_brief_keys(self: &Rc<Self>, tasks: &mut JoinSet<()>) {
        tasks.spawn_local(self.clone().use_brief_keys());
    }

    pub(crate) const fn members(&self) -> usize {
        self.connections.len()
    }

    /// Returns the microseconds since the start.
    pub(crate) fn now(&self) -> u64 {
        self.begun.elapsed().as_micros().try_into().unwrap_or(u64::MAX)
    }

    /// Reads all keys, and returns the member's revision.
    pub(crate) async fn read(&self, member: usize, serializable: bool) -> Option<i64> {
        let request = Request::Range { first: 0, end: KEYS, at: None, serializable };
        check::revision(&self.send(member, request).await?)
    }

    /// Returns the revision of the cluster, if all `members` have reached it. The reads are part of
    /// the history, so the check compares their contents.
    pub(crate) async fn common_revision(&self, members: &[usize]) -> Option<i64> {
        let revision = self.read(members[0], false).await?;
        for &member in members {
            self.read(member, true).await.filter(|own| *own == revision)?;
        }
        Some(revision)
    }

    /// Returns a write that was invoked after `since`, and that `member` has acknowledged.
    pub(crate) fn ack(&self, member: usize, since: u64) -> Option<Ack> {
        self.history.borrow().observed[member].ack.filter(|ack| since < ack.invoked)
    }

    /// Returns such a write of any member but `member`.
    pub(crate) fn ack_of_others(&self, member: usize, since: u64) -> Option<Ack> {
        (0..self.members()).filter(|other| *other != member).find_map(|it| self.ack(it, since))
    }

    /// Reads each revision that no acknowledged write created, and returns the last revision that
    /// it covered. These reads show the checker which unknown writes were applied.
    pub(crate) async fn resolve(&self, member: usize) -> Option<i64> {
        self.read(member, false).await?;
        let last = self.history.borrow().revision;
        let is_unknown = |revision: &i64| !self.history.borrow().explains(*revision);
        let unknown: Vec<_> = (self.resolved.get() + 1..=last).filter(is_unknown).collect();
        for batch in unknown.chunks(PENDING_MAX) {
            let responses = join_all(batch.iter().map(|at| self.read_revision(member, *at))).await;
            for (revision, response) in batch.iter().zip(responses) {
                self.resolved.set(response.and(Some(*revision))?);
            }
        }
        self.resolved.set(last);
        Some(last)
    }

    /// Reads the keys at a revision. Unless it has set one of them, also reads the side keys.
    async fn read_revision(&self, member: usize, revision: i64) -> Option<()> {
        let read = Request::Range { first: 0, end: KEYS, at: Some(revision), serializable: false };
        let Response::Range { pairs, .. } = self.send(member, read).await? else { return Some(()) };

        if pairs.iter().any(|pair| pair.modified == revision) {
            return Some(());
        }
        self.resolve_side_keys(member, revision).await
    }

    /// Returns true if [`Self::resolve`] has covered the revisions of all responses.
    pub(crate) fn is_resolved(&self) -> bool {
        self.history.borrow().revision <= self.resolved.get()
    }

    pub(crate) async fn status(&self, member: usize) -> Option<StatusResponse> {
        let mut client = MaintenanceClient::new(self.connections[member].clone());
        let response = timeout(REQUEST_TIMEOUT, client.status(StatusRequest {})).await;
        Some(response.ok()?.ok()?.into_inner())
    }

    /// Asks `leader` to transfer its leadership, and ignores the result.
    pub(crate) async fn move_leader(&self, leader: usize, target: usize) {
        let Some(header) = self.status(target).await.and_then(|it| it.header) else { return };
        let mut client = MaintenanceClient::new(self.connections[leader].clone());
        let request = MoveLeaderRequest { target_id: header.member_id };
        drop(timeout(REQUEST_TIMEOUT, client.move_leader(request)).await);
    }

    /// Tries to finalize an upgrade. Returns the cluster version or the rejection, if any arrives.
    pub(crate) async fn finalize_upgrade(&self) -> Option<Result<String, Status>> {
        let mut client = UpgradeClient::new(self.connections[0].clone());
        match timeout(REQUEST_TIMEOUT, client.finalize(FinalizeRequest {})).await.ok()? {
            Ok(response) => Some(Ok(response.into_inner().cluster_version)),
            Err(status) => api::is_final(&status).then_some(Err(status)),
        }
    }

    /// Returns true if the member answers a linearizable read. The history omits this read.
    pub(crate) async fn serves(&self, member: usize) -> bool {
        let request = Request::Range { first: 0, end: KEYS, at: None, serializable: false };
        let result =
            timeout(REQUEST_TIMEOUT, api::send(self.connections[member].clone(), &request));
        matches!(result.await, Ok(Ok(_)))
    }

    /// Tries to add 1 MiB to the Raft log, and returns true if it did.
    pub(crate) async fn pad(&self, member: usize) -> bool {
        matches!(
            timeout(REQUEST_TIMEOUT, api::pad(self.connections[member].clone())).await,
            Ok(Ok(()))
        )
    }

    /// Sends a request, and records it in the history.
    async fn send(&self, member: usize, request: Request) -> Option<Response> {
        let index = self.history.borrow_mut().on_invoked(member, self.now(), request.clone());
        let result =
            timeout(REQUEST_TIMEOUT, api::send(self.connections[member].clone(), &request));
        let result = result.await.unwrap_or_else(|_| Err(api::timed_out()));
        let response = result.as_ref().ok().cloned();
        self.history.borrow_mut().on_returned(index, self.now(), result);
        if let Some(Response::Range { pairs, .. }) = &response {
            for pair in pairs {
                if let Some(known) = self.modified.borrow_mut().get_mut(usize::from(pair.key)) {
                    *known = pair.modified.max(*known);
                }
            }
        }
        response
    }

    async fn send_bursts(self: Rc<Self>, member: usize, mut random: Rng, interval: Duration) {
        let mut pending = JoinSet::new();
        loop {
            sleep(interval * random.u32(0..=200) / 100).await;
            while pending.try_join_next().is_some() {}
            for _ in 0..random.u32(1..2 * BURST) {
                if pending.len() < PENDING_MAX {
                    let load = self.clone();
                    let mut random = random.fork();
                    pending.spawn_local(async move {
                        load.send(member, load.request(&mut random)).await;
                    });
                }
            }
        }
    }

    /// Returns the value for the next request, which is its index in the history.
    fn unique_value(&self) -> Value {
        self.history.borrow().operations.len().try_into().unwrap_or(u64::MAX)
    }

    /// Returns a random request. The caller must send it before any other request is invoked, so
    /// that its value is unique.
    fn request(&self, random: &mut Rng) -> Request {
        let value = self.unique_value();
        let key: Key = random.u16(..KEYS);
        let end = random.u16(key + 1..=KEYS);
        let read = |at, serializable| Request::Range { first: key, end, at, serializable };
        let before = |last: i64, random: &mut Rng| (last - random.i64(0..300)).max(1);
        match random.u16(..200) {
            0 => Request::Compact { revision: before(self.resolved.get(), random) },
            1..60 => Request::Put { key, value },
            60..100 => {
                let known = self.modified.borrow()[usize::from(key)];
                let expected = if random.u8(..5) == 0 { 0 } else { known };
                let also = Some(random.u16(..KEYS)).filter(|also| *also != key);
                Request::Swap { key, expected, value, also }
            }
            100..112 => {
                let first = key - key % DELETED_KEYS;
                Request::Delete { first, end: first + DELETED_KEYS }
            }
            112..124 => read(Some(before(self.history.borrow().revision, random)), false),
            124..136 => read(None, true),
            136.. => read(None, false),
        }
    }

    fn add_stream(&self, stream: Stream) -> usize {
        let streams = &mut self.history.borrow_mut().streams;
        streams.push(stream);
        streams.len() - 1
    }
}
