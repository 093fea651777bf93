//! An application that writes, reads, watches, locks and renews a lease through one [`Client`].
//!
//! It does not depend on chance to meet the faulty member. A watcher, the stream of renewals and
//! the first waiter for the lock begin there. No call has a deadline, and no lease expires, so only
//! the members can end a wait.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use quorate_net::Connector;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest, RangeRequest,
    WatchCreateRequest, WatchRequest,
};
use quorate_proto::v3lockpb::lock_client::LockClient;
use quorate_proto::v3lockpb::{LockRequest, UnlockRequest};
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::{Status, Streaming};

use super::client::{Client, RETRY_DELAY, Retry, is_unavailable};
use crate::check::failover::{Activity, Call};
use crate::cluster::url;

/// The time between two calls of an activity.
const INTERVAL: Duration = Duration::from_millis(50);

/// The time to live of the leases, in seconds. It is longer than any step.
const LEASE_SECONDS: i64 = 3600;

#[derive(Debug)]
pub(super) struct Application {
    pub(super) calls: RefCell<Vec<Call>>,
    /// The first response that no correct member sends, at any time.
    pub(super) wrong: RefCell<Option<String>>,
    client: Rc<Client>,
    begun: Instant,
    /// The key of the writes, which is also the name of the lock.
    key: Bytes,
    progress: watch::Sender<Progress>,
    /// The signal for the first holder to release the lock.
    release: Notify,
}

/// The versions of the key that the application has seen.
#[derive(Debug)]
struct Progress {
    acknowledged: i64,
    /// The last version that each watcher has received.
    watched: Vec<i64>,
}

/// The two halves of a stream of renewals.
type Renewals = (mpsc::Sender<LeaseKeepAliveRequest>, Streaming<LeaseKeepAliveResponse>);

impl Application {
    /// Starts all activities. They stop when `tasks` is dropped. The `key` must be new.
    pub(super) fn start(
        ports: &[u16],
        faulty: usize,
        key: Bytes,
        tasks: &mut JoinSet<()>,
    ) -> Rc<Self> {
        let urls: Vec<_> = ports.iter().copied().map(url).collect();
        let application = Rc::new(Self {
            calls: RefCell::default(),
            wrong: RefCell::default(),
            client: Client::start(&urls, &Connector::new(None), tasks),
            begun: Instant::now(),
            key,
            progress: watch::Sender::new(Progress {
                acknowledged: 0,
                watched: vec![0; ports.len()],
            }),
            release: Notify::new(),
        });
        tasks.spawn_local(application.clone().run(faulty, ports.len()));
        application
    }

    pub(super) fn now(&self) -> Duration {
        self.begun.elapsed()
    }

    /// Returns true if all watchers and the renewals work, and a waiter is queued for the lock.
    pub(super) async fn is_ready(&self) -> bool {
        let [key, range_end] = [b"/", b"0"].map(|end| [&self.key[..], end].concat().into());
        let claims = RangeRequest { key, range_end, ..RangeRequest::default() };
        let claims = KvClient::new(self.client.pick(None).await).range(claims).await;
        let is_renewal = |call: &Call| call.activity == Activity::Renew && call.returned.is_some();
        claims.is_ok_and(|claims| claims.get_ref().count == 2)
            && self.progress.borrow().watched.iter().all(|version| 0 < *version)
            && self.calls.borrow().iter().any(is_renewal)
    }

    /// Lets the first holder release the lock, which passes to the waiter at the faulty member.
    pub(super) fn on_fault(&self) {
        self.release.notify_one();
    }

