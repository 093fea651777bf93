//! The requests of the clients.

use bytes::Bytes;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
    RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
};
use quorate_proto::v1::{AckRequest, AppendRequest, CreateTopicRequest, TakeRequest};
use quorate_state::Operation;

use super::Cluster;
use crate::schedule::{Random, wide};

/// The name of the lock.
pub(super) const LOCK: &[u8] = b"lock";

/// The key that the lock protects. Its value is the writer's fencing token.
pub(super) const GUARDED: &[u8] = b"guarded";

pub(super) fn range(key: &'static [u8], end: &'static [u8]) -> RangeRequest {
    RangeRequest { key: key.into(), range_end: end.into(), ..Default::default() }
}

fn delete((key, range_end): (Bytes, Bytes)) -> DeleteRangeRequest {
    DeleteRangeRequest { key, range_end, prev_kv: false }
}

pub(super) fn grant(id: i64, random: &mut Random) -> Operation {
    Operation::LeaseGrant(LeaseGrantRequest { id, ttl: random.between(1, 4).cast_signed() })
}

pub(super) fn revoke(id: i64) -> Operation {
    Operation::LeaseRevoke(LeaseRevokeRequest { id })
}

/// Returns an operation on the store that does not touch the lock's keys.
pub(super) fn random_write(cluster: &mut Cluster) -> Operation {
    // These leases are never renewed, and their few ids are often reused.
    let id = -cluster.random.between(1, 3).cast_signed();
    match cluster.random.below(100) {
        0..45 => Operation::Put(random_put(cluster, cluster.settings.value_bytes)),
        45..65 => {
            let mut puts: Vec<_> = (0..4).map(|_| random_put(cluster, 8)).collect();
            // The order of the events then differs from the order of their keys.
            puts.sort_by(|one, other| other.key.cmp(&one.key));
            puts.dedup_by(|one, other| one.key == other.key);

            let mut requests: Vec<_> = puts.into_iter().map(Request::RequestPut).collect();
            if cluster.random.below(4) == 0 {
                // If this revision is compacted, the whole transaction fails.
                let read = RangeRequest { revision: past(cluster), ..range(b"missing", b"") };
                requests.push(Request::RequestRange(read));
            }

            let success = requests.into_iter().map(|one| RequestOp { request: Some(one) });
            Operation::Txn(TxnRequest { success: success.collect(), ..TxnRequest::default() })
        }
        65..86 => Operation::DeleteRange(delete(random_range(cluster))),
        86..94 => grant(id, &mut cluster.random),
        94..97 => revoke(id),
        _ => Operation::Compact(CompactionRequest { revision: past(cluster), physical: false }),
    }
}

/// Returns an operation on the topic. Most deliveries are never acknowledged.
pub(super) fn random_message(cluster: &mut Cluster) -> Operation {
    let topic = "t0".to_owned();
    let jobs = &cluster.model.jobs;
    if !jobs.model.has_topic(&topic) {
        return Operation::CreateTopic(CreateTopicRequest { topic, settings: None });
    }

    match cluster.random.below(4) {
        0 => {
            let body = [wide(cluster.calls.len()), 0].map(u64::to_le_bytes).concat();
            Operation::Append(AppendRequest { topic, messages: vec![body.into()], delay_ms: 0 })
        }
        1 if jobs.in_flight().next().is_some() => {
            Operation::Ack(AckRequest { topic, deliveries: jobs.in_flight().take(1).collect() })
        }
        _ => {
            let ack_within_ms = cluster.random.magnitude(10, 3000);
            Operation::Take(TakeRequest { topic, max: 1, ack_within_ms, is_shared: false })
        }
    }
}

pub(super) fn random_watch(cluster: &mut Cluster) -> WatchCreateRequest {
    let (key, range_end) = match cluster.random.below(4) {
        0 => (Bytes::from_static(b"\0"), Bytes::from_static(b"\0")),
        _ => random_range(cluster),
    };

    let start_revision = match cluster.random.below(8) {
        0 | 1 => 0,
        2 => cluster.model.revision() + cluster.random.magnitude(1, 100).cast_signed(),
        3 | 4 => cluster.model.compacted.max(1),
        _ => past(cluster),
    };

    let random = &mut cluster.random;
    let filters = [FilterType::Noput, FilterType::Nodelete].into_iter();
    WatchCreateRequest {
        key,
        range_end,
        start_revision,
        filters: filters.filter(|_| random.below(6) == 0).map(i32::from).collect(),
        progress_notify: random.below(2) == 0,
        prev_kv: random.below(2) == 0,
        ..Default::default()
    }
}

pub(super) fn random_put(cluster: &mut Cluster, value_bytes: usize) -> PutRequest {
    let mut value = wide(cluster.calls.len()).to_le_bytes().to_vec();
    value.resize(value_bytes, 0x5a);
    let lease = cluster.model.leases.ids().nth(cluster.random.index(16)).unwrap_or(0);
    PutRequest { key: random_key(cluster).into(), value: value.into(), lease, ..Default::default() }
}

/// Returns a key. Binary numbers make many keys prefixes of others.
pub(super) fn random_key(cluster: &mut Cluster) -> String {
    format!("k{:b}", cluster.random.below(cluster.settings.keys.into()))
}

/// Returns a single key, a prefix, or the range between two keys.
fn random_range(cluster: &mut Cluster) -> (Bytes, Bytes) {
    let key = random_key(cluster);
    let other = random_key(cluster);

    let mut end = Vec::new();
    if cluster.random.below(3) == 0 {
        end.extend(key.bytes());
        end[key.len() - 1] += 1;
    } else if key < other {
        end.extend(other.bytes());
    }

    (key.into(), end.into())
}

/// Returns the current revision or a recent one.
fn past(cluster: &mut Cluster) -> i64 {
    (cluster.model.revision() + 1 - cluster.random.magnitude(1, 200).cast_signed()).max(1)
}
