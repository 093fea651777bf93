//! The requests of producers and workers in the profile `jobs`.
//!
//! Clients learn deliveries from the model, so their requests race with the leader's timers and
//! with each other.

use bytes::Bytes;
use quorate_proto::entry::AckAndTake;
use quorate_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{Compare, RequestOp, TxnRequest};
use quorate_proto::v1::{
    AckRequest, AppendRequest, CreateTopicRequest, DeleteTopicRequest, ExtendRequest, MessageState,
    NackRequest, PurgeRequest, RedriveRequest, TakeRequest, TopicSettings, TransactRequest,
    UpdateTopicRequest,
};
use quorate_queue::check::{AGE_MS_MIN, ERROR_BYTES_MAX};
use quorate_replica::Release;
use quorate_state::Operation;

use crate::coordination::Cluster;
use crate::coordination::requests::{random_key, random_put};
use crate::schedule::{Random, wide};
use crate::workloads::topics::DeliveryState;

/// The names of the topics. One is frequent, so that its messages are delivered several times.
const NAMES: [&str; 4] = ["t0", "t0", "t1", "t2"];

/// The longest delay or time for an acknowledgement. It outlasts an election.
const WAIT_MS_MAX: u64 = 3000;

/// The number of the latest deliveries from which a worker chooses.
const RECENT_DELIVERIES: usize = 6;

const STATES: [MessageState; 4] =
    [MessageState::Waiting, MessageState::Delayed, MessageState::Running, MessageState::Dead];

/// Sends a random operation on topics, if any member serves clients.
pub(in crate::coordination) fn call_random(cluster: &mut Cluster) {
    let Some(timestamp) = cluster.wall_clocks.any_timestamp(&cluster.servers) else { return };
    let operation = random_operation(cluster);
    let call = cluster.call(operation);

    cluster.calls[call].timestamp = timestamp;
    cluster.calls[call].topics_usage_max = sometimes(&mut cluster.random, 4, 4096, 100_000);
}

fn random_operation(cluster: &mut Cluster) -> Operation {
    let topic = random_name(&mut cluster.random);
    if !cluster.model.jobs.model.has_topic(&topic) {
        let settings = Some(random_settings(&mut cluster.random));
        return Operation::CreateTopic(CreateTopicRequest { topic, settings });
    }

    let max = u32::try_from(cluster.random.below(4)).expect("small");
    let ack_within_ms = cluster.random.magnitude(10, WAIT_MS_MAX);
    let is_shared = cluster.random.below(2) == 0;
    match cluster.random.below(200) {
        0..34 => Operation::Append(random_append(cluster, 0)),
        34..78 => Operation::Take(TakeRequest { topic, max, ack_within_ms, is_shared }),
        78..88 if is_upgraded(cluster) => {
            let AckRequest { topic, deliveries } = random_ack(cluster, 30);
            let take = TakeRequest { topic, max, ack_within_ms, is_shared };
            Operation::AckAndTake(AckAndTake { take, deliveries })
        }
        78..88 => Operation::Take(TakeRequest { topic, max, ack_within_ms, is_shared }),
        88..92 => Operation::Take(TakeRequest { topic, max, ack_within_ms: 0, is_shared }),
        92..110 => Operation::Ack(random_ack(cluster, 60)),
        110..122 => {
            let AckRequest { topic, deliveries } = random_ack(cluster, 15);
            let is_exclusive = !is_shared;
            Operation::Extend(ExtendRequest { topic, deliveries, ack_within_ms, is_exclusive })
        }
        122..148 => Operation::Nack(random_nack(cluster)),
        148..176 => Operation::Transact(random_transaction(cluster)),
        176..181 => Operation::Redrive(RedriveRequest { topic, max, ..Default::default() }),
        181..186 => {
            let ids = random_ids(cluster, &topic, Some(MessageState::Dead));
            Operation::Redrive(RedriveRequest { topic, max, ids, after_id: 0 })
        }
        186..192 => Operation::Purge(random_purge(cluster, topic)),
        192..199 => {
            let settings = Some(random_settings(&mut cluster.random));
            Operation::UpdateTopic(UpdateTopicRequest { topic, settings })
        }
        _ => Operation::DeleteTopic(DeleteTopicRequest { topic }),
    }
}

/// Returns whether any member has the cluster version 0.5, before which all refuse its operations.
fn is_upgraded(cluster: &Cluster) -> bool {
    let mut processes = cluster.servers.iter().filter_map(|server| server.process);
    processes.any(|process| Release::V0_5 <= process.release)
}

/// Returns changes that set, reset or omit each setting.
fn random_settings(random: &mut Random) -> TopicSettings {
    let mut change = |first, last| match random.below(3) {
        0 => None,
        1 => Some(0),
        _ => Some(random.magnitude(first, last)),
    };

    let max_bytes = change(32, 2000);
    let max_age_ms = change(AGE_MS_MIN, 8 * AGE_MS_MIN);
    let max_deliveries = change(1, 5).map(|max| u32::try_from(max).expect("small"));
    let discard_dead = [None, Some(false), Some(false), Some(true)][random.index(4)];
    TopicSettings { max_deliveries, max_bytes, max_age_ms, discard_dead }
}

