//! Tests of leases, their keys and the leader's timers.

use std::time::Duration;

use quorate_proto::entry::{LeasedTxn, NewLease};
use quorate_proto::etcdserverpb::{PutRequest, TxnRequest};
use quorate_proto::lessor::{Expiry, TimerQuery, TimerState};
use quorate_store::{Error, Grantee, LEASE_TTL_MAX, LeaseStatus, Lessor, WorkLimit};

use crate::fixture::{Fixture, op, put, txn};
use crate::snapshot::{bytes, restore, restored};

fn grant(fixture: &mut Fixture, id: i64, ttl: i64) {
    fixture.grant(id, ttl).unwrap();
    fixture.attach(&id.to_string(), id);
}

/// Starts the timers of a term, with one second of grace.
fn elect(fixture: &Fixture, term: u64, now: u64) -> Lessor {
    let lessor = fixture.store.lessor(Duration::from_secs(1));
    lessor.answer(term, || Duration::from_secs(now), &[]).unwrap();
    lessor
}

fn renew(lessor: &Lessor, term: u64, now: u64, id: i64) -> Option<TimerState> {
    lessor.answer(term, || Duration::from_secs(now), &[TimerQuery { id, renews: true }])?.pop()
}

/// Returns the granted and the remaining time to live, without a renewal.
fn remaining(lessor: &Lessor, now: u64, id: i64) -> (i64, i64) {
    let queries = [TimerQuery { id, renews: false }];
    let state = lessor.answer(1, || Duration::from_secs(now), &queries).unwrap().remove(0);
    (state.granted_ttl, state.ttl)
}

fn due(lessor: &Lessor, now: u64) -> Option<Expiry> {
    lessor.expire(lessor.tick(|| Duration::from_secs(now))?)
}

fn commit(fixture: &mut Fixture, term: u64, expiry: Expiry) {
    fixture.store.expire(term, &expiry).unwrap();
}

/// Commits all due expiries, and returns the remaining leases.
fn tick(fixture: &mut Fixture, lessor: &Lessor, now: u64) -> Vec<i64> {
    while let Some(expiry) = due(lessor, now) {
        commit(fixture, expiry.term, expiry);
    }
    fixture.reader.leases()
}

#[test]
fn a_lease_ends_after_the_election_its_grant_or_its_renewal() {
    let mut fixture = Fixture::new();
    grant(&mut fixture, 1, 10);
    grant(&mut fixture, 2, 10);
    let lessor = elect(&fixture, 1, 100);
    assert_eq!(renew(&lessor, 1, 105, 2).unwrap().ttl, 10);
    grant(&mut fixture, 3, 2);
    for (now, alive) in
        [(110, &[1, 2, 3][..]), (111, &[2, 3]), (112, &[2]), (114, &[2]), (115, &[])]
    {
        assert_eq!(tick(&mut fixture, &lessor, now), alive, "at {now}");
    }
    assert_eq!((fixture.store.status().keys, fixture.reader.lease_status().expired), (0, 3));
}

#[test]
fn only_a_new_leader_renews_an_expiring_lease() {
    let mut fixture = Fixture::new();
    grant(&mut fixture, 1, 10);
    let lessor = elect(&fixture, 1, 0);
    let late = due(&lessor, 11).unwrap();
    assert!(renew(&lessor, 1, 11, 1).unwrap().is_expiring);
    lessor.step_down(1);
    assert_eq!(renew(&lessor, 1, 12, 1), None);
    assert_eq!(renew(&lessor, 2, 12, 1).unwrap().ttl, 10);
    commit(&mut fixture, 2, late);
    lessor.step_down(1);
    assert_eq!(tick(&mut fixture, &lessor, 21), [1]);
    assert!(tick(&mut fixture, &lessor, 22).is_empty());
}

#[test]
fn an_expiry_spares_a_new_lease_with_the_same_id() {
    let mut fixture = Fixture::new();
    grant(&mut fixture, 1, 10);
    let lessor = elect(&fixture, 1, 0);
    let late = due(&lessor, 11).unwrap();
    fixture.revoke(1).unwrap();
    grant(&mut fixture, 1, 10);
    commit(&mut fixture, 1, late);
    assert_eq!(tick(&mut fixture, &lessor, 12), [1]);
}

