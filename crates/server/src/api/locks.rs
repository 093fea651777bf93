//! The reads, writes and waits of locks and elections (`docs/using/keys.md#locks`). Their decisions
//! are in [`quorate_state::locks`].

use std::pin::pin;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use quorate_auth::Access;
use quorate_http::budget::Charge;
use quorate_node::Leadership;
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse, WatchCreateRequest};
use quorate_proto::mvccpb::KeyValue;
use quorate_state::locks::{self, Claim, Holders, Position, WaitingClaims, first_pair};
use quorate_store::Notification;
use tokio::sync::oneshot;

use crate::common::Error;
use crate::member::Call;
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

/// Checks that the caller may read all claims of a lock.
pub(crate) async fn authorize_queue(call: &Call, name: &[u8]) -> Result<(), Error> {
    let RangeRequest { key, range_end, .. } = locks::holder(name);
    call.authorize(Access::Read(&key, &range_end)).await?;
    Ok(())
}

/// Puts a claim. An existing claim of the lease keeps its position.
pub(crate) async fn enqueue(
    call: &Call,
    name: &[u8],
    lease: i64,
    value: Bytes,
    cancellation: Option<&Cancellation>,
) -> Result<Claim, Error> {
    authorize_queue(call, name).await?;

    let request = Claim::request(name, lease, value);
    let response = call.propose_cancellable(None, request, cancellation).await?;
    Ok(Claim::of_put(name, lease, response))
}

/// Returns the existing claim of a lease.
pub(crate) async fn find(call: &Call, name: &[u8], lease: i64) -> Result<Option<Claim>, Error> {
    call.linearize().await?;

    let key = locks::key(name, lease);
    call.authorize_read(Access::Write(&key, &[])).await?;

    let found = read_claims(call, RangeRequest { key, ..RangeRequest::default() }).await?;
    Ok(found.kvs.into_iter().next().map(|pair| Claim::of_pair(name, pair)))
}

/// Waits until the claim holds the lock, and returns a revision at which it did. Returns `None` if
/// the claim has ended. The local state must include the claim.
pub(crate) async fn wait(call: &Call, claim: &Claim) -> Result<Option<i64>, Error> {
    let RangeRequest { key, range_end, .. } = locks::holder(&claim.name);
    tokio::select! {
        biased;
        error = call.revocation(Access::Write(&claim.key, &[])) => Err(error),
        error = call.revocation(Access::Read(&key, &range_end)) => Err(error),
        held = wait_in_queue(call, claim) => held,
    }
}

/// Waits like [`wait`], but does not notice if the caller loses its permissions.
async fn wait_in_queue(call: &Call, claim: &Claim) -> Result<Option<i64>, Error> {
    let _listed = ListedClaim::new(&call.member.waiting_claims, claim);

    loop {
        let [predecessor_read, own_read] = claim.reads();
        let predecessor = match read_older_waiter(call, claim).await? {
            Some(response) => response,
            None => read_claims(call, predecessor_read).await?,
        };
        let own = read_claims(call, own_read).await?;

        let watchers = match claim.position([predecessor, own]) {
            Position::Holding(revision) => return Ok(Some(revision)),
            Position::Waiting(watchers) => watchers,
            Position::Ended => return Ok(None),
        };

        await_notification(call, &watchers).await?;

        // The local state may lag, and still contain a claim that has already ended.
        call.linearize().await?;
    }
}

/// Reads the nearest older claim that waits at this member, if one exists and has not ended.
async fn read_older_waiter(call: &Call, claim: &Claim) -> Result<Option<RangeResponse>, Error> {
    let Some(request) = call.member.waiting_claims.lock().read_before(claim) else {
        return Ok(None);
    };

    let response = read_claims(call, request).await?;
    Ok(Some(response).filter(|response| !response.kvs.is_empty()))
}

/// Reads one claim, or a range of them, from the local state.
fn read_claims(
    call: &Call,
    request: RangeRequest,
) -> impl Future<Output = Result<RangeResponse, Error>> {
    call.measurements.record_key(&request.key, &request.range_end);
    call.range(&call.member.data.reader, request)
}

