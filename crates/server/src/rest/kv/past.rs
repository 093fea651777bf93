//! Past reads: `?revision=R` reads the keys as they were at a revision.

use axum::http::StatusCode;
use axum::response::Response;
use serde::Deserialize;

use crate::member::Call;
use crate::rest::response;

/// The revision of a past read. It is positive, because 0 would select the current revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "i64")]
pub(super) struct Revision(pub(super) i64);

impl TryFrom<i64> for Revision {
    type Error = &'static str;

    fn try_from(revision: i64) -> Result<Self, Self::Error> {
        if revision > 0 { Ok(Self(revision)) } else { Err("the revision must be at least 1") }
    }
}

/// Returns the response to a past read whose revision is compacted.
pub(super) fn compacted(call: &Call) -> Response {
    let error =
        "the requested revision is compacted; read at the revision in `compacted`, or later";

    let body = response::fields(StatusCode::GONE, |json| {
        json.field("error", error).field("compacted", call.member.data.reader.compacted());
    });
    body.line(call)
}