    async fn run(self: Rc<Self>, faulty: usize, members: usize) {
        let (revision, holder) = self.grant().await;
        let (_, waiter) = self.grant().await;
        let claim = self.lock(holder, None).await;
        let mut tasks = JoinSet::new();
        for member in 0..members {
            tasks.spawn_local(self.clone().watch(member, revision + 1));
        }
        tasks.spawn_local(self.clone().renew(holder, faulty));
        tasks.spawn_local(self.clone().contend(waiter, Some(faulty)));
        let this = self.clone();
        tasks.spawn_local(async move {
            this.release.notified().await;
            this.unlock(claim).await;
            this.contend(holder, None).await;
        });
        // These calls do not wait for each other, so a stuck one hides no other fault.
        loop {
            let [writer, reader, watcher] = [(); 3].map(|()| self.clone());
            tasks.spawn_local(
                async move { drop(writer.record(Activity::Write, writer.write()).await) },
            );
            tasks.spawn_local(
                async move { drop(reader.record(Activity::Read, reader.read()).await) },
            );
            tasks.spawn_local(async move {
                drop(watcher.record(Activity::Watch, watcher.catch_up()).await)
            });
            sleep(INTERVAL).await;
            while tasks.try_join_next().is_some() {}
        }
    }

    /// Makes a call, and records its times and its error.
    async fn record<T>(
        &self,
        activity: Activity,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let index = self.calls.borrow().len();
        let invoked = self.now();
        self.calls.borrow_mut().push(Call { activity, invoked, returned: None, error: None });
        let result = call.await;
        let call = &mut self.calls.borrow_mut()[index];
        call.returned = Some(self.now());
        call.error = result.as_ref().err().map(|it| format!("{:?}: {}", it.code(), it.message()));
        result
    }

    /// Repeats a call until it succeeds. Each failure is recorded.
    async fn repeat<T>(
        &self,
        activity: Activity,
        mut call: impl AsyncFnMut() -> Result<T, Status>,
    ) -> T {
        loop {
            match self.record(activity, call()).await {
                Ok(value) => return value,
                Err(_) => sleep(INTERVAL).await,
            }
        }
    }

    fn on_wrong(&self, message: String) {
        self.wrong.borrow_mut().get_or_insert(message);
    }

    async fn write(&self) -> Result<(), Status> {
        let request = PutRequest { key: self.key.clone(), prev_kv: true, ..PutRequest::default() };
        let put = async |channel| KvClient::new(channel).put(request.clone()).await;
        let previous = self.client.call(Retry::Unsent, None, put).await?.into_inner().prev_kv;
        let version = previous.map_or(0, |pair| pair.version) + 1;
        self.progress.send_modify(|it| it.acknowledged = it.acknowledged.max(version));
        Ok(())
    }

    async fn read(&self) -> Result<(), Status> {
        let acknowledged = self.progress.borrow().acknowledged;
        let request = RangeRequest { key: self.key.clone(), ..RangeRequest::default() };
        let range = async |channel| KvClient::new(channel).range(request.clone()).await;
        let pairs = self.client.call(Retry::Unavailable, None, range).await?.into_inner().kvs;
        let version = pairs.first().map_or(0, |pair| pair.version);
        if version < acknowledged {
            self.on_wrong(format!(
                "a read returned version {version} after version {acknowledged}"
            ));
        }
        Ok(())
    }

    /// Waits until all watchers have received the writes that are acknowledged now.
    async fn catch_up(&self) -> Result<(), Status> {
        let acknowledged = self.progress.borrow().acknowledged;
        let has_caught_up = |it: &Progress| it.watched.iter().all(|seen| acknowledged <= *seen);
        self.progress.subscribe().wait_for(has_caught_up).await.expect("the sender is a field");
        Ok(())
    }

