//! The body of `POST /txn`.
//!
//! Each list is counted before its elements are parsed. An unknown field is an error, because a
//! misspelled `if` would write without a condition.

use bytes::Bytes;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnIncrement, TxnRequest,
};
use quorate_proto::v1::{AckRequest, AppendRequest, TransactRequest};
use quorate_queue::Error::{AckCount, TooManyMessages};
use quorate_queue::check::MESSAGES_MAX;
use quorate_store::Error::TooManyOps;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::conditions::{self, Dialect};
use super::fields::{either, missing};
use crate::common::{KeyRange, prefix_range};
use crate::rest::error::ApiError;
use crate::rest::kv::expiry::expiring;
use crate::rest::kv::op;
use crate::rest::kv::past::Revision;
use crate::rest::lease::{LeaseId, Ttl};
use crate::rest::request::encoding::Encoding;
use crate::rest::request::{self, bad_json, each, object, present};

const EXAMPLE: &str =
    r#"{"if":[{"key":"a","exists":false}],"then":[{"put":{"key":"a","value":7}}]}"#;
const OPERATION_EXAMPLE: &str = r#"operations such as {"put":{"key":"a","value":7}}"#;
const GET_EXAMPLE: &str = r#"operations such as {"get":{"prefix":"a/"}}"#;
const DELETE_EXAMPLE: &str = r#"operations such as {"delete":{"key":"a"}}"#;
const INCREMENT_EXAMPLE: &str = r#"increments such as {"increment":{"key":"stock","by":-1}}"#;
const ACK_EXAMPLE: &str = r#"acknowledgements such as {"topic":"jobs","delivery":1}"#;
const SEND_EXAMPLE: &str = r#"messages such as {"topic":"jobs","message":"first"}"#;

/// Parses a transaction whose lists of comparisons and operations have at most `ops_max` elements.
pub(super) fn parse(
    body: &[u8],
    dialect: Dialect,
    ops_max: usize,
) -> Result<TransactRequest, ApiError> {
    let Lists { comparisons, then, otherwise, ack, send } = request::json(body, EXAMPLE)?;

    let comparisons = elements("if", comparisons, ops_max, TooManyOps)?;
    let compare = each("if", comparisons, |raw| conditions::parse(raw, dialect))?;

    let encoding = dialect.encoding;
    let success = parse_operations("then", then, encoding, ops_max)?;
    let failure = parse_operations("else", otherwise, encoding, ops_max)?;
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
    #[serde(borrow)]
    increment: Option<&'a RawValue>,
}

/// Parses the branch in the field `name`.
fn parse_operations(
    name: &str,
    list: Option<&RawValue>,
    encoding: Encoding,
    ops_max: usize,
) -> Result<Vec<RequestOp>, ApiError> {
    let operations = elements(name, list, ops_max, TooManyOps)?;
    each(name, operations, |raw| parse_operation(raw, encoding).map(op))
}

fn parse_operation(raw: &RawValue, encoding: Encoding) -> Result<Request, ApiError> {
    let Operation { put, delete, get, increment } = object(raw, OPERATION_EXAMPLE)?;

    let (name, parsed) = match (put, delete, get, increment) {
        (Some(put), None, None, None) => ("put", parse_put(put, encoding)),
        (None, Some(delete), None, None) => ("delete", parse_delete(delete)),
        (None, None, Some(get), None) => ("get", parse_get(get)),
        (None, None, None, Some(increment)) => ("increment", parse_increment(increment)),
        _ => {
            let reason = "expected exactly one of put, delete, get and increment";
            return Err(bad_json(&reason, OPERATION_EXAMPLE));
        }
    };
    parsed.map_err(|error| error.within(name))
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
    ttl: Option<Ttl>,
}

fn parse_put(raw: &RawValue, encoding: Encoding) -> Result<Request, ApiError> {
    let Put { key, key_base64, value, value_base64, lease, ttl } = object(raw, OPERATION_EXAMPLE)?;
    let key = either("key", key.map(Bytes::from), key_base64)?;
    let value = value.map(|raw| encoding.bytes(raw));
    let value = value.transpose().map_err(|error| error.within("value"))?;
    let value = either("value", value, value_base64)?;

    let put = PutRequest {
        key: key.ok_or_else(|| missing("key", OPERATION_EXAMPLE))?,
        value: value.ok_or_else(|| missing("value", OPERATION_EXAMPLE))?,
        lease: lease.map_or(0, |LeaseId(id)| id),
        ..PutRequest::default()
    };
    match ttl {
        Some(ttl) => expiring(&put, ttl),
        None => Ok(Request::RequestPut(put)),
    }
}