/// A guard that keeps a claim among the member's waiting claims.
struct ListedClaim<'a> {
    list: &'a Mutex<WaitingClaims>,
    claim: &'a Claim,
}

impl<'a> ListedClaim<'a> {
    fn new(list: &'a Mutex<WaitingClaims>, claim: &'a Claim) -> Self {
        list.lock().insert(claim);
        Self { list, claim }
    }
}

impl Drop for ListedClaim<'_> {
    fn drop(&mut self) {
        self.list.lock().remove(self.claim);
    }
}

/// Creates watchers, and waits until one of them has a notification.
async fn await_notification(call: &Call, watchers: &[WatchCreateRequest]) -> Result<(), Error> {
    let mut watch = Watch::new(call);
    for watcher in watchers {
        watch = add_watcher(watch, watcher)?;
    }

    watch.next().await?;
    Ok(())
}

/// Adds a watcher that serves a waiting call.
fn add_watcher(watch: Watch, watcher: &WatchCreateRequest) -> Result<Watch, Error> {
    match watch.with(watcher) {
        // The client has created no watcher that it could cancel. It gets the same refusal as if
        // the call itself had not fitted into its share.
        Err(Error::Exhausted(_)) => Err(Error::TooManyRequests),
        result => result,
    }
}

/// A claim that has acquired its lock.
pub(crate) struct Held {
    pub(crate) claim: Claim,
    /// A revision at which the claim held the lock.
    pub(crate) revision: i64,
}

/// Claims a lock and waits like [`wait`]. If the future is dropped or fails, withdraws the claim.
pub(crate) async fn acquire(
    call: &Call,
    name: Bytes,
    lease: i64,
    value: Bytes,
) -> Result<Option<Held>, Error> {
    let charge = call.charge_waiter(waiter_bytes(&name) + value.len())?;

    let (reply, enqueued) = oneshot::channel();
    let (keep, kept) = oneshot::channel();
    let task = ClaimTask { call: call.detach(), name, lease, value, charge, reply, kept };
    tokio::spawn(task.run());

    let claim = enqueued.await.map_err(|_| Error::Stopped)??;
    let held_at = wait(call, &claim).await?;

    // Every earlier exit drops `keep`, which makes the task withdraw the claim.
    keep.send(()).ok();
    Ok(held_at.map(|revision| Held { claim, revision }))
}

/// The task that puts the claim of [`acquire`], and withdraws it if the call is abandoned.
///
/// A proposal that was already sent cannot be recalled. A task that outlives the call must
/// therefore wait for its outcome, and then clean up.
struct ClaimTask {
    call: Call,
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
    /// Puts the claim and reports the outcome. Then waits for the end of the call, and withdraws
    /// the claim unless the call keeps it.
    async fn run(self) {
        let Self { call, name, lease, value, mut charge, mut reply, kept } = self;

        let cancellation = Cancellation::new();
        let mut proposal = pin!(enqueue(&call, &name, lease, value, Some(&cancellation)));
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

        // If the call has left, `kept` reports that as well.
        reply.send(enqueued.clone()).ok();

        let is_abandoned = kept.await.is_err();
        if !is_abandoned {
            return;
        }

        // A failed put has returned no claim that could be withdrawn.
        let Ok(claim) = enqueued else { return };
        if let Err(error) = withdraw(&call, claim).await {
            tracing::debug!(%error, "an abandoned claim remains until its lease ends");
        }
    }
}

/// The prefix of the peer call that withdraws a claim. No protobuf message begins with a zero byte.
pub(crate) const WITHDRAW_CALL: &[u8] = b"\0withdraw";

/// Withdraws the claim of an abandoned call. A draining member asks the leader, because it may be
/// unable to write. The claim would otherwise block the lock for as long as its lease is renewed.
async fn withdraw(call: &Call, claim: Claim) -> Result<(), Error> {
    let member = &call.member;
    let Leadership { leader, is_leader, .. } = *member.node.leadership().borrow();
    let leader = match leader {
        Some(leader) if !is_leader && member.check_draining().is_err() => leader,
        Some(_) | None => return delete_claim(call, claim).await,
    };

    let request = [WITHDRAW_CALL, &claim.encode_to_vec()].concat();
    let reply = member.node.call_large(leader, request.into()).await;
    reply.map(drop).map_err(|error| Error::Unavailable(error.to_string()))
}

