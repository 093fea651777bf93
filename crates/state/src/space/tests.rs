//! Tests of the admission of writes. The simulator runs whole clusters of these values.

use quorate_store::FlushBacklog;

use super::*;
use crate::Cause;

const MIB: u64 = 1 << 20;
const LIMIT: u64 = 512 * MIB;
const CAPACITY: u64 = 160 * MIB;
const FLUSH: u64 = 16 * MIB;
const START: Duration = Duration::ZERO;

/// The growth of a large write, and of the largest small one.
const LARGE: u64 = 4097;
const SMALL: u64 = 4096;

/// The number of writes that are admitted before the first one is applied.
const PENDING: u64 = 1000;

/// Returns the space of an only voter with this memory capacity.
fn sole_voter(capacity: u64, sizes: Sizes) -> Space {
    let mut space =
        Space::new(1, None, HostResources::with_memory(MemoryLimit::for_usage(capacity)));
    space.on_voters(vec![1], true);
    space.exchange_capacities(&BTreeMap::new(), &[], &mut Publish::default());
    record(&mut space, sizes);
    space
}

fn record(space: &mut Space, sizes: Sizes) {
    space.on_sizes(START, sizes).for_each(drop);
}

/// Returns a full quota, half of which is compacted history that is not yet freed.
fn full(quota: u64) -> Sizes {
    Sizes { data: quota, history: quota / 2, compacted: 7, ..Sizes::default() }
}

fn backlog(bytes: u64) -> FlushBacklog {
    FlushBacklog { bytes, flush_bytes: FLUSH }
}

fn verdict_at(space: &Space, second: u64, growth: u64) -> Verdict {
    let gate = space.gate(Duration::from_secs(second), Obstacles::default());
    gate.verdict(WriteSize { growth, large_values: 0 })
}

fn admits(space: &Space, growth: u64) -> bool {
    verdict_at(space, 0, growth) == Verdict::Admitted
}

#[test]
fn no_flood_of_small_writes_stops_apply_or_smaller_writes() {
    for quota in [16 * MIB, 160 * MIB, 4000 * MIB] {
        for growth in [300, 1000, SMALL] {
            let mut sizes = full(quota);
            let mut space = sole_voter(quota, sizes);
            while admits(&space, growth) {
                sizes.data += PENDING * growth;
                sizes.history += PENDING * growth;
                record(&mut space, sizes);
            }

            assert!(!space.must_stop_applying(), "{sizes:?}");
            assert!(admits(&space, growth / 2), "{sizes:?}");
        }
    }
}

#[test]
fn no_admitted_values_stop_apply() {
    for data in [0, CAPACITY - MIB] {
        for (value_bytes, pending) in [(600, PENDING), (4096, PENDING), (MIB, 10)] {
            let size = WriteSize { growth: value_bytes, large_values: value_bytes };
            let mut sizes = Sizes { data, backlog: backlog(0), ..Sizes::default() };
            let mut space = sole_voter(CAPACITY, sizes);
            while space.gate(START, Obstacles::default()).verdict(size) == Verdict::Admitted {
                sizes.backlog.bytes += pending * value_bytes;
                record(&mut space, sizes);
            }

            assert!(FLUSH < sizes.backlog.bytes, "the next checkpoint is due");
            assert!(!is_backlog_full(sizes.backlog) && !space.must_stop_applying());
        }
    }
}

#[test]
fn a_backlog_may_use_only_the_memory_that_the_data_and_the_tombstones_leave() {
    for (data, tombstones, flushes, must_stop) in [
        (CAPACITY, 0, 3, true),
        (100 * MIB, 0, 3, false),
        (0, 220 * MIB, 3, true),
        (0, 220 * MIB, 1, false),
    ] {
        let backlog = backlog(flushes * FLUSH);
        let sizes = Sizes { data, tombstones, backlog, compacted: 1, ..Sizes::default() };
        assert_eq!(sole_voter(CAPACITY, sizes).must_stop_applying(), must_stop, "{sizes:?}");
    }
}

#[test]
fn no_write_passes_a_quota_that_will_stay_exceeded() {
    let sizes = full(CAPACITY);
    assert!(admits(&sole_voter(CAPACITY, sizes), SMALL));
    assert!(!admits(&sole_voter(CAPACITY, sizes), LARGE));

    for sizes in [Sizes { freed: sizes.compacted, ..sizes }, Sizes { history: 0, ..sizes }] {
        let space = sole_voter(CAPACITY, sizes);
        assert_eq!(verdict_at(&space, 0, 1), Verdict::Delayed);

        let full_disk = space.gate(START, Obstacles { is_disk_full: true, retained_bytes: 0 });
        let size = WriteSize { growth: 1, large_values: 0 };
        assert_eq!(full_disk.verdict(size), Verdict::Refused(Refusal::Quota));
    }
}

