//! Hand-written cases for leases.

use std::time::{Duration, Instant};

use quorate_proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use quorate_proto::etcdserverpb::{LeaseLeasesRequest, PutRequest, RangeRequest};
use tonic::Code;

use crate::differential::build::{
    LONG_TTL, all, compare, delete, grant, leased, op, put, range, revoke, time_to_live, txn, watch,
};
use crate::differential::calls::{Answer, Exchange};
use crate::differential::session::Session;
use crate::differential::target::Target;

const NOT_FOUND: &str = "requested lease not found";

/// Every call with existing and missing leases, and with extreme ids and TTLs.
pub(crate) async fn calls(s: &mut Session) {
    let ids = [1, -1, i64::MAX, i64::MIN];
    for (id, ttl) in ids.into_iter().zip([LONG_TTL, 600, 1 << 32, 9_000_000_000]) {
        s.rejected(revoke(id), Code::NotFound, NOT_FOUND).await;
        s.accepted(grant(id, ttl)).await;
        s.rejected(grant(id, 60), Code::FailedPrecondition, "lease already exists").await;
    }
    for (id, ttl) in [(0, i64::MAX), (1, 9_000_000_001), (2, 9_000_000_001)] {
        s.rejected(grant(id, ttl), Code::OutOfRange, "too large lease TTL").await;
    }
    for id in [&ids[..], &ids, &[0]].concat() {
        s.accepted(Exchange::LeaseKeepAlive(id)).await;
        s.accepted(time_to_live(id)).await;
        s.accepted(LeaseLeasesRequest {}).await;
        s.send(revoke(id)).await;
    }
    for ttl in [i64::MIN, -1, 0, 1, 3, 4] {
        s.accepted(grant(1, ttl)).await;
        s.accepted(revoke(1)).await;
    }
    s.scenario(generated_id).await;
    s.scenario(expiry).await;
}

/// Every way to attach a key to a lease and to detach it.
pub(crate) async fn keys(s: &mut Session) {
    s.watch(watch("l", "m")).await;
    s.accepted(grant(1, LONG_TTL)).await;
    s.accepted(grant(2, LONG_TTL)).await;
    for write in [
        op(all(["l5", "l3", "l1", "l6", "l4", "l2"].map(|key| op(leased(key, 1))))),
        op(leased("l1", 2)),
        op(put("l2", "detached")),
        op(PutRequest { ignore_lease: true, prev_kv: true, ..put("l3", "attached") }),
        op(PutRequest { ignore_value: true, ..leased("l2", 2) }),
        op(delete("l4")),
        op(put("l4", "recreated")),
        // The transaction fails, so the key keeps its lease.
        op(all([op(leased("l5", 2)), op(leased("l6", 3))])),
    ] {
        s.send(all([write])).await;
        for id in [1, 2] {
            s.accepted(time_to_live(id)).await;
            let condition = compare("l2", CompareResult::Equal, TargetUnion::Lease(id));
            s.accepted(txn([condition], [], [op(range("l", "m"))])).await;
        }
    }
    s.accepted(RangeRequest { keys_only: true, ..range("l", "m") }).await;
    for id in [1, 2] {
        s.accepted(revoke(id)).await;
        s.rejected(leased("l1", id), Code::NotFound, NOT_FOUND).await;
        s.accepted(range("l", "m")).await;
        s.accepted(RangeRequest { revision: s.revision() - 1, ..range("l", "m") }).await;
    }
    s.reopen().await;
}

async fn generated_id(t: &mut Target) -> Vec<Answer> {
    let Answer::LeaseGrant(mut lease) = t.send(grant(0, 60)).await else { panic!("{}", t.name) };
    let id = std::mem::take(&mut lease.id);
    assert!(id > 0, "{}: {id}", t.name);
    vec![Answer::LeaseGrant(lease), t.send(revoke(id)).await]
}

/// An expiry deletes all keys in one revision. Meanwhile, the TTL of another lease decreases.
async fn expiry(t: &mut Target) -> Vec<Answer> {
    let begun = Instant::now();
    t.send(grant(2, 600)).await;
    t.send(grant(1, 3)).await;
    t.send(all([op(leased("l2", 1)), op(leased("l1", 1))])).await;
    let deletions = t.watch(watch("l", "m")).await.answer().await;
    assert!(begun.elapsed() >= Duration::from_secs(3), "{} ended a lease early", t.name);
    let other = t.send(time_to_live(2)).await;
    let expected = 599 - i64::try_from(begun.elapsed().as_secs()).unwrap()..=597;
    assert!(
        matches!(&other, Answer::LeaseTimeToLive(lease) if expected.contains(&lease.ttl)),
        "{}: {other:?}",
        t.name
    );
    vec![
        deletions,
        t.send(revoke(2)).await,
        t.send(time_to_live(1)).await,
        t.send(Exchange::LeaseKeepAlive(1)).await,
    ]
}