/// Answers [`WITHDRAW_CALL`], whose prefix the caller has removed. Returns `None` if it fails.
pub(crate) async fn withdraw_for_peer(call: &Call, request: &[u8]) -> Option<Bytes> {
    let claim = Claim::decode(request).ok()?;

    call.linearize().await.ok()?;
    delete_claim(call, claim).await.ok()?;
    Some(Bytes::new())
}

/// Deletes the claim of an abandoned call, unless another call may have returned it to the client.
async fn delete_claim(call: &Call, claim: Claim) -> Result<(), Error> {
    let holder = if claim.is_retry() {
        // The read needs no permission, because no client receives its result.
        let reader = &call.member.data.reader;
        let request = locks::holder(&claim.name);
        let response = call.read_long(reader, move |reader| reader.range(&request)).await??;
        let (_, holder) = first_pair(response);
        holder
    } else {
        None
    };

    let Some(txn) = claim.withdrawal(holder) else { return Ok(()) };

    // The caller may have lost its permission, and its claim must not block the lock.
    call.member.propose_as_system(txn).await?;
    Ok(())
}

/// The state of a lock at one revision.
pub(crate) struct LockState {
    pub(crate) revision: i64,
    /// The claim that holds the lock, if it has any.
    pub(crate) holder: Option<KeyValue>,
}

/// Returns the current state of a lock.
pub(crate) async fn holder(call: &Call, name: &[u8]) -> Result<LockState, Error> {
    call.linearize().await?;
    read_holder(call, locks::holder(name)).await
}

/// A cursor over the holders of a lock and their values. It skips some only after a compaction.
pub(crate) struct Observer {
    call: Call,
    name: Bytes,
    holders: Holders,
    /// The watch of all claims, from the first read onward.
    watch: Option<Watch>,
    _charge: Charge,
}

/// The holder of a lock, with its value.
pub(crate) struct Observation {
    /// A revision at which the holder and its value were current.
    pub(crate) revision: i64,
    pub(crate) holder: KeyValue,
}

impl Observer {
    /// Creates a cursor that begins with the current holder. Fails if the caller has used its share
    /// of the memory for waiting calls.
    pub(crate) fn new(call: &Call, name: Bytes) -> Result<Self, Error> {
        let charge = call.charge_waiter(waiter_bytes(&name))?;
        let holders = Holders::new(name.clone());
        Ok(Self { call: call.detach(), name, holders, watch: None, _charge: charge })
    }

    /// Waits for the next holder or value.
    pub(crate) async fn next(&mut self) -> Result<Observation, Error> {
        loop {
            let LockState { revision, holder } = self.advance().await?;
            if let Some(holder) = self.holders.on_read(holder) {
                return Ok(Observation { revision, holder });
            }
        }
    }

    /// Returns the next revision at which the holder may have changed, and that holder.
    async fn advance(&mut self) -> Result<LockState, Error> {
        while let Some(watch) = &mut self.watch {
            // An event does not name the next holder, so the queue is read at its revision.
            if let Some(read) = self.holders.next_read() {
                let revision = read.revision;
                match read_holder(&self.call, read).await {
                    Ok(LockState { holder, .. }) => return Ok(LockState { revision, holder }),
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
    async fn restart(&mut self) -> Result<LockState, Error> {
        let state = holder(&self.call, &self.name).await?;

        let watcher = self.holders.restart(state.revision);
        self.watch = Some(add_watcher(Watch::new(&self.call), &watcher)?);
        Ok(state)
    }
}

/// Reads the first claim of a queue from the local state.
async fn read_holder(call: &Call, request: RangeRequest) -> Result<LockState, Error> {
    let response = read_claims(call, request).await?;
    let (revision, holder) = first_pair(response);
    Ok(LockState { revision, holder })
}
