//! The reads, writes and waits of locks and elections (`docs/using/locks.md`). Their decisions are
//! in [`quorate_state::locks`].

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use quorate_auth::Access;
use quorate_node::Leadership;
use quorate_proto::etcdserverpb::{RangeRequest, WatchCreateRequest};
use quorate_proto::mvccpb::KeyValue;
use quorate_state::locks::{self, Claim, Holders, Position, first_pair};
use quorate_store::Notification;
use tokio::sync::oneshot;

use crate::common::Error;
use crate::limits::budget::Charge;
use crate::member::LocalMember;
use crate::member::auth::Caller;
use crate::member::propose::Cancellation;
use crate::member::watches::Watch;

/// The number of copies of a lock's name in a waiting call, apart from those in its watchers.
const NAME_COPIES: usize = 6;

/// The memory of a waiting call's task and reads, without the name.
const WAITER_BYTES: usize = 4096;

/// Returns the memory of a call that waits for the lock `name`.
pub(crate) fn waiter_bytes(name: &[u8]) -> usize {
    WAITER_BYTES + NAME_COPIES * name.len()
}

/// Checks that the current caller may read all claims of a lock.
pub(crate) async fn authorize_queue(member: &LocalMember, name: &[u8]) -> Result<(), Error> {
    let RangeRequest { key, range_end, .. } = locks::holder(name);
    member.authorize(Access::Read(&key, &range_end)).await?;
    Ok(())
}

/// Puts a claim. An existing claim of the lease keeps its position.
pub(crate) async fn enqueue(
    member: &LocalMember,
    name: &[u8],
    lease: i64,
    value: Bytes,
    cancellation: Option<&Cancellation>,
) -> Result<Claim, Error> {
    authorize_queue(member, name).await?;

    let request = Claim::request(name, lease, value);
    let response = member.propose_cancellable(None, request, cancellation).await?;
    Ok(Claim::of_put(name, lease, response))
}

/// Returns the existing claim of a lease.
pub(crate) async fn find(
    member: &LocalMember,
    name: &[u8],
    lease: i64,
) -> Result<Option<Claim>, Error> {
    member.linearize().await?;

    let key = locks::key(name, lease);
    member.authorize_read(Access::Write(&key, &[])).await?;

    let (_, found) = first(member, RangeRequest { key, ..RangeRequest::default() }).await?;
    Ok(found.map(|pair| Claim::of_pair(name, pair)))
}

/// Waits until the claim holds the lock, and returns a revision at which it did. Returns `None` if
/// the claim has ended. The local state must include the claim.
pub(crate) async fn wait(member: &Arc<LocalMember>, claim: &Claim) -> Result<Option<i64>, Error> {
    let RangeRequest { key, range_end, .. } = locks::holder(&claim.name);
    tokio::select! {
        biased;
        error = member.revocation(Access::Write(&claim.key, &[])) => Err(error),
        error = member.revocation(Access::Read(&key, &range_end)) => Err(error),
        held = wait_in_queue(member, claim) => held,
    }
}

/// Waits like [`wait`], but does not notice if the caller loses its permissions.
async fn wait_in_queue(member: &Arc<LocalMember>, claim: &Claim) -> Result<Option<i64>, Error> {
    loop {
        let [predecessor_read, own_read] = claim.reads();
        let predecessor = member.range(&member.reader, predecessor_read).await?;
        let own = member.range(&member.reader, own_read).await?;

        let watchers = match claim.position([predecessor, own]) {
            Position::Holding(revision) => return Ok(Some(revision)),
            Position::Waiting(watchers) => watchers,
            Position::Ended => return Ok(None),
        };

        await_notification(member, &watchers).await?;

        // The local state may lag, and still contain a claim that has already ended.
        member.linearize().await?;
    }
}

/// Creates watchers, and waits until one of them has a notification.
async fn await_notification(
    member: &Arc<LocalMember>,
    watchers: &[WatchCreateRequest],
) -> Result<(), Error> {
    let mut watch = Watch::new(member);
    for watcher in watchers {
        watch = watch.with(watcher)?;
    }

    watch.next().await?;
    Ok(())
}

