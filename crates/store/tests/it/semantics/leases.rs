//! Tests of leases, their keys and the leader's timers. All times are in seconds.

use std::time::Duration;

use quorate_proto::entry::{LeasedTxn, NewLease};
use quorate_proto::etcdserverpb::{PutRequest, TxnRequest};
use quorate_proto::lessor::{Expiry, TimerQuery, TimerState};
use quorate_store::{Error, Grantee, LEASE_TTL_MAX, LeaseStatus, Lessor, WorkLimit};

use crate::fixture::{Fixture, op, put, txn};
use crate::snapshot::{bytes, restore, restored};

/// The lease of most tests, and its time to live.
const LEASE: i64 = 1;
const TTL: i64 = 10;

/// The time to live of a lease that is long enough for checkpoints.
const LONG_TTL: i64 = 1000;

/// The terms of two consecutive leaders.
const TERM: u64 = 1;
const NEXT_TERM: u64 = 2;

/// The time that a new leader adds to each lease.
const GRACE: u64 = 1;

/// The time at which a lease with [`TTL`] ends after an election at time 0.
const END: u64 = TTL.cast_unsigned() + GRACE;

/// The number of timers that one expiry examines.
const BATCH: i64 = 1024;

/// Grants a lease, and attaches a key that is named after its id.
fn grant(fixture: &mut Fixture, id: i64, ttl: i64) {
    fixture.grant(id, ttl).unwrap();
    fixture.attach(&id.to_string(), id);
}

/// Starts the timers of a new leader.
fn elect(fixture: &Fixture, term: u64, now: Duration) -> Lessor {
    let lessor = fixture.store.lessor(Duration::from_secs(GRACE));
    lessor.answer(term, || now, &[]).unwrap();
    lessor
}

/// Returns the time `seconds` after the start of the test's clock.
const fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Renews a lease. Returns `None` if the lessor has no timers for this term.
fn renew(lessor: &Lessor, term: u64, now: Duration, id: i64) -> Option<TimerState> {
    lessor.answer(term, || now, &[TimerQuery { id, renews: true }])?.pop()
}

/// Returns the state of a lease's timer, without a renewal.
fn query(lessor: &Lessor, now: Duration, id: i64) -> TimerState {
    lessor.answer(TERM, || now, &[TimerQuery { id, renews: false }]).unwrap().remove(0)
}

/// Runs a tick, and returns the entry that the leader would propose.
fn propose(lessor: &Lessor, now: Duration) -> Option<Expiry> {
    lessor.expire(lessor.tick(|| now)?)
}

/// Applies an expiry as an entry of `term`.
fn commit(fixture: &mut Fixture, term: u64, expiry: Expiry) {
    fixture.store.expire(term, &expiry).unwrap();
}

/// Commits all due expiries, and returns the remaining leases.
fn leases_at(fixture: &mut Fixture, lessor: &Lessor, now: Duration) -> Vec<i64> {
    while let Some(expiry) = propose(lessor, now) {
        commit(fixture, expiry.term, expiry);
    }
    fixture.reader.leases()
}

#[test]
fn a_lease_ends_after_the_election_its_grant_or_its_renewal() {
    const INHERITED: i64 = 1;
    const RENEWED: i64 = 2;
    const NEW: i64 = 3;
    let mut fixture = Fixture::new();
    grant(&mut fixture, INHERITED, TTL);
    grant(&mut fixture, RENEWED, TTL);
    let lessor = elect(&fixture, TERM, at(100));

    let renewal = renew(&lessor, TERM, at(105), RENEWED).unwrap();
    assert_eq!(renewal.ttl, TTL);

    // This lease lasts two seconds from the next tick, which is at 110.
    grant(&mut fixture, NEW, 2);

    for (now, alive) in [
        (110, &[INHERITED, RENEWED, NEW][..]),
        (111, &[RENEWED, NEW]),
        (112, &[RENEWED]),
        (114, &[RENEWED]),
        (115, &[]),
    ] {
        assert_eq!(leases_at(&mut fixture, &lessor, at(now)), alive, "at {now}");
    }
    assert_eq!(fixture.store.status().keys, 0);
    assert_eq!(fixture.reader.lease_status().expired, 3);
}

