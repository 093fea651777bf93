//! Damaged value files.

use std::ops::Range;

use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest, TxnRequest};
use quorate_store::{
    Error, IncompleteReply, LostValue, ReplyMode, Store, ValueFiles, WorkLimit, Write,
};

use super::{LIMITS, Member, VALUE_BYTES, key, value};
use crate::fixture::{compare, op, put, range, txn};

impl Member {
    /// Damages the first block of a file, which has its first two values.
    pub(super) fn damage(&self, file: usize) {
        self.checkpoints.files[file].body.bytes.lock().unwrap()[5] ^= 1;
    }

    pub(super) fn try_get(&self, number: usize) -> Result<(), Error> {
        self.fixture.get_at(&key(number), 0).map(drop)
    }

    pub(super) fn damaged_files(&self) -> u64 {
        self.fixture.reader.files_status().damaged_files
    }
}

/// Returns the report of a lost value, for a key that [`Member::with_keys`] has set.
pub(super) fn lost(number: usize) -> LostValue {
    LostValue { key: key(number).into(), revision: i64::try_from(number).unwrap() + 2 }
}

/// Returns the offsets at which the blocks of a file end.
fn block_ends(file: &[u8]) -> Vec<usize> {
    // The footer begins with the offset of the table, which follows the last block.
    let table_start = u64::from_le_bytes(*file[file.len() - 16..].first_chunk().unwrap());
    let later_starts = (1..file.len()).filter(|offset| file[*offset..].starts_with(b"qvb1"));
    later_starts.chain([usize::try_from(table_start).unwrap()]).collect()
}

#[test]
fn damage_at_any_offset_costs_only_the_blocks_that_it_covers() {
    let mut member = Member::with_keys(6);
    let body = member.checkpoints.files[0].body.clone();
    let intact = body.bytes.lock().unwrap().clone();
    let ends = block_ends(&intact);
    assert_eq!(ends.len(), 3);

    // Restarts the member with these bytes in its file. A block has two values.
    let mut assert_loses = |bytes: &[u8], lost_blocks: Range<usize>| {
        *body.bytes.lock().unwrap() = bytes.to_vec();
        member.restart();
        for number in 0..6 {
            if lost_blocks.contains(&(number / 2)) {
                assert_eq!(member.try_get(number), Err(Error::Unreadable));
            } else {
                member.assert_readable([number]);
            }
        }
    };

    for offset in 0..intact.len() {
        let block = ends.partition_point(|end| *end <= offset);

        // A truncation loses this block and all later ones.
        assert_loses(&intact[..offset], block..3);

        // A flipped bit or a read error loses only this block. That also holds if the file lacks
        // its last byte, which makes its table of blocks unusable.
        for length in [intact.len(), intact.len() - 1] {
            for bit in 0..8 {
                let mut flipped = intact.clone();
                flipped[offset] ^= 1 << bit;
                assert_loses(&flipped[..length], block..block + 1);
            }

            *body.unreadable.lock().unwrap() = Some(offset as u64);
            assert_loses(&intact[..length], block..block + 1);
            *body.unreadable.lock().unwrap() = None;
        }
    }
}

#[test]
fn a_file_without_its_table_is_replaced() {
    let mut member = Member::with_keys(6);
    member.checkpoints.files[0].body.bytes.lock().unwrap().pop();
    member.restart();
    assert_eq!(member.damaged_files(), 1);

    member.flush();
    member.restart();
    assert_eq!(member.damaged_files(), 0);
    member.assert_readable(0..6);
}

#[test]
fn a_temporary_read_error_loses_no_value() {
    for lacks_table in [false, true] {
        let mut member = Member::with_keys(6);
        let body = member.checkpoints.files[0].body.clone();
        // Each read of the first block fails.
        *body.unreadable.lock().unwrap() = Some(30);
        if lacks_table {
            body.bytes.lock().unwrap().pop();
            member.restart();
        }

        member.try_get(0).unwrap_err();
        member.flush();
        assert_eq!(member.fixture.reader.lost_values(), [lost(0), lost(1)]);
        assert!(member.fixture.reader.files_status().has_uncertain_loss);

        *body.unreadable.lock().unwrap() = None;
        member.flush();
        assert_eq!(member.damaged_files(), 0);
        member.assert_readable(0..6);
    }
}