/// The argument of `increment`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Increment {
    key: Option<String>,
    key_base64: Option<String>,
    by: Option<i64>,
    ttl: Option<Ttl>,
}

fn parse_increment(raw: &RawValue) -> Result<Request, ApiError> {
    let Increment { key, key_base64, by, ttl } = object(raw, INCREMENT_EXAMPLE)?;
    let key = either("key", key.map(Bytes::from), key_base64)?;

    Ok(Request::RequestIncrement(TxnIncrement {
        key: key.ok_or_else(|| missing("key", INCREMENT_EXAMPLE))?,
        by: by.unwrap_or(1),
        ttl: ttl.map_or(0, |Ttl(ttl)| ttl),
    }))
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
    /// The revision that a `get` reads.
    revision: Option<Revision>,
}

impl Keys {
    /// Returns the key or the prefix. As in etcd, the range of a single key has an empty end.
    fn into_range(self, example: &str) -> Result<KeyRange, ApiError> {
        let key = either("key", self.key.map(Bytes::from), self.key_base64)?;
        let prefix = either("prefix", self.prefix.map(Bytes::from), self.prefix_base64)?;

        match (key, prefix) {
            (Some(key), None) => Ok(KeyRange { start: key, end: Bytes::new() }),
            (None, Some(prefix)) => Ok(prefix_range(&prefix)),
            (None, None) | (Some(_), Some(_)) => {
                Err(bad_json(&"expected exactly one of key and prefix", example))
            }
        }
    }

    fn has_empty_prefix(&self) -> bool {
        self.prefix.iter().chain(&self.prefix_base64).any(String::is_empty)
    }
}

fn parse_delete(raw: &RawValue) -> Result<Request, ApiError> {
    let keys: Keys = object(raw, DELETE_EXAMPLE)?;
    if keys.has_empty_prefix() && !keys.all {
        return Err(ApiError::bad_request(
            "the prefix of a delete is empty, which selects all keys, so nothing has changed; add \
             \"all\":true beside it to delete everything",
        ));
    }
    if keys.revision.is_some() {
        return Err(ApiError::bad_request(
            "a delete has no revision; to depend on one, compare it in the list \"if\"",
        ));
    }

    let KeyRange { start, end } = keys.into_range(DELETE_EXAMPLE)?;
    let delete = DeleteRangeRequest { key: start, range_end: end, prev_kv: false };
    Ok(Request::RequestDeleteRange(delete))
}

fn parse_get(raw: &RawValue) -> Result<Request, ApiError> {
    let keys: Keys = object(raw, GET_EXAMPLE)?;
    let revision = keys.revision.map_or(0, |Revision(revision)| revision);

    let KeyRange { start, end } = keys.into_range(GET_EXAMPLE)?;
    let range = RangeRequest { key: start, range_end: end, revision, ..RangeRequest::default() };
    Ok(Request::RequestRange(range))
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
    each("ack", elements("ack", list, MESSAGES_MAX, AckCount)?, |raw| {
        let Ack { topic, delivery } = object(raw, ACK_EXAMPLE)?;

        match acks.last_mut() {
            Some(last) if last.topic == topic => last.deliveries.push(delivery),
            Some(_) | None => acks.push(AckRequest { topic, deliveries: vec![delivery] }),
        }
        Ok(())
    })?;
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
    each("send", elements("send", list, MESSAGES_MAX, TooManyMessages)?, |raw| {
        let NewMessage { topic, message, message_base64, delay_ms } = object(raw, SEND_EXAMPLE)?;
        let message = message.map(|raw| encoding.message_bytes(raw));
        let message = message.transpose().map_err(|error| error.within("message"))?;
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
        Ok(())
    })?;
    Ok(appends)
}

