//! Property tests that compare the store with a simple model: one map per revision.
//!
//! The model shares only the message types with the store. It follows the published semantics of
//! etcd v3, and copies the map on every change.

mod files;
mod large;
mod naive;
mod watchers;

use bytes::Bytes;
use proptest::prelude::*;
use prost::Message;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    CompactionRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest,
    WatchCreateRequest,
};
use quorate_store::{Error, ReplyMode, Store, View, WatchLimits, check, is_read_only};

use crate::command::Command;
use crate::fixture::read_events;
use crate::requests::{Step, steps};
use naive::Model;
use watchers::{Image, span};

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 1_000,
        failure_persistence: None,
        ..Default::default()
    })]

    /// Every response matches the model, for any sequence of commands, reads and views.
    #[test]
    fn replies_match_the_model(steps in steps()) {
        let mut store = Store::new();
        let mut peer = Store::new();
        let reader = store.reader();
        let mut model = Model::new();
        let mut views: Vec<(View, Model)> = Vec::new();

        for step in steps {
            match step {
                Step::Apply(command) => {
                    let reply = command.apply(&mut store, ReplyMode::Reply);
                    prop_assert_eq!(reply, Some(model.apply(&command)), "{:?}", command);

                    // A member that builds no reply reaches the same state.
                    prop_assert_eq!(command.apply(&mut peer, ReplyMode::NoReply), None);
                    prop_assert_eq!(store.state_hash(), peer.state_hash());
                    prop_assert_eq!(store.status().keys, model.keys());
                    prop_assert_eq!(reader.lease_keys(7), model.lease_keys(7));
                }
                Step::Range(request) => {
                    let expected = model.range(&request);
                    prop_assert_eq!(&reader.range(&request), &expected, "{:?}", request);

                    // The estimate is an upper bound.
                    let pairs = expected.map_or(0, |response| response.kvs.len() as u64);
                    prop_assert!(pairs <= reader.cost_of_range(&request).pairs);

                    for (view, model) in &views {
                        prop_assert_eq!(view.range(&request), model.range(&request));
                    }
                }
                Step::Txn(request) => {
                    if is_read_only(&request) {
                        let expected = model.read_txn(&request);
                        prop_assert_eq!(reader.txn(&request), expected, "{:?}", request);
                        for (view, model) in &views {
                            prop_assert_eq!(view.txn(&request), model.read_txn(&request));
                        }
                    } else {
                        prop_assert!(reader.txn(&request).is_err());
                    }
                }
                Step::Hold => views.push((reader.view(), model.clone())),
                Step::Drop(at) if at < views.len() => drop(views.remove(at)),
                Step::Drop(_) => {}
            }
        }

        for (view, model) in views {
            check_all_history(|request| view.range(request), &model)?;
        }
        check_all_history(|request| reader.range(request), &model)?;
        check_removal(&mut store, &mut model)?;
    }

    /// For any range and batch size, replaying a watcher's events reproduces the keys at each
    /// revision. A watcher that is created afterwards receives the same events, except for
    /// compacted ones.
    #[test]
    fn watchers_receive_every_change(
        steps in steps(),
        (key, range_end) in span(),
        (recent_bytes_max, batch_bytes_max) in (1_usize..9_000, 1_usize..500),
        turn_events_max in 1_usize..12,
    ) {
        let mut store = Store::new().with_watch_limits(WatchLimits {
            recent_bytes_max,
            batch_bytes_max,
            turn_events_max,
        });
        let mut model = Model::new();
        let mut image = Image::new(key.clone(), range_end.clone());
        let request = WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
        let reader = store.reader();
        let mut stream = store.reader().watch();
        stream.create(&request).unwrap();
        let mut plain = reader.watch();
        plain.create(&WatchCreateRequest { prev_kv: false, ..request.clone() }).unwrap();

        let mut received = Vec::new();
        for step in steps {
            let Step::Apply(command) = step else { continue };
            command.apply(&mut store, ReplyMode::NoReply);
            model.apply(&command);

            let events = read_events(&reader, &mut stream);
            image.apply(&events, &model)?;
            prop_assert_eq!(read_events(&reader, &mut plain).len(), events.len());
            received.extend(events);
        }

        // A replay starts at the compacted revision, whose previous pairs are gone.
        let start_revision = model.compacted().max(1);
        received.retain_mut(|event| {
            let revision = event.kv.as_ref().unwrap().mod_revision;
            event.prev_kv.take_if(|_| revision == start_revision);
            start_revision <= revision
        });
        stream.create(&WatchCreateRequest { start_revision, ..request }).unwrap();
        prop_assert_eq!(read_events(&reader, &mut stream), received);
    }

    /// Sessions cache replies in encoded form. The reply to any accepted transaction must therefore
    /// be decodable, regardless of its nesting depth.
    #[test]
    fn replies_to_accepted_transactions_round_trip(steps in steps(), levels in 0..60) {
        let mut store = Store::new();
        for step in steps {
            let innermost = match step {
                Step::Apply(Command::Txn(txn)) => txn,
                Step::Apply(Command::Put(put)) => of_one(Request::RequestPut(put)),
                Step::Apply(_)
                | Step::Range(_)
                | Step::Txn(_)
                | Step::Hold
                | Step::Drop(_) => continue,
            };

            let txn = (0..levels).fold(innermost, |inner, _| of_one(Request::RequestTxn(inner)));

            // A member that cannot decode a request does not accept it.
            let is_accepted = TxnRequest::decode(&txn.encode_to_vec()[..]).is_ok()
                && check::txn(&txn, check::Limits::default()).is_ok();
            if is_accepted && let Ok(response) = store.txn(&txn) {
                prop_assert_eq!(Message::decode(&response.encode_to_vec()[..]), Ok(response));
            }
        }
    }

    /// Commands with one flipped bit have the same effect on every member.
    #[test]
    fn damaged_commands_are_applied_alike(
        steps in steps(),
        bit in any::<usize>(),
    ) {
        let mut one = Store::new();
        let mut other = Store::new();

        for step in steps {
            let Step::Apply(command) = step else { continue };
            let command = command.damaged(bit).unwrap_or(command);

            let reply = command.apply(&mut one, ReplyMode::Reply);
            let other_reply = command.apply(&mut other, ReplyMode::Reply);
            prop_assert_eq!(reply, other_reply);
            prop_assert_eq!(one.state_hash(), other.state_hash());
        }
    }
}

