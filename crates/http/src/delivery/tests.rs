use std::convert::Infallible;
use std::future::ready;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt, stream};
use http_body_util::{Empty, StreamBody};
use hyper::body::{Body, Frame};
use quorate_net::RemoteAddress;

use super::supervisor::History;
use super::*;
use crate::account::Accounts;
use crate::budget::{Budget, Budgets};
use crate::connections::{Connections, FIRST_CALL_MAX};

/// The capacity in which one owner holds two responses.
const CAPACITY: usize = 4 * FLIGHT_BYTES;

/// The limits on a response while another call waits, and while it retains compacted values.
const STALL_MAX: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);

type Pieces = CallBody<Pin<Box<dyn Body<Data = Bytes, Error = Infallible>>>>;

/// Returns a response of `count` pieces, and its handle.
async fn respond(deliveries: &Arc<Deliveries>, count: usize) -> (Delivery, Pieces) {
    let connections = Connections::new(100, FIRST_CALL_MAX);
    let slot = connections.open(RemoteAddress::Unix(1)).await;
    let call = slot.connection().begin_call(Arc::default());
    let delivery = Delivery::new(call.outgoing.clone(), deliveries.clone(), Owner::User(1));
    let pieces = (0..count).map(|_| Ok(Frame::data(vec![7; PIECE_BYTES].into())));
    (delivery, CallBody::new(Box::pin(StreamBody::new(stream::iter(pieces))), call))
}

async fn charged(deliveries: &Arc<Deliveries>, count: usize) -> (Delivery, Pieces) {
    let (delivery, body) = respond(deliveries, count).await;
    assert!(delivery.try_reserve(FLIGHT_BYTES));
    (delivery, body)
}

#[tokio::test]
async fn an_empty_response_ends_with_its_headers_despite_a_charge() {
    let connections = Connections::new(100, FIRST_CALL_MAX);
    let slot = connections.open(RemoteAddress::Unix(1)).await;
    let call = slot.connection().begin_call(Arc::default());

    let deliveries = Deliveries::new(Budget::new(CAPACITY));
    let delivery = Delivery::new(call.outgoing.clone(), deliveries, Owner::User(1));
    assert!(delivery.try_reserve(FLIGHT_BYTES));
    assert!(CallBody::new(Empty::<Bytes>::new(), call).is_end_stream());
}

fn poll(body: &mut Pieces) -> Poll<Option<Bytes>> {
    let frame = Pin::new(body).poll_frame(&mut Context::from_waker(Waker::noop()));
    frame.map(|frame| Some(frame?.unwrap().into_data().unwrap()))
}

/// Returns the pieces that the body yields while none is written.
fn unwritten(body: &mut Pieces) -> Vec<Bytes> {
    std::iter::from_fn(|| if let Poll::Ready(piece) = poll(body) { piece } else { None }).collect()
}

fn is_aborted(delivery: &Delivery) -> bool {
    delivery.outgoing.state.lock().aborted_at.is_some()
}

fn is_unused(deliveries: &Deliveries) -> bool {
    deliveries.budget.try_reserve(Owner::Member, CAPACITY / 2).is_some()
}

#[tokio::test]
async fn a_charge_ends_with_the_last_slice_of_its_response() {
    let deliveries = Deliveries::new(Budget::new(CAPACITY));
    let (delivery, mut body) = charged(&deliveries, 1).await;
    let tail = unwritten(&mut body)[0].slice(PIECE_BYTES - 1..);
    assert!(poll(&mut body).is_pending() && !body.is_end_stream(), "it can still be reset");
    drop((body, delivery));
    assert!(!is_unused(&deliveries));
    drop(tail);
    assert!(is_unused(&deliveries));
}

#[tokio::test]
async fn pieces_are_encoded_only_as_fast_as_they_are_written() {
    let deliveries = Deliveries::new(Budget::new(CAPACITY));
    let (_, mut body) = charged(&deliveries, 7).await;
    let counts = [(); 3].map(|()| unwritten(&mut body).len());
    assert_eq!((counts, poll(&mut body)), ([3, 3, 1], Poll::Ready(None)));
    let (_, mut prepaid) = respond(&deliveries, 7).await;
    assert_eq!([(); 3].map(|()| unwritten(&mut prepaid).len()), [2, 1, 1]);
}

