//! Elections. As in etcd, an election is a lock whose holder publishes a value.

use std::collections::BTreeMap;
use std::future::pending;

use bytes::Bytes;

use super::lock::Contenders;
use super::{Lock, LockGuard};
use crate::message::{EventType, KeyValue};
use crate::{Client, Error, Loss, Operation, PutOptions, RangeOptions, Txn, Watch, WatchOptions};

/// A named election, whose candidates lead in the order of their arrival.
///
/// ```no_run
/// use quorate_client::{Client, Election, Error};
///
/// # async fn schedule_jobs() {}
/// # async fn example(client: Client) -> Result<(), Error> {
/// let leadership = Election::new(&client, "scheduler").campaign("host1").await?;
/// tokio::select! {
///     loss = leadership.guard().lost() => Err(loss.into()),
///     () = schedule_jobs() => leadership.resign().await,
/// }
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Election {
    lock: Lock,
}

impl Election {
    /// Returns the election that consists of all keys below `name/`.
    pub fn new(client: &Client, name: impl AsRef<[u8]>) -> Self {
        let mut lock = Lock::new(client, name);
        lock.contenders = Contenders::Claims;
        Self { lock }
    }

    /// Sets the time after which an unreachable leader is replaced. The default is
    /// [`Lock::TTL_DEFAULT`].
    #[must_use]
    pub fn ttl(self, seconds: i64) -> Self {
        Self { lock: self.lock.ttl(seconds) }
    }

    /// Treats any key below the name as a candidate, as etcd's clients do. By default, a key that
    /// does not end with the id of its own lease causes [`Error::Blocked`].
    #[must_use]
    pub fn accept_any_key(self) -> Self {
        Self { lock: self.lock.accept_any_key() }
    }

    /// Waits until this candidate leads with `value`. Cancelling the call withdraws the candidate.
    ///
    /// # Errors
    ///
    /// As for [`Lock::acquire`].
    pub async fn campaign(&self, value: impl Into<Bytes>) -> Result<Leadership, Error> {
        Ok(self.campaign_until(value, pending()).await?.expect("the wait has no limit"))
    }

    /// Campaigns until `stop` completes, as [`Lock::acquire_until`] describes.
    ///
    /// # Errors
    ///
    /// As for [`Lock::acquire`].
    pub async fn campaign_until(
        &self,
        value: impl Into<Bytes>,
        stop: impl Future<Output = ()>,
    ) -> Result<Option<Leadership>, Error> {
        let guard = self.lock.clone().value(value).acquire_until(stop).await?;
        Ok(guard.map(|guard| Leadership { guard }))
    }

    /// Returns the key-value pair of the leader, if there is one.
    ///
    /// # Errors
    ///
    /// As for [`Lock::holder`].
    pub async fn leader(&self) -> Result<Option<KeyValue>, Error> {
        self.lock.holder().await
    }

    /// Starts to observe the leaders and their values.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn observe(&self) -> Result<Observer, Error> {
        let Lock { client, prefix, .. } = &self.lock;
        let found = client.get(prefix.clone(), RangeOptions::new().prefix()).await?;

        let next = found.header.unwrap_or_default().revision.saturating_add(1);
        let options = WatchOptions::new().prefix().start_revision(next);
        let watch = client.watch(prefix.clone(), options).await?;

        let candidates = found.kvs.into_iter().map(|pair| (pair.key.clone(), pair)).collect();
        Ok(Observer { election: self.clone(), watch, candidates, reported: None })
    }
}

/// The leadership of an election. Dropping it resigns in the background, like a [`LockGuard`].
#[derive(Debug)]
#[must_use = "dropping the leadership resigns"]
pub struct Leadership {
    guard: LockGuard,
}

impl Leadership {
    /// Returns the guard, which provides the fencing token and reports the loss of the leadership.
    pub fn guard(&self) -> &LockGuard {
        &self.guard
    }

    /// Publishes a new value without an election.
    ///
    /// # Errors
    ///
    /// See [`Error`]. [`Error::Lost`] if this candidate no longer leads.
    pub async fn proclaim(&self, value: impl Into<Bytes>) -> Result<(), Error> {
        let guard = &self.guard;
        let options = PutOptions::new().lease(guard.lease().id());
        let put = Operation::put(guard.key().clone(), value, options);
        let txn = Txn::new().when([guard.condition()]).and_then([put]);

        match guard.client().txn(txn).await?.succeeded {
            true => Ok(()),
            false => Err(Loss::KeyDeleted.into()),
        }
    }

    /// Ends the leadership, so that the next candidate leads.
    ///
    /// # Errors
    ///
    /// As for [`LockGuard::release`].
    pub async fn resign(self) -> Result<(), Error> {
        self.guard.release().await
    }
}

/// The sequence of an election's leaders and their values.
#[derive(Debug)]
pub struct Observer {
    election: Election,
    watch: Watch,
    candidates: BTreeMap<Bytes, KeyValue>,
    reported: Option<KeyValue>,
}

impl Observer {
    /// Waits for a change of the leader or its value. The first call returns as soon as there is a
    /// leader. `None` means that the last candidate has left. Cancelling the call loses no change.
    ///
    /// If a compaction has discarded unreported changes, or if the cluster's data was replaced, the
    /// observer skips to the current leader.
    ///
    /// # Errors
    ///
    /// See [`Error`]. The read after a compaction or a denial can fail, and the next call retries.
    /// [`Error::Blocked`] if the oldest key is no candidate's. The next call waits for a change.
    pub async fn next(&mut self) -> Result<Option<KeyValue>, Error> {
        loop {
            let leader = self.candidates.values().min_by_key(|pair| pair.create_revision);
            if leader != self.reported.as_ref() {
                self.reported = leader.cloned();
                self.election.lock.check_contender(leader)?;
                return Ok(leader.cloned());
            }

            let Ok(changes) = self.watch.next().await else {
                Self { watch: self.watch, candidates: self.candidates, .. } =
                    self.election.observe().await?;
                continue;
            };

            for event in changes.events {
                let kind = event.r#type();
                let pair = event.kv.unwrap_or_default();
                match kind {
                    EventType::Put => self.candidates.insert(pair.key.clone(), pair),
                    EventType::Delete => self.candidates.remove(&pair.key),
                };
            }
        }
    }
}
