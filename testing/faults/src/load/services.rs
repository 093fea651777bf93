//! The clients of leases, topics, sessions and users. Each checks its own responses.
//!
//! They create no revision, so the history of the keys stays complete. Each attempt goes to a
//! random member.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use futures_util::future::try_join_all;
use futures_util::stream;
use quorate_proto::authpb::Permission;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest, AuthUserDeleteRequest,
    AuthUserGrantRoleRequest, AuthenticateRequest, DeleteRangeRequest, LeaseGrantRequest,
    LeaseKeepAliveRequest, LeaseTimeToLiveRequest, RangeRequest,
};
use quorate_proto::v1::queue_client::QueueClient;
use quorate_proto::v1::{AppendRequest, CreateTopicRequest, TakeRequest};
use serde::Serialize;
use tokio::time::{sleep, timeout};
use tonic::{Code, Request, Status};

use super::Load;
use super::api::{Connection, is_final};

/// The time between two calls of a client.
const INTERVAL: Duration = Duration::from_millis(100);

/// The time after which an attempt is repeated. It can have several requests, and a login.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

/// The seconds to live of each client's leases. The last lease outlasts the run.
const TTLS: [u32; 4] = [2, 3, 5, 7 * 24 * 3600];

/// The number of messages that stay in the topic, so that snapshots contain some.
const BACKLOG: u64 = 20;

/// The number of recent appends that the session may repeat.
const REPEATABLE: u64 = 200;

/// The number of users that exist at a time.
const USERS: u64 = 10;

/// The name of the topic, of the role, and of the key that the role may read.
const NAME: &str = "services";

/// Whether the server has topics. etcd has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Topics {
    Used,
    Absent,
}

/// The results of these clients.
#[derive(Debug, Default)]
pub(crate) struct Services {
    pub(crate) counts: RefCell<Counts>,
    failure: RefCell<Option<String>>,
}

/// The numbers of passed checks.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Counts {
    pub(crate) lease_checks: u64,
    pub(crate) expired_leases: u64,
    pub(crate) expired_keys: u64,
    pub(crate) messages: u64,
    pub(crate) users: u64,
    /// The number of times that all expiring messages were delivered.
    pub(crate) delivery_rounds: u64,
}

impl Services {
    /// Fails if a client has received a wrong response.
    pub(crate) fn check(&self) -> Result<()> {
        self.failure.borrow().as_ref().map_or(Ok(()), |failure| bail!("{failure}"))
    }

    /// Keeps the first error with which a client has ended.
    pub(super) fn record<T>(&self, result: Result<T>) {
        if let Err(error) = result {
            self.failure.borrow_mut().get_or_insert_with(|| format!("{error:#}"));
        }
    }
}

impl Load {
    /// Runs the clients until one of them fails.
    pub(super) async fn use_services(self: Rc<Self>, topics: Topics) {
        let leases = try_join_all(TTLS.map(|ttl| self.use_leases(ttl)));
        let result = tokio::try_join!(
            async { leases.await.context("the check of the leases failed") },
            async {
                match topics {
                    Topics::Used => self.use_topic().await.context("the check of the topic failed"),
                    Topics::Absent => Ok(()),
                }
            },
            async { self.use_users().await.context("the check of the users failed") },
        );
        self.services.record(result);
    }

    /// Grants one lease after another, renews it for a while, and observes its end.
    async fn use_leases(&self, ttl: u32) -> Result<()> {
        let lifetime = Duration::from_secs(ttl.into());
        loop {
            let mut valid_until = Instant::now() + lifetime;
            let request = LeaseGrantRequest { ttl: ttl.into(), id: 0 };
            let granted = self.call(async |to| LeaseClient::new(to).lease_grant(request).await);
            let id = granted.await?.into_inner().id;
            let renew = async |to| {
                let sent = Instant::now();
                let requests = stream::iter([LeaseKeepAliveRequest { id }]);
                let mut responses = LeaseClient::new(to).lease_keep_alive(requests).await?;
                let response = responses.get_mut().message().await?;
                Ok((sent, response.ok_or_else(|| Status::unavailable("the stream ended"))?.ttl))
            };
            for _ in 0..fastrand::u8(..30) {
                if let (sent, 1..) = self.call(&renew).await? {
                    valid_until = sent + lifetime;
                }
            }
            let request = LeaseTimeToLiveRequest { id, keys: false };
            let inspect = async |to| LeaseClient::new(to).lease_time_to_live(request).await;
            while 0 <= self.call(&inspect).await?.into_inner().ttl {
                self.services.counts.borrow_mut().lease_checks += 1;
            }
            let early = valid_until.saturating_duration_since(Instant::now());
            ensure!(early.is_zero(), "lease {id:x} with a TTL of {ttl} s ended {early:.0?} early");
            self.services.counts.borrow_mut().expired_leases += 1;
        }
    }