#[test]
fn the_strictest_pause_applies_until_it_ends() {
    let mut space = sole_voter(CAPACITY, Sizes::default());
    space.on_pause(Duration::from_millis(600), 100);
    space.on_pause(Duration::from_millis(900), 1000);
    assert_eq!(verdict_at(&space, 1, 100), Verdict::Admitted);
    assert_eq!(verdict_at(&space, 1, 101), Verdict::Delayed);

    space.on_pause(Duration::from_millis(1900), 1000);
    assert_eq!(verdict_at(&space, 2, 1000), Verdict::Admitted);
    assert_eq!(verdict_at(&space, 2, 1001), Verdict::Delayed);
    assert_eq!(verdict_at(&space, 3, MIB), Verdict::Admitted);
}

#[test]
fn writes_wait_while_responses_retain_too_many_compacted_values() {
    let space = sole_voter(CAPACITY, Sizes { data: CAPACITY - EMPTY_BYTES, ..Sizes::default() });
    for (retained_bytes, expected) in
        [(LIMIT / 32, Verdict::Admitted), (LIMIT / 32 + 1, Verdict::Delayed)]
    {
        let gate = space.gate(START, Obstacles { retained_bytes, is_disk_full: false });
        assert_eq!(gate.verdict(WriteSize { growth: 1, large_values: 0 }), expected);
    }
}

#[test]
fn tombstones_delay_large_writes_for_a_while_but_are_never_part_of_the_usage() {
    for (data, compacted_tombstones, expected) in [
        (CAPACITY - MIB, 40 * MIB, Tombstones::Few),
        (59 * MIB, 140 * MIB, Tombstones::Many),
        (61 * MIB, 140 * MIB, Tombstones::Awaited),
    ] {
        let sizes = Sizes { data, tombstones: 200 * MIB, compacted_tombstones, ..Sizes::default() };
        let space = sole_voter(CAPACITY, sizes);
        assert_eq!(space.tombstones(START), expected);
        assert_eq!(space.usages().map(Usage::used), [EMPTY_BYTES + data; 2]);

        assert!(admits(&space, SMALL));
        assert_eq!(admits(&space, LARGE), expected != Tombstones::Awaited);
        assert_eq!(verdict_at(&space, 10, LARGE), Verdict::Admitted);
    }
}

#[test]
fn tombstones_lower_the_capacity_only_once_writes_have_waited_for_them_in_vain() {
    let compacted_tombstones = 140 * MIB;
    let sizes = Sizes {
        data: 50 * MIB,
        keys: 250_000,
        tombstones: 2 * compacted_tombstones,
        compacted_tombstones,
        ..Sizes::default()
    };
    let mut space = sole_voter(CAPACITY, sizes);

    space.on_resident(START, 420 * MIB, 0);
    assert!(100 * MIB < space.capacity(Resource::Memory));
    assert_eq!(verdict_at(&space, 0, LARGE), Verdict::Delayed);

    space.on_resident(Duration::from_secs(10), 420 * MIB, 0);
    assert_eq!(space.capacity(Resource::Memory), LIMIT / 8);
}

#[test]
fn a_member_near_its_memory_limit_first_delays_new_data_and_then_refuses_it() {
    let mut space = sole_voter(CAPACITY, Sizes::default());
    let measure = |space: &mut Space, second, resident| {
        space.on_resident(Duration::from_secs(second), resident, 0);
        [0, SMALL, LARGE].map(|growth| verdict_at(space, second, growth))
    };
    let [admitted, delayed] = [Verdict::Admitted, Verdict::Delayed];
    let refused = Verdict::Refused(Refusal::Memory);

    assert_eq!(measure(&mut space, 0, 448 * MIB), [admitted; 3]);
    assert_eq!(measure(&mut space, 1, 449 * MIB), [admitted, admitted, delayed]);
    assert_eq!(measure(&mut space, 9, 480 * MIB), [admitted, delayed, delayed]);

    // The defragmentation has freed nothing.
    space.on_defragmented(Duration::from_secs(9));
    assert_eq!(measure(&mut space, 10, 480 * MIB), [admitted, refused, refused]);

    // Further waste starts another one, which is no recovery.
    assert_eq!(measure(&mut space, 10, 500 * MIB), [admitted, refused, refused]);
    assert!(space.is_defragmenting());

    assert_eq!(measure(&mut space, 11, 449 * MIB), [admitted, admitted, refused]);
    assert_eq!(measure(&mut space, 12, 448 * MIB), [admitted; 3]);
}

