//! Locks, with etcd's key layout.
//!
//! Each contender creates the key `NAME/<lease id in hexadecimal>`. The oldest key holds the lock,
//! and each other contender watches its predecessor.
//!
//! **Invariant:** each attempt has its own lease. Revoking that lease undoes the attempt, even if
//! the put of its key is still in flight.

use std::future::{pending, ready};

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::time::sleep;
use tonic::Code;

use super::KeepAlive;
use crate::message::{KeyValue, TxnResponse, response_op};
use crate::retry::BACKOFF_MAX;
use crate::{
    Client, Condition, Error, LeaseOptions, Loss, Operation, PutOptions, RangeOptions, SortBy,
    SortOrder, Txn, WatchOptions,
};

/// A named lock, which contenders acquire in the order of their arrival. It is not reentrant.
///
/// A paused holder can lose the lock without noticing. Protect each write with
/// [`LockGuard::condition`] or [`LockGuard::token`].
///
/// ```no_run
/// use quorate_client::{Client, Error, Lock, Operation, PutOptions, Txn};
///
/// # async fn example(client: Client) -> Result<(), Error> {
/// let guard = Lock::new(&client, "locks/report").acquire().await?;
/// let put = Operation::put("report", "done", PutOptions::new());
/// let response = client.txn(Txn::new().when([guard.condition()]).and_then([put])).await?;
/// println!("the lock was still held: {}", response.succeeded);
/// guard.release().await
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Lock {
    pub(super) client: Client,
    pub(super) prefix: Bytes,
    ttl: i64,
    value: Bytes,
    pub(super) contenders: Contenders,
}

/// The keys below a name that count as contenders. Any other key causes [`Error::Blocked`].
#[derive(Clone, Copy, Debug)]
pub(super) enum Contenders {
    AnyKey,
    /// Other recipes for locks name their keys freely.
    LeasedKeys,
    /// An election publishes the value of its oldest key, which must be a candidate's.
    Claims,
}

impl Lock {
    /// The default time to live, in seconds.
    pub const TTL_DEFAULT: i64 = 10;

    /// Returns the lock that consists of all keys below `name/`.
    pub fn new(client: &Client, name: impl AsRef<[u8]>) -> Self {
        let prefix = [name.as_ref(), b"/"].concat().into();
        Self {
            client: client.clone(),
            prefix,
            ttl: Self::TTL_DEFAULT,
            value: Bytes::new(),
            contenders: Contenders::LeasedKeys,
        }
    }

    /// Sets the time after which an unreachable holder loses the lock.
    #[must_use]
    pub fn ttl(mut self, seconds: i64) -> Self {
        self.ttl = seconds;
        self
    }

    /// Sets the value of the contender's key, which shows others who it is. The default is empty.
    #[must_use]
    pub fn value(mut self, value: impl Into<Bytes>) -> Self {
        self.value = value.into();
        self
    }

    /// Treats a key without a lease as a contender, as etcd's clients do. By default, such a key
    /// causes [`Error::Blocked`], because it is usually data that would hold the lock forever.
    #[must_use]
    pub fn accept_any_key(mut self) -> Self {
        self.contenders = Contenders::AnyKey;
        self
    }

    /// Waits for the lock. If the call is cancelled, a background task removes its key.
    ///
    /// # Errors
    ///
    /// See [`Error`]. [`Error::Lost`] if the lease or the key is lost during the wait, and
    /// [`Error::Blocked`] if the wait is for a key without a lease.
    pub async fn acquire(&self) -> Result<LockGuard, Error> {
        Ok(self.acquire_until(pending()).await?.expect("the wait has no limit"))
    }

    /// Acquires the lock if it is free, and returns `None` otherwise.
    ///
    /// # Errors
    ///
    /// As for [`Self::acquire`].
    pub async fn try_acquire(&self) -> Result<Option<LockGuard>, Error> {
        self.acquire_until(ready(())).await
    }

    /// Waits for the lock until `stop` completes, and then removes its key and returns `None`.
    /// `stop` does not interrupt the requests that create the key, so a free lock is acquired. For
    /// a timeout, pass `tokio::time::sleep(timeout)`.
    ///
    /// # Errors
    ///
    /// As for [`Self::acquire`].
    pub async fn acquire_until(
        &self,
        stop: impl Future<Output = ()>,
    ) -> Result<Option<LockGuard>, Error> {
        let (guard, predecessor) = self.enqueue().await?;
        let is_held = tokio::select! {
            biased;
            loss = guard.lost() => return Err(loss.into()),
            result = self.wait(&guard, predecessor) => result.map(|()| true),
            () = stop => Ok(false),
        };

        match is_held {
            Ok(true) => Ok(Some(guard)),
            Ok(false) => guard.release().await.map(|()| None),
            Err(error @ Error::Blocked { .. }) => Err(guard.give_up(error).await),
            Err(error) => Err(error),
        }
    }

