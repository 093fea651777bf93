//! The conditions in the body of `POST /txn`.

use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::{Compare, CounterBounds};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::fields::{either, missing};
use crate::rest::error::ApiError;
use crate::rest::request::encoding::Encoding;
use crate::rest::request::{object, present};

const EXAMPLE: &str = r#"comparisons such as {"key":"a","revision":41}"#;

/// The settings on which the meaning of a body depends.
#[derive(Clone, Copy)]
pub(super) struct Dialect {
    pub(super) encoding: Encoding,
    /// True if the cluster version can compare counters.
    pub(super) has_counters: bool,
}

/// Parses an element of `if`.
pub(super) fn parse(raw: &RawValue, dialect: Dialect) -> Result<Compare, ApiError> {
    let comparison: Comparison<'_> = object(raw, EXAMPLE)?;
    comparison.into_compare(dialect)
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
#[serde(variant_identifier, expecting = "a relation in quotes")]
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
    #[serde(rename = "<=")]
    AtMost,
    #[serde(rename = ">=")]
    AtLeast,
}

impl Comparison<'_> {
    fn into_compare(self, dialect: Dialect) -> Result<Compare, ApiError> {
        let key = either("key", self.key.map(Bytes::from), self.key_base64)?;
        let key = key.ok_or_else(|| missing("key", EXAMPLE))?;

        let value = self.value.map(|raw| value_operand(self.is, raw, dialect));
        let value = value.transpose().map_err(|error| error.within("value"))?;

        // The creation revision of a missing key is 0.
        let operands = [
            self.revision.map(TargetUnion::ModRevision),
            self.create_revision.map(TargetUnion::CreateRevision),
            self.version.map(TargetUnion::Version),
            value,
            either("value", None, self.value_base64)?.map(TargetUnion::Value),
            self.exists.map(|_| TargetUnion::CreateRevision(0)),
        ];
        let mut operands = operands.into_iter().flatten();
        let operand = operands.next();
        let (Some(operand), None) = (operand, operands.next()) else {
            return Err(ApiError::bad_request(
                "a comparison needs exactly one of revision, create_revision, version, value, \
                 value_base64 and exists; use a separate comparison for each",
            ));
        };

        // The bounds of a counter already contain the relation.
        let mut compare = Compare { key, ..Compare::default() };
        if !matches!(operand, TargetUnion::Counter(_)) {
            compare.set_result(result_of(self.is, self.exists)?);
            compare.set_target(target_of(&operand));
        }
        Ok(Compare { target_union: Some(operand), ..compare })
    }
}

/// Converts the field `value`. An order with a number compares counters, and all else compares
/// bytes.
fn value_operand(
    relation: Relation,
    raw: &RawValue,
    dialect: Dialect,
) -> Result<TargetUnion, ApiError> {
    let text = raw.get();
    let as_bytes = || dialect.encoding.bytes(raw).map(TargetUnion::Value);
    if !text.starts_with(|first: char| first == '-' || first.is_ascii_digit()) {
        return as_bytes();
    }

    let number = || {
        text.parse::<i64>().map_err(|_| {
            ApiError::bad_request(
                "the value of a comparison is a number, but not a signed 64-bit integer; compare a \
                 counter with an integer such as 30, or send value_base64 to compare bytes",
            )
        })
    };
    let range = match relation {
        Relation::Equal | Relation::NotEqual => return as_bytes(),
        // The bytes of an integer have the right order relative to "0", so these two keep working
        // until an upgrade is finalized.
        Relation::Less | Relation::Greater if text == "0" && !dialect.has_counters => {
            return Ok(TargetUnion::Value(Bytes::from_static(b"0")));
        }
        Relation::Less => (Unbounded, Excluded(number()?)),
        Relation::Greater => (Excluded(number()?), Unbounded),
        Relation::AtMost => (Unbounded, Included(number()?)),
        Relation::AtLeast => (Included(number()?), Unbounded),
    };
    Ok(TargetUnion::Counter(CounterBounds::of(range)))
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
        (Relation::AtMost | Relation::AtLeast, _) => Err(ApiError::bad_request(
            r#"<= and >= compare only counters; use a value that is a number, as in "value":30"#,
        )),
    }
}

fn target_of(operand: &TargetUnion) -> CompareTarget {
    match operand {
        TargetUnion::ModRevision(_) => CompareTarget::Mod,
        TargetUnion::CreateRevision(_) => CompareTarget::Create,
        TargetUnion::Version(_) => CompareTarget::Version,
        TargetUnion::Value(_) | TargetUnion::Counter(_) => CompareTarget::Value,
        TargetUnion::Lease(_) => CompareTarget::Lease,
    }
}
