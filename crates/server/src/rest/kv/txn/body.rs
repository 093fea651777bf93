//! The body of `POST /txn`.
//!
//! Each list is counted before its elements are parsed. An unknown field is an error, because a
//! misspelled `if` would write without a condition.

use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use quorate_proto::v1::{AckRequest, AppendRequest, TransactRequest};
use quorate_queue::Error::{AckCount, TooManyMessages};
use quorate_queue::check::MESSAGES_MAX;
use quorate_store::Error::TooManyOps;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::common::{KeyRange, prefix_range};
use crate::rest::error::ApiError;
use crate::rest::kv::op;
use crate::rest::lease::LeaseId;
use crate::rest::request::encoding::{Encoding, decode_base64};
use crate::rest::request::{self, bad_json, present};

const EXAMPLE: &str =
    r#"{"if":[{"key":"a","exists":false}],"then":[{"put":{"key":"a","value":7}}]}"#;
const COMPARISON_EXAMPLE: &str = r#"comparisons such as {"key":"a","revision":41}"#;
const OPERATION_EXAMPLE: &str =
    r#"operations such as {"put":{"key":"a","value":7}} or {"delete":{"prefix":"a/"}}"#;
const ACK_EXAMPLE: &str = r#"acknowledgements such as {"topic":"jobs","delivery":1}"#;
const SEND_EXAMPLE: &str = r#"messages such as {"topic":"jobs","message":"first"}"#;

/// Parses a transaction whose lists of comparisons and operations have at most `ops_max` elements.
pub(super) fn parse(
    body: &[u8],
    encoding: Encoding,
    ops_max: usize,
) -> Result<TransactRequest, ApiError> {
    let Lists { comparisons, then, otherwise, ack, send } = request::json(body, EXAMPLE)?;

    let mut compare = Vec::new();
    for raw in elements(comparisons, ops_max, TooManyOps)? {
        let comparison: Comparison<'_> = object(raw, COMPARISON_EXAMPLE)?;
        compare.push(comparison.into_compare(encoding)?);
    }

    let success = parse_operations(then, encoding, ops_max)?;
    let failure = parse_operations(otherwise, encoding, ops_max)?;
    let acks = parse_acks(ack)?;
    let appends = parse_sends(send, encoding)?;

    Ok(TransactRequest { txn: Some(TxnRequest { compare, success, failure }), acks, appends })
}

/// The unparsed lists of a transaction.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Lists<'a> {
    #[serde(borrow, rename = "if")]
    comparisons: Option<&'a RawValue>,
    #[serde(borrow)]
    then: Option<&'a RawValue>,
    #[serde(borrow, rename = "else")]
    otherwise: Option<&'a RawValue>,
    #[serde(borrow)]
    ack: Option<&'a RawValue>,
    #[serde(borrow)]
    send: Option<&'a RawValue>,
}

/// An element of `if`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Comparison<'a> {
    key: Option<String>,
    key_base64: Option<String>,
    #[serde(default)]
    is: Relation,
    revision: Option<i64>,
    create_revision: Option<i64>,
    version: Option<i64>,
    #[serde(borrow, default, deserialize_with = "present")]
    value: Option<&'a RawValue>,
    value_base64: Option<String>,
    exists: Option<bool>,
}

/// The relation of a key's property to the operand.
#[derive(Clone, Copy, Default, Deserialize)]
enum Relation {
    #[default]
    #[serde(rename = "=")]
    Equal,
    #[serde(rename = "!=")]
    NotEqual,
    #[serde(rename = "<")]
    Less,
    #[serde(rename = ">")]
    Greater,
}