#[test]
fn many_restored_leases_expire_in_bounded_batches() {
    let mut original = Fixture::new();
    let mut fixture = Fixture::new();
    let mut bytes = Vec::new();
    (1..=3000).for_each(|id| grant(&mut original, id, 5));
    original.store.snapshot().write_to(&mut bytes).unwrap();
    fixture.store.restore(&mut &bytes[..]).unwrap();
    let lessor = elect(&fixture, 1, 0);
    assert_eq!(due(&lessor, 6).unwrap().leases.len(), 1024);
    assert_eq!(due(&lessor, 6), due(&elect(&original, 1, 0), 6));
    assert!(tick(&mut fixture, &lessor, 6).is_empty());
    assert_eq!(fixture.store.status().keys, 0);
}

#[test]
fn renewals_and_grants_after_a_tick_precede_its_expiry() {
    let mut fixture = Fixture::new();
    grant(&mut fixture, 1, 10);
    let lessor = elect(&fixture, 1, 0);
    let due = lessor.tick(|| Duration::from_secs(11)).unwrap();
    grant(&mut fixture, 2, 10);
    assert_eq!(renew(&lessor, 1, 20, 1).unwrap().ttl, 10);
    assert_eq!(lessor.expire(due), None);
}

#[test]
fn a_grant_needs_a_new_id_and_a_valid_time_to_live() {
    let mut fixture = Fixture::new();
    for (id, ttl, expected) in [
        (0, 5, Err(Error::Malformed)),
        (1, 0, Err(Error::Malformed)),
        (1, -1, Err(Error::Malformed)),
        (1, LEASE_TTL_MAX + 1, Err(Error::LeaseTtlTooLarge)),
        (1, LEASE_TTL_MAX, Ok((1, LEASE_TTL_MAX))),
        (1, 5, Err(Error::LeaseExists)),
        (-2, 1, Ok((-2, 1))),
    ] {
        assert_eq!(fixture.grant(id, ttl).map(|lease| (lease.id, lease.ttl)), expected);
    }
    assert_eq!(fixture.reader.leases(), [-2, 1]);
    assert!(fixture.store.snapshot().leases().eq([(-2, 1), (1, LEASE_TTL_MAX)]));
}

#[test]
fn a_revocation_deletes_the_keys_that_the_lease_still_has() {
    let mut fixture = Fixture::new();
    grant(&mut fixture, 1, 10);
    grant(&mut fixture, 2, 10);
    for (key, lease) in [("c", 1), ("a", 1), ("b", 1), ("b", 2), ("1", 0)] {
        fixture.attach(key, lease);
    }
    assert_eq!(fixture.reader.lease_keys(1).unwrap(), ["a", "c"]);
    let key_from = |from: &str| fixture.reader.lease_key_from(1, from.as_bytes());
    assert_eq!(["a", "b", "d"].map(key_from), [Some("a".into()), Some("c".into()), None]);
    assert_eq!((fixture.revoke(1), fixture.revoke(1)), (Ok(9), Err(Error::LeaseNotFound)));
    assert_eq!((fixture.reader.lease_keys(1), fixture.store.status().keys), (None, 3));
    assert_eq!(fixture.reader.lease_keys(2).unwrap(), ["2", "b"]);
}

#[test]
fn a_query_returns_the_remaining_time_without_renewing() {
    let mut fixture = Fixture::new();
    grant(&mut fixture, 1, 10);
    let lessor = elect(&fixture, 1, 100);
    assert_eq!(remaining(&lessor, 100, 1), (10, 10), "the grace is not reported");
    assert_eq!(remaining(&lessor, 104, 1), (10, 7));
    assert_eq!(remaining(&lessor, 104, 2), (0, -1));
    grant(&mut fixture, 2, 5);
    assert_eq!(remaining(&lessor, 105, 2), (5, 5), "the timer starts at the next tick");
    assert_eq!(due(&lessor, 106), None);
    assert_eq!(remaining(&lessor, 108, 2), (5, 3));
    assert_eq!(remaining(&lessor, 120, 1), (10, 0));
}

