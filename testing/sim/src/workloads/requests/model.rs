//! A model of the store: the list of versions of each key. It never frees a version.
//!
//! It shares only the message types with the store, and follows docs/reference/etcd.md.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use quorate_proto::entry::Increment;
use quorate_proto::etcdserverpb::compare::TargetUnion;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    CompactionResponse, Compare, DeleteRangeRequest, DeleteRangeResponse, ExpiringPut,
    LeaseGrantResponse, LeaseRevokeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    ResponseHeader, ResponseOp, TxnIncrement, TxnIncrementResponse, TxnRequest, TxnResponse,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::v1::{IncrementRequest, IncrementResponse};
use quorate_state::{Entry, Operation, Response as Applied};
use quorate_store::{Error, LEASE_TTL_MAX, Reader};

use super::validate::{self, require};
use super::{Answer, Query};
use crate::operations::{on_cluster, on_topics};
use crate::schedule::Limits;

#[derive(Debug)]
pub(crate) struct Model {
    /// The versions of each key, oldest first. A tombstone has the version 0.
    keys: BTreeMap<Bytes, Vec<KeyValue>>,
    revision: i64,
    compacted: i64,
    leases: BTreeSet<i64>,
    /// The leases that end with their last key.
    leases_for_keys: BTreeSet<i64>,
    limits: Limits,
    /// The key of each version that the current request has added.
    written: Vec<Bytes>,
    /// The bytes that the current request may still return.
    bytes_left: usize,
    /// The first choice for the ids of the current transaction's leases.
    lease_seed: u64,
    /// The ids of the current transaction's leases, by their times to live.
    new_leases: BTreeMap<i64, i64>,
}

/// The operations that the comparisons of a transaction select.
struct Branch<'a> {
    succeeded: bool,
    operations: Vec<(&'a Request, Option<Self>)>,
}

