//! Tests of the leases that have a deadline. All times are in seconds.

use std::time::Duration;

use quorate_proto::entry::NewLease;
use quorate_proto::lessor::{TimerQuery, TimerState};
use quorate_store::Lessor;

use crate::fixture::Fixture;
use crate::snapshot::{bytes, restored};

const LEASE: i64 = 7;
const TTL: i64 = 10;

/// The cluster's time at the grant, and at the lease's deadline.
const GRANTED: u64 = 1000;
const DEADLINE: u64 = GRANTED + 10;

/// The time that a new leader adds to each lease.
const GRACE: u64 = 1;

const fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn grant(fixture: &mut Fixture, start_ms: Option<u64>) {
    let request = NewLease { ttl: TTL, random: LEASE.cast_unsigned() };
    fixture.store.new_lease(request, start_ms).unwrap();
    fixture.attach("k", LEASE);
}

fn with_deadline() -> Fixture {
    let mut fixture = Fixture::new();
    grant(&mut fixture, Some(GRANTED * 1000));
    fixture
}

/// Starts the timers of a leader whose monotonic clock reads 0 at the cluster's `time`.
fn elect(fixture: &Fixture, term: u64, time: Option<u64>) -> Lessor {
    let lessor = fixture.store.lessor(at(GRACE));
    lessor.answer(term, || at(0), &[]).unwrap();
    if let Some(time) = time {
        lessor.follow_deadlines(term, at(time), || at(0));
    }
    lessor
}

fn query(lessor: &Lessor, term: u64, now: u64, renews: bool) -> TimerState {
    lessor.answer(term, || at(now), &[TimerQuery { id: LEASE, renews }]).unwrap().remove(0)
}

/// Commits everything that the leader proposes at `now`.
fn commit(fixture: &mut Fixture, lessor: &Lessor, now: u64) {
    while let Some(expiry) = lessor.tick(|| at(now)).and_then(|due| lessor.expire(due)) {
        fixture.store.expire(expiry.term, &expiry).unwrap();
    }
}

/// Returns the second in which the key is deleted.
fn end(fixture: &mut Fixture, lessor: &Lessor) -> u64 {
    for now in 0..100 {
        commit(fixture, lessor, now);
        if fixture.get("k").is_none() {
            return now;
        }
    }
    panic!("the lease never ends")
}

#[test]
fn a_new_leader_ends_a_lease_at_its_deadline() {
    let extended = TTL.cast_unsigned() + GRACE;

    for (time, expected, case) in [
        (Some(GRANTED + 4), 6, "an election"),
        (Some(DEADLINE + 500), 0, "a long outage"),
        (Some(GRANTED - 500), extended, "clocks that were set back"),
        (None, extended, "no agreed time"),
    ] {
        let mut fixture = with_deadline();
        let lessor = elect(&fixture, 1, time);

        assert_eq!(lessor.deadline(), Some(at(expected)), "{case}");
        assert_eq!(query(&lessor, 1, 0, false).ttl, expected.cast_signed().min(TTL), "{case}");
        assert_eq!(end(&mut fixture, &lessor), expected, "{case}");
    }
}

#[test]
fn a_reader_sees_a_deadline_only_until_its_lease_ends() {
    let mut fixture = with_deadline();
    let reader = fixture.store.reader();
    assert_eq!(reader.first_deadline(), Some(at(DEADLINE)));

    let lessor = elect(&fixture, 1, Some(DEADLINE));
    end(&mut fixture, &lessor);
    assert_eq!(reader.first_deadline(), None);
}

#[test]
fn a_lease_without_a_deadline_gets_its_whole_time_again() {
    let mut fixture = Fixture::new();
    grant(&mut fixture, None);

    let lessor = elect(&fixture, 1, Some(DEADLINE + 500));
    assert_eq!(end(&mut fixture, &lessor), TTL.cast_unsigned() + GRACE);
}

#[test]
fn the_granting_leader_counts_on_its_own_clock() {
    let mut fixture = Fixture::new();
    let lessor = elect(&fixture, 1, None);
    grant(&mut fixture, Some(GRANTED * 1000));

    lessor.follow_deadlines(1, at(DEADLINE + 500), || at(0));
    assert_eq!(end(&mut fixture, &lessor), TTL.cast_unsigned());
}