impl Comparison<'_> {
    fn into_compare(self, encoding: Encoding) -> Result<Compare, ApiError> {
        let key = either("key", self.key.map(Bytes::from), self.key_base64)?;
        let key = key.ok_or_else(|| missing("key", COMPARISON_EXAMPLE))?;
        let value = self.value.map(|raw| encoding.bytes(raw)).transpose()?;
        let value = either("value", value, self.value_base64)?;

        // The creation revision of a missing key is 0.
        let operands = [
            self.revision.map(TargetUnion::ModRevision),
            self.create_revision.map(TargetUnion::CreateRevision),
            self.version.map(TargetUnion::Version),
            value.map(TargetUnion::Value),
            self.exists.map(|_| TargetUnion::CreateRevision(0)),
        ];
        let mut operands = operands.into_iter().flatten();
        let operand = operands.next();
        let (Some(operand), None) = (operand, operands.next()) else {
            return Err(ApiError::bad_request(
                "a comparison needs exactly one of revision, create_revision, version, value and \
                 exists; use a separate comparison for each",
            ));
        };

        Ok(Compare {
            result: result_of(self.is, self.exists)?.into(),
            target: target_of(&operand).into(),
            key,
            target_union: Some(operand),
            ..Compare::default()
        })
    }
}

/// Converts a relation. With `exists`, the result applies to the creation revision and 0.
fn result_of(relation: Relation, exists: Option<bool>) -> Result<CompareResult, ApiError> {
    match (relation, exists) {
        (Relation::Equal, None | Some(false)) | (Relation::NotEqual, Some(true)) => {
            Ok(CompareResult::Equal)
        }
        (Relation::NotEqual, None | Some(false)) | (Relation::Equal, Some(true)) => {
            Ok(CompareResult::NotEqual)
        }
        (Relation::Less, None) => Ok(CompareResult::Less),
        (Relation::Greater, None) => Ok(CompareResult::Greater),
        (Relation::Less | Relation::Greater, Some(_)) => {
            Err(ApiError::bad_request("exists has no order; compare it with = or !="))
        }
    }
}

fn target_of(operand: &TargetUnion) -> CompareTarget {
    match operand {
        TargetUnion::ModRevision(_) => CompareTarget::Mod,
        TargetUnion::CreateRevision(_) => CompareTarget::Create,
        TargetUnion::Version(_) => CompareTarget::Version,
        TargetUnion::Value(_) => CompareTarget::Value,
        TargetUnion::Lease(_) => CompareTarget::Lease,
    }
}

/// An element of `then` or `else`. Exactly one field must be present.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Operation<'a> {
    #[serde(borrow)]
    put: Option<&'a RawValue>,
    #[serde(borrow)]
    delete: Option<&'a RawValue>,
    #[serde(borrow)]
    get: Option<&'a RawValue>,
}

fn parse_operations(
    list: Option<&RawValue>,
    encoding: Encoding,
    ops_max: usize,
) -> Result<Vec<RequestOp>, ApiError> {
    let mut operations = Vec::new();
    for raw in elements(list, ops_max, TooManyOps)? {
        operations.push(op(parse_operation(raw, encoding)?));
    }
    Ok(operations)
}

fn parse_operation(raw: &RawValue, encoding: Encoding) -> Result<Request, ApiError> {
    let Operation { put, delete, get } = object(raw, OPERATION_EXAMPLE)?;

    match (put, delete, get) {
        (Some(put), None, None) => Ok(Request::RequestPut(parse_put(put, encoding)?)),
        (None, Some(delete), None) => {
            let KeyRange { start, end } = parse_keys(delete, Purpose::Delete)?;
            let delete = DeleteRangeRequest { key: start, range_end: end, prev_kv: false };
            Ok(Request::RequestDeleteRange(delete))
        }
        (None, None, Some(get)) => {
            let KeyRange { start, end } = parse_keys(get, Purpose::Get)?;
            let range = RangeRequest { key: start, range_end: end, ..RangeRequest::default() };
            Ok(Request::RequestRange(range))
        }
        _ => Err(bad_json(&"expected exactly one of put, delete and get", OPERATION_EXAMPLE)),
    }
}

/// The argument of `put`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Put<'a> {
    key: Option<String>,
    key_base64: Option<String>,
    #[serde(borrow, default, deserialize_with = "present")]
    value: Option<&'a RawValue>,
    value_base64: Option<String>,
    lease: Option<LeaseId>,
}

