//! Tests of the leader's timers. The model covers grants, revocations and attached keys.

use std::time::Duration;

use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, PutRequest};
use quorate_proto::lessor::{Expiry, TimerQuery, TimerState};
use quorate_store::{Command, Lessor, ReplyMode};

use crate::fixture::{Fixture, put};

fn grant(fixture: &mut Fixture, id: i64, ttl: i64) {
    fixture.apply(&Command::LeaseGrant(LeaseGrantRequest { id, ttl }));
    fixture.try_put(PutRequest { lease: id, ..put(&id.to_string(), "") }).unwrap();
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

fn due(lessor: &Lessor, now: u64) -> Option<Expiry> {
    lessor.expire(lessor.tick(|| Duration::from_secs(now))?)
}

fn commit(fixture: &mut Fixture, term: u64, expiry: Expiry) {
    fixture.store.apply_in_term(term, &Command::Expire(expiry).encode(), ReplyMode::NoReply);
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
    fixture.apply(&Command::LeaseRevoke(LeaseRevokeRequest { id: 1 }));
    grant(&mut fixture, 1, 10);
    commit(&mut fixture, 1, late);
    assert_eq!(tick(&mut fixture, &lessor, 12), [1]);
}

#[test]
fn many_restored_leases_expire_in_bounded_batches() {
    let (mut original, mut fixture, mut bytes) = (Fixture::new(), Fixture::new(), Vec::new());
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
