//! The writes of the fixture, and the record of the states through which they lead its member.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::entry::{ClearAlarm, RaiseAlarm};
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest,
    RequestOp, TxnRequest,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::v1::{AppendRequest, CreateTopicRequest, TakeRequest};
use quorate_raft::Index;
use quorate_state::Operation;
use tokio::time;

use super::fixture::{Data, Leader};

pub(super) const TOPIC: &str = "jobs";
pub(super) const LEASE: i64 = 7;

/// The size of the values that move to a value file.
const LARGE_BYTES: usize = 3000;

/// The workload's entries since the first checkpoint, as the running member has applied them.
#[derive(Default)]
pub(super) struct History {
    pub(super) steps: BTreeMap<Index, Step>,
}

/// One entry, and the state after it.
pub(super) struct Step {
    pub(super) body: Bytes,
    pub(super) data: Data,
    /// The key without whose large value the entry's effect is unknown.
    pub(super) needed_key: Option<Bytes>,
}

impl History {
    /// Returns the member's state before an entry. Its own entries change no data.
    pub(super) fn before(&self, index: Index) -> &Data {
        let (_, step) = self.steps.range(..index).next_back().expect("a checkpoint precedes it");
        &step.data
    }
}

/// Writes of each kind, with values that do not compress.
pub(super) struct Workload {
    random: fastrand::Rng,
    pub(super) history: History,
}

impl Workload {
    pub(super) fn new(seed: u64) -> Self {
        Self { random: fastrand::Rng::with_seed(seed), history: History::default() }
    }

    /// Fills the store, and takes the first checkpoint.
    pub(super) fn begin(&mut self, leader: &Leader) {
        leader.commit(create_root());
        leader.commit(Operation::LeaseGrant(LeaseGrantRequest { id: LEASE, ttl: 60 }));

        let topic = CreateTopicRequest { topic: TOPIC.to_owned(), settings: None };
        leader.commit(Operation::CreateTopic(topic));

        for _ in 0..800 {
            leader.commit(self.random_write(leader));
        }
        let compaction = CompactionRequest { revision: 300, physical: false };
        self.commit(leader, Operation::Compact(compaction));
        leader.take_checkpoint();
    }

    /// Writes for four seconds, which fill several objects of an archive.
    pub(super) async fn write_slowly(&mut self, leader: &Leader) {
        for number in 0..80 {
            time::sleep(Duration::from_millis(50)).await;
            let write = self.random_write(leader);
            self.commit(leader, write);

            match number {
                10 | 50 => self.write_with_old_revision(leader),
                20 => self.write_with_expired_lease(leader),
                30 => self.write_during_alarm(leader),
                40 => self.use_old_values(leader),
                _ => {}
            }
        }
    }

    /// Creates a user, and puts `value` between two random ones.
    pub(super) fn write_between_others(&mut self, leader: &Leader, value: &[u8]) {
        self.commit(leader, create_root());

        let chosen = PutRequest { value: Bytes::copy_from_slice(value), ..self.put("b", 0) };
        for put in [self.put("a", 500), chosen, self.put("c", 500)] {
            self.commit(leader, Operation::Put(put));
        }
    }

    fn random_write(&mut self, leader: &Leader) -> Operation {
        let topic = TOPIC.to_owned();
        let kind = self.random.u8(..20);
        let key =
            Bytes::from(format!("k{:04}", self.random.u32(..if kind < 4 { 12 } else { 2000 })));
        let put = self.put(key.clone(), if kind == 4 { LARGE_BYTES } else { 500 });

        match kind {
            0..=2 => update_by_revision(mod_revision(leader, &key), put),
            3 => Operation::DeleteRange(DeleteRangeRequest { key, ..Default::default() }),
            5 => Operation::Put(PutRequest { lease: LEASE, ..put }),
            6..=8 => {
                Operation::Append(AppendRequest { topic, messages: vec![put.value], delay_ms: 0 })
            }
            9 => Operation::Take(TakeRequest { topic, max: 1, ack_within_ms: 0, is_shared: false }),
            _ => Operation::Put(put),
        }
    }

    /// Returns a put of a new value.
    fn put(&mut self, key: impl Into<Bytes>, value_bytes: usize) -> PutRequest {
        let mut value = vec![0; value_bytes];
        self.random.fill(&mut value);
        PutRequest { key: key.into(), value: value.into(), ..Default::default() }
    }

    /// Lets an update by revision lose against a put.
    fn write_with_old_revision(&mut self, leader: &Leader) {
        let key = Bytes::from("contested");
        let first = self.put(key.clone(), 500);
        self.commit(leader, Operation::Put(first));
        let revision = mod_revision(leader, &key);

        let winner = self.put(key.clone(), 500);
        self.commit(leader, Operation::Put(winner));

        let loser = self.put(key, 500);
        self.commit_refused(leader, update_by_revision(revision, loser));
    }

    /// Lets a lease with one key expire, and then uses it again.
    fn write_with_expired_lease(&mut self, leader: &Leader) {
        let id = self.put_with_short_lease(leader, "leased".into());
        self.expire_short_leases(leader);

        let too_late = PutRequest { lease: id, ..self.put("leased", 500) };
        self.commit_refused(leader, Operation::Put(too_late));
    }

