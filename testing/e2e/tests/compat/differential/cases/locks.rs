//! Hand-written cases for locks and elections.

use quorate_proto::etcdserverpb::LeaseLeasesRequest;
use quorate_proto::v3electionpb::{LeaderKey, ProclaimRequest, ResignRequest};
use tokio::task::JoinHandle;

use crate::differential::build::{
    LONG_TTL, bytes, campaign, get, grant, leader, leased, lock, proclaim, range, resign, revoke,
    time_to_live, unlock, watch,
};
use crate::differential::calls::{Answer, Exchange, Request};
use crate::differential::comparison::REQUEST_BYTES_MAX;
use crate::differential::session::Session;
use crate::differential::streams::next;
use crate::differential::target::{ETCD, Target};

/// Calls that do not wait, with unusual names and leases.
pub(crate) async fn calls(s: &mut Session) {
    s.watch(watch("\0", "\0")).await;
    for (name, id) in [(&b"q"[..], 0xab), (b"", -0xab), (b"q/", i64::MIN), (b"\xff", i64::MAX)] {
        s.send(lock(name, id)).await;
        s.send(campaign(name, id, "no lease")).await;
        s.send(leader(name)).await;
        s.accepted(grant(id, LONG_TTL)).await;
        let Answer::Lock(held) = s.accepted(lock(name, id)).await else { unreachable!() };
        s.accepted(unlock(&held.key)).await;
        s.accepted(unlock(&held.key)).await;
        let key = leader_key(&s.accepted(campaign(name, id, "first")).await);
        s.accepted(campaign(name, id, "second")).await;
        s.accepted(Exchange::Observe(leader(name))).await;
        s.send(proclaim(LeaderKey { lease: 5, ..key.clone() }, "no lease")).await;
        for key in [
            LeaderKey { rev: key.rev + 1, ..key.clone() },
            LeaderKey { key: bytes(""), ..key.clone() },
            LeaderKey { name: bytes("ignored"), ..key.clone() },
            key.clone(),
            LeaderKey { rev: 0, ..key },
        ] {
            s.send(proclaim(key.clone(), "third")).await;
            s.send(leader(name)).await;
            s.send(resign(key)).await;
        }
        s.accepted(revoke(id)).await;
    }
    s.send(unlock("")).await;
    s.send(ProclaimRequest::default()).await;
    s.send(ResignRequest::default()).await;
    let large = vec![b'x'; REQUEST_BYTES_MAX + 1];
    s.send(lock(&large, 1)).await;
    s.send(unlock(&large)).await;
    s.send(campaign("q", 1, &large)).await;
    s.reopen().await;
}

/// Calls that wait for each other.
pub(crate) async fn waits(s: &mut Session) {
    s.scenario(generated_lease).await;
    for id in 1..=5 {
        s.accepted(grant(id, LONG_TTL)).await;
    }
    s.scenario(lock_queue).await;
    s.scenario(succession).await;
    s.scenario(repeated_lock).await;
}

/// Without a lease in the request, the server grants one.
async fn generated_lease(t: &mut Target) -> Vec<Answer> {
    let mut answers = Vec::new();
    for request in [Request::from(lock("q", 0)), campaign("q", 0, "").into()] {
        t.send(request).await;
        let Answer::Leader(holder) = t.send(leader("q")).await else { panic!("{}", t.name) };
        let id = holder.kv.unwrap().lease;
        let Answer::LeaseTimeToLive(lease) = t.send(time_to_live(id)).await else { unreachable!() };
        assert_eq!((lease.granted_ttl, lease.keys), (60, vec![bytes(format!("q/{id:x}"))]));
        answers.extend([t.send(revoke(id)).await, t.send(LeaseLeasesRequest {}).await]);
    }
    answers
}

/// Waiters acquire a lock in order, unless they cancel the call or lose their lease.
async fn lock_queue(t: &mut Target) -> Vec<Answer> {
    let mut answers = vec![t.send(lock("q", 1)).await];
    let cancelled = enqueue(t, lock("q", 3)).await;
    let revoked = enqueue(t, lock("q", 5)).await;
    let second = enqueue(t, lock("q", 4)).await;
    let third = enqueue(t, lock("q", 2)).await;
    let mut cleanup = t.watch(watch("q/3", "")).await;
    cancelled.abort();
    answers.extend([cleanup.answer().await, t.send(revoke(5)).await]);
    answers.extend([t.send(unlock("q/1")).await, revoked.await.unwrap(), second.await.unwrap()]);
    answers.extend([t.send(revoke(4)).await, third.await.unwrap(), t.send(unlock("q/2")).await]);
    answers
}

/// An observer sees each leader and each proclaimed value, also after a time without a leader.
async fn succession(t: &mut Target) -> Vec<Answer> {
    let first = leader_key(&t.send(campaign("q", 1, "first")).await);
    let mut observer = t.observe(leader("q")).await;
    let mut observe = async || Answer::new(next(&mut observer).await.map(Answer::Leader));
    let mut answers = vec![observe().await];
    let second = enqueue(t, campaign("q", 2, "second")).await;
    answers.extend([t.send(proclaim(first.clone(), "changed")).await, observe().await]);
    answers.extend([t.send(resign(first)).await, observe().await, second.await.unwrap()]);
    answers.extend([t.send(revoke(2)).await, t.send(leader("q")).await]);
    answers.extend([t.send(campaign("q", 3, "third")).await, observe().await]);
    answers.extend([t.send(revoke(3)).await, t.send(range("q", "r")).await]);
    answers
}

/// A repeated call keeps its position. Only quorate writes the key again, so etcd needs a put.
async fn repeated_lock(t: &mut Target) -> Vec<Answer> {
    t.send(lock("q", 1)).await;
    if t.name == ETCD {
        t.send(leased("q/1", 1)).await;
    }
    vec![t.send(lock("q", 1)).await, t.send(get("q/1")).await, t.send(revoke(1)).await]
}

/// Starts a call and waits until it has put its key.
async fn enqueue(t: &mut Target, request: impl Into<Request>) -> JoinHandle<Answer> {
    let mut keys = t.watch(watch("q/", "q0")).await;
    let call = t.spawn(request);
    keys.answer().await;
    call
}

fn leader_key(answer: &Answer) -> LeaderKey {
    let Answer::Campaign(response) = answer else { panic!("the campaign failed: {answer:?}") };
    response.leader.clone().unwrap()
}