/// Returns the unparsed elements of the optional list in the field `name`.
fn elements<'a>(
    name: &str,
    list: Option<&'a RawValue>,
    length_max: usize,
    too_long: impl Into<ApiError>,
) -> Result<Vec<&'a RawValue>, ApiError> {
    let Some(list) = list else { return Ok(Vec::new()) };
    request::list(list, length_max, too_long, EXAMPLE).map_err(|error| error.within(name))
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::CounterBounds;
    use quorate_proto::etcdserverpb::compare::TargetUnion;

    use super::*;

    fn parsed(body: &str) -> Result<TransactRequest, String> {
        let dialect = Dialect { encoding: Encoding::Json, has_counters: true };
        parse(body.as_bytes(), dialect, 2).map_err(ApiError::text)
    }

    /// Returns the operand of a condition on the value of a key.
    fn operand(relation: &str, value: &str, has_counters: bool) -> TargetUnion {
        let body = format!(r#"{{"if":[{{"key":"a","is":"{relation}","value":{value}}}]}}"#);
        let dialect = Dialect { encoding: Encoding::Json, has_counters };
        let request = parse(body.as_bytes(), dialect, 2).map_err(ApiError::text).unwrap();
        request.txn.unwrap().compare.remove(0).target_union.unwrap()
    }

    #[test]
    fn only_an_order_with_a_number_compares_a_counter() {
        let counter = |min, max| TargetUnion::Counter(CounterBounds { min, max });
        let bytes = |text: &'static str| TargetUnion::Value(text.into());

        for (relation, value, expected) in [
            (">", "30", counter(Some(31), None)),
            (">=", "-30", counter(Some(-30), None)),
            ("<", "0", counter(None, Some(-1))),
            ("<=", "30", counter(None, Some(30))),
            ("=", "30", bytes("30")),
            ("!=", "1.5", bytes("1.5")),
            (">", r#""b""#, bytes("b")),
        ] {
            assert_eq!(operand(relation, value, true), expected, "{relation} {value}");
        }
    }

    #[test]
    fn an_older_cluster_version_compares_bytes_only_where_their_order_is_right() {
        for relation in ["<", ">"] {
            assert_eq!(operand(relation, "0", false), TargetUnion::Value("0".into()));
            assert!(matches!(operand(relation, "1", false), TargetUnion::Counter(_)));
        }
        assert!(matches!(operand(">=", "0", false), TargetUnion::Counter(_)));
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
            (r#"{"if":[["a"]]}"#, "expected an object"),
            (r#"{"if":[{"key":"a"}]}"#, "exactly one of revision"),
            (r#"{"if":[{"key":"a","version":1,"value":null}]}"#, "exactly one of revision"),
            (r#"{"if":[{"version":1}]}"#, "missing field `key`"),
            (r#"{"if":[{"key":"a","exists":true,"is":"<"}]}"#, "has no order"),
            (r#"{"if":[{"key":"a","version":1,"is":">="}]}"#, "only counters"),
            (r#"{"if":[{"key":"a","value":"1","is":"<="}]}"#, "only counters"),
            (r#"{"if":[{"key":"a","value":1.5,"is":"<"}]}"#, "64-bit integer"),
            (r#"{"if":[{"key":"a","value":9223372036854775808,"is":">"}]}"#, "64-bit integer"),
            (r#"{"then":[{"increment":{"by":1}}]}"#, "missing field `key`"),
            (r#"{"then":[{"delete":{"key":"a","revision":1}}]}"#, "has no revision"),
            (r#"{"then":[{}]}"#, "exactly one of put"),
            (r#"{"then":[{"get":{"key":"a"},"delete":{"key":"a"}}]}"#, "exactly one of put"),
            (r#"{"then":[{"delete":{}}]}"#, "exactly one of key and prefix"),
            (r#"{"then":[{"put":{"key":"a"}}]}"#, "missing field `value`"),
            (r#"{"then":[{"put":{"key":"a","value":1,"ttl":1,"lease":"7"}}]}"#, "one of the two"),
            (r#"{"else":[{"get":{"key":"a","key_base64":"YQ=="}}]}"#, "one of the two"),
            (r#"{"send":[{"topic":"t","message_base64":"*"}]}"#, "invalid base64"),
            (r#"{"ack":[{"topic":"t"}]}"#, "missing field `delivery`"),
        ] {
            let error = parsed(body).unwrap_err();
            assert!(error.contains(reason), "{body}: {error}");
        }
    }
}