#[tokio::test]
async fn a_stalled_response_is_ended_only_while_another_waits() {
    let deliveries = Deliveries::new(Budget::new(CAPACITY));
    let check = |now| deliveries.check(now, Retained::default(), &mut History::default());
    let (stalled, mut stalled_body) = charged(&deliveries, 9).await;
    let (reading, mut reading_body) = charged(&deliveries, 9).await;
    let queued = unwritten(&mut stalled_body);
    let stalled_at = Instant::now();
    check(stalled_at + Duration::from_hours(1));
    assert!(!is_aborted(&stalled) && !is_aborted(&reading));

    let _exempt = deliveries.budget.reserve(Owner::User(1), CAPACITY).await;
    let (waiting, _body) = respond(&deliveries, 1).await;
    let mut turn = pin!(waiting.reserve(FLIGHT_BYTES));
    tokio::task::yield_now().await;
    drop(unwritten(&mut reading_body));
    check(stalled_at + STALL_MAX);
    assert_eq!([&stalled, &reading, &waiting].map(is_aborted), [true, false, false]);
    assert!(turn.as_mut().now_or_never().is_none());
    drop((stalled_body, queued));
    turn.await;
    assert_eq!(waiting.held(), FLIGHT_BYTES);
}

#[tokio::test]
async fn a_response_beside_the_budget_is_ended_once_its_memory_is_needed() {
    let deliveries = Deliveries::new(Budget::new(CAPACITY));
    let (small, mut small_body) = charged(&deliveries, 9).await;
    let (large, mut large_body) = respond(&deliveries, 9).await;
    large.reserve(CAPACITY).await;
    let _queued = [&mut small_body, &mut large_body].map(unwritten);
    for (amount, is_ended) in [(CAPACITY, false), (0, true)] {
        deliveries.budget.limit_exemption(amount);
        deliveries.check(Instant::now(), Retained::default(), &mut History::default());
        assert_eq!([&small, &large].map(is_aborted), [false, is_ended]);
    }
}

/// Makes a call of `owner` wait for the whole budget, as long as the result is kept.
async fn wait(deliveries: &Arc<Deliveries>, owner: Owner) -> impl Future<Output = ()> + use<> {
    let turn = Delivery::new(Arc::default(), deliveries.clone(), owner).reserve(CAPACITY);
    tokio::task::yield_now().await;
    turn
}

#[tokio::test]
async fn a_trickling_reader_gives_way_to_another_client() {
    let deliveries = Deliveries::new(Budget::new(CAPACITY));
    let (holder, _body) = respond(&deliveries, 1).await;
    holder.reserve(30 << 20).await;
    let mut now = Instant::now();
    let mut read_for_a_minute = |bytes_per_second| {
        for _ in 0..60 {
            now += Duration::from_secs(1);
            deliveries.check(now, Retained::default(), &mut History::default());
            holder.outgoing.update(|state| {
                state.unwritten += bytes_per_second;
                state.on_written(bytes_per_second, now);
            });
        }
        is_aborted(&holder)
    };
    let _own = wait(&deliveries, Owner::User(1)).await;
    assert!(!read_for_a_minute(PIECE_BYTES));
    assert!(!read_for_a_minute(2 << 20));
    let _other = wait(&deliveries, Owner::User(2)).await;
    assert!(!read_for_a_minute(2 << 20));
    assert!(read_for_a_minute(PIECE_BYTES));
}