impl Model {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            keys: BTreeMap::new(),
            revision: 1,
            compacted: -1,
            leases: BTreeSet::new(),
            leases_for_keys: BTreeSet::new(),
            limits,
            written: Vec::new(),
            bytes_left: 0,
            lease_seed: 0,
            new_leases: BTreeMap::new(),
        }
    }

    pub(crate) fn apply(&mut self, entry: &Entry) -> Result<Applied, Error> {
        self.bytes_left = usize::MAX;
        self.lease_seed = entry.lease_seed.unwrap_or(0);
        self.new_leases.clear();

        // The writes become one revision, or are undone after an error.
        let result = self.run(entry);
        if result.is_ok() {
            self.revision = self.visible();
            self.end_unused_leases();
        }
        for key in self.written.drain(..).filter(|_| result.is_err()) {
            self.keys.entry(key).or_default().pop();
        }

        result
    }

    /// Returns the keys that are attached to a lease.
    pub(crate) fn keys_of(&self, lease: i64) -> Vec<Bytes> {
        let attached = self.live(b"", b"\0", self.revision).filter(|pair| pair.lease == lease);
        attached.map(|pair| pair.key.clone()).collect()
    }

    pub(crate) fn answer(&mut self, query: &Query) -> Answer {
        let Limits { reply_bytes, .. } = self.limits;
        let answer = match query {
            Query::Range(request) => {
                let is_single = request.range_end.is_empty();
                self.bytes_left = if is_single { usize::MAX } else { reply_bytes };
                validate::range(request).and_then(|()| self.range(request)).map(Answer::Range)
            }
            Query::Txn(request) => {
                self.bytes_left = reply_bytes;
                validate::txn(request, &self.limits)
                    .and_then(|()| self.txn(request))
                    .map(Answer::Txn)
            }
            Query::Invalid(command) => {
                validate::command(command, &self.limits).map(|()| Answer::Valid)
            }
        };

        answer.unwrap_or_else(Answer::Error)
    }

    fn run(&mut self, entry: &Entry) -> Result<Applied, Error> {
        let operation = &entry.operation;
        Ok(match operation {
            Operation::Put(request) => {
                // Unlike in a transaction, a missing lease has priority over a missing key.
                self.check_lease(request)?;
                self.check_put(request)?;
                Applied::Put(self.put(request))
            }
            Operation::DeleteRange(request) => Applied::DeleteRange(self.delete(request)),
            Operation::Txn(request) => Applied::Txn(self.txn(request)?),
            Operation::Increment(increment) => {
                Applied::Increment(self.increment(increment, entry.exact_ttl.is_some())?)
            }
            Operation::Compact(request) => {
                require(self.compacted < request.revision, Error::Compacted)?;
                require(request.revision <= self.revision, Error::FutureRevision)?;
                self.compacted = request.revision;
                Applied::Compact(CompactionResponse { header: self.header() })
            }
            Operation::LeaseGrant(request) => {
                let header = self.header();
                let id = request.id;
                let ttl = request.ttl;

                require(ttl <= LEASE_TTL_MAX, Error::LeaseTtlTooLarge)?;
                require(self.leases.insert(id), Error::LeaseExists)?;
                Applied::LeaseGrant(LeaseGrantResponse { header, id, ttl, error: String::new() })
            }
            Operation::LeaseRevoke(request) => {
                require(self.leases.remove(&request.id), Error::LeaseNotFound)?;
                for key in self.keys_of(request.id) {
                    self.push(KeyValue { key, ..tombstone() });
                }
                Applied::LeaseRevoke(LeaseRevokeResponse { header: self.header() })
            }
            Operation::NewLease(_)
            | Operation::LeasedTxn(_)
            | Operation::Expire(_)
            | on_topics!()
            | on_cluster!() => unreachable!("no client sends {operation:?}"),
        })
    }

    /// Adds to a counter. Only an entry that `is_marked` gives a lease to an existing key.
    fn increment(
        &mut self,
        increment: &Increment,
        is_marked: bool,
    ) -> Result<IncrementResponse, Error> {
        let IncrementRequest { key, by, ttl } = increment.request.clone();
        let old = self.live(&key, b"", self.revision).next();
        let value = sum(old, by)?;

        let lease = match old.map(|old| old.lease) {
            Some(kept) if kept != 0 || !is_marked => kept,
            Some(_) | None if ttl == 0 => 0,
            Some(_) | None => self.grant_for_keys(increment.random),
        };

        let put = PutRequest { key, value: value.to_string().into(), lease, ..Default::default() };
        Ok(IncrementResponse { header: self.put(&put).header, value, lease })
    }

    fn increment_in_txn(&mut self, request: &TxnIncrement) -> TxnIncrementResponse {
        let TxnIncrement { key, by, ttl } = request.clone();
        let old = self.live(&key, b"", self.visible()).next();
        let value = sum(old, by).expect("the selection has checked the sum");

        let mut lease = old.map_or(0, |old| old.lease);
        if lease == 0 && ttl != 0 {
            lease = self.lease_of_txn(ttl);
        }

        self.put(&PutRequest { key, value: value.to_string().into(), lease, ..Default::default() });
        TxnIncrementResponse { value }
    }

    /// Returns the lease that the current transaction's keys with this time to live share.
    fn lease_of_txn(&mut self, ttl: i64) -> i64 {
        if !self.new_leases.contains_key(&ttl) {
            let id = self.grant_for_keys(self.lease_seed);
            self.new_leases.insert(ttl, id);
        }
        self.new_leases[&ttl]
    }

    /// Creates a lease with the first free id from `random` on.
    fn grant_for_keys(&mut self, random: u64) -> i64 {
        let mut id = random.cast_signed();
        while self.leases.contains(&id) {
            id += 1;
        }

        self.leases.insert(id);
        self.leases_for_keys.insert(id);
        id
    }

    fn end_unused_leases(&mut self) {
        if self.written.is_empty() || self.leases_for_keys.is_empty() {
            return;
        }

        let pairs = self.live(b"", b"\0", self.revision);
        let used: BTreeSet<i64> = pairs.map(|pair| pair.lease).collect();
        for id in self.leases_for_keys.extract_if(.., |id| !used.contains(id)) {
            self.leases.remove(&id);
        }
    }

    /// Returns the revision that the current request sees.
    fn visible(&self) -> i64 {
        self.revision + i64::from(!self.written.is_empty())
    }

    fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision: self.visible(), ..ResponseHeader::default() })
    }

    fn push(&mut self, pair: KeyValue) {
        self.written.push(pair.key.clone());
        let pair = KeyValue { mod_revision: self.revision + 1, ..pair };
        self.keys.entry(pair.key.clone()).or_default().push(pair);
    }

    /// Returns the versions of each key in a range.
    fn histories(&self, key: &[u8], end: &[u8]) -> impl Iterator<Item = &Vec<KeyValue>> + use<'_> {
        let end = match end {
            b"" => Bound::Included(key),
            b"\0" => Bound::Unbounded,
            _ => Bound::Excluded(end.max(key)),
        };
        self.keys.range::<[u8], _>((Bound::Included(key), end)).map(|(_, versions)| versions)
    }

    fn live(&self, key: &[u8], end: &[u8], at: i64) -> impl Iterator<Item = &KeyValue> + use<'_> {
        self.histories(key, end).filter_map(move |versions| {
            versions.iter().rfind(|pair| pair.mod_revision <= at).filter(|pair| pair.version > 0)
        })
    }

    fn charge_pairs(&mut self, pairs: &[KeyValue]) -> Result<(), Error> {
        let bytes = pairs.iter().map(|pair| Reader::PAIR_BYTES + pair.key.len() + pair.value.len());
        let too_large = Error::ReadTooLarge { bytes_max: self.limits.reply_bytes };
        self.bytes_left = self.bytes_left.checked_sub(bytes.sum()).ok_or(too_large)?;
        Ok(())
    }

    fn check_lease(&self, put: &PutRequest) -> Result<(), Error> {
        require(put.lease == 0 || self.leases.contains(&put.lease), Error::LeaseNotFound)
    }

    fn check_put(&self, put: &PutRequest) -> Result<(), Error> {
        let exists = self.live(&put.key, b"", self.revision).next().is_some();
        require(exists || !(put.ignore_value || put.ignore_lease), Error::KeyNotFound)?;
        self.check_lease(put)
    }

    fn put(&mut self, request: &PutRequest) -> PutResponse {
        let old = self.live(&request.key, b"", self.visible()).next().cloned();
        let kept = |is_ignored: bool| old.as_ref().filter(|_| is_ignored);
        self.push(KeyValue {
            key: request.key.clone(),
            value: kept(request.ignore_value).map_or(&request.value, |old| &old.value).clone(),
            lease: kept(request.ignore_lease).map_or(request.lease, |old| old.lease),
            create_revision: kept(true).map_or(self.revision + 1, |old| old.create_revision),
            version: kept(true).map_or(0, |old| old.version) + 1,
            mod_revision: 0,
        });

        let prev_kv = old.filter(|_| request.prev_kv);
        PutResponse { header: self.header(), prev_kv }
    }

    fn delete(&mut self, request: &DeleteRangeRequest) -> DeleteRangeResponse {
        let found = self.live(&request.key, &request.range_end, self.visible());
        let mut prev_kvs: Vec<KeyValue> = found.cloned().collect();
        let deleted = i64::try_from(prev_kvs.len()).expect("keys are few");

        for pair in &prev_kvs {
            self.push(KeyValue { key: pair.key.clone(), ..tombstone() });
        }

        prev_kvs.retain(|_| request.prev_kv);
        DeleteRangeResponse { header: self.header(), deleted, prev_kvs }
    }

    fn range(&mut self, request: &RangeRequest) -> Result<RangeResponse, Error> {
        let at = if request.revision > 0 { request.revision } else { self.visible() };
        require(at <= self.visible(), Error::FutureRevision)?;
        require(self.compacted <= at, Error::Compacted)?;

        let mut found: Vec<&KeyValue> = self.live(&request.key, &request.range_end, at).collect();
        let count = i64::try_from(found.len()).expect("keys are few");
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
        let modified = (request.min_mod_revision, request.max_mod_revision);
        let created = (request.min_create_revision, request.max_create_revision);

        // Without an order or a filter, etcd applies the limit before it sorts.
        let is_plain = request.sort_order == 0 && (modified, created) == ((0, 0), (0, 0));
        if let Some(limit) = limit.filter(|_| is_plain) {
            found.truncate(limit + 1);
        }

        let is_within = |at: i64, (min, max)| (min == 0 || min <= at) && (max == 0 || at <= max);
        found.retain(|pair| {
            !request.count_only
                && is_within(pair.mod_revision, modified)
                && is_within(pair.create_revision, created)
        });

        found.sort_by(|one, other| {
            let order = match request.sort_target {
                0 => one.key.cmp(&other.key),
                1 => one.version.cmp(&other.version),
                2 => one.create_revision.cmp(&other.create_revision),
                3 => one.mod_revision.cmp(&other.mod_revision),
                _ => one.value.cmp(&other.value),
            };
            if request.sort_order == 2 { order.reverse() } else { order }
        });

        let more = limit.is_some_and(|limit| limit < found.len());
        let mut kvs: Vec<_> =
            found.into_iter().take(limit.unwrap_or(usize::MAX)).cloned().collect();
        kvs.iter_mut().filter(|_| request.keys_only).for_each(|pair| pair.value.clear());
        self.charge_pairs(&kvs)?;

        Ok(RangeResponse { header: self.header(), kvs, more, count })
    }

    fn txn(&mut self, request: &TxnRequest) -> Result<TxnResponse, Error> {
        let branch = self.select(request)?;
        let mut selected = Vec::new();
        branch.flatten(&mut selected);

        for operation in &selected {
            if let Request::RequestPut(put) = operation {
                self.check_put(put)?;
            }
        }

        check_no_counter_is_deleted(&selected)?;

        for operation in &selected {
            if let Request::RequestRange(RangeRequest { revision, .. }) = operation {
                require(*revision == 0 || self.compacted <= *revision, Error::Compacted)?;
                require(*revision <= self.revision, Error::FutureRevision)?;
            }
        }

        let response = self.execute(&branch)?;
        Ok(TxnResponse { header: self.header(), ..response })
    }

    /// Evaluates all comparisons and sums, including nested ones, before any write.
    fn select<'a>(&self, request: &'a TxnRequest) -> Result<Branch<'a>, Error> {
        let mut succeeded = true;
        for compare in &request.compare {
            succeeded = succeeded && self.holds(compare)?;
        }

        let branch = if succeeded { &request.success } else { &request.failure };
        let mut operations = Vec::new();
        for operation in branch.iter().flat_map(|it| &it.request) {
            let mut inner = None;
            if let Request::RequestTxn(nested) = operation {
                inner = Some(self.select(nested)?);
            } else if let Request::RequestIncrement(increment) = operation {
                sum(self.live(&increment.key, b"", self.revision).next(), increment.by)?;
            }
            operations.push((operation, inner));
        }

        Ok(Branch { succeeded, operations })
    }

    fn holds(&self, compare: &Compare) -> Result<bool, Error> {
        let mut pairs = self.live(&compare.key, &compare.range_end, self.revision).peekable();

        if let Some(TargetUnion::Counter(bounds)) = compare.target_union {
            let range = bounds.min.unwrap_or(i64::MIN)..=bounds.max.unwrap_or(i64::MAX);
            return Ok(range.contains(&sum(pairs.next(), 0)?));
        }
        if pairs.peek().is_none() {
            return Ok(compare.target != 3 && holds(compare, &tombstone()));
        }
        Ok(pairs.all(|pair| holds(compare, pair)))
    }

    fn execute(&mut self, branch: &Branch<'_>) -> Result<TxnResponse, Error> {
        let mut responses = Vec::new();
        for (operation, inner) in &branch.operations {
            let response = match operation {
                Request::RequestRange(request) => Response::ResponseRange(self.range(request)?),
                Request::RequestPut(request) => Response::ResponsePut(self.put(request)),
                Request::RequestExpiringPut(request) => {
                    let ExpiringPut { key, value, ttl, prev_kv } = request.clone();
                    let lease = self.lease_of_txn(ttl);
                    let put = PutRequest { key, value, lease, prev_kv, ..PutRequest::default() };
                    Response::ResponsePut(self.put(&put))
                }
                Request::RequestIncrement(request) => {
                    Response::ResponseIncrement(self.increment_in_txn(request))
                }
                Request::RequestDeleteRange(it) => Response::ResponseDeleteRange(self.delete(it)),
                Request::RequestTxn(_) => {
                    Response::ResponseTxn(self.execute(inner.as_ref().expect("it was selected"))?)
                }
            };
            responses.push(ResponseOp { response: Some(response) });
        }

        let header = Some(ResponseHeader::default());
        Ok(TxnResponse { header, succeeded: branch.succeeded, responses })
    }
}

