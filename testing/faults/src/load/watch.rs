//! Watchers that record every response.

use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use futures_util::stream::{self, StreamExt};
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest};
use quorate_proto::mvccpb::{self, event::EventType};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::Load;
use super::api::{self, Failure};
use crate::check::{Event, KEYS, Notification, Stream};

/// The time between two requests for progress, and before a reconnection.
const INTERVAL: Duration = Duration::from_millis(100);

/// Watches all keys at one member. The watcher opens a new stream only if its stream ends.
pub(super) async fn stay(load: Rc<Load>, member: usize) {
    let mut start = 2;
    loop {
        let index = load.add_stream(Stream::new(member, 0..KEYS, start));
        load.history.borrow_mut().observed[member].stream = Some(index);
        receive(&load, index).await;
        start = load.history.borrow().streams[index].next();
        sleep(INTERVAL).await;
    }
}

/// Watches random ranges at random members. Most streams resume the previous one, and the others
/// start at an older revision, which may be compacted.
pub(super) async fn roam(load: Rc<Load>, mut random: Rng) {
    let mut start = 2;
    loop {
        let member = random.usize(..load.members());
        let first = random.u16(..KEYS);
        let keys = first..random.u16(first + 1..=KEYS);
        let index = load.add_stream(Stream::new(member, keys, start));
        let lifetime = Duration::from_millis(random.u64(50..1500));
        if timeout(lifetime, receive(&load, index)).await.is_ok() {
            sleep(INTERVAL).await;
        }
        let next = load.history.borrow().streams[index].next();
        start = if random.u8(..3) == 0 { (next - random.i64(1..=500)).max(2) } else { next };
    }
}

/// Records the responses of a stream until it ends.
async fn receive(load: &Load, index: usize) {
    if let Err(Failure::Malformed(message)) = try_receive(load, index).await {
        load.history.borrow_mut().malformed.get_or_insert(format!("stream {index}: {message}"));
    }
}

async fn try_receive(load: &Load, index: usize) -> Result<(), Failure> {
    let Stream { member, keys, start, .. } = load.history.borrow().streams[index].clone();
    let create = RequestUnion::CreateRequest(WatchCreateRequest {
        key: api::key_bytes(keys.start),
        range_end: api::key_bytes(keys.end),
        start_revision: start,
        prev_kv: true,
        ..WatchCreateRequest::default()
    });
    let progress = stream::repeat(()).then(|()| async {
        sleep(INTERVAL).await;
        RequestUnion::ProgressRequest(WatchProgressRequest {})
    });
    // The stream stays open until its requests end, even if its responses are dropped.
    let (_open, closed) = oneshot::channel::<()>();
    let requests = stream::iter([create]).chain(progress).take_until(closed);
    let requests = requests.map(|request| WatchRequest { request_union: Some(request) });
    let opened = WatchClient::new(load.connections[member].clone()).watch(requests).await;
    let mut responses = opened?.into_inner();
    while let Some(response) = responses.message().await? {
        let mut history = load.history.borrow_mut();
        let stream = &mut history.streams[index];
        if response.canceled {
            stream.compacted = Some(response.compact_revision).filter(|revision| *revision != 0);
            break;
        }
        if !response.created {
            let events = response.events.iter().map(event).collect::<Result<_, _>>()?;
            let revision = api::revision(response.header)?;
            stream.notifications.push(Notification { revision, events });
        }
    }
    Ok(())
}

fn event(event: &mvccpb::Event) -> Result<Event, Failure> {
    let missing = || Failure::Malformed("an event has no key".to_owned());
    let kv = event.kv.as_ref().ok_or_else(missing)?;
    Ok(Event {
        revision: kv.mod_revision,
        key: api::key(kv)?,
        pair: (event.r#type() == EventType::Put).then(|| api::pair(kv)).transpose()?,
        previous: event.prev_kv.as_ref().map(api::pair).transpose()?,
    })
}