#[test]
fn only_a_new_leader_renews_an_expiring_lease() {
    let mut fixture = Fixture::new();
    grant(&mut fixture, LEASE, TTL);
    let lessor = elect(&fixture, TERM, at(0));
    let late_expiry = propose(&lessor, at(END)).unwrap();

    let after_proposal = renew(&lessor, TERM, at(END), LEASE).unwrap();
    assert!(after_proposal.is_expiring);

    lessor.step_down(TERM);
    let after_step_down = renew(&lessor, TERM, at(12), LEASE);
    assert_eq!(after_step_down, None);

    let in_next_term = renew(&lessor, NEXT_TERM, at(12), LEASE).unwrap();
    assert_eq!(in_next_term.ttl, TTL);

    // Apply the old term's expiry and step-down late. Neither affects the lease, which was renewed
    // at 12 and so ends at 22.
    commit(&mut fixture, NEXT_TERM, late_expiry);
    lessor.step_down(TERM);
    assert_eq!(leases_at(&mut fixture, &lessor, at(21)), [LEASE]);
    assert!(leases_at(&mut fixture, &lessor, at(22)).is_empty());
}

#[test]
fn an_expiry_spares_a_new_lease_with_the_same_id() {
    let mut fixture = Fixture::new();
    grant(&mut fixture, LEASE, TTL);
    let lessor = elect(&fixture, TERM, at(0));
    let late_expiry = propose(&lessor, at(END)).unwrap();

    fixture.revoke(LEASE).unwrap();
    grant(&mut fixture, LEASE, TTL);
    commit(&mut fixture, TERM, late_expiry);

    assert_eq!(leases_at(&mut fixture, &lessor, at(END + 1)), [LEASE]);
}

#[test]
fn many_restored_leases_expire_in_bounded_batches() {
    const SHORT_TTL: i64 = 5;
    let end = at(SHORT_TTL.cast_unsigned() + GRACE);
    let mut original = Fixture::new();
    for id in 1..=3000 {
        grant(&mut original, id, SHORT_TTL);
    }
    let mut copy = Fixture::new();
    restore(&mut copy.store, &bytes(&original.store)).unwrap();
    let lessor = elect(&copy, TERM, at(0));

    let first = propose(&lessor, end).unwrap();
    assert_eq!(i64::try_from(first.leases.len()), Ok(BATCH));

    let repeated = propose(&lessor, end);
    let of_original = propose(&elect(&original, TERM, at(0)), end);
    assert_eq!(repeated, of_original);

    assert!(leases_at(&mut copy, &lessor, end).is_empty());
    assert_eq!(copy.store.status().keys, 0);
}

#[test]
fn renewals_and_grants_after_a_tick_precede_its_expiry() {
    let mut fixture = Fixture::new();
    grant(&mut fixture, LEASE, TTL);
    let lessor = elect(&fixture, TERM, at(0));
    let due = lessor.tick(|| at(END)).unwrap();

    grant(&mut fixture, LEASE + 1, TTL);
    let renewal = renew(&lessor, TERM, at(20), LEASE).unwrap();
    let expiry = lessor.expire(due);

    assert_eq!(renewal.ttl, TTL);
    assert_eq!(expiry, None);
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
        let granted = fixture.grant(id, ttl).map(|lease| (lease.id, lease.ttl));
        assert_eq!(granted, expected);
    }

    assert_eq!(fixture.reader.leases(), [-2, 1]);
    assert!(fixture.store.snapshot().leases().eq([(-2, 1), (1, LEASE_TTL_MAX)]));
}

/// Returns a store in which lease 1 has the keys `a` and `c`, and has lost the keys `1` and `b`.
fn with_moved_keys() -> Fixture {
    const NO_LEASE: i64 = 0;
    let mut fixture = Fixture::new();
    grant(&mut fixture, 1, TTL);
    grant(&mut fixture, 2, TTL);

    for (key, lease) in [("c", 1), ("a", 1), ("b", 1), ("b", 2), ("1", NO_LEASE)] {
        fixture.attach(key, lease);
    }
    fixture
}

