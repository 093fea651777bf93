//! Tests of the bound on an entry's work: its sessions and its access check.

use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;
use quorate_auth::{Access, Auth, Command as Users, Identity};
use quorate_proto::authpb::Permission;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use quorate_queue::Topics;
use quorate_replica::sessions::{ClientId, RequestHeader};
use quorate_replica::{RawStateMachine, ReplyMode, ValueStore};
use quorate_state::{Attributes, Entry, Error, ServerState};
use quorate_store::Error::{TooCostly, Underestimated};
use quorate_store::{MemorySpool, Store, ValueLimits};

use crate::fixture::{apply, commands, cost, keyed, plain, put, restored};

fn txn(requests: impl IntoIterator<Item = Request>) -> TxnRequest {
    let success = requests.into_iter().map(|request| RequestOp { request: Some(request) });
    TxnRequest { success: success.collect(), ..TxnRequest::default() }
}

/// Returns a transaction with a put and `count` deletions, each of which counts 64 steps.
fn deletions(count: usize) -> TxnRequest {
    let deletion = DeleteRangeRequest { key: "a".into(), range_end: "b".into(), prev_kv: false };
    let deletions = vec![Request::RequestDeleteRange(deletion); count];
    txn(deletions.into_iter().chain([Request::RequestPut(put("k", 0))]))
}

#[test]
fn the_work_of_an_entry_is_measured_and_bounded() {
    let costly = [plain(deletions(20_000))];
    let mut state = ServerState::default();
    assert!(apply(&mut state, &[plain(deletions(100))])[0].is_ok());

    let steps_max = state.store().reader().activity().entry_steps_max.value();
    assert_eq!(steps_max, state.store().steps());

    assert_eq!(apply(&mut state, &costly), [Err(Error::Store(TooCostly))]);
    assert_eq!(state.store().status().revision, 2);
}

#[test]
fn a_session_saves_the_refusal() {
    let costly = [keyed(1, deletions(20_000))];
    let mut state = ServerState::default();
    apply(&mut state, &costly);

    // Without the saved reply, this retry would fail because of its reservation.
    let retry = Entry { steps_reserved: Some(1), ..Entry::decode(&costly[0]).unwrap() };
    assert_eq!(apply(&mut restored(&state), &[retry.encode()]), [Err(Error::Store(TooCostly))]);
}

#[test]
fn an_underestimated_request_is_applied_once_with_a_larger_reservation() {
    let key = RequestHeader::of_key(ClientId::new(1));
    let numbered = RequestHeader { sequence: 1, since: Some(quorate_raft::Index::ZERO), ..key };
    for header in [key, numbered] {
        let attempts = [Some(127), Some(128), Some(1), None].map(|steps_reserved| {
            Entry { session: Some(header), steps_reserved, ..Entry::new(deletions(2)) }.encode()
        });

        let mut state = ServerState::default();
        let replies = apply(&mut state, &attempts);
        assert_eq!(replies[0], Err(Error::Store(Underestimated)));
        assert!(replies[1].is_ok());
        assert_eq!(replies[2..], [replies[1].clone(), replies[1].clone()]);
        assert_eq!(state.store().status().revision, 2);

        let mut follower = ServerState::default();
        follower.apply(&commands(&attempts, ReplyMode::NoReply), &mut Vec::new());
        assert_eq!(follower.digest(), state.digest());
    }
}

/// Returns a state whose key `k` has 10,000 bytes in a file.
fn with_stored_value() -> ServerState {
    let limits = ValueLimits { unflushed_bytes_max: 1, cache_bytes: 0, ..ValueLimits::STANDARD };
    let store = Store::with_value_limits(limits).with_spool(Arc::new(MemorySpool));
    let mut state = ServerState::new(store, Topics::new(), Auth::new(), Attributes::default());

    apply(&mut state, &[plain(PutRequest { value: vec![0; 10_000].into(), ..put("k", 0) })]);
    state.spill().unwrap();
    state
}

fn get() -> Request {
    Request::RequestRange(RangeRequest { key: "k".into(), ..RangeRequest::default() })
}

#[test]
fn the_cost_of_each_entry_includes_the_stored_values_of_its_reply() {
    let state = with_stored_value();
    for entry in [
        Entry::new(PutRequest { prev_kv: true, ..put("k", 0) }),
        Entry::new(DeleteRangeRequest { key: "k".into(), range_end: "".into(), prev_kv: true }),
        Entry::new(txn([get()])),
        Entry::new(txn([get(), get()])),
    ] {
        assert!(10_000 <= cost(&state, &entry).copied_bytes, "{entry:?}");
    }
}

#[test]
fn the_reservation_of_an_entry_also_limits_the_loading_of_its_values() {
    let mut state = with_stored_value();
    let entry = Entry::decode(&keyed(1, txn([get()]))).unwrap();

    for (steps, file_reads) in [(1, 0), (1_000, 1)] {
        let reserved = Entry { steps_reserved: Some(steps), ..entry.clone() };
        state.load_values(&reserved.encode()).unwrap();
        assert_eq!(state.store().reader().activity().file_reads.value(), file_reads);
    }
}

#[test]
fn the_access_check_examines_each_lease_once() {
    let permission = Some(Permission { perm_type: 2, key: "a".into(), range_end: "n".into() });
    let mut auth = Auth::new();
    for command in [
        Users::UserAdd { user: "root".into(), password_hash: None },
        Users::UserGrantRole { user: "root".into(), role: "root".into() },
        Users::RoleAdd { role: "app".into() },
        Users::RoleGrantPermission { role: "app".into(), permission },
        Users::UserAdd { user: "ann".into(), password_hash: None },
        Users::UserGrantRole { user: "ann".into(), role: "app".into() },
        Users::Enable,
    ] {
        auth.apply(command).unwrap();
    }

    // Each lease has one key, and the user may not write that of lease 2.
    let lookups = Cell::new(0);
    let lease_key = |lease, from: &[u8]| {
        lookups.update(|count| count + 1);
        from.is_empty().then(|| Bytes::from(if lease == 1 { "b" } else { "z" }))
    };
    let ann = Identity { user: "ann".into(), revision: u64::MAX };
    let check = |txn: &TxnRequest| auth.view().check(Some(&ann), Access::Txn(txn), lease_key);
    let nested = |lease| Request::RequestTxn(txn([Request::RequestPut(put("k", lease))]));

    assert_eq!(check(&txn(vec![nested(1); 100])), Ok(()));
    assert_eq!(lookups.get(), 2);
    assert_eq!(check(&txn([nested(1), nested(2)])), Err(quorate_auth::Error::PermissionDenied));
}
