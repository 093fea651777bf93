//! A member's quota, and the admission of writes under it (`docs/operating/quota.md`).

use std::sync::atomic::{AtomicU64, Ordering};

use quorate_proto::entry::{RaiseAlarm, TrimSessions};
use quorate_state::tasks::Usage;
use quorate_state::{Alarms, Entry, Request, ServerState};
use tokio::sync::{Mutex, Notify, watch};
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::timeout;

use super::LocalMember;
use crate::common::Error;
use crate::limits::reservations::{Reservation, Reservations};

/// The divisor of the quota that yields the limit on the growth of pending proposals.
const PENDING_DIVISOR: u64 = 32;

/// The approximate memory of a pair in a reply. Its key and value are shared with the store.
const PAIR_BYTES: u64 = 128;

/// The quota of this member, with its latest usage and the cluster's alarms.
#[derive(Debug)]
pub(crate) struct Quota {
    limit: u64,
    data_bytes: AtomicU64,
    session_bytes: AtomicU64,
    pub(crate) alarms: watch::Sender<Alarms>,
    /// The bytes that pending proposals may add.
    pub(crate) growth: Reservations,
    /// The pairs that pending transactions may return. Apply builds many replies at once.
    pub(crate) reply_pairs: Reservations,
    /// The signal that an alarm or a trim of the sessions is due.
    pub(crate) exceeded: Notify,
    /// The running and the recently finished backups. The lock is held while their memory is freed.
    pub(crate) backups: Mutex<Vec<BackupTasks>>,
}

/// The tasks of one backup, which retains all versions that were readable at its start.
#[derive(Debug)]
pub(crate) struct BackupTasks {
    /// The compacted revision at the start.
    pub(crate) compacted: i64,
    /// The task that sends the chunks. Aborting it also ends `writer`.
    pub(crate) sender: AbortHandle,
    /// The thread that retains the versions.
    pub(crate) writer: JoinHandle<()>,
}

impl Quota {
    pub(super) fn new(limit: u64) -> Self {
        Self {
            limit,
            data_bytes: 0.into(),
            session_bytes: 0.into(),
            alarms: watch::Sender::default(),
            growth: Reservations::new(limit / PENDING_DIVISOR),
            reply_pairs: Reservations::new(limit / PAIR_BYTES),
            exceeded: Notify::new(),
            backups: Mutex::default(),
        }
    }

    pub(crate) fn usage(&self) -> Usage {
        let data = self.data_bytes.load(Ordering::Relaxed);
        Usage { limit: self.limit, data, sessions: self.session_bytes.load(Ordering::Relaxed) }
    }

    /// Returns the quota in bytes.
    pub(crate) fn limit(&self) -> u64 {
        self.limit
    }

    /// Returns the estimated memory of the state in bytes.
    pub(crate) fn used(&self) -> u64 {
        self.usage().used()
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.usage().is_exceeded()
    }

    pub(crate) fn alarms(&self) -> Alarms {
        self.alarms.borrow().clone()
    }

    pub(crate) fn has_alarm(&self) -> bool {
        !self.alarms.borrow().is_empty()
    }

    /// Records the size of the state.
    pub(super) fn record(&self, state: &ServerState) {
        self.data_bytes.store(state.usage(), Ordering::Relaxed);
        self.session_bytes.store(state.sessions().usage(), Ordering::Relaxed);
        if (self.is_exceeded() && !self.has_alarm()) || self.usage().trim().is_some() {
            self.exceeded.notify_one();
        }
    }
}

/// Admits an entry. The caller releases the reservations once it has the reply.
///
/// A request in a session may be a retry of an applied write, which only apply can detect. Such a
/// request is therefore admitted during an alarm, and apply rejects it if it is new.
pub(crate) async fn admit<'a>(
    member: &'a LocalMember,
    entry: &Entry,
) -> Result<[Reservation<'a>; 2], Error> {
    let (quota, growth) = (&member.quota, entry.growth());
    let pairs = quota.reply_pairs.reserve(entry.reply_pairs(&member.reader)).await;
    let reserved = [pairs, quota.growth.reserve(growth).await];
    if 0 < growth && (quota.has_alarm() || quota.is_exceeded()) {
        // The box keeps the future of every other write small.
        let is_full = Box::pin(confirm_full(member)).await?;
        if is_full && entry.session.is_none() {
            return Err(Error::QuotaExceeded);
        }
    }
    Ok(reserved)
}

/// Returns whether an alarm is active, after raising one if this member exceeds its quota.
async fn confirm_full(member: &LocalMember) -> Result<bool, Error> {
    member.linearize().await?;
    while member.quota.is_exceeded() && !member.quota.has_alarm() {
        if !free_backups(member).await? && member.quota.is_exceeded() {
            propose(member, RaiseAlarm { member: member.id, quota: member.quota.limit }).await?;
        }
    }
    Ok(member.quota.has_alarm())
}

/// Aborts the backups that delay a compaction, and waits until their versions are freed. Returns
/// false if there was no such backup. An alarm would stop the writes of the whole cluster instead.
pub(crate) async fn free_backups(member: &LocalMember) -> Result<bool, Error> {
    let mut backups = member.quota.backups.lock().await;
    let compacted = member.reader.compacted();
    let is_delaying = |backup: &BackupTasks| backup.compacted < compacted;
    if !backups.iter().any(is_delaying) {
        return Ok(false);
    }
    for backup in backups.iter_mut().filter(|it| is_delaying(it) && !it.writer.is_finished()) {
        tracing::warn!("snapshot download aborted: the history that it retains exceeds the quota");
        backup.sender.abort();
        (&mut backup.writer).await.ok();
    }
    // This request changes nothing, but only an applied entry resumes the compaction.
    propose(member, TrimSessions { bytes_max: u64::MAX }).await?;
    let mut is_freeing = member.is_freeing.clone();
    timeout(member.request_timeout, is_freeing.wait_for(|is_freeing| !is_freeing)).await.ok();
    // If the caller is cancelled before this point, the next caller finishes the work.
    backups.retain(|backup| !is_delaying(backup));
    Ok(true)
}

/// Proposes a request without admitting it, and waits until it is applied.
async fn propose(member: &LocalMember, request: impl Request) -> Result<(), Error> {
    let entry = Entry::new(request).encode();
    Ok(member.in_time(member.node.propose(entry)).await?.map(drop)?)
}
