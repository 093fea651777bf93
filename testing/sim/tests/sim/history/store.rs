//! Adapts the real store to the numeric keys and values of a history.

use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest, request_op, response_op,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_sim::history::{Key, Pair, Request, Response};
use quorate_store::{Error, ReplyMode, Store};

/// A store that executes the requests of a history.
pub(crate) struct StoreAdapter(Store);

impl StoreAdapter {
    pub(crate) fn new() -> Self {
        Self(Store::new())
    }

    pub(crate) fn revision(&self) -> i64 {
        self.0.status().revision
    }

    pub(crate) fn answer(&mut self, request: &Request) -> Response {
        match *request {
            Request::Range { first, end, at, .. } => self.read(first, end, at),
            Request::Put { key, value } => {
                let reply = self.0.put(&put(key, value), ReplyMode::Reply).unwrap();
                let previous = reply.prev_kv.as_ref().map(pair);
                Response::Put { revision: reply.header.unwrap().revision, previous }
            }
            Request::Delete { first, end } => {
                let key = key_bytes(first);
                let range_end = key_bytes(end);
                let request = DeleteRangeRequest { key, range_end, prev_kv: true };
                let reply = self.0.delete_range(&request).unwrap();
                let deleted = reply.prev_kvs.iter().map(pair).collect();
                Response::Delete { revision: reply.header.unwrap().revision, deleted }
            }
            Request::Swap { key, expected, value, also } => {
                let reply = self.0.txn(&swap(key, expected, value, also)).unwrap();
                let read = reply.responses[0].response.as_ref().unwrap();
                let found = if let response_op::Response::ResponseRange(range) = read {
                    range.kvs.first().map(pair)
                } else {
                    None
                };
                let revision = reply.header.unwrap().revision;
                Response::Swap { revision, succeeded: reply.succeeded, found }
            }
            Request::Compact { revision } => {
                match self.0.compact(CompactionRequest { revision, physical: false }) {
                    Ok(reply) => Response::Compact { revision: reply.header.unwrap().revision },
                    Err(error) => rejection(error),
                }
            }
        }
    }

    pub(crate) fn read(&self, first: Key, end: Key, at: Option<i64>) -> Response {
        let request = RangeRequest {
            key: key_bytes(first),
            range_end: key_bytes(end),
            revision: at.unwrap_or(0),
            ..Default::default()
        };
        match self.0.reader().range(&request) {
            Ok(reply) => Response::Range {
                revision: reply.header.unwrap().revision,
                pairs: reply.kvs.iter().map(pair).collect(),
            },
            Err(error) => rejection(error),
        }
    }
}

fn rejection(error: Error) -> Response {
    if error == Error::Compacted {
        return Response::Compacted;
    }
    assert_eq!(error, Error::FutureRevision);
    Response::FutureRevision
}

fn put(key: Key, value: u64) -> PutRequest {
    let value = value.to_be_bytes().to_vec().into();
    PutRequest { key: key_bytes(key), value, prev_kv: true, ..Default::default() }
}

fn swap(key: Key, expected: i64, value: u64, also: Option<Key>) -> TxnRequest {
    let op = |request| RequestOp { request: Some(request) };
    let keys = [key].into_iter().chain(also);
    let read = RangeRequest { key: key_bytes(key), ..Default::default() };
    TxnRequest {
        compare: vec![Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            key: key_bytes(key),
            target_union: Some(TargetUnion::ModRevision(expected)),
            range_end: bytes::Bytes::new(),
        }],
        success: keys.map(|key| op(request_op::Request::RequestPut(put(key, value)))).collect(),
        failure: vec![op(request_op::Request::RequestRange(read))],
    }
}

fn key_bytes(key: Key) -> bytes::Bytes {
    key.to_be_bytes().to_vec().into()
}

fn pair(from: &KeyValue) -> Pair {
    Pair {
        key: Key::from_be_bytes(from.key[..].try_into().unwrap()),
        value: u64::from_be_bytes(from.value[..].try_into().unwrap()),
        created: from.create_revision,
        modified: from.mod_revision,
        version: from.version,
    }
}
