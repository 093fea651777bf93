//! The task that answers the calls of other members about the status, clocks, volumes, users, locks
//! and leases.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use quorate_node::PeerCall;

use crate::api::locks::{self, WITHDRAW_CALL};
use crate::api::maintenance::inspect::{LOAD_CALL, own_load};
use crate::api::maintenance::leader::{self, MOVE_LEADER_CALL};
use crate::member::auth::barrier::NO_USERS_CALL;
use crate::member::clock::CLOCK_CALL;
use crate::member::{Call, LocalMember};
use crate::status::gather::cluster::{self, STATUS_CALL};
use crate::status::gather::events::{self, EVENTS_CALL};
use crate::status::gather::figures::{self, FIGURES_CALL};

/// Answers the calls of other members, each in its own task, until the node stops.
pub(crate) async fn run(member: Arc<LocalMember>) {
    let mut calls = member.node.accept_calls();
    while let Some(call) = calls.recv().await {
        tokio::spawn(serve(member.clone(), call));
    }
}

/// Answers one call, unless the caller stops waiting first.
async fn serve(member: Arc<LocalMember>, call: PeerCall) {
    let PeerCall { request, mut reply } = call;
    let answer = tokio::select! {
        answer = answer(&member, request) => answer,
        () = reply.closed() => None,
    };

    if let Some(answer) = answer {
        reply.send(answer).ok();
    }
}

/// Passes a request to the handler of its kind. Returns `None` if that handler has no answer.
async fn answer(member: &Arc<LocalMember>, request: Bytes) -> Option<Bytes> {
    if request == STATUS_CALL {
        return cluster::answer(member).await;
    }
    if request == EVENTS_CALL {
        return Some(events::answer(member));
    }
    if let Some(parameters) = request.strip_prefix(FIGURES_CALL) {
        return figures::answer(member, parameters);
    }
    if request == LOAD_CALL {
        return Some(own_load(member).encode_to_vec().into());
    }
    if request == CLOCK_CALL {
        return Some(member.clock.answer());
    }
    if request == NO_USERS_CALL {
        return Call::of_member(member).confirm_no_users().await;
    }
    if let Some(transfer) = request.strip_prefix(MOVE_LEADER_CALL) {
        return leader::answer_peer(member, transfer).await;
    }
    if let Some(claim) = request.strip_prefix(WITHDRAW_CALL) {
        return locks::withdraw_for_peer(&Call::of_member(member), claim).await;
    }

    member.lease_timers.answer_peer(request).await
}