    /// Returns the key-value pair of the holder, if there is one.
    ///
    /// # Errors
    ///
    /// See [`Error`]. [`Error::Blocked`] if the oldest key has no lease.
    pub async fn holder(&self) -> Result<Option<KeyValue>, Error> {
        let oldest = first_by_creation(SortOrder::Ascending);
        let holder = self.client.get(self.prefix.clone(), oldest).await?.kvs.pop();

        self.check_contender(holder.as_ref())?;
        Ok(holder)
    }

    /// Fails if a key below the lock's name cannot be a contender's.
    pub(super) fn check_contender(&self, pair: Option<&KeyValue>) -> Result<(), Error> {
        let Some(pair) = pair else { return Ok(()) };

        let is_contender = match self.contenders {
            Contenders::AnyKey => true,
            Contenders::LeasedKeys => pair.lease != 0,
            Contenders::Claims => is_claim(pair),
        };
        if is_contender { Ok(()) } else { Err(Error::Blocked { key: pair.key.clone() }) }
    }

    /// Creates a key. Returns its guard, which may not hold the lock yet, and its predecessor.
    async fn enqueue(&self) -> Result<(LockGuard, Option<KeyValue>), Error> {
        let client = &self.client;
        let id = client.lease_grant(self.ttl, LeaseOptions::new()).await?.id;
        let revoker = Revoker { client: client.clone(), id, is_done: false };
        let mut lease = client.keep_alive(id).await?;

        let key = Bytes::from([&self.prefix, format!("{id:x}").as_bytes()].concat());
        let txn = Txn::new().and_then([
            Operation::get(self.prefix.clone(), first_by_creation(SortOrder::Descending)),
            Operation::get(self.prefix.clone(), first_by_creation(SortOrder::Ascending)),
            Operation::put(key.clone(), self.value.clone(), PutOptions::new().lease(id)),
        ]);
        let response = client.txn(txn).await?;

        let token = response.header.unwrap_or_default().revision;
        lease.end_after(deleted(client.clone(), key.clone(), token));
        let guard = LockGuard { key, token, lease, revoker };

        // The contenders between us and the oldest key may be etcd's clients, which wait forever.
        let predecessor = pair_at(&response, 0);
        let oldest = pair_at(&response, 1);
        if let Err(error) = self.check_contender(oldest.as_ref()) {
            return Err(guard.give_up(error).await);
        }

        Ok((guard, predecessor))
    }

    /// Waits until the guard's key is the oldest. Failed requests are retried without a limit.
    async fn wait(
        &self,
        guard: &LockGuard,
        mut predecessor: Option<KeyValue>,
    ) -> Result<(), Error> {
        let older = first_by_creation(SortOrder::Descending).created_before(guard.token);
        let read = Operation::get(self.prefix.clone(), older);
        let txn = Txn::new().when([guard.condition()]).and_then([read]);

        while let Some(pair) = &predecessor {
            self.check_contender(Some(pair))?;
            deleted(self.client.clone(), pair.key.clone(), pair.create_revision).await?;
            match self.client.txn(txn.clone()).await {
                Ok(response) if response.succeeded => predecessor = pair_at(&response, 0),
                Ok(_) => return Err(Loss::KeyDeleted.into()),
                Err(error) if error.is_access_denied() => return Err(Loss::AccessDenied.into()),
                Err(_) => sleep(BACKOFF_MAX).await,
            }
        }

        guard.lease.remaining()?;
        Ok(())
    }
}

/// An acquired lock. If it is dropped, a background task releases the lock. Call
/// [`Self::release`] before the program exits, or the lock remains held until its lease expires.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct LockGuard {
    key: Bytes,
    token: i64,
    lease: KeepAlive,
    revoker: Revoker,
}

impl LockGuard {
    /// Returns the key that holds the lock.
    pub fn key(&self) -> &Bytes {
        &self.key
    }

    /// Returns the fencing token, which is the revision that created the key. Each holder has a
    /// greater token than all earlier holders.
    pub fn token(&self) -> i64 {
        self.token
    }

    /// Returns a condition for transactions that is true only while this guard holds the lock.
    pub fn condition(&self) -> Condition {
        Condition::create_revision_is(self.key.clone(), self.token)
    }