/// Returns a transaction with one operation.
fn of_one(request: Request) -> TxnRequest {
    TxnRequest { success: vec![RequestOp { request: Some(request) }], ..TxnRequest::default() }
}

/// Compares all keys with the model at every readable revision, and just before and after the
/// readable range.
fn check_all_history(
    range: impl Fn(&RangeRequest) -> Result<RangeResponse, Error>,
    model: &Model,
) -> Result<(), TestCaseError> {
    for revision in model.compacted() - 1..=model.revision() + 1 {
        let everything = Bytes::from_static(b"\0");
        let key = everything.clone();
        let range_end = everything;
        let request = RangeRequest { key, range_end, revision, ..Default::default() };
        prop_assert_eq!(range(&request), model.range(&request));
    }
    Ok(())
}

/// Checks that only live keys remain after a full compaction without open views.
fn check_removal(store: &mut Store, model: &mut Model) -> Result<(), TestCaseError> {
    // A compaction keeps the tombstones at its own revision, so make the last change a put.
    let put = Command::Put(PutRequest { key: "end".into(), ..Default::default() });
    let revision = model.revision() + 1;
    let compact = Command::Compact(CompactionRequest { revision, physical: true });
    for command in [put, compact] {
        let reply = command.apply(store, ReplyMode::Reply);
        prop_assert_eq!(reply, Some(model.apply(&command)));
    }
    while store.free_compacted() {}

    let status = store.status();
    prop_assert_eq!(status.versions, model.keys());
    prop_assert_eq!(status.keys, model.keys());
    prop_assert_eq!(status.bytes, status.bytes_live);
    Ok(())
}