#[test]
fn a_lease_lists_its_current_keys_in_order() {
    let fixture = with_moved_keys();
    let key_from = |from: &str| fixture.reader.lease_key_from(1, from.as_bytes());

    assert_eq!(fixture.reader.lease_keys(1).unwrap(), ["a", "c"]);
    assert_eq!(key_from("a"), Some("a".into()));
    assert_eq!(key_from("b"), Some("c".into()));
    assert_eq!(key_from("d"), None);
}

#[test]
fn a_revocation_deletes_the_keys_that_the_lease_still_has() {
    let mut fixture = with_moved_keys();
    let revision = fixture.reader.revision();

    let first = fixture.revoke(1);
    let repeated = fixture.revoke(1);

    assert_eq!(first, Ok(revision + 1));
    assert_eq!(repeated, Err(Error::LeaseNotFound));
    assert_eq!(fixture.reader.lease_keys(1), None);
    assert_eq!(fixture.reader.lease_keys(2).unwrap(), ["2", "b"]);
    assert_eq!(fixture.store.status().keys, 3, "the keys 1, 2 and b remain");
}

#[test]
fn a_query_returns_the_remaining_time_without_renewing() {
    const LATER_LEASE: i64 = 2;
    let mut fixture = Fixture::new();
    grant(&mut fixture, LEASE, TTL);
    let lessor = elect(&fixture, TERM, at(100));
    // Returns the granted and the remaining time to live.
    let times = |now, id| {
        let state = query(&lessor, now, id);
        (state.granted_ttl, state.ttl)
    };

    assert_eq!(times(at(100), LEASE), (TTL, TTL), "the grace is not reported");
    assert_eq!(times(at(104), LEASE), (TTL, 7));
    assert_eq!(times(at(104), LATER_LEASE), (0, -1), "etcd reports a missing lease like this");

    grant(&mut fixture, LATER_LEASE, 5);
    assert_eq!(times(at(105), LATER_LEASE), (5, 5), "the timer starts at the next tick");

    let expiry = propose(&lessor, at(106));
    assert_eq!(expiry, None);
    assert_eq!(times(at(108), LATER_LEASE), (5, 3));
    assert_eq!(times(at(120), LEASE), (TTL, 0));
}

#[test]
fn a_renewal_counts_from_its_arrival_and_never_shortens_a_lease() {
    let mut fixture = Fixture::new();
    grant(&mut fixture, LEASE, TTL);
    let lessor = elect(&fixture, TERM, at(0));

    // The renewal at 8 moves the end to 18. The second renewal has read the clock earlier, at 5,
    // and must not move the end back to 15.
    lessor.on_received(at(8), &[TimerQuery { id: LEASE, renews: true }]);
    renew(&lessor, TERM, at(5), LEASE).unwrap();

    assert_eq!(leases_at(&mut fixture, &lessor, at(17)), [LEASE]);
    assert!(leases_at(&mut fixture, &lessor, at(18)).is_empty());
}

#[test]
fn the_deadline_is_the_time_from_which_a_tick_has_work() {
    const FIRST_TICK: u64 = 100;
    let end = at(FIRST_TICK + TTL.cast_unsigned());
    let mut fixture = Fixture::new();
    let lessor = elect(&fixture, TERM, at(0));
    assert_eq!(lessor.deadline(), None);

    // A new lease needs a tick, which starts its timer.
    grant(&mut fixture, LEASE, TTL);
    assert_eq!(lessor.deadline(), Some(Duration::ZERO));

    leases_at(&mut fixture, &lessor, at(FIRST_TICK));
    assert_eq!(lessor.deadline(), Some(end));

    // The proposal of an expiry may fail, so the lessor keeps asking for a tick until the lease has
    // ended.
    let expiry = propose(&lessor, end).unwrap();
    assert_eq!(lessor.deadline(), Some(Duration::ZERO));

    commit(&mut fixture, TERM, expiry);
    assert_eq!(lessor.deadline(), None);
}

