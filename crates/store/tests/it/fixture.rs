//! The test fixture and request builders.

use std::task::Waker;

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest,
    LeaseGrantResponse, LeaseRevokeRequest, PutRequest, PutResponse, RangeRequest, RangeResponse,
    RequestOp, ResponseHeader, TxnRequest, TxnResponse, WatchCreateRequest, WatchResponse,
};
use quorate_proto::mvccpb::{self, KeyValue};
use quorate_store::{Error, Event, Notification, Reader, ReplyMode, Store, WatchStep, WatchStream};

use crate::command::{Command, Reply};

/// The compacted revision of a store before its first compaction.
pub(crate) const NEVER_COMPACTED: i64 = -1;

/// A store and its reader.
pub(crate) struct Fixture {
    pub(crate) store: Store,
    pub(crate) reader: Reader,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        Self::of(Store::new())
    }

    pub(crate) fn of(store: Store) -> Self {
        let reader = store.reader();
        Self { store, reader }
    }

    /// Creates a store with these puts at revisions 2, 3 and so on.
    pub(crate) fn with(pairs: &[(&str, &str)]) -> Self {
        let mut fixture = Self::new();
        for (key, value) in pairs {
            fixture.put(key, value);
        }
        fixture
    }

    /// Applies a command. As on a server, a physical compaction frees its versions at once.
    pub(crate) fn apply(&mut self, command: &Command) -> Reply {
        let reply = command.apply(&mut self.store, ReplyMode::Reply).unwrap();
        if let Command::Compact(CompactionRequest { physical: true, .. }) = command {
            while self.store.free_compacted() {}
        }
        reply
    }

    /// Sets a key, and returns the new revision.
    pub(crate) fn put(&mut self, key: &str, value: &str) -> i64 {
        revision(&self.try_put(put(key, value)).unwrap().header)
    }

    pub(crate) fn try_put(&mut self, request: PutRequest) -> Result<PutResponse, Error> {
        let Reply::Put(result) = self.apply(&Command::Put(request)) else { panic!("a put") };
        result
    }

    pub(crate) fn delete(&mut self, key: &str, range_end: &str) -> DeleteRangeResponse {
        let command = Command::DeleteRange(delete(key, range_end));
        let Reply::DeleteRange(result) = self.apply(&command) else { panic!("a removal") };
        result.unwrap()
    }

    pub(crate) fn txn(&mut self, request: TxnRequest) -> Result<TxnResponse, Error> {
        let Reply::Txn(result) = self.apply(&Command::Txn(request)) else { panic!("a txn") };
        result
    }

    /// Compacts the history and frees its versions. Returns the current revision.
    pub(crate) fn compact(&mut self, revision: i64) -> Result<i64, Error> {
        let request = CompactionRequest { revision, physical: true };
        let Reply::Compact(result) = self.apply(&Command::Compact(request)) else {
            panic!("a compaction")
        };
        result.map(|response| response.header.unwrap().revision)
    }

    pub(crate) fn grant(&mut self, id: i64, ttl: i64) -> Result<LeaseGrantResponse, Error> {
        let command = Command::LeaseGrant(LeaseGrantRequest { id, ttl });
        let Reply::LeaseGrant(result) = self.apply(&command) else { panic!("a grant") };
        result
    }

    /// Revokes a lease, and returns the revision after the deletion of its keys.
    pub(crate) fn revoke(&mut self, id: i64) -> Result<i64, Error> {
        let command = Command::LeaseRevoke(LeaseRevokeRequest { id });
        let Reply::LeaseRevoke(result) = self.apply(&command) else { panic!("a revocation") };
        result.map(|response| revision(&response.header))
    }

    /// Sets a key to an empty value with a lease.
    pub(crate) fn attach(&mut self, key: &str, lease: i64) {
        self.try_put(PutRequest { lease, ..put(key, "") }).unwrap();
    }

    pub(crate) fn range(&self, request: RangeRequest) -> RangeResponse {
        self.reader.range(&request).unwrap()
    }

    pub(crate) fn get(&self, key: &str) -> Option<KeyValue> {
        self.range(range(key, "")).kvs.pop()
    }

    pub(crate) fn get_at(&self, key: &str, revision: i64) -> Result<Option<KeyValue>, Error> {
        let request = RangeRequest { revision, ..range(key, "") };
        self.reader.range(&request).map(|mut response| response.kvs.pop())
    }
}

/// Returns the next notification of a stream.
pub(crate) fn next(reader: &Reader, stream: &mut WatchStream) -> Option<Notification> {
    while reader.dispatch().has_more {}
    loop {
        match stream.step(Waker::noop()) {
            WatchStep::Send(notification) => return Some(notification),
            WatchStep::Again => {}
            WatchStep::Idle => return None,
        }
    }
}

