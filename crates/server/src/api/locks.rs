//! The reads, writes and waits of locks and elections (`docs/using/locks.md`). Their decisions are
//! in [`quorate_state::locks`].

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use quorate_auth::Access;
use quorate_node::Leadership;
use quorate_proto::etcdserverpb::RangeRequest;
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

async fn wait_in_queue(member: &Arc<LocalMember>, claim: &Claim) -> Result<Option<i64>, Error> {
    loop {
        let [first, second] = claim.reads().map(|read| member.range(&member.reader, read));
        let watchers = match claim.position([first.await?, second.await?]) {
            Position::Holding(revision) => return Ok(Some(revision)),
            Position::Waiting(watchers) => watchers,
            Position::Ended => return Ok(None),
        };
        watchers.iter().try_fold(Watch::new(member), Watch::with)?.next().await?;
        member.linearize().await?;
    }
}

/// Claims a lock and waits like [`wait`]. If the future is dropped or fails, withdraws the claim.
pub(crate) async fn acquire(
    member: Arc<LocalMember>,
    name: Bytes,
    lease: i64,
    value: Bytes,
) -> Result<Option<(Claim, i64)>, Error> {
    let mut charge = member.charge_waiter(waiter_bytes(&name) + value.len())?;
    let (mut sender, enqueued) = oneshot::channel();
    let (keep, is_kept) = oneshot::channel();
    // A proposal that was already sent cannot be recalled, so its own task waits for it and then
    // cleans up. That task outlives the call, so it holds the charge.
    let owner = member.clone();
    tokio::spawn(Caller::current().scope(async move {
        let cancellation = Cancellation::new();
        let mut proposal = pin!(enqueue(&owner, &name, lease, value, Some(&cancellation)));
        let claim = tokio::select! {
            claim = &mut proposal => claim,
            () = sender.closed() => {
                cancellation.set(()).ok();
                proposal.await
            }
        };

        charge.shrink_to(waiter_bytes(&name));
        sender.send(claim.clone()).ok();
        if let (Ok(claim), Err(_)) = (claim, is_kept.await)
            && let Err(error) = withdraw(&owner, claim).await
        {
            tracing::debug!(%error, "an abandoned claim remains until its lease ends");
        }
    }));
    let claim = enqueued.await.map_err(|_| Error::Stopped)??;
    let held = wait(&member, &claim).await?;
    keep.send(()).ok();
    Ok(held.map(|revision| (claim, revision)))
}

/// The prefix of the peer call that withdraws a claim. No protobuf message begins with a zero byte.
pub(crate) const WITHDRAW_CALL: &[u8] = b"\0withdraw";

/// Withdraws the claim of an abandoned call. A draining member asks the leader, because it may be
/// unable to write. The claim would otherwise block the lock for as long as its lease is renewed.
async fn withdraw(member: &LocalMember, claim: Claim) -> Result<(), Error> {
    let Leadership { leader, is_leader, .. } = *member.node.leadership().borrow();
    let Some(leader) = leader.filter(|_| !is_leader && member.check_draining().is_err()) else {
        return delete_claim(member, claim).await;
    };
    let request = [WITHDRAW_CALL, &claim.encode_to_vec()].concat();
    let reply = member.node.call_large(leader, request.into()).await;
    reply.map(drop).map_err(|error| Error::Unavailable(error.to_string()))
}

/// Answers [`WITHDRAW_CALL`], whose prefix the caller has removed.
pub(crate) async fn withdraw_for_peer(member: &LocalMember, request: &[u8]) -> Option<Bytes> {
    let claim = Claim::decode(request).ok()?;
    member.linearize().await.ok()?;
    delete_claim(member, claim).await.ok().map(|()| Bytes::new())
}

async fn delete_claim(member: &LocalMember, claim: Claim) -> Result<(), Error> {
    let mut holder = None;
    if claim.is_retry() {
        // The read needs no permission, because no client receives its result.
        let (reader, read) = (member.reader.clone(), locks::holder(&claim.name));
        (_, holder) = first_pair(member.run_long(move || reader.range(&read)).await??);
    }
    let Some(txn) = claim.withdrawal(holder) else { return Ok(()) };
    // The caller may have lost its permission, and its claim must not block the lock.
    member.propose_as_system(txn).await.map(drop)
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
    /// The watch of all claims.
    watch: Option<Watch>,
    _charge: Charge,
}

impl Observer {
    pub(crate) fn new(member: Arc<LocalMember>, name: Bytes) -> Result<Self, Error> {
        let charge = member.charge_waiter(waiter_bytes(&name))?;
        Ok(Self { member, holders: Holders::new(name.clone()), name, watch: None, _charge: charge })
    }

    /// Waits for the next holder or value, and returns it with a revision at which it was current.
    pub(crate) async fn next(&mut self) -> Result<(i64, KeyValue), Error> {
        loop {
            let (revision, holder) = self.advance().await?;
            if let Some(holder) = self.holders.on_read(holder) {
                return Ok((revision, holder));
            }
        }
    }

    /// Returns the next revision at which the holder may have changed, and that holder.
    async fn advance(&mut self) -> Result<(i64, Option<KeyValue>), Error> {
        while let Some(watch) = &mut self.watch {
            if let Some(read) = self.holders.next_read() {
                let revision = read.revision;
                match first(&self.member, read).await {
                    Err(Error::Store(quorate_store::Error::Compacted)) => break,
                    found => return Ok((revision, found?.1)),
                }
            }
            let Notification::Events { events, .. } = watch.next().await? else { break };
            self.holders.on_events(events);
        }
        let (revision, holder) = holder(&self.member, &self.name).await?;
        self.watch = Some(Watch::new(&self.member).with(&self.holders.restart(revision))?);
        Ok((revision, holder))
    }
}

/// Reads the local state. Returns its revision and the first pair.
async fn first(
    member: &LocalMember,
    request: RangeRequest,
) -> Result<(i64, Option<KeyValue>), Error> {
    member.range(&member.reader, request).await.map(first_pair)
}
