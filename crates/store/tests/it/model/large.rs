//! The model test for a tree with several levels, whose nodes split and disappear.

use proptest::prelude::*;
use quorate_proto::etcdserverpb::range_request::SortTarget;
use quorate_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest,
};

use super::naive::Model;
use crate::command::Command;
use crate::fixture::{Fixture, delete, op, put, range, txn};
use crate::snapshot::{bytes, restored};

const KEYS: usize = 6_000;

/// The lease of the keys in the upper half. Only their deletion raises `created_min`.
const LEASE: i64 = 1;

/// The estimated size of a pair without its value: four bytes of key, and a fixed overhead.
const ESTIMATED_KEY_BYTES: u64 = 4 + 32;

fn key(number: usize) -> String {
    format!("{number:04}")
}

/// Returns a transaction that sets `count` keys, which are `stride` apart.
fn fill(first: usize, count: usize, stride: usize) -> Command {
    let puts = (0..count).map(|at| (first + at * stride) % KEYS);
    let put_at = |at| {
        let lease = if at < KEYS / 2 { 0 } else { LEASE };
        op(PutRequest { lease, ..put(&key(at), &"v".repeat(at % 5)) })
    };
    Command::Txn(txn(puts.map(put_at).collect()))
}

fn command() -> impl Strategy<Value = Command> {
    prop_oneof![
        (0..KEYS, 1..1_500_usize, prop::sample::select(&[1, 7, 1_013][..]))
            .prop_map(|(first, count, stride)| fill(first, count, stride)),
        (0..KEYS, 1..3_000_usize).prop_map(|(first, count)| {
            let request = delete(&key(first), &key(first + count));
            Command::DeleteRange(DeleteRangeRequest { prev_kv: true, ..request })
        }),
        (1..9_i64)
            .prop_map(|revision| Command::Compact(CompactionRequest { revision, physical: true })),
    ]
}

fn read() -> impl Strategy<Value = RangeRequest> {
    let limit = prop::sample::select(&[0, 1, 200, 2_500][..]);
    let created_max = prop_oneof![Just(0), 1..9_i64];
    (0..KEYS / 2, 0..2 * KEYS, limit, 0..3, -8..9_i64, created_max).prop_map(
        |(first, end, limit, sort_order, revision, max_create_revision)| {
            let end = if KEYS < end { "\0".to_owned() } else { key(end) };
            let keys = range(&key(first), &end);
            RangeRequest { limit, sort_order, revision, max_create_revision, ..keys }
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 8,
        max_shrink_iters: 50,
        failure_persistence: None,
        ..Default::default()
    })]

    /// The responses and estimates that follow from the tree's summaries match the model.
    #[test]
    fn the_summaries_match_the_model(
        rounds in prop::collection::vec((command(), prop::array::uniform3(read())), 10),
    ) {
        let mut fixture = Fixture::new();
        let mut model = Model::new();
        let grant = Command::LeaseGrant(LeaseGrantRequest { id: LEASE, ttl: 60 });
        for first in [grant, fill(0, KEYS * 2 / 3, 1_013)] {
            prop_assert_eq!(fixture.apply(&first), model.apply(&first));
        }

        for (round, (command, reads)) in rounds.into_iter().enumerate() {
            // Continue with a restored store, whose tree is built in another way.
            if round == 6 {
                fixture = Fixture::of(restored(&bytes(&fixture.store)).unwrap());
            }
            prop_assert_eq!(fixture.apply(&command), model.apply(&command));

            for read in reads {
                let expected = model.range(&read);
                prop_assert_eq!(&fixture.reader.range(&read), &expected, "{:?}", read);

                let sort_target = SortTarget::Create.into();
                let limit = read.limit % 7 + 1;
                let sort = RangeRequest { sort_target, limit, ..read.clone() };
                prop_assert_eq!(fixture.reader.range(&sort), model.range(&sort), "{:?}", sort);

                // The estimate is exact for unfiltered reads of the current revision.
                let is_exact = read.revision <= 0 && read.max_create_revision == 0;
                let Some(expected) = expected.ok().filter(|_| is_exact) else { continue };
                let cost = fixture.reader.cost_of_range(&RangeRequest { keys_only: true, ..read });
                let pairs = expected.kvs.len() as u64;
                prop_assert_eq!(cost.pairs, pairs);
                prop_assert_eq!(cost.bytes, pairs * ESTIMATED_KEY_BYTES);
            }
        }
    }
}