#[test]
fn only_further_damage_repeats_a_failed_repair() {
    let mut member = Member::with_keys(4);
    member.damage(0);

    // The checkpoint tries a repair, which fails. Reading the same block again does not request
    // another repair.
    member.try_get(0).unwrap_err();
    member.flush();
    member.try_get(0).unwrap_err();
    assert!(!member.fixture.reader.files_status().has_uncertain_loss);

    // Damage to the second block does cause a new attempt, which finds all losses.
    member.checkpoints.files[0].body.bytes.lock().unwrap().clear();
    member.try_get(3).unwrap_err();
    member.flush();
    assert_eq!(member.fixture.reader.lost_values(), [0, 1, 2, 3].map(lost));
}

#[test]
fn a_snapshot_omits_lost_values_only_on_request() {
    let member = Member::with_keys(6);
    member.damage(0);
    let mut copy = Store::with_value_limits(LIMITS);

    let snapshot = member.fixture.store.snapshot();
    copy.spool().write(snapshot.value_files(0).next().unwrap()).unwrap_err();

    let snapshot = snapshot.omitting_lost_values();
    let files = snapshot.value_files(0).map(|file| copy.spool().write(file).unwrap()).collect();
    let mut keys = Vec::new();
    snapshot.write_to(&mut keys).unwrap();

    copy.restore_spooled(ValueFiles::open(files).unwrap(), &mut &keys[..]).unwrap();
    assert_eq!(copy.reader().view().find_lost_values(), [lost(0), lost(1)]);
}

#[test]
fn without_peers_a_comparison_fails_only_if_it_needs_the_order_of_a_lost_value() {
    use CompareResult::{Equal, Greater, Less, NotEqual};

    let mut intact = Member::with_keys(2);
    let mut member = Member::with_keys(2);
    member.damage(0);
    member.fixture.store.set_sole_member(true);

    for relation in [Equal, NotEqual, Less, Greater] {
        for operand in [value(0), value(1), String::new()] {
            // The checksum of the lost value still shows whether an operand equals it.
            let needs_order = matches!(relation, Less | Greater) && operand != value(0);
            let operand = TargetUnion::Value(operand.into());
            let request = TxnRequest {
                compare: vec![compare(&key(0), CompareTarget::Value, relation, operand)],
                ..txn(vec![op(put("other", ""))])
            };

            let expected = if needs_order {
                Err(Error::Unreadable)
            } else {
                intact.fixture.store.txn(&request)
            };
            let result = member.fixture.store.txn(&request);
            assert_eq!(result, expected);
        }
    }
}

#[test]
fn a_read_that_must_not_block_leaves_large_or_damaged_blocks_to_a_blocking_one() {
    let member = Member::with_keys(4);
    let find = |number| member.fixture.reader.range_unloaded(&range(&key(number), "")).unwrap();
    member.damage(0);

    let mut intact = find(2);
    let is_loaded = intact.try_load(VALUE_BYTES);
    assert!(!is_loaded, "a block has two values, so it exceeds a limit of one");

    let is_loaded = intact.try_load(3 * VALUE_BYTES);
    assert!(is_loaded);
    assert_eq!(intact.load().unwrap().kvs[0].value, value(2));
    assert_eq!(member.file_reads(), 1);

    let mut damaged = find(0);
    let is_loaded = damaged.try_load(usize::MAX);
    assert!(!is_loaded);
    assert_eq!(damaged.load(), Err(Error::Unreadable));
    assert_eq!(member.damaged_files(), 1);
}