#[test]
fn a_renewal_counts_from_its_arrival_and_never_shortens_a_lease() {
    let mut fixture = Fixture::new();
    grant(&mut fixture, 1, 10);
    let lessor = elect(&fixture, 1, 0);
    lessor.on_received(Duration::from_secs(8), &[TimerQuery { id: 1, renews: true }]);
    renew(&lessor, 1, 5, 1).unwrap();
    assert_eq!(tick(&mut fixture, &lessor, 17), [1]);
    assert!(tick(&mut fixture, &lessor, 18).is_empty());
}

#[test]
fn the_deadline_is_the_time_from_which_a_tick_has_work() {
    const TTL: u64 = 10;
    const FIRST_TICK: u64 = 100;
    let mut fixture = Fixture::new();
    let lessor = elect(&fixture, 1, 0);
    assert_eq!(lessor.deadline(), None);

    // A new lease needs a tick, which starts its timer.
    grant(&mut fixture, 1, TTL.cast_signed());
    assert_eq!(lessor.deadline(), Some(Duration::ZERO));

    tick(&mut fixture, &lessor, FIRST_TICK);
    assert_eq!(lessor.deadline(), Some(Duration::from_secs(FIRST_TICK + TTL)));

    // The proposal of an expiry may fail, so the work remains until the lease has ended.
    let expiry = due(&lessor, FIRST_TICK + TTL).unwrap();
    assert_eq!(lessor.deadline(), Some(Duration::ZERO));

    commit(&mut fixture, 1, expiry);
    assert_eq!(lessor.deadline(), None);
}

#[test]
fn a_revoked_lease_leaves_no_timer() {
    let mut fixture = Fixture::new();
    let lessor = elect(&fixture, 1, 0);
    grant(&mut fixture, 1, 10);
    assert_eq!(due(&lessor, 0), None);
    grant(&mut fixture, 2, 10);
    fixture.revoke(1).unwrap();
    fixture.revoke(2).unwrap();
    assert_eq!(lessor.tick(|| Duration::from_secs(99)), None);
}

#[test]
fn an_expiry_continues_after_a_batch_of_renewed_leases() {
    let mut fixture = Fixture::new();
    (1..=1_025).for_each(|id| grant(&mut fixture, id, 10));
    let lessor = elect(&fixture, 1, 0);
    assert!((1..=1_024).all(|id| renew(&lessor, 1, 5, id).is_some()));
    assert!(due(&lessor, 11).unwrap().leases.is_empty());
    assert_eq!(due(&lessor, 11).unwrap().leases[0].id, 1_025);
}

#[test]
fn the_counters_include_only_successful_renewals_and_survive_a_restore() {
    let mut fixture = Fixture::new();
    (1..=5).for_each(|id| grant(&mut fixture, id, 10 * id));
    let lessor = elect(&fixture, 1, 0);
    fixture.revoke(5).unwrap();
    let expiry = due(&lessor, 11).unwrap();
    // Lease 1 is expiring, and lease 5 has ended.
    assert!((1..=5).all(|id| renew(&lessor, 1, 11, id).is_some()));
    remaining(&lessor, 11, 2);
    commit(&mut fixture, 1, expiry);
    let status = LeaseStatus { leases: 3, granted: 5, revoked: 2, expired: 1, renewed: 3 };
    assert_eq!(fixture.reader.lease_status(), status);
    restore(&mut fixture.store, &bytes(&Fixture::new().store)).unwrap();
    assert_eq!(fixture.reader.lease_status(), LeaseStatus { leases: 0, ..status });
    assert_eq!(renew(&lessor, 1, 12, 2), None, "a restore ends the timers");
}