/// A claim that has acquired its lock.
pub(crate) struct Held {
    pub(crate) claim: Claim,
    /// A revision at which the claim held the lock.
    pub(crate) revision: i64,
}

/// Claims a lock and waits like [`wait`]. If the future is dropped or fails, withdraws the claim.
pub(crate) async fn acquire(
    member: Arc<LocalMember>,
    name: Bytes,
    lease: i64,
    value: Bytes,
) -> Result<Option<Held>, Error> {
    let charge = member.charge_waiter(waiter_bytes(&name) + value.len())?;

    let (reply, enqueued) = oneshot::channel();
    let (keep, kept) = oneshot::channel();
    let task = ClaimTask { member: member.clone(), name, lease, value, charge, reply, kept };
    tokio::spawn(Caller::current().scope(task.run()));

    let claim = enqueued.await.map_err(|_| Error::Stopped)??;
    let held_at = wait(&member, &claim).await?;

    // Every earlier exit drops `keep`, which makes the task withdraw the claim.
    keep.send(()).ok();
    Ok(held_at.map(|revision| Held { claim, revision }))
}

/// The task that puts the claim of [`acquire`], and withdraws it if the call is abandoned.
///
/// A proposal that was already sent cannot be recalled. A task that outlives the call must
/// therefore wait for its outcome, and then clean up.
struct ClaimTask {
    member: Arc<LocalMember>,
    name: Bytes,
    lease: i64,
    value: Bytes,
    /// The charge for the memory of the call. The task holds it, because the task ends last.
    charge: Charge,
    /// The channel for the outcome of the put.
    reply: oneshot::Sender<Result<Claim, Error>>,
    /// The signal that the call has completed. If the channel closes instead, it was abandoned.
    kept: oneshot::Receiver<()>,
}

impl ClaimTask {
    async fn run(self) {
        let Self { member, name, lease, value, mut charge, mut reply, kept } = self;

        let cancellation = Cancellation::new();
        let mut proposal = pin!(enqueue(&member, &name, lease, value, Some(&cancellation)));
        let enqueued = tokio::select! {
            enqueued = &mut proposal => enqueued,
            () = reply.closed() => {
                // The put may be applied despite the cancellation, and must then be undone.
                cancellation.set(()).ok();
                proposal.await
            }
        };

        // The proposal has consumed the value, so the wait needs no memory for it.
        charge.shrink_to(waiter_bytes(&name));
        reply.send(enqueued.clone()).ok();

        let is_abandoned = kept.await.is_err();
        if !is_abandoned {
            return;
        }

        let Ok(claim) = enqueued else { return };
        if let Err(error) = withdraw(&member, claim).await {
            tracing::debug!(%error, "an abandoned claim remains until its lease ends");
        }
    }
}

/// The prefix of the peer call that withdraws a claim. No protobuf message begins with a zero byte.
pub(crate) const WITHDRAW_CALL: &[u8] = b"\0withdraw";

/// Withdraws the claim of an abandoned call. A draining member asks the leader, because it may be
/// unable to write. The claim would otherwise block the lock for as long as its lease is renewed.
async fn withdraw(member: &LocalMember, claim: Claim) -> Result<(), Error> {
    let Leadership { leader, is_leader, .. } = *member.node.leadership().borrow();
    let leader = match leader {
        Some(leader) if !is_leader && member.check_draining().is_err() => leader,
        Some(_) | None => return delete_claim(member, claim).await,
    };

    let request = [WITHDRAW_CALL, &claim.encode_to_vec()].concat();
    let reply = member.node.call_large(leader, request.into()).await;
    reply.map(drop).map_err(|error| Error::Unavailable(error.to_string()))
}