#[test]
fn a_file_of_another_history_is_found_by_the_checksums_of_the_stubs() {
    let member = Member::with_keys(2);
    let mut other = Member::with_keys(0);
    other.fixture.put(&key(0), &value(0));
    other.fixture.put(&key(1), &value(7));
    other.flush();

    let foreign = other.checkpoints.files[0].body.bytes.lock().unwrap().clone();
    *member.checkpoints.files[0].body.bytes.lock().unwrap() = foreign;

    let reader = member.checkpoints.restore(LIMITS).reader();
    assert_eq!(reader.range(&range(&key(1), "")), Err(Error::Unreadable));
    assert_eq!(reader.files_status().damaged_files, 1);
}

#[test]
fn a_sole_member_names_its_lost_keys_and_heals_once_they_are_compacted() {
    let mut member = Member::with_keys(30);
    member.damage(1);
    assert_eq!(member.try_get(11), Err(Error::Unreadable));
    member.assert_readable((0..10).chain(12..30));

    member.flush();
    assert_eq!(member.fixture.reader.lost_values(), [lost(10), lost(11)]);
    assert_eq!(member.fixture.reader.view().find_lost_values(), [lost(10), lost(11)]);

    member.fixture.delete(&key(10), "");
    member.fixture.put(&key(11), &value(11));
    member.compact();
    assert_eq!(member.fixture.reader.lost_values(), []);

    member.flush();
    assert_eq!(member.damaged_files(), 0);
    member.restart();
    member.assert_readable((0..10).chain(11..30));
}

#[test]
fn a_file_is_repaired_from_a_peer_whose_files_end_elsewhere() {
    let mut peer = Member::with_keys(5);
    for number in 5..30 {
        peer.fixture.put(&key(number), &value(number));
    }
    peer.flush();

    let mut member = Member::with_keys(30);
    member.checkpoints.files[1].body.bytes.lock().unwrap().clear();
    member.restart();

    member.checkpoints.spares = peer.checkpoints.handles();
    member.flush();
    assert_eq!(member.fixture.reader.lost_values().len(), 10);

    // The store received the peer's files only at the end of that checkpoint, so the next one
    // repairs the file.
    member.flush();
    assert_eq!(member.damaged_files(), 0);
    member.restart();
    member.assert_readable(0..30);
}

#[test]
fn values_stay_in_memory_until_their_damaged_file_is_repaired() {
    let mut member = Member::with_keys(10);
    member.damage(0);
    member.try_get(0).unwrap_err();

    // Write a second file, and report it as damaged before its values leave memory.
    for number in 10..20 {
        member.fixture.put(&key(number), &value(number));
    }
    member.checkpoints.take(&mut member.fixture.store);
    member.checkpoints.handles()[1].body.mark_damaged("a verification has failed");
    member.damage(1);
    while member.fixture.store.free_compacted() {}
    member.assert_readable(10..20);

    // The checkpoints repair the second file from memory. The first one remains damaged.
    for _ in 0..3 {
        member.flush();
    }
    assert_eq!(member.damaged_files(), 1);
    assert_eq!(member.fixture.store.status().large.memory, 0);
    member.restart();
    member.assert_readable(2..20);
}

#[test]
fn a_rewrite_that_finds_damage_keeps_the_old_file() {
    let mut member = Member::with_keys(10);
    // Most values of the file become garbage, so the next checkpoint tries to rewrite it.
    member.fixture.delete(&key(3), "l");
    member.compact();
    member.damage(0);

    member.flush();
    assert_eq!(member.damaged_files(), 1);
    member.assert_readable([2]);
}

