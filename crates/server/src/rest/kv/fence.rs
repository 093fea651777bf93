//! Fenced writes: `?fence_key=K&fence_token=T` applies a write only while a lock is held.
//!
//! A holder keeps a lock until its key is deleted, and the token is that key's creation revision.
//! One comparison in the write's transaction therefore proves that the lock is still held.

use std::mem::take;
use std::num::NonZeroI64;

use axum::http::{StatusCode, Uri};
use bytes::Bytes;
use quorate_proto::etcdserverpb::{RangeRequest, TxnRequest, TxnResponse, request_op, response_op};
use quorate_state::locks;
use serde::Deserialize;

use crate::common::Error;
use crate::rest::error::ApiError;
use crate::rest::request::parameters::query;

/// The key and the fencing token of a lock's holder.
#[derive(Debug)]
pub(crate) struct FencingToken {
    key: Bytes,
    token: i64,
}

#[derive(Deserialize)]
struct Params {
    fence_key: Option<String>,
    /// The token. Zero is invalid, because it would match a missing key.
    fence_token: Option<NonZeroI64>,
}

impl FencingToken {
    /// Parses the token from the query string, if present.
    pub(super) fn of(uri: &Uri) -> Result<Option<Self>, ApiError> {
        let Params { fence_key, fence_token } = query(uri)?;

        match (fence_key, fence_token) {
            (None, None) => Ok(None),
            (Some(key), Some(token)) if !key.is_empty() => {
                Ok(Some(Self { key: key.into(), token: token.get() }))
            }
            (Some(_), _) | (None, Some(_)) => Err(ApiError::bad_request(
                "fence_key and fence_token: send both the key and the token of the lock's holder",
            )),
        }
    }

    /// Makes a transaction conditional on the token. If the transaction fails, its last operation
    /// reads the holder's key for [`Self::check`].
    pub(super) fn guard(&self, txn: &mut TxnRequest) {
        txn.compare.push(locks::is_claimed(self.key.clone(), self.token));

        let read = RangeRequest { key: self.key.clone(), keys_only: true, ..Default::default() };
        txn.failure.push(super::op(request_op::Request::RequestRange(read)));
    }

    /// Returns an error if a guarded transaction found the token stale.
    pub(super) fn check(&self, reply: &TxnResponse) -> Result<(), ApiError> {
        if reply.succeeded {
            return Ok(());
        }

        let last = reply.responses.last().and_then(|op| op.response.as_ref());
        let Some(response_op::Response::ResponseRange(found)) = last else {
            return Err(Error::Mismatch.into());
        };

        // The token is still valid, so the write's own precondition has failed.
        if found.kvs.iter().any(|pair| pair.create_revision == self.token) {
            return Ok(());
        }

        Err(stale_token())
    }

    /// Makes both branches of a transaction conditional on the token. A stale token selects the
    /// failure branch, so that branch moves into a nested transaction with the same comparison.
    pub(super) fn guard_branches(&self, txn: &mut TxnRequest) {
        let is_held = locks::is_claimed(self.key.clone(), self.token);
        let nested = TxnRequest {
            compare: vec![is_held.clone()],
            success: take(&mut txn.failure),
            failure: Vec::new(),
        };

        txn.compare.push(is_held);
        txn.failure.push(super::op(request_op::Request::RequestTxn(nested)));
    }

    /// Removes the nesting of [`Self::guard_branches`] from a reply. Fails if the token was stale.
    pub(super) fn check_branches(reply: &mut TxnResponse) -> Result<(), ApiError> {
        if reply.succeeded {
            return Ok(());
        }

        let only = reply.responses.pop().and_then(|op| op.response);
        let Some(response_op::Response::ResponseTxn(nested)) = only else {
            return Err(Error::Mismatch.into());
        };
        if !nested.succeeded {
            return Err(stale_token());
        }

        reply.responses = nested.responses;
        Ok(())
    }
}

fn stale_token() -> ApiError {
    let error = "the fencing token is stale, so nothing was changed; acquire the lock again";
    ApiError::new(StatusCode::LOCKED, error)
}
