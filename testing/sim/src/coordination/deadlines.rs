//! Clients that ask for leases with a deadline, and that count with increments.
//!
//! `lifetimes.rs` checks the ends of these leases.

use quorate_proto::entry::{Increment, LeasedTxn, NewLease};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use quorate_proto::v1::IncrementRequest;
use quorate_replica::Release;
use quorate_state::Operation;

use super::Cluster;
use super::requests::{random_key, random_put};
use crate::schedule::wide;
use crate::world::SECOND;

/// The lowest id of these leases, which is above those of the locks. No id is generated twice.
const ID_MIN: i64 = 1000;

/// The number of leases that are kept alive at the same time.
const RENEWED_MAX: usize = 3;

/// Sends an increment, or a request for a lease, if any member serves clients.
pub(super) fn call_random(cluster: &mut Cluster) {
    let Some(member) = cluster.wall_clocks.any_member(&cluster.servers) else { return };
    let process = cluster.servers[member].process.expect("the member serves clients");
    let is_upgraded = Release::V0_5 <= process.release;

    let random = ID_MIN.cast_unsigned() + wide(cluster.calls.len());
    let mut ttl = cluster.random.between(1, 5).cast_signed();
    let operation = match cluster.random.below(8) {
        0..2 if is_upgraded => {
            ttl = 0;
            increment(cluster, ttl, 0)
        }
        2..4 if is_upgraded => increment(cluster, ttl, random),
        0..6 => Operation::LeasedTxn(LeasedTxn { ttl, txn: one_put(cluster), random }),
        _ => Operation::NewLease(NewLease { ttl, random }),
    };

    let call = cluster.call(operation);
    if is_upgraded && ttl != 0 && cluster.random.below(8) > 0 {
        cluster.calls[call].start = cluster.wall_clocks.start(member);
    }
}

/// Sometimes renews one of the newest leases. Two thirds of the leases are never renewed.
pub(super) fn maybe_renew(cluster: &mut Cluster) {
    if !cluster.every(SECOND / 6) {
        return;
    }

    let ids = cluster.model.leases.ids().filter(|id| ID_MIN <= *id && id % 3 == 0);
    let chosen = ids.rev().nth(cluster.random.index(RENEWED_MAX));
    if let Some(id) = chosen {
        cluster.renew(id);
    }
}

fn increment(cluster: &mut Cluster, ttl: i64, random: u64) -> Operation {
    // No put overwrites the few keys with a suffix, but the ranges of watchers include them.
    let key = match cluster.random.below(6) {
        number @ 0..3 => format!("k{number:b}#"),
        _ => random_key(cluster),
    };

    let by = cluster.random.below(10).cast_signed() - 3;
    Operation::Increment(Increment {
        request: IncrementRequest { key: key.into(), by, ttl },
        random,
    })
}

fn one_put(cluster: &mut Cluster) -> TxnRequest {
    let put = PutRequest { lease: 0, ..random_put(cluster, 8) };
    let success = vec![RequestOp { request: Some(Request::RequestPut(put)) }];
    TxnRequest { success, ..TxnRequest::default() }
}