#[test]
fn a_write_whose_result_needs_a_lost_value_changes_nothing() {
    let mut member = Member::with_keys(10);
    member.damage(0);
    let hash = member.fixture.store.state_hash();

    let keeps = PutRequest { ignore_value: true, ..put(&key(0), "") };
    let operand = TargetUnion::Value(value(0).into());
    let compares = TxnRequest {
        compare: vec![compare(&key(0), CompareTarget::Value, CompareResult::Equal, operand)],
        ..txn(vec![op(put("other", ""))])
    };
    let keeps_later = txn(vec![op(put("other", "")), op(keeps.clone())]);

    for write in [Write::Put(&keeps), Write::Txn(&compares), Write::Txn(&keeps_later)] {
        let result = member.fixture.reader.prefetch(write, ReplyMode::NoReply, WorkLimit::Bounded);
        assert_eq!(result, Err(Error::Unreadable));
    }

    let put_result = member.fixture.try_put(keeps);
    assert_eq!(put_result, Err(Error::Unreadable));
    for request in [compares, keeps_later] {
        let result = member.fixture.txn(request);
        assert_eq!(result, Err(Error::Unreadable));
    }

    assert_eq!(member.fixture.store.state_hash(), hash);
    assert_eq!(member.fixture.get("other"), None);
}

#[test]
fn a_write_whose_reply_needs_a_lost_value_is_applied_like_on_other_members() {
    let mut peer = Member::with_keys(10);
    let mut member = Member::with_keys(10);
    member.damage(0);

    let request = txn(vec![op(put("other", "")), op(range("k", "l")), op(put("last", ""))]);
    let prefetch =
        |mode| member.fixture.reader.prefetch(Write::Txn(&request), mode, WorkLimit::Bounded);
    assert_eq!(prefetch(ReplyMode::Reply), Err(Error::Unreadable));
    assert_eq!(prefetch(ReplyMode::NoReply), Ok(()));

    for store in [&mut peer.fixture.store, &mut member.fixture.store] {
        store.txn(&request).unwrap();
    }
    assert_eq!(member.fixture.store.state_hash(), peer.fixture.store.state_hash());

    // Only the damaged member reports an incomplete reply, and only once.
    assert_eq!(peer.fixture.store.take_incomplete_reply(), None);
    assert_eq!(member.fixture.store.take_incomplete_reply(), Some(IncompleteReply::LacksValues));
    assert_eq!(member.fixture.store.take_incomplete_reply(), None);
}

#[test]
fn a_write_that_sorts_a_lost_value_is_applied_and_reports_that_its_reply_lacks_pairs() {
    let mut peer = Member::with_keys(10);
    let mut member = Member::with_keys(10);
    member.damage(0);

    let sorted = RangeRequest { sort_target: SortTarget::Value.into(), ..range("k", "l") };
    let request = txn(vec![op(sorted), op(put("other", ""))]);
    peer.fixture.store.txn(&request).unwrap();
    member.fixture.store.txn(&request).unwrap();

    assert_eq!(member.fixture.store.state_hash(), peer.fixture.store.state_hash());
    assert_eq!(member.fixture.store.take_incomplete_reply(), Some(IncompleteReply::LacksPairs));
}

#[test]
fn a_limited_range_in_a_write_is_refused_if_it_may_select_a_lost_value() {
    let mut member = Member::with_keys(20);
    member.fixture.delete(&key(12), "l");
    member.damage(1);
    let prefetch = |read: RangeRequest| {
        let request = txn(vec![op(put("other", "")), op(RangeRequest { limit: 1, ..read })]);
        member.fixture.reader.prefetch(Write::Txn(&request), ReplyMode::Reply, WorkLimit::Bounded)
    };

    // The first key is intact, and nobody knows of the damage yet.
    assert_eq!(prefetch(range("k", "l")), Ok(()));

    let descending = RangeRequest { sort_order: SortOrder::Descend.into(), ..range("k", "l") };
    assert_eq!(prefetch(descending), Err(Error::Unreadable));

    // Revision 12 is that of key 10, which is lost. A range that ends before that key is safe.
    let filtered = RangeRequest { min_mod_revision: 12, ..range("k", "l") };
    assert_eq!(prefetch(filtered), Err(Error::Unreadable));
    assert_eq!(prefetch(range("k", &key(10))), Ok(()));
}
