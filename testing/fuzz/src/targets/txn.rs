//! Transactions, counted, validated and applied to a store. Each part is a `TxnRequest`.

use prost::Message;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{RangeRequest, RequestOp, TxnRequest};
use quorate_server::fuzzing;
use quorate_store::check::{self, Limits};
use quorate_store::{Store, ValueFiles, is_read_only};

use super::{join, split};
use crate::state;

const TXNS_MAX: usize = 8;

pub(super) fn run(input: &[u8]) -> bool {
    let txns = Vec::from_iter(split(input).into_iter().take(TXNS_MAX).filter_map(decode));
    if txns.is_empty() {
        return false;
    }
    let start = state::after(&state::key_commands());
    let [mut proposer, mut other] = [(); 2].map(|()| copy_of(start.store()));
    for txn in txns {
        apply(&mut proposer, &txn);
        other.txn(&txn).ok();
        assert_eq!(proposer.state_hash(), other.state_hash(), "all members have the same state");
    }
    let copy = copy_of(&proposer);
    let [first, second] = [&proposer, &copy].map(|store| store.reader().range(&state::all_keys()));
    assert_eq!(first, second, "a snapshot preserves the keys");
    state::check_keys(&proposer.reader());
    true
}

/// Restores the snapshot and the value files of a store.
fn copy_of(store: &Store) -> Store {
    let snapshot = store.snapshot();
    let mut keys = Vec::new();
    snapshot.write_to(&mut keys).expect("a state can be written");

    let mut copy = Store::new();
    let write = |file| copy.spool().write(file).expect("the values are readable");
    let files = ValueFiles::open(snapshot.value_files(0).map(write).collect());
    let restored = files.and_then(|files| copy.restore_spooled(files, &mut &keys[..]));
    restored.expect("a member can restore its own snapshot");
    copy
}

fn decode(message: &[u8]) -> Option<TxnRequest> {
    let [charged, ..] = fuzzing::charged_bytes(message);
    let txn = TxnRequest::decode(message).ok()?;
    let needed = elements(&txn) * size_of::<RequestOp>();
    assert!(charged.is_none_or(|charged| needed <= charged), "all elements are charged");
    check::txn(&txn, Limits::default()).ok()?;
    let [charged, ..] = fuzzing::charged_bytes(&txn.encode_to_vec());
    assert_eq!(charged, Some(needed), "counting accepts every valid transaction");
    Some(txn)
}

fn elements(txn: &TxnRequest) -> usize {
    let operations = txn.success.iter().chain(&txn.failure).map(|operation| {
        if let Some(Request::RequestTxn(txn)) = &operation.request { 1 + elements(txn) } else { 1 }
    });
    txn.compare.len() + operations.sum::<usize>()
}

fn apply(store: &mut Store, txn: &TxnRequest) {
    let reader = store.reader();
    let revision = store.status().revision;
    let keys = |revision| {
        reader.range(&RangeRequest { revision, ..state::all_keys() }).expect("it is retained").kvs
    };
    let before = keys(0);
    let read = is_read_only(txn).then(|| reader.txn(txn));
    let result = store.txn(txn);
    assert_eq!(keys(revision), before, "the history is immutable");
    if result.is_err() || read.is_some() {
        assert_eq!(reader.revision(), revision, "a failure or a read uses no revision");
    }
    match reader.revision() - revision {
        0 => assert_eq!(keys(0), before, "every change uses a revision"),
        used => assert_eq!(used, 1, "a transaction is atomic"),
    }
    assert!(read.is_none_or(|read| read == result), "a read has the same result outside the log");
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let write = state::txn();
    let read = TxnRequest { success: write.failure.clone(), ..write.clone() }.encode_to_vec();
    vec![join([&write.encode_to_vec(), &read]), write.encode_to_vec(), read]
}