#[test]
fn a_revoked_lease_leaves_no_timer() {
    // A tick starts the timer of the first lease. The second lease still waits for its timer.
    let mut fixture = Fixture::new();
    let lessor = elect(&fixture, TERM, at(0));
    grant(&mut fixture, 1, TTL);
    let expiry = propose(&lessor, at(0));
    assert_eq!(expiry, None);
    grant(&mut fixture, 2, TTL);

    fixture.revoke(1).unwrap();
    fixture.revoke(2).unwrap();

    let due = lessor.tick(|| at(99));
    assert_eq!(due, None);
}

#[test]
fn an_expiry_continues_after_a_batch_of_renewed_leases() {
    const LAST: i64 = BATCH + 1;
    let mut fixture = Fixture::new();
    for id in 1..=LAST {
        grant(&mut fixture, id, TTL);
    }
    let lessor = elect(&fixture, TERM, at(0));
    for id in 1..LAST {
        renew(&lessor, TERM, at(5), id).unwrap();
    }

    let first = propose(&lessor, at(END)).unwrap();
    let second = propose(&lessor, at(END)).unwrap();

    assert!(first.leases.is_empty());
    assert_eq!(second.leases[0].id, LAST);
}

#[test]
fn the_counters_include_only_successful_renewals_and_survive_a_restore() {
    let mut fixture = Fixture::new();
    for id in 1..=5 {
        grant(&mut fixture, id, TTL * id);
    }
    let lessor = elect(&fixture, TERM, at(0));
    fixture.revoke(5).unwrap();
    let expiry = propose(&lessor, at(END)).unwrap();

    // Lease 1 is expiring, and lease 5 has ended. The counter omits their renewals and the query.
    for id in 1..=5 {
        renew(&lessor, TERM, at(END), id).unwrap();
    }
    query(&lessor, at(END), 2);
    commit(&mut fixture, TERM, expiry);
    let status =
        LeaseStatus { leases: 3, empty: 0, granted: 5, revoked: 2, expired: 1, renewed: 3 };
    assert_eq!(fixture.reader.lease_status(), status);

    restore(&mut fixture.store, &bytes(&Fixture::new().store)).unwrap();
    assert_eq!(fixture.reader.lease_status(), LeaseStatus { leases: 0, ..status });

    let renewal = renew(&lessor, TERM, at(END + 1), 2);
    assert_eq!(renewal, None, "a restore ends the timers");
}

/// Runs a transaction with a new lease, whose id the store derives from `random`. Returns that id,
/// or 0 if no lease remains.
fn write_with_lease(fixture: &mut Fixture, random: u64, txn: TxnRequest) -> Result<i64, Error> {
    fixture
        .store
        .leased_txn(LeasedTxn { ttl: 9, txn, random }, None, WorkLimit::Bounded)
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

    // The search for a free id begins at the highest one, wraps around, and skips 0 and 1.
    let lease = write_with_lease(&mut fixture, u64::MAX, puts(&["a"]));
    assert_eq!(lease, Ok(2));
    assert_eq!(fixture.get("a").unwrap().lease, 2);

    let granted = fixture.store.new_lease(NewLease { ttl: 9, random: 0 }, None).unwrap();
    assert_eq!(granted.id, 3);
    assert_eq!(granted.ttl, 9);
}

#[test]
fn a_granted_lease_with_a_generated_id_outlives_its_keys() {
    let mut fixture = Fixture::new();
    let id = fixture.store.new_lease(NewLease { ttl: 9, random: 0 }, None).unwrap().id;

    fixture.attach("b", id);
    fixture.delete("b", "");

    assert_eq!(fixture.reader.leases(), [id]);
}