/// Runs a transaction with a new lease, and returns the lease.
fn leased(fixture: &mut Fixture, random: u64, txn: TxnRequest) -> Result<i64, Error> {
    fixture
        .store
        .leased_txn(LeasedTxn { ttl: 9, txn, random }, WorkLimit::Bounded)
        .map(|reply| reply.lease)
}

fn puts(keys: &[&str]) -> TxnRequest {
    txn(keys.iter().map(|key| op(put(key, ""))).collect())
}

#[test]
fn a_generated_id_is_positive_and_never_that_of_another_lease() {
    let mut fixture = Fixture::new();
    fixture.grant(i64::MAX, 1).unwrap();
    fixture.grant(1, 1).unwrap();
    assert_eq!(leased(&mut fixture, u64::MAX, puts(&["a"])), Ok(2));
    assert_eq!(fixture.get("a").unwrap().lease, 2);
    let granted = fixture.store.new_lease(NewLease { ttl: 9, random: 0 }).unwrap();
    assert_eq!((granted.id, granted.ttl), (3, 9));
    fixture.attach("b", 3);
    fixture.delete("b", "");
    assert!(fixture.reader.leases().contains(&3), "a granted lease outlives its keys");
}

#[test]
fn the_lease_of_a_write_ends_with_its_last_key() {
    let mut original = Fixture::new();
    for (id, keys) in [(1, &["a", "b"][..]), (2, &["c"][..]), (3, &["d"][..]), (4, &["e"][..])] {
        leased(&mut original, id, puts(keys)).unwrap();
    }
    let mut copy = Fixture::new();
    restore(&mut copy.store, &bytes(&original.store)).unwrap();
    for fixture in [&mut original, &mut copy] {
        let lessor = elect(fixture, 1, 0);
        fixture.put("a", "permanent");
        fixture.attach("b", 1);
        // The lease has no key between these two operations.
        let successor = PutRequest { lease: 4, ..put("f", "") };
        fixture.txn(txn(vec![op(put("e", "")), op(successor)])).unwrap();
        assert_eq!(fixture.reader.leases(), [1, 2, 3, 4]);
        fixture.delete("b", "d");
        assert_eq!(leased(fixture, 5, puts(&["d"])), Ok(5));
        fixture.put("f", "permanent");
        assert_eq!(fixture.reader.leases(), [5]);
        assert_eq!(due(&lessor, 99), None, "only the new lease has a timer, which starts now");
    }
    assert_eq!(bytes(&original.store), bytes(&copy.store));
}

#[test]
fn a_write_that_sets_no_key_leaves_no_lease() {
    let mut fixture = Fixture::new();
    assert_eq!(leased(&mut fixture, 1, puts(&[])), Ok(0));
    let invalid = txn(vec![op(PutRequest { ignore_value: true, ..put("missing", "") })]);
    assert_eq!(leased(&mut fixture, 1, invalid), Err(Error::KeyNotFound));
    assert_eq!(fixture.reader.lease_status().leases, 0);
}

#[test]
fn only_leases_without_keys_count_against_their_grantee() {
    let mut fixture = Fixture::new();
    let user = 300.try_into().unwrap();
    let other = 1 << Grantee::SUFFIX_BITS;
    let assert_counts = |fixture: &Fixture, expected: [u64; 3]| {
        let grantees = [Grantee::of(1, None), Grantee::of(other, None), Grantee::User(user)];
        for reader in [fixture.store.reader(), restored(&bytes(&fixture.store)).unwrap().reader()] {
            assert_eq!(grantees.map(|grantee| reader.empty_lease_bytes(grantee) / 448), expected);
        }
    };
    for id in [1, 2, 3, other] {
        fixture.grant(id, 9).unwrap();
    }
    fixture.store.set_lease_user(3, user);
    assert_counts(&fixture, [2, 1, 1]);
    fixture.attach("a", 3);
    fixture.attach("b", 3);
    assert_counts(&fixture, [2, 1, 0]);
    fixture.attach("a", 1);
    assert_counts(&fixture, [1, 1, 0]);
    fixture.delete("b", "");
    assert_counts(&fixture, [1, 1, 1]);
    for id in [1, 3, other] {
        fixture.revoke(id).unwrap();
    }
    assert_counts(&fixture, [1, 0, 0]);
}