impl<'a> Branch<'a> {
    fn flatten(&self, all: &mut Vec<&'a Request>) {
        for (operation, inner) in &self.operations {
            all.push(operation);
            inner.iter().for_each(|inner| inner.flatten(all));
        }
    }
}

/// Fails if the operations increment a key, and also delete a range that has it.
fn check_no_counter_is_deleted(operations: &[&Request]) -> Result<(), Error> {
    for operation in operations {
        let Request::RequestIncrement(TxnIncrement { key, .. }) = operation else { continue };

        for other in operations {
            let Request::RequestDeleteRange(deletion) = other else { continue };
            let is_deleted = match &deletion.range_end[..] {
                b"" => deletion.key == key,
                b"\0" => deletion.key <= key,
                end => deletion.key <= key && key[..] < *end,
            };
            require(!is_deleted, Error::DuplicateKey)?;
        }
    }
    Ok(())
}

/// Returns the result of an increment. A value is a number only if that number prints as the value.
pub(crate) fn sum(old: Option<&KeyValue>, by: i64) -> Result<i64, Error> {
    let Some(old) = old else { return Ok(by) };

    let number = String::from_utf8_lossy(&old.value).parse::<i64>().unwrap_or(0);
    require(old.value == number.to_string(), Error::NotAnInteger)?;
    i64::try_from(i128::from(number) + i128::from(by)).or(Err(Error::Overflow))
}