#[test]
fn a_later_jump_of_the_time_moves_no_timer() {
    let mut fixture = with_deadline();
    let lessor = elect(&fixture, 1, Some(GRANTED + 4));

    lessor.follow_deadlines(1, at(DEADLINE + 500), || at(0));
    assert_eq!(end(&mut fixture, &lessor), 6);
}

#[test]
fn the_first_renewal_is_answered_only_after_the_deadline_is_removed() {
    // A lease is either inherited, or so new that its timer has not started.
    for is_inherited in [true, false] {
        let mut fixture = if is_inherited { with_deadline() } else { Fixture::new() };
        let lessor = elect(&fixture, 1, Some(GRANTED));
        if !is_inherited {
            grant(&mut fixture, Some(GRANTED * 1000));
        }

        assert!(query(&lessor, 1, 0, true).is_expiring);
        commit(&mut fixture, &lessor, 0);
        assert!(!query(&lessor, 1, 0, true).is_expiring);
        assert_eq!(lessor.tick(|| at(0)), None, "a later renewal needs no entry");

        let lessor = elect(&fixture, 2, Some(DEADLINE + 500));
        assert_eq!(end(&mut fixture, &lessor), TTL.cast_unsigned() + GRACE);
    }
}

#[test]
fn a_checkpoint_of_the_remaining_time_keeps_the_deadline() {
    let mut fixture = Fixture::new();
    let request = NewLease { ttl: 1000, random: LEASE.cast_unsigned() };
    fixture.store.new_lease(request, Some(GRANTED * 1000)).unwrap();
    fixture.attach("k", LEASE);

    let before = fixture.store.state_hash();
    let lessor = elect(&fixture, 1, Some(GRANTED + 500)).with_checkpoints(true);
    commit(&mut fixture, &lessor, 0);
    assert_ne!(fixture.store.state_hash(), before, "the leader has recorded a checkpoint");

    let mut fixture = Fixture::of(restored(&bytes(&fixture.store)).unwrap());
    let lessor = elect(&fixture, 2, Some(GRANTED + 997));
    assert_eq!(end(&mut fixture, &lessor), 3);
}

#[test]
fn a_deadline_is_part_of_the_snapshot_and_of_the_hash() {
    let fixture = with_deadline();
    let mut other = Fixture::new();
    grant(&mut other, Some(GRANTED * 1000 + 1));
    assert_ne!(fixture.store.state_hash(), other.store.state_hash());

    let mut copy = Fixture::of(restored(&bytes(&fixture.store)).unwrap());
    assert_eq!(copy.store.usage(), fixture.store.usage());

    let lessor = elect(&copy, 1, Some(GRANTED + 4));
    assert_eq!(end(&mut copy, &lessor), 6);
}

#[test]
fn no_start_makes_a_snapshot_unreadable() {
    for start_ms in [0, i64::MAX.cast_unsigned(), u64::MAX] {
        let mut fixture = Fixture::new();
        grant(&mut fixture, Some(start_ms));

        let copy = restored(&bytes(&fixture.store)).unwrap();
        assert_eq!(bytes(&copy), bytes(&fixture.store));
    }
}

#[test]
fn a_renewal_grants_the_minimum_that_a_deadline_did_not_need() {
    let fixture = with_deadline();
    let lessor = fixture.store.lessor(at(0)).with_renewed_ttl_min(3 * TTL);
    assert_eq!(query(&lessor, 1, 0, false).ttl, TTL);

    query(&lessor, 1, 0, true);
    assert_eq!(lessor.tick(|| at(29)).and_then(|due| lessor.expire(due)).unwrap().leases, []);
    assert_eq!(lessor.tick(|| at(30)).and_then(|due| lessor.expire(due)).unwrap().leases.len(), 1);
}

#[test]
fn only_the_keys_of_a_passed_deadline_are_overdue() {
    let mut fixture = with_deadline();
    fixture.put("j", "permanent");
    let overdue = |key: &str, end: &str, time| {
        fixture.reader.last_overdue(key.as_bytes(), end.as_bytes(), at(time)).map(|it| it.lease)
    };

    assert_eq!(overdue("k", "", DEADLINE), Some(LEASE));
    assert_eq!(overdue("a", "z", DEADLINE), Some(LEASE));
    assert_eq!(overdue("a", "z", DEADLINE - 1), None);
    assert_eq!(overdue("j", "k", DEADLINE), None);
}