    /// Returns the lease of the key. It also reports the deletion of the key as a loss.
    pub fn lease(&self) -> &KeepAlive {
        &self.lease
    }

    /// Waits until the key has been deleted or its lease may have expired.
    pub async fn lost(&self) -> Loss {
        self.lease.lost().await
    }

    /// Releases the lock by revoking its lease. This also succeeds if the lease has already ended.
    ///
    /// # Errors
    ///
    /// See [`Error`]. After an error, the lock is released at the latest when its lease expires.
    pub async fn release(mut self) -> Result<(), Error> {
        match self.client().lease_revoke(self.lease.id()).await {
            Err(error) if error.code() != Some(Code::NotFound) => return Err(error),
            Ok(_) | Err(_) => self.revoker.is_done = true,
        }
        Ok(())
    }

    /// Leaves the queue before the caller learns of `error`, because its process may then exit.
    async fn give_up(self, error: Error) -> Error {
        // If the release fails, the lease expires.
        drop(self.release().await);
        error
    }

    pub(super) fn client(&self) -> &Client {
        &self.revoker.client
    }
}

/// The owner of a lease, which revokes the lease when it is dropped.
#[derive(Debug)]
struct Revoker {
    client: Client,
    id: i64,
    is_done: bool,
}

impl Drop for Revoker {
    fn drop(&mut self) {
        // If there is no runtime or the request fails, the lease expires.
        if let (false, Ok(runtime)) = (self.is_done, Handle::try_current()) {
            let client = self.client.clone();
            let id = self.id;
            runtime.spawn(async move { client.lease_revoke(id).await });
        }
    }
}

/// Waits until the key that was created at `create_revision` is gone. After any error other than a
/// denial, it reads the key again.
async fn deleted(client: Client, key: Bytes, create_revision: i64) -> Result<(), Loss> {
    let attempt = || async {
        let found = client.get(key.clone(), RangeOptions::new().keys_only()).await?;
        if found.kvs.first().is_some_and(|pair| pair.create_revision == create_revision) {
            let next = found.header.unwrap_or_default().revision.saturating_add(1);
            let options = WatchOptions::new().start_revision(next).no_put();
            client.watch(key.clone(), options).await?.next().await?;
        }
        Ok::<(), Error>(())
    };

    while let Err(error) = attempt().await {
        if error.is_access_denied() {
            return Err(Loss::AccessDenied);
        }
        sleep(BACKOFF_MAX).await;
    }
    Ok(())
}

/// Returns whether a key ends with the id of its lease, as the key of each contender does.
fn is_claim(pair: &KeyValue) -> bool {
    let segment = pair.key.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
    let Ok(segment) = str::from_utf8(segment) else { return false };

    // Most of etcd's clients write the id in hexadecimal, but that of Node.js in decimal. Some
    // write it with a sign, and others without one.
    let ids = [i128::from(pair.lease), i128::from(pair.lease.cast_unsigned())];
    let is_id = |radix| i128::from_str_radix(segment, radix).is_ok_and(|id| ids.contains(&id));
    pair.lease != 0 && (is_id(16) || is_id(10))
}

/// Selects the oldest or the newest key. It includes the value, because etcd omits the lease too if
/// it is asked for keys only.
fn first_by_creation(order: SortOrder) -> RangeOptions {
    RangeOptions::new().prefix().sort(SortBy::Create, order).limit(1)
}

/// Returns the pair that the operation at this position of a transaction has read.
fn pair_at(response: &TxnResponse, position: usize) -> Option<KeyValue> {
    let result = response.responses.get(position)?.response.as_ref()?;
    let response_op::Response::ResponseRange(range) = result else { return None };
    range.kvs.first().cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(key: &'static [u8], lease: i64) -> KeyValue {
        KeyValue { key: Bytes::from_static(key), lease, ..KeyValue::default() }
    }

    #[test]
    fn a_claim_ends_with_its_own_lease_in_any_spelling() {
        for claim in [
            pair(b"l/1a", 26),
            pair(b"l/000000000000001A", 26),
            pair(b"l/26", 26),
            pair(b"l/nested/1a", 26),
            pair(b"l/-1", -1),
            pair(b"l/ffffffffffffffff", -1),
        ] {
            assert!(is_claim(&claim), "{claim:?}");
        }

        for other in [
            pair(b"l/host", 26),
            pair(b"l/1b", 26),
            pair(b"l/x1a", 26),
            pair(b"l/1a/", 26),
            pair(b"l/\xff", 26),
            pair(b"l/0", 0),
        ] {
            assert!(!is_claim(&other), "{other:?}");
        }
    }
}