fn tombstone() -> KeyValue {
    KeyValue::default()
}

/// Evaluates a comparison for one pair. An operand that does not match the target is zero.
fn holds(compare: &Compare, pair: &KeyValue) -> bool {
    let (target, number, value) = match &compare.target_union {
        Some(TargetUnion::Version(number)) => (0, *number, &[][..]),
        Some(TargetUnion::CreateRevision(number)) => (1, *number, &[][..]),
        Some(TargetUnion::ModRevision(number)) => (2, *number, &[][..]),
        Some(TargetUnion::Value(value)) => (3, 0, &value[..]),
        Some(TargetUnion::Lease(number)) => (4, *number, &[][..]),
        Some(TargetUnion::Counter(_)) | None => (-1, 0, &[][..]),
    };
    let number = if target == compare.target { number } else { 0 };

    let order = match compare.target {
        0 => pair.version.cmp(&number),
        1 => pair.create_revision.cmp(&number),
        2 => pair.mod_revision.cmp(&number),
        3 => pair.value[..].cmp(value),
        4 => pair.lease.cmp(&number),
        _ => Ordering::Equal,
    };

    let results = [order.is_eq(), order.is_gt(), order.is_lt(), order.is_ne()];
    usize::try_from(compare.result).ok().and_then(|at| results.get(at)).is_none_or(|it| *it)
}