    /// Appends and takes numbered messages in one session, and repeats earlier appends.
    async fn use_topic(&self) -> Result<()> {
        let topic = || NAME.to_owned();
        let create = async |to| {
            let request = in_session(CreateTopicRequest { topic: topic(), settings: None }, 1, 0);
            QueueClient::new(to).create_topic(request).await
        };
        self.call(create).await?;
        for newest in 1_u64.. {
            let oldest = newest.saturating_sub(REPEATABLE).max(1);
            let acknowledged = 2 * oldest - 1;
            for number in [newest, fastrand::u64(oldest..=newest)] {
                let append = async |to| {
                    let messages = vec![number.to_string().into()];
                    let request = AppendRequest { topic: topic(), messages, delay_ms: 0 };
                    QueueClient::new(to).append(in_session(request, 2 * number, acknowledged)).await
                };
                let id = self.call(append).await?.into_inner().first_id;
                ensure!(id == number, "append {number} of {newest} returned the id {id}");
            }
            if BACKLOG < newest {
                let take = async |to| {
                    let request =
                        TakeRequest { topic: topic(), max: 1, ack_within_ms: 0, is_shared: false };
                    let request = in_session(request, 2 * newest + 1, acknowledged);
                    QueueClient::new(to).take(request).await
                };
                let taken = self.call(take).await?.into_inner().messages;
                let due = newest - BACKLOG;
                ensure!(
                    matches!(&taken[..], [one] if one.id == due && one.body == due.to_string()),
                    "message {due} was due, but a take returned {taken:?}"
                );
            }
            self.services.counts.borrow_mut().messages += 1;
        }
        Ok(())
    }

    /// Adds one user after another. Later, it checks the rights of each, and deletes it.
    async fn use_users(&self) -> Result<()> {
        let role = AuthRoleAddRequest { name: NAME.into() };
        once(self.call(async |to| AuthClient::new(to).role_add(role.clone()).await).await)?;
        let perm = Some(Permission { key: NAME.into(), ..Permission::default() });
        let read = AuthRoleGrantPermissionRequest { name: NAME.into(), perm };
        self.call(async |to| AuthClient::new(to).role_grant_permission(read.clone()).await).await?;
        for number in 0_u64.. {
            let name = user(number);
            let password = user(number);
            let add = AuthUserAddRequest { name, password, ..AuthUserAddRequest::default() };
            once(self.call(async |to| AuthClient::new(to).user_add(add.clone()).await).await)?;
            let grant = AuthUserGrantRoleRequest { user: user(number), role: NAME.into() };
            self.call(async |to| AuthClient::new(to).user_grant_role(grant.clone()).await).await?;
            // The first users are checked at once, and again before they are deleted.
            let name = user(number.checked_sub(USERS).unwrap_or(number));
            // A member without a leader may not know the user yet. If none does, the run times out.
            let may_write = loop {
                if let Ok(may_write) = self.call(async |to| try_rights(to, &name).await).await {
                    break may_write;
                }
            };
            ensure!(!may_write, "{name} may delete a key without the permission");
            if USERS <= number {
                let it = AuthUserDeleteRequest { name };
                once(
                    self.call(async |to| AuthClient::new(to).user_delete(it.clone()).await).await,
                )?;
            }
            self.services.counts.borrow_mut().users += 1;
        }
        Ok(())
    }

    /// Repeats a call until it succeeds, or fails for a reason that no fault explains.
    pub(super) async fn call<T>(
        &self,
        call: impl AsyncFn(Connection) -> Result<T, Status>,
    ) -> Result<T, Status> {
        loop {
            sleep(INTERVAL).await;
            let connection = self.connections[fastrand::usize(..self.members())].clone();
            if let Ok(result) = timeout(ATTEMPT_TIMEOUT, call(connection)).await
                && result.as_ref().err().is_none_or(is_final)
            {
                return result;
            }
        }
    }
}

/// Returns the name and the password of a user.
fn user(number: u64) -> String {
    format!("user-{number:05}")
}

/// Logs in, and reads the key of the role. Returns true if the user may also delete that key.
async fn try_rights(to: Connection, name: &str) -> Result<bool, Status> {
    let login = AuthenticateRequest { name: name.into(), password: name.into() };
    let token = AuthClient::new(to.clone()).authenticate(login).await?.into_inner().token;
    let mut client = KvClient::new(to);
    let read = RangeRequest { key: NAME.into(), ..RangeRequest::default() };
    client.range(with(read, "authorization", &token)).await?;
    let delete = DeleteRangeRequest { key: NAME.into(), ..DeleteRangeRequest::default() };
    match client.delete_range(with(delete, "authorization", &token)).await {
        Err(status) if status.code() == Code::PermissionDenied => Ok(false),
        result => result.map(|_| true),
    }
}

/// Accepts the error of a retry whose first attempt was applied.
fn once<T>(result: Result<T, Status>) -> Result<(), Status> {
    match result {
        Err(status) if status.code() == Code::FailedPrecondition => Ok(()),
        result => result.map(drop),
    }
}

fn in_session<T>(message: T, sequence: u64, acknowledged: u64) -> Request<T> {
    with(message, "quorate-request", &format!("1-{sequence}-{acknowledged}"))
}

pub(super) fn with<T>(message: T, key: &'static str, value: &str) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(key, value.parse().expect("tokens and numbers are ASCII"));
    request
}