#[tokio::test]
async fn responses_may_take_turns_on_a_slow_link() {
    let budget = Budget::new(CAPACITY);
    let unused = Budget::new(CAPACITY);
    let deliveries = Deliveries::new(budget.clone());
    let connections = Connections::new(100, FIRST_CALL_MAX);
    let slot = connections.open(RemoteAddress::Unix(1)).await;
    let budgets = Budgets { streams: unused.clone(), requests: unused, responses: budget };
    let accounts = Accounts::new(budgets, slot.connection().clone(), Duration::ZERO);
    let [queued, moving] = [(); 2].map(|()| {
        let outgoing = Outgoing::new(&accounts.open_only(Owner::User(1)));
        outgoing.state.lock().has_begun = true;
        let delivery = Delivery { outgoing, deliveries: deliveries.clone(), owner: Owner::User(1) };
        assert!(delivery.try_reserve(FLIGHT_BYTES));
        delivery
    });
    let _exempt = deliveries.budget.reserve(Owner::User(1), CAPACITY).await;
    let _own = wait(&deliveries, Owner::User(1)).await;
    let now = Instant::now() + STALL_MAX;
    moving.outgoing.state.lock().on_written(0, now);
    deliveries.check(now, Retained::default(), &mut History::default());
    assert!(!is_aborted(&queued));
    deliveries.check(now + STALL_MAX, Retained::default(), &mut History::default());
    assert!(is_aborted(&queued));
}

#[tokio::test]
async fn excess_compacted_values_end_the_paused_and_then_the_oldest_responses() {
    let deliveries = Deliveries::new(Budget::new(1 << 30));
    let mut history = History::default();
    let mut check =
        |now, bytes| deliveries.check(now, Retained { bytes, bytes_max: 9 }, &mut history);
    let mut calls = Vec::new();
    for _ in 0..3 {
        calls.push(charged(&deliveries, 9).await);
    }
    let aborted = |calls: &[(Delivery, _)]| {
        Vec::from_iter(calls.iter().map(|(delivery, _)| is_aborted(delivery)))
    };
    let now = Instant::now() + PAUSE_MAX;
    check(now, 9);
    assert_eq!(aborted(&calls), [false; 3]);
    calls[..2].iter_mut().for_each(|(_, body)| drop(unwritten(body)));
    check(now, 10);
    assert_eq!(aborted(&calls), [false, false, true]);
    calls[2] = charged(&deliveries, 9).await;
    check(now, 10);
    assert_eq!(aborted(&calls), [true, false, false]);
    calls.remove(0);
    check(now + STALL_MAX, 10);
    assert_eq!(aborted(&calls), [true, false], "the last one began after the compaction");
}

#[tokio::test]
async fn a_response_that_does_not_fit_is_not_kept_while_it_waits() {
    let deliveries = Deliveries::new(Budget::new(CAPACITY));
    let exempt = deliveries.budget.reserve(Owner::Member, CAPACITY).await;
    let (delivery, _body) = respond(&deliveries, 1).await;
    let data = Arc::new(());
    let builds = AtomicUsize::new(0);
    let build = || {
        builds.fetch_add(1, Ordering::Relaxed);
        ready(Ok::<_, Infallible>(data.clone()))
    };
    let mut built = pin!(delivery.build(build, |_| CAPACITY));
    assert!(built.as_mut().now_or_never().is_none());
    assert_eq!(Arc::strong_count(&data), 1);
    drop(exempt);
    assert!(built.await.is_ok());
    assert_eq!(builds.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn a_busy_stream_gives_way_between_its_messages() {
    let deliveries = Deliveries::new(Budget::new(2 * FLIGHT_BYTES));
    let (busy, mut body) = charged(&deliveries, 9).await;
    let pieces = unwritten(&mut body);
    busy.release();
    assert!(busy.try_reserve(FLIGHT_BYTES), "nobody waits");
    let _exempt = deliveries.budget.reserve(Owner::User(1), CAPACITY).await;
    let (other, _body) = respond(&deliveries, 1).await;
    let turn = other.reserve(FLIGHT_BYTES);
    tokio::task::yield_now().await;
    let next_turn = busy.reserve(FLIGHT_BYTES);
    drop(pieces);
    turn.await;
    assert_eq!([busy.held(), other.held()], [0, FLIGHT_BYTES]);
    other.release();
    next_turn.await;
    assert_eq!([busy.held(), other.held()], [FLIGHT_BYTES, 0]);
}