#[test]
fn a_member_that_lacks_only_the_reserve_for_deletes_keeps_serving_and_frees_memory() {
    let sizes = Sizes {
        data: CAPACITY - MIB,
        keys: 760_000,
        tombstones: 140 * MIB,
        compacted_tombstones: 20 * MIB,
        ..Sizes::default()
    };
    let mut space = sole_voter(CAPACITY, sizes);
    space.on_voters(vec![1, 2, 3], true);
    assert_eq!(space.tombstones(START), Tombstones::Few);

    // Its equal peers have less waste.
    let peer = Publish { quota: Some(CAPACITY), ..Publish::default() };
    let published = BTreeMap::from([(2, peer.clone()), (3, peer)]);
    space.on_resident(START, 330 * MIB, 0);
    space.exchange_capacities(&published, &[], &mut Publish::default());

    assert!(space.capacity(Resource::Memory) < 110 * MIB);
    assert_eq!(space.lacking_resource(), None);
    assert!(space.is_defragmenting());
    assert_eq!(space.tombstones(START), Tombstones::Many);
}

#[test]
fn a_member_with_full_memory_is_impaired_only_if_it_has_peers() {
    for (voters, expected) in [(vec![1], None), (vec![1, 2, 3], Some(Resource::Memory))] {
        let mut space = sole_voter(CAPACITY, Sizes::default());
        space.on_voters(voters, true);

        let later = Duration::from_secs(5);
        space.on_resident(START, 480 * MIB, 0);
        space.on_defragmented(later);
        assert_eq!(space.lacking_resource(), None);

        space.on_resident(later, 480 * MIB, 0);
        assert_eq!(space.lacking_resource(), expected);
        assert_eq!(space.memory_needed().bytes(), 640 * MIB);
    }
}

#[test]
fn the_growth_since_the_last_measurement_counts_as_resident() {
    let grown = [
        Sizes { data: 49 * MIB, ..Sizes::default() },
        Sizes { tombstones: 49 * MIB, ..Sizes::default() },
        Sizes { unflushed: 49 * MIB, ..Sizes::default() },
        // Their deletion would need that memory, and is never refused.
        Sizes { keys: 240_000, ..Sizes::default() },
    ];
    for sizes in grown {
        let mut space = sole_voter(CAPACITY, Sizes::default());
        space.on_resident(START, 400 * MIB, 0);
        record(&mut space, sizes);
        assert_eq!(verdict_at(&space, 60, LARGE), Verdict::Delayed, "{sizes:?}");
    }
}

#[test]
fn a_member_without_memory_stops_applying_only_for_work_that_frees_some() {
    for (compacted, compacted_tombstones, must_stop) in [(0, 0, false), (1, 0, true), (0, 1, true)]
    {
        let sizes = Sizes { compacted, compacted_tombstones, ..Sizes::default() };
        let mut space = sole_voter(CAPACITY, sizes);
        space.on_resident(START, 480 * MIB, 0);
        assert_eq!(space.must_stop_applying(), must_stop);
    }
}

#[test]
fn a_member_without_memory_drops_only_a_view_that_retains_compacted_history() {
    for (resident, view_compacted, has_alarm, must_drop) in [
        (480 * MIB, 6, false, true),
        (470 * MIB, 6, false, false),
        (480 * MIB, 7, false, false),
        (480 * MIB, 6, true, false),
    ] {
        let mut space = sole_voter(CAPACITY, Sizes { compacted: 7, ..Sizes::default() });
        space.on_resident(START, resident, 0);
        if has_alarm {
            let mut alarms = Alarms::default();
            alarms.raise(2, Cause::Operator);
            space.on_alarms(alarms);
        }

        assert_eq!(space.must_drop_view(view_compacted), must_drop, "{space:?}");
    }
}

#[test]
fn an_alarm_refuses_only_new_data_and_stops_no_member() {
    let mut space = sole_voter(CAPACITY, full(2 * CAPACITY));
    assert!(space.must_stop_applying());

    let mut alarms = Alarms::default();
    alarms.raise(2, Cause::Operator);
    space.on_alarms(alarms);
    assert_eq!(verdict_at(&space, 0, 1), Verdict::Refused(Refusal::Quota));
    assert!(admits(&space, 0));
    assert!(!space.must_stop_applying());
}