    /// Lets several leases with one key each expire in one entry.
    pub(super) fn expire_leases(&mut self, leader: &Leader, count: usize) {
        for number in 0..count {
            self.put_with_short_lease(leader, format!("leased-{number}").into());
        }
        self.expire_short_leases(leader);
    }

    /// Puts a key with a new lease, and returns the id of that lease.
    fn put_with_short_lease(&mut self, leader: &Leader, key: Bytes) -> i64 {
        let id = leader.applied().value().cast_signed();
        self.commit(leader, Operation::LeaseGrant(LeaseGrantRequest { id, ttl: 10 }));

        let put = PutRequest { lease: id, ..self.put(key, 500) };
        self.commit(leader, Operation::Put(put));
        id
    }

    fn expire_short_leases(&mut self, leader: &Leader) {
        // The timers start at zero. Only these leases are shorter than half a minute.
        let lessor = leader.state().store().lessor(Duration::ZERO);
        lessor.answer(leader.term(), || Duration::ZERO, &[]);
        lessor.tick(|| Duration::ZERO);
        let expiry = lessor.expire(Duration::from_secs(30)).expect("the lease is due");
        self.commit(leader, Operation::Expire(expiry));
    }

    /// Writes while the member is over its quota.
    fn write_during_alarm(&mut self, leader: &Leader) {
        let alarm = RaiseAlarm { member: 1, quota: 1, ..Default::default() };
        self.commit(leader, Operation::RaiseAlarm(alarm));

        for _ in 0..3 {
            let put = self.put("over-quota", LARGE_BYTES);
            self.commit_refused(leader, Operation::Put(put));
        }
        self.commit(leader, Operation::ClearAlarm(ClearAlarm { member: 1 }));
    }

    /// Compares and copies large values that only one value file has, and that are in different
    /// blocks of it.
    fn use_old_values(&mut self, leader: &Leader) {
        let mut pairs = Vec::from_iter(Data::of_state(&leader.state()).keys.into_values());
        pairs.retain(|pair| pair.value.len() == LARGE_BYTES);
        pairs.sort_by_key(|pair| pair.mod_revision);
        let mut old = pairs.into_iter().skip(self.random.usize(3..10)).step_by(3);
        let mut next_old = || old.next().expect("the store has dozens of large values");

        // The checksum of a lost value still decides these two comparisons.
        let KeyValue { key, value, .. } = next_old();
        let equal = compare_value(key.clone(), CompareResult::Equal, value);
        let put = self.put("if-equal", 500);
        self.commit(leader, put_if(equal, put));

        let other = self.put("if-other", 500);
        let equal_to_other = compare_value(key, CompareResult::Equal, other.value.clone());
        self.commit_refused(leader, put_if(equal_to_other, other));

        let KeyValue { key, .. } = next_old();
        let less = compare_value(key.clone(), CompareResult::Less, Bytes::new());
        let put = self.put("if-less", 500);
        self.commit_refused(leader, put_if(less, put)).needed_key = Some(key);

        let KeyValue { key, .. } = next_old();
        let copy =
            PutRequest { key: key.clone(), lease: LEASE, ignore_value: true, ..Default::default() };
        self.commit(leader, Operation::Put(copy)).needed_key = Some(key);
    }

    fn commit(&mut self, leader: &Leader, operation: Operation) -> &mut Step {
        let body = leader.commit(operation);
        let step = Step { body, data: Data::of_state(&leader.state()), needed_key: None };
        self.history.steps.entry(leader.applied()).or_insert(step)
    }

    fn commit_refused(&mut self, leader: &Leader, operation: Operation) -> &mut Step {
        let revision = leader.state().store().status().revision;
        let step = self.commit(leader, operation);
        assert_eq!(step.data.revision, revision, "the member has accepted the write");
        step
    }
}

fn create_root() -> Operation {
    let password_hash = quorate_auth::PasswordHash::from_bcrypt(b"hash");
    Operation::Auth(quorate_auth::Command::Bootstrap { password_hash }.into())
}

/// Returns the revision of a key's last put, or 0 if the key does not exist.
fn mod_revision(leader: &Leader, key: &Bytes) -> i64 {
    let get = RangeRequest { key: key.clone(), ..Default::default() };
    let found = leader.state().store().reader().range(&get).unwrap();
    found.kvs.first().map_or(0, |pair| pair.mod_revision)
}

/// Returns the transaction with which Kubernetes writes.
fn update_by_revision(revision: i64, put: PutRequest) -> Operation {
    let compare = Compare {
        key: put.key.clone(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Default::default()
    };
    put_if(compare, put)
}

fn compare_value(key: Bytes, result: CompareResult, value: Bytes) -> Compare {
    Compare {
        key,
        result: result.into(),
        target: CompareTarget::Value.into(),
        target_union: Some(TargetUnion::Value(value)),
        ..Default::default()
    }
}

fn put_if(compare: Compare, put: PutRequest) -> Operation {
    let success = vec![RequestOp { request: Some(Request::RequestPut(put)) }];
    Operation::Txn(TxnRequest { compare: vec![compare], success, failure: Vec::new() })
}