#[test]
fn the_lease_of_a_write_ends_with_its_last_key() {
    let mut original = Fixture::new();
    for (id, keys) in [(1, &["a", "b"][..]), (2, &["c"]), (3, &["d"]), (4, &["e"])] {
        write_with_lease(&mut original, id, puts(keys)).unwrap();
    }
    let mut copy = Fixture::new();
    restore(&mut copy.store, &bytes(&original.store)).unwrap();

    for fixture in [&mut original, &mut copy] {
        let lessor = elect(fixture, TERM, at(0));

        // Lease 1 keeps one key. Lease 4 has no key only in the middle of a transaction.
        fixture.put("a", "permanent");
        fixture.attach("b", 1);
        let successor = PutRequest { lease: 4, ..put("f", "") };
        fixture.txn(txn(vec![op(put("e", "")), op(successor)])).unwrap();
        assert_eq!(fixture.reader.leases(), [1, 2, 3, 4]);

        // Each lease loses its last key: to a deletion, to another lease, or to a plain put.
        fixture.delete("b", "d");
        let new_lease = write_with_lease(fixture, 5, puts(&["d"]));
        fixture.put("f", "permanent");
        assert_eq!(new_lease, Ok(5));
        assert_eq!(fixture.reader.leases(), [5]);

        let expiry = propose(&lessor, at(99));
        assert_eq!(expiry, None, "only the new lease has a timer, which starts now");
    }

    assert_eq!(bytes(&original.store), bytes(&copy.store));
}

#[test]
fn a_write_that_sets_no_key_leaves_no_lease() {
    let mut fixture = Fixture::new();
    let invalid = txn(vec![op(PutRequest { ignore_value: true, ..put("missing", "") })]);

    let empty = write_with_lease(&mut fixture, 1, puts(&[]));
    let failed = write_with_lease(&mut fixture, 1, invalid);

    assert_eq!(empty, Ok(0));
    assert_eq!(failed, Err(Error::KeyNotFound));
    assert_eq!(fixture.reader.lease_status().leases, 0);
}

