//! The clients of a run. One has the endpoint of each member, and the last one has all endpoints.
//!
//! Each sends puts, reads and renewals at a fixed rate, whether or not earlier ones have returned.
//! These requests make up the shares. Each client also watches all keys, and contends for a lock.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use quorate_net::Connector;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, PutRequest, RangeRequest,
    WatchCreateRequest, WatchRequest,
};
use quorate_proto::v3lockpb::LockRequest;
use quorate_proto::v3lockpb::lock_client::LockClient;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};
use tonic::{Code, Status};

use super::MEMBERS;
use super::host::client_url;
use crate::cluster::name;
use crate::failover::client::{Client, Retry};

/// The range of the keys that the puts create.
pub(super) const KEYS: &str = "keys/";
pub(super) const KEYS_END: &str = "keys0";

/// The lease that all clients renew.
pub(super) const LEASE: i64 = 1;

/// The time after which a request is treated as failed. It is the default of `etcdctl`.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The time between two requests of one client.
const INTERVAL: Duration = Duration::from_millis(50);

/// The time between two attempts of a watcher or a contender.
const PAUSE: Duration = Duration::from_millis(250);

/// The error with which etcd rejects a request that overlaps a change of the users. No fault causes
/// it, so the request is repeated.
const USERS_CHANGED: &str = "etcdserver: revision of auth store is old";

/// Every tenth value is larger than a packet.
const LARGE_VALUE: &[u8] = &[b'v'; 4096];

/// The kinds of requests that count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    Put,
    Get,
    Renew,
}

/// A request that has ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    /// The index of the client. It equals that of its member, or [`MEMBERS`] for all endpoints.
    pub(super) client: usize,
    pub(super) method: Method,
    pub(super) begun: Instant,
    pub(super) succeeded: bool,
}

/// The state that all clients share.
#[derive(Debug)]
pub(super) struct Clients {
    clients: Vec<ClientState>,
    pub(super) calls: RefCell<Vec<Call>>,
    /// The number of failed requests of the client with all endpoints, by their error.
    pub(super) errors: RefCell<BTreeMap<String, u32>>,
    /// The keys whose puts were acknowledged, and that the run has not deleted.
    pub(super) acknowledged: RefCell<BTreeSet<Bytes>>,
    /// The highest revision of an acknowledged put.
    pub(super) revision: Cell<i64>,
    /// The first response that breaks a guarantee.
    pub(super) violation: RefCell<Option<String>>,
    puts: Cell<u64>,
}

#[derive(Debug)]
struct ClientState {
    connections: Rc<Client>,
    /// The revision up to which the watcher has received all events.
    watched: Cell<i64>,
    is_lock_held: Cell<bool>,
    /// The last time at which a contender received the lock.
    locked_at: Cell<Option<Instant>>,
}

/// Describes a client for a message.
pub(super) fn describe(client: usize) -> String {
    match client {
        MEMBERS => "the client with all endpoints".to_owned(),
        member => format!("the client of {}", name(member)),
    }
}

impl Clients {
    /// Starts the clients. They stop when `tasks` is dropped.
    pub(super) fn start(connector: &Connector, tasks: &mut JoinSet<()>) -> Rc<Self> {
        let urls: Vec<_> = (0..MEMBERS).map(client_url).collect();
        let endpoints = urls.chunks(1).chain([&urls[..]]);
        let states = endpoints.map(|urls| ClientState {
            connections: Client::start(urls, connector, tasks),
            watched: Cell::new(0),
            is_lock_held: Cell::new(false),
            locked_at: Cell::new(None),
        });
        let clients = Rc::new(Self {
            clients: states.collect(),
            calls: RefCell::default(),
            errors: RefCell::default(),
            acknowledged: RefCell::default(),
            revision: Cell::new(0),
            violation: RefCell::default(),
            puts: Cell::new(0),
        });

        for client in 0..=MEMBERS {
            tasks.spawn_local(clients.clone().send_requests(client));
            tasks.spawn_local(clients.clone().watch(client));
            tasks.spawn_local(clients.clone().contend(client));
            tasks.spawn_local(clients.clone().contend(client));
        }
        clients
    }

    /// Returns the first activity of a client that has not succeeded since `since`. A watcher must
    /// have received `revision`.
    pub(super) fn unrecovered(&self, since: Instant, revision: i64) -> Option<String> {
        let calls = self.calls.borrow();
        for (client, state) in self.clients.iter().enumerate() {
            let who = describe(client);
            for method in [Method::Put, Method::Get, Method::Renew] {
                let mut own = calls.iter().filter(|it| (it.client, it.method) == (client, method));
                if !own.any(|call| call.succeeded && since <= call.begun) {
                    return Some(format!("a successful {method:?} of {who}"));
                }
            }
            if state.watched.get() < revision {
                return Some(format!("the watcher of {who}"));
            }
            if state.locked_at.get() < Some(since) {
                return Some(format!("the lock of {who}"));
            }
        }
        None
    }

    async fn send_requests(self: Rc<Self>, client: usize) {
        let mut ticks = interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        // The length is no multiple of the number of members, so each receives every method.
        let methods = [Method::Put, Method::Get, Method::Put, Method::Get, Method::Renew];
        let mut pending = JoinSet::new();
        for method in methods.into_iter().cycle() {
            ticks.tick().await;
            pending.spawn_local(self.clone().send(client, method));
            while pending.try_join_next().is_some() {}
        }
    }