/// Answers [`WITHDRAW_CALL`], whose prefix the caller has removed. Returns `None` if it fails.
pub(crate) async fn withdraw_for_peer(member: &LocalMember, request: &[u8]) -> Option<Bytes> {
    let claim = Claim::decode(request).ok()?;

    member.linearize().await.ok()?;
    delete_claim(member, claim).await.ok()?;
    Some(Bytes::new())
}

/// Deletes the claim of an abandoned call, unless another call may have returned it to the client.
async fn delete_claim(member: &LocalMember, claim: Claim) -> Result<(), Error> {
    let holder = if claim.is_retry() {
        // The read needs no permission, because no client receives its result.
        let reader = member.reader.clone();
        let request = locks::holder(&claim.name);
        let response = member.run_long(move || reader.range(&request)).await??;
        let (_, holder) = first_pair(response);
        holder
    } else {
        None
    };

    let Some(txn) = claim.withdrawal(holder) else { return Ok(()) };

    // The caller may have lost its permission, and its claim must not block the lock.
    member.propose_as_system(txn).await?;
    Ok(())
}

/// Returns the current revision, and the claim that holds the lock.
pub(crate) async fn holder(
    member: &LocalMember,
    name: &[u8],
) -> Result<(i64, Option<KeyValue>), Error> {
    member.linearize().await?;
    first(member, locks::holder(name)).await
}

/// A cursor over the holders of a lock and their values. It skips some only after a compaction.
pub(crate) struct Observer {
    member: Arc<LocalMember>,
    name: Bytes,
    holders: Holders,
    /// The watch of all claims, from the first read onward.
    watch: Option<Watch>,
    _charge: Charge,
}

/// A new holder of a lock, or a new value of its holder.
pub(crate) struct Observation {
    /// A revision at which the holder and its value were current.
    pub(crate) revision: i64,
    pub(crate) holder: KeyValue,
}

impl Observer {
    /// Creates a cursor that begins with the current holder. Fails if the caller has used its share
    /// of the memory for waiting calls.
    pub(crate) fn new(member: Arc<LocalMember>, name: Bytes) -> Result<Self, Error> {
        let charge = member.charge_waiter(waiter_bytes(&name))?;
        let holders = Holders::new(name.clone());
        Ok(Self { member, name, holders, watch: None, _charge: charge })
    }

    /// Waits for the next holder or value.
    pub(crate) async fn next(&mut self) -> Result<Observation, Error> {
        loop {
            let (revision, holder) = self.advance().await?;
            if let Some(holder) = self.holders.on_read(holder) {
                return Ok(Observation { revision, holder });
            }
        }
    }

    /// Returns the next revision at which the holder may have changed, and that holder.
    async fn advance(&mut self) -> Result<(i64, Option<KeyValue>), Error> {
        while let Some(watch) = &mut self.watch {
            // An event does not name the next holder, so the queue is read at its revision.
            if let Some(read) = self.holders.next_read() {
                let revision = read.revision;
                match first(&self.member, read).await {
                    Ok((_, holder)) => return Ok((revision, holder)),
                    Err(Error::Store(quorate_store::Error::Compacted)) => break,
                    Err(error) => return Err(error),
                }
            }

            let Notification::Events { events, .. } = watch.next().await? else { break };
            self.holders.on_events(events);
        }

        // This is the first call, or a compaction has removed the history that comes next.
        self.restart().await
    }

    /// Reads the current revision and holder, and watches the queue from that revision onward.
    async fn restart(&mut self) -> Result<(i64, Option<KeyValue>), Error> {
        let (revision, holder) = holder(&self.member, &self.name).await?;

        let watcher = self.holders.restart(revision);
        self.watch = Some(Watch::new(&self.member).with(&watcher)?);
        Ok((revision, holder))
    }
}

/// Reads the local state. Returns its revision and the first pair.
async fn first(
    member: &LocalMember,
    request: RangeRequest,
) -> Result<(i64, Option<KeyValue>), Error> {
    let response = member.range(&member.reader, request).await?;
    Ok(first_pair(response))
}