fn random_nack(cluster: &mut Cluster) -> NackRequest {
    let AckRequest { topic, deliveries } = random_ack(cluster, 15);
    let nack = NackRequest { topic, deliveries, ..NackRequest::default() };

    // Each character has three bytes, so the limit on the length falls inside one.
    let random = &mut cluster.random;
    let error = "€".repeat([0, 1, 9, ERROR_BYTES_MAX / 3 + 1][random.index(4)]);
    match random.below(6) {
        0 => NackRequest { is_unprocessed: true, ..nack },
        1 => NackRequest { error, is_permanent: true, ..nack },
        2 => NackRequest { error, ..nack },
        3 => NackRequest { is_interrupted: true, delay_ms: random.below(2) * WAIT_MS_MAX, ..nack },
        _ => NackRequest { error, delay_ms: random.magnitude(1, WAIT_MS_MAX), ..nack },
    }
}

fn random_purge(cluster: &mut Cluster, topic: String) -> PurgeRequest {
    let ids = random_ids(cluster, &topic, None);
    let state = Some(STATES[cluster.random.index(STATES.len())].into());

    let purge = PurgeRequest { topic, ..PurgeRequest::default() };
    match cluster.random.below(6) {
        0 => PurgeRequest { all: true, ..purge },
        1 | 2 => PurgeRequest { state, ..purge },
        3 | 4 => PurgeRequest { ids, ..purge },
        _ => PurgeRequest { state, ids, ..purge },
    }
}

/// Returns the ids of two messages in `state`, which may be equal, and a neighbouring id.
fn random_ids(cluster: &mut Cluster, topic: &str, state: Option<MessageState>) -> Vec<u64> {
    let ids = cluster.model.jobs.model.ids(topic, state);
    let mut pick = || ids.get(cluster.random.index(ids.len())).copied().unwrap_or(1);
    vec![pick(), pick(), pick() + 1]
}

/// Returns a worker's step: it stores a result, acknowledges its job, and sends further ones.
fn random_transaction(cluster: &mut Cluster) -> TransactRequest {
    let key = Bytes::from(random_key(cluster));
    let staleness = i64::from(cluster.random.below(6) == 0);
    let revision = (cluster.model.mod_revision(&key) - staleness).abs();
    let compare = Compare {
        key,
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Compare::default()
    };

    // A put may name a lease that ends first. The whole transaction then fails.
    let mut branch = |chance| {
        let has_put = cluster.random.below(4) < chance;
        let request = has_put.then(|| Request::RequestPut(random_put(cluster, 8)));
        Vec::from_iter(request.map(|request| RequestOp { request: Some(request) }))
    };
    let txn = TxnRequest { compare: vec![compare], success: branch(3), failure: branch(1) };

    let has_ack = cluster.random.below(5) > 0;
    let acks = Vec::from_iter(has_ack.then(|| random_ack(cluster, 25)));
    let append_count = cluster.random.below(3);
    let appends = (0..append_count).map(|position| random_append(cluster, position)).collect();
    TransactRequest { txn: Some(txn), acks, appends }
}

/// Returns the append at a position of the next call. Each of its messages is unique in the run.
fn random_append(cluster: &mut Cluster, position: u64) -> AppendRequest {
    let call = wide(cluster.calls.len());
    let body = |number: u64| Bytes::from(format!("{call}.{position}.{number}"));

    let random = &mut cluster.random;
    AppendRequest {
        topic: random_name(random),
        messages: (0..random.between(1, 3)).map(body).collect(),
        delay_ms: sometimes(random, 3, 1, WAIT_MS_MAX).unwrap_or(0),
    }
}

/// Returns a recent delivery, which is outdated in up to `outdated_percent` of the calls. Some
/// requests add the preceding number, which may be invalid.
fn random_ack(cluster: &mut Cluster, outdated_percent: u64) -> AckRequest {
    let random = &mut cluster.random;
    let mut known = cluster.model.jobs.model.deliveries();

    let outdated =
        [DeliveryState::Superseded, DeliveryState::Returned, DeliveryState::BeforeRedrive];
    let mut state = outdated[random.index(outdated.len())];
    let is_outdated = random.below(100) < outdated_percent;
    if !is_outdated || known.iter().all(|held| held.state != state) {
        state = DeliveryState::Newest;
    }
    known.retain(|held| held.state == state);

    let age = random.index(known.len().min(RECENT_DELIVERIES));
    let Some(held) = known.into_iter().nth_back(age) else {
        return AckRequest { topic: random_name(random), deliveries: vec![1] };
    };

    let mut deliveries = vec![held.delivery];
    if random.below(4) == 0 {
        deliveries.push(held.delivery - 1);
    }
    AckRequest { topic: held.topic, deliveries }
}

fn random_name(random: &mut Random) -> String {
    NAMES[random.index(NAMES.len())].to_owned()
}

/// Returns a number from `first` to `last` in one of `calls` calls.
fn sometimes(random: &mut Random, calls: u64, first: u64, last: u64) -> Option<u64> {
    let is_chosen = random.below(calls) == 0;
    is_chosen.then(|| random.magnitude(first, last))
}
