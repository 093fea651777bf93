//! Converts between the operations of a history and etcd's API. No request is ever retried.

use std::error::Error;

use bytes::Bytes;
use quorate_proto::ErrorKind;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp,
    ResponseHeader, TxnRequest, request_op, response_op,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::v1::TransactRequest;
use quorate_proto::v1::queue_client::QueueClient;
use quorate_sim::history::{Key, Pair, Request, Response, Value};
use tonic::metadata::MetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, ConnectError, Status};

use crate::cluster::url;

/// The error of a member whose disk is full.
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
const FUTURE: &str = "etcdserver: mvcc: required revision is a future revision";

/// The errors with which a member promises that a request had no effect.
const REJECTIONS: [&str; 3] = [NO_SPACE, "etcdserver: too many requests", "etcdserver: no leader"];

/// The size of a request that only fills the Raft log.
const PADDING_BYTES: usize = 1 << 20;

/// The least lengths of values. The last two are large, so members move them into value files.
const VALUE_WIDTHS: [usize; 5] = [0, 100, 200, 600, 2000];

/// The password of `root` in a cluster with users, and the metadata for both.
pub(crate) const ROOT_PASSWORD: &str = "password";
const ROOT_CREDENTIALS: &str = "Basic cm9vdDpwYXNzd29yZA==";

/// A connection to one member.
pub(super) type Connection = InterceptedService<Channel, Credentials>;

/// The credentials of each request that has none of its own.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Credentials {
    Anonymous,
    Root,
}

impl Interceptor for Credentials {
    fn call(&mut self, mut request: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
        let metadata = request.metadata_mut();
        if matches!(self, Self::Root) && !metadata.contains_key("authorization") {
            metadata.insert("authorization", MetadataValue::from_static(ROOT_CREDENTIALS));
        }
        Ok(request)
    }
}

/// Returns a connection to a local port, which opens on demand.
pub(super) fn connect(port: u16) -> anyhow::Result<Channel> {
    Ok(Channel::from_shared(url(port))?.connect_lazy())
}

/// Returns true for an answer to a request, as opposed to the effect of a fault.
pub(super) fn is_final(status: &Status) -> bool {
    // Another member serves the request that a learner refuses.
    if ErrorKind::of(status.message()) == Some(ErrorKind::NotSupportedForLearner) {
        return false;
    }

    matches!(
        status.code(),
        Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::PermissionDenied
            | Code::FailedPrecondition
            | Code::Unimplemented
            | Code::Unauthenticated
    )
}

/// The reason why a request has no response.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// The request had no effect.
    Rejected(String),
    /// The request may have had an effect.
    Unknown(String),
    /// The response is one that no correct member sends.
    Malformed(String),
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let mut sources = std::iter::successors(status.source(), |&error| error.source());
        let is_unsent = sources.any(<dyn Error>::is::<ConnectError>);
        match is_unsent || REJECTIONS.contains(&status.message()) {
            true => Self::Rejected(status.message().to_owned()),
            false => Self::Unknown(status.message().to_owned()),
        }
    }
}

/// Returns the failure of a request that its client has abandoned.
pub(super) fn timed_out() -> Failure {
    Failure::Unknown("the client timed out".to_owned())
}

/// Sends a request once.
pub(super) async fn send(to: Connection, request: &Request) -> Result<Response, Failure> {
    match call(KvClient::new(to), request).await {
        Err(Failure::Unknown(message)) if message == COMPACTED => Ok(Response::Compacted),
        Err(Failure::Unknown(message)) if message == FUTURE => Ok(Response::FutureRevision),
        result => result,
    }
}

async fn call(mut client: KvClient<Connection>, request: &Request) -> Result<Response, Failure> {
    Ok(match *request {
        Request::Put { key, value } => {
            let request = PutRequest { prev_kv: true, ..put(key, value_bytes(value)) };
            let answer = client.put(request).await?.into_inner();
            let previous = answer.prev_kv.as_ref().map(pair).transpose()?;
            Response::Put { revision: revision(answer.header)?, previous }
        }
        Request::Range { first, end, at, serializable } => {
            let range_end = key_bytes(end);
            let at = at.unwrap_or(0);
            let request = RangeRequest { range_end, revision: at, serializable, ..get(first) };
            let answer = client.range(request).await?.into_inner();
            Response::Range { revision: revision(answer.header)?, pairs: pairs(&answer.kvs)? }
        }
        Request::Delete { first, end } => {
            let key = key_bytes(first);
            let range_end = key_bytes(end);
            let request = DeleteRangeRequest { key, range_end, prev_kv: true };
            let answer = client.delete_range(request).await?.into_inner();
            let deleted = pairs(&answer.prev_kvs)?;
            Response::Delete { revision: revision(answer.header)?, deleted }
        }
        Request::Swap { key, expected, value, also } => {
            let request = swap(key, expected, &value_bytes(value), also);
            let answer = client.txn(request).await?.into_inner();
            let mut found = None;
            for response in &answer.responses {
                if let Some(response_op::Response::ResponseRange(range)) = &response.response {
                    found = pairs(&range.kvs)?.pop();
                }
            }
            let succeeded = answer.succeeded;
            Response::Swap { revision: revision(answer.header)?, succeeded, found }
        }
        Request::Compact { revision: wanted } => {
            let request = CompactionRequest { revision: wanted, physical: false };
            let answer = client.compact(request).await?.into_inner();
            Response::Compact { revision: revision(answer.header)? }
        }
    })
}