/// Returns the first leader of lease 1, which lasts 1000 s, and its checkpoint after 400 s.
fn first_checkpoint(fixture: &mut Fixture) -> (Lessor, Expiry) {
    grant(fixture, 1, 1000);
    let lessor = elect(fixture, 1, 0);
    assert_eq!(due(&lessor, 400), None, "checkpoints are optional");
    let lessor = lessor.with_checkpoints(true);
    let checkpoint = due(&lessor, 400).unwrap();
    (lessor, checkpoint)
}

#[test]
fn the_remaining_time_of_a_checkpoint_survives_a_snapshot_and_an_election() {
    let mut fixture = Fixture::new();
    let (first, checkpoint) = first_checkpoint(&mut fixture);
    commit(&mut fixture, 1, checkpoint);
    assert_eq!(remaining(&first, 400, 1), (1000, 601));
    assert_eq!(due(&first, 700), None, "the checkpoint does not move the deadline");
    let snapshot = bytes(&fixture.store);
    restore(&mut fixture.store, &snapshot).unwrap();
    let second = elect(&fixture, 2, 0);
    assert_eq!(tick(&mut fixture, &second, 602), [1]);
    assert_eq!(tick(&mut fixture, &second, 603), [0; 0]);
}

#[test]
fn a_snapshot_is_rejected_unless_each_checkpoint_shortens_its_lease() {
    /// The offset of the first lease's remaining time.
    const REMAINING_AT: usize = 74;
    let mut fixture = Fixture::new();
    let (_, checkpoint) = first_checkpoint(&mut fixture);
    commit(&mut fixture, 1, checkpoint);
    let (_, ttl) = fixture.store.snapshot().leases().next().unwrap();

    for (remaining, is_valid) in [(0, false), (1, true), (ttl - 1, true), (ttl, false)] {
        let mut snapshot = bytes(&fixture.store);
        *snapshot[REMAINING_AT..].first_chunk_mut().unwrap() = remaining.to_le_bytes();

        assert_eq!(restored(&snapshot).is_ok(), is_valid, "{remaining} s");
    }
}

#[test]
fn a_renewal_waits_until_no_checkpoint_can_shorten_it() {
    // The checkpoint is applied before the renewal, before the reset, or after the reset.
    for position in 0..3 {
        let mut fixture = Fixture::new();
        let (first, checkpoint) = first_checkpoint(&mut fixture);
        let maybe_commit = |fixture: &mut Fixture, now| {
            if now == position {
                commit(fixture, 1, checkpoint.clone());
            }
        };
        maybe_commit(&mut fixture, 0);
        assert!(renew(&first, 1, 401, 1).unwrap().is_expiring);
        let reset = due(&first, 401).unwrap();
        maybe_commit(&mut fixture, 1);
        commit(&mut fixture, 1, reset);
        if position == 1 {
            assert!(renew(&first, 1, 401, 1).unwrap().is_expiring);
            tick(&mut fixture, &first, 401);
        }
        assert_eq!(renew(&first, 1, 401, 1).unwrap().ttl, 1000);
        maybe_commit(&mut fixture, 2);
        let second = elect(&fixture, 2, 0);
        assert_eq!(tick(&mut fixture, &second, 1000), [1]);
        assert_eq!(tick(&mut fixture, &second, 1001), [0; 0]);
    }
}

#[test]
fn a_leader_without_checkpoints_resets_an_inherited_one_and_ignores_a_late_one() {
    for term in [1, 2] {
        let mut fixture = Fixture::new();
        let (_, checkpoint) = first_checkpoint(&mut fixture);
        commit(&mut fixture, term, checkpoint);
        let second = elect(&fixture, 2, 0);
        assert_eq!(renew(&second, 2, 1, 1).unwrap().is_expiring, term == 1);
        tick(&mut fixture, &second, 1);
        assert_eq!(renew(&second, 2, 1, 1).unwrap().ttl, 1000);
    }
}