fn parse_put(raw: &RawValue, encoding: Encoding) -> Result<PutRequest, ApiError> {
    let Put { key, key_base64, value, value_base64, lease } = object(raw, OPERATION_EXAMPLE)?;
    let key = either("key", key.map(Bytes::from), key_base64)?;
    let value = value.map(|raw| encoding.bytes(raw)).transpose()?;
    let value = either("value", value, value_base64)?;

    Ok(PutRequest {
        key: key.ok_or_else(|| missing("key", OPERATION_EXAMPLE))?,
        value: value.ok_or_else(|| missing("value", OPERATION_EXAMPLE))?,
        lease: lease.map_or(0, |LeaseId(id)| id),
        ..PutRequest::default()
    })
}

/// The argument of `delete` and `get`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Keys {
    key: Option<String>,
    key_base64: Option<String>,
    prefix: Option<String>,
    prefix_base64: Option<String>,
    /// The consent to delete all keys with an empty prefix.
    #[serde(default)]
    all: bool,
}

/// The operation for which keys are selected.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Delete,
    Get,
}

/// Parses a key or a prefix. As in etcd, the range of a single key has an empty end.
fn parse_keys(raw: &RawValue, purpose: Purpose) -> Result<KeyRange, ApiError> {
    let Keys { key, key_base64, prefix, prefix_base64, all } = object(raw, OPERATION_EXAMPLE)?;
    let key = either("key", key.map(Bytes::from), key_base64)?;
    let prefix = either("prefix", prefix.map(Bytes::from), prefix_base64)?;

    match (key, prefix) {
        (Some(key), None) => Ok(KeyRange { start: key, end: Bytes::new() }),
        (None, Some(prefix)) if prefix.is_empty() && purpose == Purpose::Delete && !all => {
            Err(ApiError::bad_request(
                "the prefix of a delete is empty, which selects all keys, so nothing has changed; \
                 add \"all\":true beside it to delete everything",
            ))
        }
        (None, Some(prefix)) => Ok(prefix_range(&prefix)),
        (None, None) | (Some(_), Some(_)) => {
            Err(bad_json(&"expected exactly one of key and prefix", OPERATION_EXAMPLE))
        }
    }
}

/// An element of `ack`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Ack {
    topic: String,
    delivery: u64,
}

/// Parses the acknowledgements. Consecutive ones for the same topic share a request.
fn parse_acks(list: Option<&RawValue>) -> Result<Vec<AckRequest>, ApiError> {
    let mut acks: Vec<AckRequest> = Vec::new();
    for raw in elements(list, MESSAGES_MAX, AckCount)? {
        let Ack { topic, delivery } = object(raw, ACK_EXAMPLE)?;

        match acks.last_mut() {
            Some(last) if last.topic == topic => last.deliveries.push(delivery),
            Some(_) | None => acks.push(AckRequest { topic, deliveries: vec![delivery] }),
        }
    }
    Ok(acks)
}

/// An element of `send`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewMessage<'a> {
    topic: String,
    #[serde(borrow, default, deserialize_with = "present")]
    message: Option<&'a RawValue>,
    message_base64: Option<String>,
    #[serde(default)]
    delay_ms: u64,
}

/// Parses the sends. Consecutive ones with the same topic and delay share a request.
fn parse_sends(
    list: Option<&RawValue>,
    encoding: Encoding,
) -> Result<Vec<AppendRequest>, ApiError> {
    let mut appends: Vec<AppendRequest> = Vec::new();
    for raw in elements(list, MESSAGES_MAX, TooManyMessages)? {
        let NewMessage { topic, message, message_base64, delay_ms } = object(raw, SEND_EXAMPLE)?;
        let message = message.map(|raw| encoding.message_bytes(raw)).transpose()?;
        let message = either("message", message, message_base64)?;
        let message = message.ok_or_else(|| missing("message", SEND_EXAMPLE))?;

        match appends.last_mut() {
            Some(last) if last.topic == topic && last.delay_ms == delay_ms => {
                last.messages.push(message);
            }
            Some(_) | None => {
                appends.push(AppendRequest { topic, messages: vec![message], delay_ms });
            }
        }
    }
    Ok(appends)
}