/// Returns the events of one watcher. Checks their encoding, and that no revision is split.
pub(crate) fn read_events(reader: &Reader, stream: &mut WatchStream) -> Vec<mvccpb::Event> {
    let mut all = Vec::new();
    let mut previous_revision = 0;
    while let Some(notification) = next(reader, stream) {
        let Notification::Events { revision, events, .. } = notification else {
            panic!("expected events, but received {notification:?}");
        };
        let announced_bytes = events.encoded_len();
        let events = reader.load_events(events).unwrap();
        let announced_count = events.len();
        let events = Vec::from_iter(events);
        assert_eq!(events.len(), announced_count);

        // No event belongs to a revision that an earlier notification has covered.
        let revisions = previous_revision + 1..=revision;
        assert!(events.iter().all(|event| revisions.contains(&event.revision())));
        previous_revision = revision;

        // The store encodes events itself, so compare its bytes with the generated messages.
        let mut bytes = Vec::new();
        events.iter().for_each(|event| event.encode(&mut bytes));
        assert_eq!(bytes.len(), events.iter().map(Event::encoded_len).sum::<usize>());
        assert_eq!(bytes.len(), announced_bytes);
        let decoded = WatchResponse::decode(&bytes[..]).unwrap().events;
        assert_eq!(decoded, events.iter().map(Event::to_proto).collect::<Vec<_>>());

        all.extend(decoded);
    }
    all
}

/// Returns a request for a watcher. If `start_revision` is 0, it receives only later changes.
pub(crate) fn watcher(key: &str, range_end: &str, start_revision: i64) -> WatchCreateRequest {
    let key = bytes(key);
    let range_end = bytes(range_end);
    WatchCreateRequest { key, range_end, start_revision, ..Default::default() }
}

pub(crate) fn put(key: &str, value: &str) -> PutRequest {
    PutRequest { key: bytes(key), value: bytes(value), ..Default::default() }
}

/// Returns a read. An empty `range_end` selects one key, and `"\0"` all keys from `key` on.
pub(crate) fn range(key: &str, range_end: &str) -> RangeRequest {
    RangeRequest { key: bytes(key), range_end: bytes(range_end), ..Default::default() }
}

pub(crate) fn delete(key: &str, range_end: &str) -> DeleteRangeRequest {
    DeleteRangeRequest { key: bytes(key), range_end: bytes(range_end), ..Default::default() }
}

pub(crate) fn op(request: impl Into<Op>) -> RequestOp {
    RequestOp { request: Some(request.into().0) }
}

/// A conversion helper for [`op`].
pub(crate) struct Op(Request);

impl From<PutRequest> for Op {
    fn from(request: PutRequest) -> Self {
        Self(Request::RequestPut(request))
    }
}

impl From<RangeRequest> for Op {
    fn from(request: RangeRequest) -> Self {
        Self(Request::RequestRange(request))
    }
}

impl From<DeleteRangeRequest> for Op {
    fn from(request: DeleteRangeRequest) -> Self {
        Self(Request::RequestDeleteRange(request))
    }
}

impl From<TxnRequest> for Op {
    fn from(request: TxnRequest) -> Self {
        Self(Request::RequestTxn(request))
    }
}

/// Returns a transaction without comparisons, which therefore always runs these operations.
pub(crate) fn txn(success: Vec<RequestOp>) -> TxnRequest {
    TxnRequest { success, ..Default::default() }
}

pub(crate) fn compare(
    key: &str,
    target: CompareTarget,
    result: CompareResult,
    union: TargetUnion,
) -> Compare {
    Compare {
        result: result.into(),
        target: target.into(),
        key: bytes(key),
        target_union: Some(union),
        ..Default::default()
    }
}

pub(crate) fn keys(response: &RangeResponse) -> Vec<String> {
    response.kvs.iter().map(|pair| String::from_utf8_lossy(&pair.key).into_owned()).collect()
}

pub(crate) fn revision(header: &Option<ResponseHeader>) -> i64 {
    header.as_ref().unwrap().revision
}

/// Returns the header revision of each operation's response.
pub(crate) fn revisions(response: &TxnResponse) -> Vec<i64> {
    let of = |response: &Response| match response {
        Response::ResponseRange(response) => revision(&response.header),
        Response::ResponsePut(response) => revision(&response.header),
        Response::ResponseDeleteRange(response) => revision(&response.header),
        Response::ResponseTxn(response) => revision(&response.header),
        Response::ResponseIncrement(_) => panic!("an increment has no header"),
    };
    response.responses.iter().map(|response| of(response.response.as_ref().unwrap())).collect()
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}