    async fn send(self: Rc<Self>, client: usize, method: Method) {
        let begun = Instant::now();
        let request = async {
            loop {
                let result = match method {
                    Method::Put => self.put(client).await,
                    Method::Get => self.get(client).await,
                    Method::Renew => self.renew(client).await,
                };
                if !result.as_ref().is_err_and(|status| status.message() == USERS_CHANGED) {
                    return result;
                }
            }
        };
        let result = timeout(REQUEST_TIMEOUT, request).await;
        let result = result.unwrap_or_else(|_| Err(Status::deadline_exceeded("timed out")));
        self.calls.borrow_mut().push(Call { client, method, begun, succeeded: result.is_ok() });

        if let Err(status) = result
            && client == MEMBERS
        {
            let error = format!("{method:?}: {}", status.message());
            *self.errors.borrow_mut().entry(error).or_default() += 1;
        }
    }

    async fn put(&self, client: usize) -> Result<(), Status> {
        let number = self.puts.replace(self.puts.get() + 1);
        let key = Bytes::from(format!("{KEYS}{number:010}"));
        let value = if fastrand::u8(..10) == 0 { LARGE_VALUE } else { &LARGE_VALUE[..100] };
        let request = PutRequest { key: key.clone(), value: value.into(), ..PutRequest::default() };

        let put = async |channel| KvClient::new(channel).put(request.clone()).await;
        let response = self.clients[client].connections.call(Retry::Unsent, None, put).await?;

        let revision = response.into_inner().header.map_or(0, |header| header.revision);
        self.revision.update(|highest| highest.max(revision));
        self.acknowledged.borrow_mut().insert(key);
        Ok(())
    }

    async fn get(&self, client: usize) -> Result<(), Status> {
        let acknowledged = self.revision.get();
        let request = RangeRequest { key: KEYS.into(), ..RangeRequest::default() };

        let get = async |channel| KvClient::new(channel).range(request.clone()).await;
        let response = self.clients[client].connections.call(Retry::Unavailable, None, get).await?;

        let revision = response.into_inner().header.map_or(0, |header| header.revision);
        if revision < acknowledged {
            self.report(client, &format!("read revision {revision} after {acknowledged}"));
        }
        Ok(())
    }

    async fn renew(&self, client: usize) -> Result<(), Status> {
        let renew = async |channel| {
            let requests = stream::iter([LeaseKeepAliveRequest { id: LEASE }]);
            let mut responses = LeaseClient::new(channel).lease_keep_alive(requests).await?;
            let response = responses.get_mut().message().await?;
            response.ok_or_else(|| Status::unavailable("the stream ended"))
        };
        let response =
            self.clients[client].connections.call(Retry::Unavailable, None, renew).await?;

        if response.ttl <= 0 {
            self.report(client, "lost a lease of one hour");
        }
        Ok(())
    }

    async fn watch(self: Rc<Self>, client: usize) {
        loop {
            // After any error, the next stream resumes.
            drop(self.receive_events(client).await);
            sleep(PAUSE).await;
        }
    }

    /// Watches all keys, so that every revision must arrive.
    async fn receive_events(&self, client: usize) -> Result<(), Status> {
        let ClientState { connections, watched, .. } = &self.clients[client];
        let create = RequestUnion::CreateRequest(WatchCreateRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            start_revision: if watched.get() == 0 { 0 } else { watched.get() + 1 },
            ..WatchCreateRequest::default()
        });

        // The stream stays open until its requests end.
        let (_open, closed) = oneshot::channel::<()>();
        let requests = stream::iter([WatchRequest { request_union: Some(create) }]);
        let requests = requests.chain(stream::pending()).take_until(closed);
        let mut responses = WatchClient::new(connections.pick(None).await).watch(requests).await?;

        while let Some(response) = responses.get_mut().message().await? {
            if response.canceled {
                break;
            }
            let mut revisions: Vec<_> = response
                .events
                .iter()
                .filter_map(|it| Some(it.kv.as_ref()?.mod_revision))
                .collect();
            revisions.dedup();
            for revision in revisions {
                let previous = watched.replace(revision);
                if previous != 0 && revision != previous + 1 {
                    self.report(client, &format!("watched revision {revision} after {previous}"));
                }
            }
        }
        Ok(())
    }

    /// Takes and releases the client's lock. Each attempt has its own lease, so a late request of a
    /// failed attempt cannot affect a later one.
    async fn contend(self: Rc<Self>, client: usize) {
        let ClientState { connections, is_lock_held, locked_at, .. } = &self.clients[client];
        loop {
            let lease = fastrand::i64(LEASE + 1..);
            let lock = async {
                let grant = LeaseGrantRequest { ttl: 600, id: lease };
                LeaseClient::new(connections.pick(None).await).lease_grant(grant).await?;
                let lock = LockRequest { name: format!("locks/{client}").into(), lease };
                LockClient::new(connections.pick(None).await).lock(lock).await
            };

            let is_held = matches!(timeout(REQUEST_TIMEOUT, lock).await, Ok(Ok(_)));
            if is_held && is_lock_held.replace(true) {
                self.report(client, "received a lock that another contender holds");
            }
            sleep(PAUSE).await;
            if is_held {
                is_lock_held.set(false);
                locked_at.set(Some(Instant::now()));
            }

            while !self.revoke(client, lease).await {
                sleep(PAUSE).await;
            }
        }
    }

    /// Returns true if the lease is gone.
    async fn revoke(&self, client: usize, id: i64) -> bool {
        let mut leases = LeaseClient::new(self.clients[client].connections.pick(None).await);
        match timeout(REQUEST_TIMEOUT, leases.lease_revoke(LeaseRevokeRequest { id })).await {
            Ok(Ok(_)) => true,
            Ok(Err(status)) => status.code() == Code::NotFound,
            Err(_) => false,
        }
    }

    fn report(&self, client: usize, violation: &str) {
        self.violation.borrow_mut().get_or_insert(format!("{} {violation}", describe(client)));
    }
}