    /// Runs a watcher that begins at `member`, and resumes at any member.
    async fn watch(self: Rc<Self>, member: usize, mut start: i64) {
        let mut first = Some(member);
        loop {
            let result = self.receive(member, first.take(), &mut start).await;
            // Go's client resumes by itself only after this error. After others, it ends the watch.
            if !result.as_ref().is_err_and(is_unavailable) {
                let error = result.err().unwrap_or_else(|| Status::unknown("the watch has ended"));
                drop(self.record(Activity::Watch, async { Err::<(), _>(error) }).await);
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Receives the events of one stream, and advances `start` past them.
    async fn receive(
        &self,
        watcher: usize,
        member: Option<usize>,
        start: &mut i64,
    ) -> Result<(), Status> {
        let key = self.key.clone();
        let start_revision = *start;
        let create = WatchCreateRequest { key, start_revision, ..WatchCreateRequest::default() };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let (_open, requests) = request_stream();
        let mut client = WatchClient::new(self.client.pick(member).await);
        let mut responses =
            client.watch(stream::iter([create]).chain(requests)).await?.into_inner();
        while let Some(response) = responses.message().await?.filter(|it| !it.canceled) {
            for pair in response.events.into_iter().filter_map(|event| event.kv) {
                let last = self.progress.borrow().watched[watcher];
                let version = pair.version;
                if version != last + 1 {
                    self.on_wrong(format!("a watcher received version {version} after {last}"));
                }
                self.progress.send_modify(|it| it.watched[watcher] = version);
                *start = pair.mod_revision + 1;
            }
        }
        Ok(())
    }

    /// Returns the current revision and a new lease.
    async fn grant(&self) -> (i64, i64) {
        let request = LeaseGrantRequest { ttl: LEASE_SECONDS, id: 0 };
        let grant = async |channel| LeaseClient::new(channel).lease_grant(request).await;
        let grant = async || self.client.call(Retry::Unavailable, None, &grant).await;
        let response = self.repeat(Activity::Lock, grant).await.into_inner();
        (response.header.unwrap_or_default().revision, response.id)
    }

    /// Renews a lease on a stream that begins at `member`. Go's client replaces the stream after
    /// any error, but never for lack of a response.
    async fn renew(self: Rc<Self>, lease: i64, member: usize) {
        let mut first = Some(member);
        let mut open = None;
        loop {
            let renewal = async {
                loop {
                    match self.send_renewal(lease, first.take(), &mut open).await {
                        Ok(seconds) if 0 < seconds => return Ok(()),
                        Ok(_) => return Err(Status::not_found("the lease has expired")),
                        Err(_) => sleep(RETRY_DELAY).await,
                    }
                }
            };
            drop(self.record(Activity::Renew, renewal).await);
            sleep(INTERVAL).await;
        }
    }

    /// Returns the new time to live. After an error, `open` has no stream.
    async fn send_renewal(
        &self,
        id: i64,
        member: Option<usize>,
        open: &mut Option<Renewals>,
    ) -> Result<i64, Status> {
        let request = LeaseKeepAliveRequest { id };
        let ended = || Status::unavailable("the stream has ended");
        let (sender, mut responses) = if let Some((sender, responses)) = open.take() {
            sender.send(request).await.map_err(|_| ended())?;
            (sender, responses)
        } else {
            let (sender, requests) = request_stream();
            let requests = stream::iter([request]).chain(requests);
            let mut client = LeaseClient::new(self.client.pick(member).await);
            (sender, client.lease_keep_alive(requests).await?.into_inner())
        };
        let response = responses.message().await?.ok_or_else(ended)?;
        *open = Some((sender, responses));
        Ok(response.ttl)
    }

    /// Acquires and releases the lock repeatedly. The first call goes to the member `first`.
    async fn contend(self: Rc<Self>, lease: i64, mut first: Option<usize>) {
        loop {
            let claim = self.lock(lease, first.take()).await;
            self.unlock(claim).await;
            sleep(INTERVAL).await;
        }
    }

    /// Returns the key that holds the lock. A retry has the same lease
    /// (`docs/reference/etcd.md`).
    async fn lock(&self, lease: i64, mut first: Option<usize>) -> Bytes {
        let request = LockRequest { name: self.key.clone(), lease };
        let lock = async |channel| LockClient::new(channel).lock(request.clone()).await;
        let lock = async || self.client.call(Retry::Unsent, first.take(), &lock).await;
        self.repeat(Activity::Lock, lock).await.into_inner().key
    }

    async fn unlock(&self, key: Bytes) {
        let request = UnlockRequest { key };
        let unlock = async |channel| LockClient::new(channel).unlock(request.clone()).await;
        let unlock = async || self.client.call(Retry::Unsent, None, &unlock).await;
        self.repeat(Activity::Lock, unlock).await;
    }
}

/// Returns the requests of a stream, which ends when the sender is dropped.
fn request_stream<T: Send + 'static>() -> (mpsc::Sender<T>, impl stream::Stream<Item = T>) {
    let (sender, mut receiver) = mpsc::channel(1);
    (sender, stream::poll_fn(move |context| receiver.poll_recv(context)))
}