/// Adds a put to a transaction with topics, and sends it once. Returns the response of that put.
pub(super) async fn transact(
    to: Connection,
    mut request: TransactRequest,
    key: Key,
    value: Value,
) -> Result<Response, Failure> {
    let added = PutRequest { prev_kv: true, ..put(key, value_bytes(value)) };
    let operation = RequestOp { request: Some(request_op::Request::RequestPut(added)) };
    request.txn.get_or_insert_default().success.push(operation);

    let answer = match QueueClient::new(to).transact(request).await {
        Ok(answer) => answer.into_inner(),
        // The delivery is lost, or the member does not know the cluster version yet.
        Err(status) if status.code() == Code::FailedPrecondition => {
            return Err(Failure::Rejected(status.message().to_owned()));
        }
        Err(status) => return Err(status.into()),
    };

    let incomplete = || Failure::Malformed("a transaction lacks a response".to_owned());
    let mut txn = answer.txn.ok_or_else(incomplete)?;
    if !txn.succeeded {
        return Err(Failure::Rejected("a comparison failed".to_owned()));
    }

    let last = txn.responses.pop().and_then(|operation| operation.response);
    let Some(response_op::Response::ResponsePut(stored)) = last else { return Err(incomplete()) };
    let previous = stored.prev_kv.as_ref().map(pair).transpose()?;
    Ok(Response::Put { revision: revision(txn.header)?, previous })
}

/// Sends a large transaction that fills the Raft log, but does not change the store.
pub(super) async fn pad(to: Connection) -> Result<(), Status> {
    // No key is ever modified at revision 1.
    let request = swap(0, 1, &vec![0; PADDING_BYTES].into(), None);
    KvClient::new(to).txn(request).await.map(drop)
}

fn swap(key: Key, expected: i64, value: &Bytes, also: Option<Key>) -> TxnRequest {
    let operation = |request| RequestOp { request: Some(request) };
    let set = |key| operation(request_op::Request::RequestPut(put(key, value.clone())));
    TxnRequest {
        compare: vec![Compare {
            key: key_bytes(key),
            target: CompareTarget::Mod.into(),
            result: CompareResult::Equal.into(),
            target_union: Some(TargetUnion::ModRevision(expected)),
            ..Compare::default()
        }],
        success: [key].into_iter().chain(also).map(set).collect(),
        failure: vec![operation(request_op::Request::RequestRange(get(key)))],
    }
}

fn put(key: Key, value: Bytes) -> PutRequest {
    PutRequest { key: key_bytes(key), value, ..PutRequest::default() }
}

fn get(key: Key) -> RangeRequest {
    RangeRequest { key: key_bytes(key), ..RangeRequest::default() }
}

pub(super) fn key_bytes(key: Key) -> Bytes {
    format!("{key:05}").into()
}

/// Encodes a value with leading zeros, so that records have different sizes.
fn value_bytes(value: Value) -> Bytes {
    let width = VALUE_WIDTHS[usize::from(value.to_le_bytes()[0]) % VALUE_WIDTHS.len()];
    format!("{value:0width$}").into()
}

pub(super) fn number<T: std::str::FromStr>(bytes: &[u8]) -> Option<T> {
    std::str::from_utf8(bytes).ok()?.parse().ok()
}

pub(super) fn revision(header: Option<ResponseHeader>) -> Result<i64, Failure> {
    let missing = || Failure::Malformed("a response has no header".to_owned());
    header.map(|header| header.revision).ok_or_else(missing)
}

pub(super) fn key(kv: &KeyValue) -> Result<Key, Failure> {
    number(&kv.key).filter(|key| key_bytes(*key) == kv.key).ok_or_else(|| unwritten(kv))
}

pub(super) fn pair(kv: &KeyValue) -> Result<Pair, Failure> {
    let value = number(&kv.value).filter(|value| value_bytes(*value) == kv.value && kv.lease == 0);
    let key = key(kv)?;
    let value = value.ok_or_else(|| unwritten(kv))?;
    Ok(Pair {
        key,
        value,
        version: kv.version,
        created: kv.create_revision,
        modified: kv.mod_revision,
    })
}

fn pairs(kvs: &[KeyValue]) -> Result<Vec<Pair>, Failure> {
    kvs.iter().map(pair).collect()
}

fn unwritten(kv: &KeyValue) -> Failure {
    Failure::Malformed(format!("no client wrote {kv:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_pair_is_malformed() {
        let kv = KeyValue { key: key_bytes(3), value: value_bytes(17), ..KeyValue::default() };
        assert_eq!(pair(&kv).map(|pair| (pair.key, pair.value)), Ok((3, 17)));
        for damaged in [
            KeyValue { value: kv.value.slice(1..), ..kv.clone() },
            KeyValue { key: "3".into(), ..kv.clone() },
            KeyValue { lease: 1, ..kv },
        ] {
            assert!(matches!(pair(&damaged), Err(Failure::Malformed(_))), "{damaged:?}");
        }
    }

    #[tokio::test]
    async fn only_a_request_without_effect_is_rejected() {
        let closed = connect(quorate_harness::ports::free()).unwrap();
        let closed = Connection::new(closed, Credentials::Anonymous);
        let unsent = send(closed, &Request::Put { key: 0, value: 1 }).await;
        assert!(matches!(unsent, Err(Failure::Rejected(_))), "{unsent:?}");
        assert!(matches!(Status::resource_exhausted(NO_SPACE).into(), Failure::Rejected(_)));
        let timeout = Status::unavailable("etcdserver: request timed out");
        assert!(matches!(timeout.into(), Failure::Unknown(_)));
    }
}
