//! The search for local copies of unreadable values.

use quorate_proto::etcdserverpb::PutRequest;
use quorate_store::{SearchScope, Write};

use super::damage::lost;
use super::{Member, key, value};
use crate::fixture::{op, put, txn};

#[test]
fn each_verified_copy_is_used_even_if_other_values_stay_lost() {
    let mut member = Member::with_keys(5);
    member.checkpoints.files[0].body.bytes.lock().unwrap().clear();

    // A peer has the values 0 and 1, and the log has 2 and 3. The logged value of key 4 is wrong.
    let spares = Member::with_keys(2).checkpoints.handles();
    let mut recovery = member.fixture.store.begin_recovery(SearchScope::AllFiles, spares).unwrap();
    let nested = txn(vec![op(txn(vec![op(put(&key(3), &value(3)))]))]);
    recovery.search(Write::Txn(&nested)).unwrap();
    recovery.search(Write::Put(&put(&key(2), &value(2)))).unwrap();
    recovery.search(Write::Put(&put(&key(4), &value(9)))).unwrap();
    assert!(!recovery.is_complete());
    recovery.finish().unwrap();

    member.flush();
    member.assert_readable(0..4);
    assert_eq!(member.fixture.reader.lost_values(), [lost(4)]);

    // Once no value is missing, a checkpoint replaces the damaged file, so the copies survive a
    // restart.
    member.fixture.delete(&key(4), "");
    member.compact();
    member.flush();
    member.restart();
    member.assert_readable(0..4);
}

#[test]
fn the_versions_of_a_busy_key_are_found_wherever_the_log_begins() {
    // The log begins long before the first lost version, or in the middle of them.
    for (first_logged, lost_count) in [(0, 0), (150, 50)] {
        let mut member = Member::with_keys(0);
        for number in 100..200 {
            member.fixture.put("busy", &value(number));
        }
        member.fixture.try_put(PutRequest { ignore_value: true, ..put("busy", "") }).unwrap();
        member.flush();

        for file in &member.checkpoints.files {
            file.body.bytes.lock().unwrap().clear();
        }
        member.restart();

        let store = &member.fixture.store;
        let mut recovery = store.begin_recovery(SearchScope::DamagedFiles, Vec::new()).unwrap();
        for number in first_logged..200 {
            recovery.search(Write::Put(&put("busy", &value(number)))).unwrap();
        }
        recovery.finish().unwrap();

        assert_eq!(member.fixture.reader.view().find_lost_values().len(), lost_count);
    }
}
