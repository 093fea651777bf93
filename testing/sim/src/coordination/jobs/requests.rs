//! The requests of producers and workers in the profile `jobs`.
//!
//! Clients learn deliveries from the model, so their requests race with the leader's timers and
//! with each other.

use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{Compare, RequestOp, TxnRequest};
use quorate_proto::v1::{
    AckRequest, AppendRequest, CreateTopicRequest, DeleteTopicRequest, ExtendRequest, NackRequest,
    RedriveRequest, TakeRequest, TopicSettings, TransactRequest, UpdateTopicRequest,
};
use quorate_queue::Proposal;
use quorate_queue::check::AGE_MS_MIN;
use quorate_state::Operation;

use crate::coordination::Cluster;
use crate::coordination::requests::{random_key, random_put};
use crate::schedule::{Random, wide};
use crate::world::SECOND;

/// The dead-letter topic. It has none of its own, so that no message circles for ever.
const DEAD: &str = "dead";

/// The names of the topics. One is frequent, so that its messages are delivered several times.
const NAMES: [&str; 4] = ["t0", "t0", "t1", DEAD];

/// The longest delay or time for an acknowledgement. It outlasts an election.
const WAIT_MS_MAX: u64 = 3000;

/// The number of the latest deliveries from which a worker chooses.
const RECENT_DELIVERIES: usize = 6;

/// The wall time at the start of a run, in seconds since 1970.
const START: u64 = 1_800_000_000;

/// Sends a random operation on topics.
pub(in crate::coordination) fn call_random(cluster: &mut Cluster) {
    let operation = random_operation(cluster);
    let can_append = matches!(operation, Operation::Append(_) | Operation::Transact(_));
    let call = cluster.call(operation);

    if can_append {
        let time = Some(START + cluster.now.at / SECOND);
        let usage_max = sometimes(&mut cluster.random, 4, 4096, 100_000);
        cluster.calls[call].for_topics = Proposal { time, usage_max };
    }
}

fn random_operation(cluster: &mut Cluster) -> Operation {
    let topic = random_name(&mut cluster.random);
    if !cluster.model.jobs.model.has_topic(&topic) {
        let settings = Some(random_settings(&topic, &mut cluster.random));
        return Operation::CreateTopic(CreateTopicRequest { topic, settings });
    }

    let max = u32::try_from(cluster.random.below(4)).expect("small");
    let ack_within_ms = cluster.random.magnitude(10, WAIT_MS_MAX);
    match cluster.random.below(200) {
        0..44 => Operation::Append(random_append(cluster, 0)),
        44..94 => Operation::Take(TakeRequest { topic, max, ack_within_ms }),
        94..100 => Operation::Take(TakeRequest { topic, max, ack_within_ms: 0 }),
        100..112 => Operation::Ack(random_ack(cluster)),
        112..128 => {
            let AckRequest { topic, deliveries } = random_ack(cluster);
            Operation::Extend(ExtendRequest { topic, deliveries, ack_within_ms })
        }
        128..152 => {
            let AckRequest { topic, deliveries } = random_ack(cluster);
            let delay_ms = sometimes(&mut cluster.random, 2, 1, WAIT_MS_MAX).unwrap_or(0);
            let is_unprocessed = delay_ms == 0 && cluster.random.below(2) == 0;
            Operation::Nack(NackRequest { topic, deliveries, delay_ms, is_unprocessed })
        }
        152..184 => Operation::Transact(random_transaction(cluster)),
        184..192 => Operation::Redrive(RedriveRequest { topic, max }),
        192..199 => {
            let settings = Some(random_settings(&topic, &mut cluster.random));
            Operation::UpdateTopic(UpdateTopicRequest { topic, settings })
        }
        _ => Operation::DeleteTopic(DeleteTopicRequest { topic }),
    }
}

/// Returns changes that set, reset or omit each setting.
fn random_settings(topic: &str, random: &mut Random) -> TopicSettings {
    let mut change = |first, last| match random.below(3) {
        0 => None,
        1 => Some(0),
        _ => Some(random.magnitude(first, last)),
    };

    let max_bytes = change(32, 2000);
    let max_age_ms = change(AGE_MS_MIN, 8 * AGE_MS_MIN);
    if topic == DEAD {
        return TopicSettings { max_bytes, max_age_ms, ..TopicSettings::default() };
    }

    let max_deliveries = change(1, 5).map(|max| u32::try_from(max).expect("small"));
    let dead_letter_topic = [None, Some(""), Some(DEAD), Some(DEAD)][random.index(4)];
    let dead_letter_topic = dead_letter_topic.map(str::to_owned);
    TopicSettings { max_deliveries, dead_letter_topic, max_bytes, max_age_ms }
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
    let acks = Vec::from_iter(has_ack.then(|| random_ack(cluster)));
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

/// Returns a recent delivery. Some requests add its predecessor, which may be invalid.
fn random_ack(cluster: &mut Cluster) -> AckRequest {
    let random = &mut cluster.random;
    let valid = cluster.model.jobs.model.deliveries();
    let age = random.index(valid.len().min(RECENT_DELIVERIES));
    let Some(held) = valid.into_iter().nth_back(age) else {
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