/// Returns the unparsed elements of an optional list.
fn elements(
    list: Option<&RawValue>,
    length_max: usize,
    too_long: impl Into<ApiError>,
) -> Result<Vec<&RawValue>, ApiError> {
    let Some(list) = list else { return Ok(Vec::new()) };
    request::list(list, length_max, too_long, EXAMPLE)
}

fn object<'a, T: Deserialize<'a>>(raw: &'a RawValue, example: &str) -> Result<T, ApiError> {
    request::json(raw.get().as_bytes(), example)
}

/// Returns the bytes of the field `name`, or of its twin in base64. Fails if both are present.
fn either(
    name: &str,
    plain: Option<Bytes>,
    base64: Option<String>,
) -> Result<Option<Bytes>, ApiError> {
    match (plain, base64) {
        (plain, None) => Ok(plain),
        (None, Some(text)) => decode_base64(&text).map(Some),
        (Some(_), Some(_)) => {
            Err(ApiError::bad_request(format!("{name} and {name}_base64: send one of the two")))
        }
    }
}

fn missing(name: &str, example: &str) -> ApiError {
    bad_json(&format!("missing field `{name}`"), example)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(body: &str) -> Result<TransactRequest, String> {
        parse(body.as_bytes(), Encoding::Json, 2).map_err(ApiError::text)
    }

    #[test]
    fn null_is_a_value_and_a_message() {
        let body = r#"{"then":[{"put":{"key_base64":"/w==","value":null}}],
                       "send":[{"topic":"t","message":null}]}"#;
        let request = parsed(body).unwrap();

        let put = PutRequest { key: vec![255].into(), value: "null".into(), ..Default::default() };
        assert_eq!(request.txn.unwrap().success, [op(Request::RequestPut(put))]);
        assert_eq!(request.appends[0].messages, [Bytes::from("null")]);
    }

    #[test]
    fn only_neighbours_with_the_same_topic_and_delay_share_an_append() {
        let body = r#"{"send":[{"topic":"a","message":1},{"topic":"a","message":2},
                               {"topic":"a","message":3,"delay_ms":1},{"topic":"b","message":4}]}"#;
        let appends = parsed(body).unwrap().appends;

        let counts: Vec<_> = appends.iter().map(|append| append.messages.len()).collect();
        assert_eq!(counts, [2, 1, 1]);
    }

    #[test]
    fn ambiguous_and_unknown_input_is_rejected() {
        for (body, reason) in [
            (r#"{"If":[]}"#, "unknown field `If`"),
            (r#"{"if":{}}"#, "expected an array"),
            (r#"{"if":[0,0,0]}"#, "too many operations"),
            (r#"{"if":[["a"]]}"#, "got an array"),
            (r#"{"if":[{"key":"a"}]}"#, "exactly one of revision"),
            (r#"{"if":[{"key":"a","version":1,"value":null}]}"#, "exactly one of revision"),
            (r#"{"if":[{"version":1}]}"#, "missing field `key`"),
            (r#"{"if":[{"key":"a","exists":true,"is":"<"}]}"#, "has no order"),
            (r#"{"if":[{"key":"a","version":1,"is":">="}]}"#, "unknown value `>=`"),
            (r#"{"then":[{}]}"#, "exactly one of put"),
            (r#"{"then":[{"get":{"key":"a"},"delete":{"key":"a"}}]}"#, "exactly one of put"),
            (r#"{"then":[{"delete":{}}]}"#, "exactly one of key and prefix"),
            (r#"{"then":[{"put":{"key":"a"}}]}"#, "missing field `value`"),
            (r#"{"then":[{"put":{"key":"a","value":1,"ttl":1}}]}"#, "unknown field `ttl`"),
            (r#"{"else":[{"get":{"key":"a","key_base64":"YQ=="}}]}"#, "one of the two"),
            (r#"{"send":[{"topic":"t","message_base64":"*"}]}"#, "invalid base64"),
            (r#"{"ack":[{"topic":"t"}]}"#, "missing field `delivery`"),
        ] {
            let error = parsed(body).unwrap_err();
            assert!(error.contains(reason), "{body}: {error}");
        }
    }
}
