//! Locks and elections, with the keys of etcd's client-side recipes (`docs/using/locks.md`).
//!
//! Each contender *claims* the lock by putting the key `NAME/LEASE`. The oldest key holds the lock.
//! A waiter watches only its own key and its predecessor, so a release wakes one waiter.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use quorate_auth::Access;
use quorate_node::Leadership;
use quorate_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse,
    WatchCreateRequest,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_store::{Event, Notification};
use tokio::sync::oneshot;

use super::kv;
use crate::common::Error;
use crate::member::LocalMember;
use crate::member::auth::Caller;
use crate::member::watches::Watch;

/// A position in the queue of a lock.
#[derive(Clone, Debug)]
pub(crate) struct Claim {
    pub(crate) key: Bytes,
    /// The creation revision of the key, which is the fencing token.
    pub(crate) token: i64,
    /// The revision of the last put.
    pub(crate) revision: i64,
    name: Bytes,
}

/// Returns the key with which `lease` claims the lock `name`.
pub(crate) fn key(name: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    [name, format!("/{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into()
}

/// Checks that the current caller may read all claims of a lock.
pub(crate) async fn authorize_queue(member: &LocalMember, name: &[u8]) -> Result<(), Error> {
    let RangeRequest { key, range_end, .. } = oldest(name);
    member.authorize(Access::Read(&key, &range_end)).await?;
    Ok(())
}

/// Puts a claim. An existing claim of the lease keeps its position.
pub(crate) async fn enqueue(
    member: &LocalMember,
    name: &[u8],
    lease: i64,
    value: Bytes,
) -> Result<Claim, Error> {
    authorize_queue(member, name).await?;
    let key = key(name, lease);
    let put = PutRequest { key: key.clone(), value, lease, prev_kv: true, ..Default::default() };
    let reply = member.propose(None, put).await?;
    let revision = reply.header.unwrap_or_default().revision;
    let token = reply.prev_kv.map_or(revision, |pair| pair.create_revision);
    Ok(Claim { key, token, revision, name: Bytes::copy_from_slice(name) })
}

/// Returns the existing claim of a lease.
pub(crate) async fn find(
    member: &LocalMember,
    name: &[u8],
    lease: i64,
) -> Result<Option<Claim>, Error> {
    member.linearize().await?;
    let key = key(name, lease);
    member.authorize_read(Access::Write(&key, &[])).await?;
    let (_, found) = first(member, single(key)).await?;
    Ok(found.map(|KeyValue { key, create_revision, mod_revision, .. }| Claim {
        key,
        token: create_revision,
        revision: mod_revision,
        name: Bytes::copy_from_slice(name),
    }))
}

/// Waits until the claim holds the lock, and returns a revision at which it did. Returns `None` if
/// the claim has ended. The local state must include the claim.
pub(crate) async fn wait(member: &Arc<LocalMember>, claim: &Claim) -> Result<Option<i64>, Error> {
    let RangeRequest { key, range_end, .. } = oldest(&claim.name);
    tokio::select! {
        biased;
        error = member.revocation(Access::Write(&claim.key, &[])) => Err(error),
        error = member.revocation(Access::Read(&key, &range_end)) => Err(error),
        held = wait_in_queue(member, claim) => held,
    }
}

async fn wait_in_queue(member: &Arc<LocalMember>, claim: &Claim) -> Result<Option<i64>, Error> {
    loop {
        let earlier = RangeRequest {
            sort_order: SortOrder::Descend.into(),
            max_create_revision: claim.token - 1,
            ..oldest(&claim.name)
        };
        // No earlier claim can appear, so the second read may have a later revision.
        let (seen, predecessor) = first(member, earlier).await?;
        let (revision, own) = first(member, single(claim.key.clone())).await?;
        if own.is_none_or(|own| own.create_revision != claim.token) {
            return Ok(None);
        }
        let Some(predecessor) = predecessor else { return Ok(Some(revision)) };
        let deletion = |key| WatchCreateRequest {
            key,
            start_revision: seen + 1,
            filters: vec![FilterType::Noput.into()],
            ..Default::default()
        };
        let watch = Watch::new(member).with(&deletion(predecessor.key))?;
        watch.with(&deletion(claim.key.clone()))?.next().await?;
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
    let (sender, enqueued) = oneshot::channel();
    let (keep, is_kept) = oneshot::channel();
    // A proposal cannot be cancelled, so its own task waits for it and then cleans up.
    let owner = member.clone();
    tokio::spawn(Caller::current().scope(async move {
        let claim = enqueue(&owner, &name, lease, value).await;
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
    let Claim { key, token: create_revision, revision: mod_revision, name: value } = claim;
    let pair = KeyValue { key, create_revision, mod_revision, value, ..KeyValue::default() };
    let request = [WITHDRAW_CALL, &pair.encode_to_vec()].concat();
    let reply = member.node.call_large(leader, request.into()).await;
    reply.map(drop).map_err(|error| Error::Unavailable(error.to_string()))
}

/// Answers [`WITHDRAW_CALL`], whose prefix the caller has removed.
pub(crate) async fn withdraw_for_peer(member: &LocalMember, request: &[u8]) -> Option<Bytes> {
    let KeyValue { key, create_revision, mod_revision, value, .. } =
        KeyValue::decode(request).ok()?;
    member.linearize().await.ok()?;
    let claim = Claim { key, token: create_revision, revision: mod_revision, name: value };
    delete_claim(member, claim).await.ok().map(|()| Bytes::new())
}

/// Deletes a claim, unless another call may have returned it to the client.
async fn delete_claim(member: &LocalMember, claim: Claim) -> Result<(), Error> {
    let Claim { key, token, revision, name } = claim;
    // A later call with the same lease has changed the key.
    let mut conditions = vec![Compare {
        target: CompareTarget::Mod.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Compare::default()
    }];
    // An earlier call cannot have succeeded while another claim holds the lock.
    if token < revision {
        // The read needs no permission, because no client receives its result.
        let reader = member.reader.clone();
        let found = member.run_long(move || reader.range(&oldest(&name))).await?;
        let holder = found?.kvs.into_iter().next();
        let Some(holder) = holder.filter(|holder| holder.key != key) else { return Ok(()) };
        conditions.push(is_claimed(holder.key, holder.create_revision));
    }
    // The caller may have lost its permission, and its claim must not block the lock.
    let success = vec![RequestOp { request: Some(deletion(key)) }];
    let txn = TxnRequest { compare: conditions, success, failure: Vec::new() };
    member.propose_as_system(txn).await.map(drop)
}

/// Returns the condition that the claim with this key and token exists.
pub(crate) fn is_claimed(key: Bytes, token: i64) -> Compare {
    let target_union = Some(TargetUnion::CreateRevision(token));
    Compare { target: CompareTarget::Create.into(), key, target_union, ..Compare::default() }
}

pub(crate) fn deletion(key: Bytes) -> Request {
    Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() })
}

/// Applies `change` if all conditions hold.
pub(crate) async fn change_if(
    member: &LocalMember,
    compare: Vec<Compare>,
    change: Request,
) -> Result<TxnResponse, Error> {
    let success = vec![RequestOp { request: Some(change) }];
    let txn = TxnRequest { compare, success, failure: Vec::new() };
    kv::write_txn(member, None, txn).await
}

/// Returns the current revision, and the claim that holds the lock.
pub(crate) async fn holder(
    member: &LocalMember,
    name: &[u8],
) -> Result<(i64, Option<KeyValue>), Error> {
    member.linearize().await?;
    first(member, oldest(name)).await
}

/// A cursor over the holders of a lock and their values. It skips some only after a compaction.
pub(crate) struct Observer {
    member: Arc<LocalMember>,
    name: Bytes,
    holder: Option<KeyValue>,
    /// The watch of all claims, and its unread events.
    watch: Option<(Watch, std::vec::IntoIter<Event>)>,
}

impl Observer {
    pub(crate) fn new(member: Arc<LocalMember>, name: Bytes) -> Self {
        Self { member, name, holder: None, watch: None }
    }

    /// Waits for the next holder or value, and returns it with a revision at which it was current.
    pub(crate) async fn next(&mut self) -> Result<(i64, KeyValue), Error> {
        loop {
            let (revision, holder) = self.advance().await?;
            let previous = std::mem::replace(&mut self.holder, holder.clone());
            if let Some(holder) = holder.filter(|holder| Some(holder) != previous.as_ref()) {
                return Ok((revision, holder));
            }
        }
    }

    /// Returns the next revision at which the holder may have changed, and that holder.
    async fn advance(&mut self) -> Result<(i64, Option<KeyValue>), Error> {
        while let Some((watch, events)) = &mut self.watch {
            let matters =
                |event: &Event| self.holder.as_ref().is_none_or(|it| it.key == event.key());
            if let Some(revision) = events.find(matters).map(|event| event.revision()) {
                match first(&self.member, RangeRequest { revision, ..oldest(&self.name) }).await {
                    Err(Error::Store(quorate_store::Error::Compacted)) => break,
                    found => return Ok((revision, found?.1)),
                }
            }
            let Notification::Events { events: next, .. } = watch.next().await? else { break };
            *events = next.into_iter();
        }
        let (revision, holder) = holder(&self.member, &self.name).await?;
        let RangeRequest { key, range_end, .. } = oldest(&self.name);
        let start_revision = revision + 1;
        let request = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        self.watch = Some((Watch::new(&self.member).with(&request)?, Default::default()));
        Ok((revision, holder))
    }
}

/// Returns the request for the oldest claim of a lock.
fn oldest(name: &[u8]) -> RangeRequest {
    RangeRequest {
        key: [name, b"/"].concat().into(),
        range_end: [name, b"0"].concat().into(),
        limit: 1,
        sort_target: SortTarget::Create.into(),
        sort_order: SortOrder::Ascend.into(),
        ..Default::default()
    }
}

fn single(key: Bytes) -> RangeRequest {
    RangeRequest { key, ..Default::default() }
}

/// Reads the local state. Returns its revision and the first pair.
async fn first(
    member: &LocalMember,
    request: RangeRequest,
) -> Result<(i64, Option<KeyValue>), Error> {
    let found = member.range(&member.reader, request).await?;
    Ok((found.header.unwrap_or_default().revision, found.kvs.into_iter().next()))
}
