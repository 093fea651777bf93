//! The entries at which the replay of a salvage ends.

use bytes::Bytes;
use quorate_log::{BlockBuilder, EntryKind};
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};
use quorate_raft::{Index, Term};
use quorate_state::ServerState;
use quorate_state::salvage::{Loss, Salvage};

use crate::fixture::{keyed, plain, put};
use crate::lost_values::with_lost_value;

/// Offers entries from the index `first` on. Returns for each one whether it was applied.
fn offer(salvage: &mut Salvage, first: u64, bodies: &[Bytes]) -> Vec<bool> {
    let mut log = BlockBuilder::new();
    for body in bodies {
        log.push(EntryKind::Command, 1, 1, body);
    }

    let block = log.finish(Index::new(first), Term::new(1));
    block.entries().map(|entry| salvage.apply(entry).unwrap()).collect()
}

/// Returns a transaction that puts a key if the large value has this relation to `value`.
fn put_if(result: CompareResult, value: Vec<u8>) -> TxnRequest {
    let compare = Compare {
        key: "large".into(),
        result: result.into(),
        target: CompareTarget::Value.into(),
        target_union: Some(TargetUnion::Value(value.into())),
        ..Compare::default()
    };
    let success = vec![RequestOp { request: Some(Request::RequestPut(put("result", 0))) }];
    TxnRequest { compare: vec![compare], success, failure: Vec::new() }
}

/// Returns a transaction that puts a key, and then sorts all keys by their values.
fn put_and_sort() -> TxnRequest {
    let sort = RangeRequest {
        key: "a".into(),
        range_end: "z".into(),
        sort_target: SortTarget::Value.into(),
        sort_order: SortOrder::Ascend.into(),
        ..RangeRequest::default()
    };
    let requests = [Request::RequestPut(put("result", 0)), Request::RequestRange(sort)];
    let success = requests.map(|request| RequestOp { request: Some(request) }).into();
    TxnRequest { success, ..TxnRequest::default() }
}

#[test]
fn no_entry_is_applied_after_a_gap() {
    let mut salvage =
        Salvage { state: ServerState::default(), index: Index::ZERO, missing: Vec::new() };
    assert_eq!(offer(&mut salvage, 1, &[plain(put("a", 0))]), [true]);
    assert_eq!(offer(&mut salvage, 3, &[plain(put("b", 0)), plain(put("c", 0))]), [false, false]);

    salvage.report_later_entries();
    assert_eq!(salvage.missing, [Loss::Entries { first: Index::new(2), revision: 2 }]);
}

#[test]
fn no_entry_is_applied_to_a_state_with_a_loss() {
    let missing = vec![Loss::Sessions];
    let mut salvage = Salvage { state: ServerState::default(), index: Index::ZERO, missing };

    assert_eq!(offer(&mut salvage, 1, &[plain(put("a", 0))]), [false]);
    assert_eq!(salvage.state.store().status().keys, 0);
}

#[test]
fn a_lost_value_ends_the_replay_only_at_an_entry_that_depends_on_it() {
    // Each row has an entry, whether the replay continues, and the revision after the next entry.
    let rows = [
        (plain(put_if(CompareResult::Equal, vec![7; 1000])), true, 4),
        (plain(put_if(CompareResult::Equal, vec![8; 1000])), true, 3),
        (plain(put_if(CompareResult::Less, vec![8; 1000])), false, 2),
        (plain(PutRequest { ignore_value: true, ..put("large", 0) }), false, 2),
        (keyed(1, PutRequest { prev_kv: true, ..put("large", 0) }), true, 4),
        (plain(put_and_sort()), true, 4),
        // The put has its effect, but the session lacks the reply, on which later entries depend.
        (keyed(1, put_and_sort()), false, 3),
    ];

    for (row, (body, continues, revision)) in rows.into_iter().enumerate() {
        let state = with_lost_value(1000);
        let mut salvage = Salvage { state, index: Index::new(1), missing: Vec::new() };

        let applied = offer(&mut salvage, 2, &[body, plain(put("later", 0))]);
        assert_eq!(applied, [continues; 2], "row {row}");
        assert_eq!(salvage.state.store().status().revision, revision, "row {row}");
    }
}
