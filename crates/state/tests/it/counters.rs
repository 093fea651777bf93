//! Tests of increments and deadlines in sessions.

use bytes::Bytes;
use quorate_proto::entry::{Increment, RaiseAlarm};
use quorate_proto::v1::IncrementRequest;
use quorate_replica::sessions::{ClientId, RequestHeader, SessionError};
use quorate_state::{Entry, Error, Reply, Response, ServerState};

use crate::fixture::{apply, plain, restored};

/// Returns one attempt of the request with the idempotency `key`.
fn attempt(key: u128, ttl: i64, random: u64, lease_start_ms: Option<u64>) -> Bytes {
    let request = IncrementRequest { key: "n".into(), by: 1, ttl };
    let session = Some(RequestHeader::of_key(ClientId::new(key)));
    Entry { session, lease_start_ms, ..Entry::new(Increment { request, random }) }.encode()
}

fn sum(reply: &Reply) -> i64 {
    let Ok(Response::Increment(response)) = reply else { panic!("{reply:?}") };
    response.value
}

#[test]
fn a_retry_counts_once_whatever_its_time_and_its_random_bits() {
    let mut state = ServerState::default();
    let first = apply(&mut state, &[attempt(1, 60, 1, Some(1000))]).remove(0);
    assert_eq!(sum(&first), 1);

    let mut state = restored(&state);
    for retry in [attempt(1, 60, 2, Some(5000)), attempt(1, 60, 3, None)] {
        assert_eq!(apply(&mut state, &[retry]).remove(0), first);
    }

    let other_request = apply(&mut state, &[attempt(1, 61, 1, Some(1000))]).remove(0);
    assert!(matches!(other_request, Err(Error::Session(SessionError::Reused { .. }))));
    assert_eq!(sum(&apply(&mut state, &[attempt(2, 0, 0, None)])[0]), 2);
}

#[test]
fn a_counter_with_a_time_to_live_wakes_the_timers() {
    let mut state = ServerState::default();
    apply(&mut state, &[attempt(1, 60, 1, None)]);
    assert!(state.take_changes().grant);

    apply(&mut state, &[attempt(2, 0, 0, None)]);
    assert!(!state.take_changes().grant);
}

#[test]
fn an_alarm_rejects_an_increment() {
    let alarm = RaiseAlarm { member: 1, quota: 1, is_disk: false, is_explicit: false };
    let replies = apply(&mut ServerState::default(), &[plain(alarm), attempt(1, 0, 0, None)]);
    assert_eq!(replies[1], Err(Error::NoSpace));
}