#[test]
fn only_leases_without_keys_count_against_their_grantee() {
    const LEASE_BYTES: u64 = 448;
    let mut fixture = Fixture::new();
    let user = 300.try_into().unwrap();
    // Without a user, the prefix of an id determines the grantee. The ids 1 to 3 share a prefix.
    let other = 1 << Grantee::SUFFIX_BITS;

    // Checks the number of empty leases of both prefixes and of the user, also after a restore.
    let assert_counts = |fixture: &Fixture, expected: [u64; 3]| {
        let grantees = [Grantee::of(1, None), Grantee::of(other, None), Grantee::User(user)];
        for reader in [fixture.store.reader(), restored(&bytes(&fixture.store)).unwrap().reader()] {
            assert_eq!(
                grantees.map(|grantee| reader.empty_lease_bytes(grantee) / LEASE_BYTES),
                expected
            );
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

/// Grants a lease with [`LONG_TTL`]. Returns its first leader, and the checkpoint that this leader
/// proposes after 400 s. A checkpoint records the remaining time of leases for later leaders.
fn first_checkpoint(fixture: &mut Fixture) -> (Lessor, Expiry) {
    grant(fixture, LEASE, LONG_TTL);
    let lessor = elect(fixture, TERM, at(0));
    let by_default = propose(&lessor, at(400));
    assert_eq!(by_default, None, "checkpoints are optional");

    let lessor = lessor.with_checkpoints(true);
    let checkpoint = propose(&lessor, at(400)).unwrap();
    (lessor, checkpoint)
}

#[test]
fn the_remaining_time_of_a_checkpoint_survives_a_snapshot_and_an_election() {
    let mut fixture = Fixture::new();
    let (first, checkpoint) = first_checkpoint(&mut fixture);
    commit(&mut fixture, TERM, checkpoint);

    let timer = query(&first, at(400), LEASE);
    assert_eq!(timer.granted_ttl, LONG_TTL);
    assert_eq!(timer.ttl, 601);
    let expiry = propose(&first, at(700));
    assert_eq!(expiry, None, "the checkpoint does not move the deadline");

    let snapshot = bytes(&fixture.store);
    restore(&mut fixture.store, &snapshot).unwrap();
    let second = elect(&fixture, NEXT_TERM, at(0));

    // The new leader waits for the rounded remaining time and its grace, not for the whole TTL.
    assert_eq!(leases_at(&mut fixture, &second, at(602)), [LEASE]);
    assert!(leases_at(&mut fixture, &second, at(603)).is_empty());
}

#[test]
fn a_snapshot_is_rejected_unless_each_checkpoint_shortens_its_lease() {
    /// The offset of the first lease's remaining time.
    const REMAINING_AT: usize = 74;
    let mut fixture = Fixture::new();
    let (_, checkpoint) = first_checkpoint(&mut fixture);
    commit(&mut fixture, TERM, checkpoint);
    let (_, ttl) = fixture.store.snapshot().leases().next().unwrap();

    for (remaining, is_valid) in [(0, false), (1, true), (ttl - 1, true), (ttl, false)] {
        let mut snapshot = bytes(&fixture.store);
        *snapshot[REMAINING_AT..].first_chunk_mut().unwrap() = remaining.to_le_bytes();

        assert_eq!(restored(&snapshot).is_ok(), is_valid, "{remaining} s");
    }
}

/// A renewal waits for a reset, which is the entry that cancels the checkpoint of its lease.
/// Otherwise the next leader would end the lease at the time in the checkpoint.
#[test]
fn a_renewal_waits_until_no_checkpoint_can_shorten_it() {
    /// The moment at which the checkpoint is applied.
    #[derive(Clone, Copy, PartialEq)]
    enum Moment {
        BeforeRenewal,
        BeforeReset,
        AfterReset,
    }

    for moment in [Moment::BeforeRenewal, Moment::BeforeReset, Moment::AfterReset] {
        let mut fixture = Fixture::new();
        let (first, checkpoint) = first_checkpoint(&mut fixture);
        let commit_checkpoint_if = |fixture: &mut Fixture, now| {
            if now == moment {
                commit(fixture, TERM, checkpoint.clone());
            }
        };
        let try_renew = || renew(&first, TERM, at(401), LEASE).unwrap();

        commit_checkpoint_if(&mut fixture, Moment::BeforeRenewal);
        let before_reset = try_renew();
        assert!(before_reset.is_expiring);

        let reset = propose(&first, at(401)).unwrap();
        commit_checkpoint_if(&mut fixture, Moment::BeforeReset);
        commit(&mut fixture, TERM, reset);

        // This reset was proposed before the checkpoint was applied, so a second one is needed.
        if moment == Moment::BeforeReset {
            let retry = try_renew();
            assert!(retry.is_expiring);
            leases_at(&mut fixture, &first, at(401));
        }
        let after_reset = try_renew();
        assert_eq!(after_reset.ttl, LONG_TTL);

        // The next leader waits for the whole time to live.
        commit_checkpoint_if(&mut fixture, Moment::AfterReset);
        let second = elect(&fixture, NEXT_TERM, at(0));
        assert_eq!(leases_at(&mut fixture, &second, at(1000)), [LEASE]);
        assert!(leases_at(&mut fixture, &second, at(1000 + GRACE)).is_empty());
    }
}

#[test]
fn a_leader_without_checkpoints_resets_an_inherited_one_and_ignores_a_late_one() {
    // A checkpoint takes effect only if it is committed in the term that proposed it.
    for (commit_term, needs_reset) in [(TERM, true), (NEXT_TERM, false)] {
        let mut fixture = Fixture::new();
        let (_, checkpoint) = first_checkpoint(&mut fixture);
        commit(&mut fixture, commit_term, checkpoint);
        let second = elect(&fixture, NEXT_TERM, at(0));

        let renewal = renew(&second, NEXT_TERM, at(1), LEASE).unwrap();
        assert_eq!(renewal.is_expiring, needs_reset);

        leases_at(&mut fixture, &second, at(1));
        let retry = renew(&second, NEXT_TERM, at(1), LEASE).unwrap();
        assert_eq!(retry.ttl, LONG_TTL);
    }
}
