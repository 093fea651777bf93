//! Watchers, and the connections that hold them.

use quorate_client::PutOptions;
use quorate_harness::clients::caller::gateway_body;
use quorate_harness::clients::gateway::{Call, WATCH};
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use serde_json::json;
use tonic::Streaming;

use super::keys::{PREFIX, PREFIX_END};
use crate::lab::{Lab, concurrently};
use crate::series::{Row, Series};
use crate::support::fill::Fill;
use crate::support::watches::watch;
use crate::support::{Outcome, key_bytes};
use crate::verdict::Work::{Same, Tenfold};

/// The number of watchers that share a stream.
const STREAM_WATCHERS: u64 = 100;
/// The number of changes that resuming watchers have missed.
const MISSED_CHANGES: u64 = 100_000;
/// The key of the puts that reach all watchers, which the gateway's [`WATCH`] also names.
const KEY: &str = "a";

pub(super) fn series() -> Vec<Series> {
    let watchers = [
        Row::repeated("create and cancel", Tenfold, create),
        Row::new("a put reaches all", Tenfold, reach_all),
        Row::new("resume after 100,000 changes", Tenfold, resume),
        Row::new("a put reaches none of their prefixes", Same, reach_none),
    ];

    // Each interface has a new member, so that it cannot reuse the memory of another one.
    let connections = |row| Series::new("connections with a watcher each", 1000, [row]);
    vec![
        Series::new("watchers", 1000, watchers),
        connections(Row::new("gRPC", Tenfold, connect_grpc)),
        connections(Row::new("gateway", Tenfold, connect_gateway)),
        connections(Row::new("REST", Tenfold, connect_rest)),
    ]
}

fn watcher(key: impl Into<String>) -> WatchCreateRequest {
    WatchCreateRequest { key: key.into().into(), ..WatchCreateRequest::default() }
}

/// Creates all watchers, and returns their streams.
async fn open_streams(
    lab: &Lab,
    request: impl Fn(u64) -> WatchCreateRequest,
) -> Outcome<Vec<Streaming<WatchResponse>>> {
    let channel = lab.member().channel();
    let open = async |stream| {
        let numbers = stream * STREAM_WATCHERS..(stream + 1) * STREAM_WATCHERS;
        watch(&channel, numbers.map(&request).collect()).await
    };
    concurrently(lab.size / STREAM_WATCHERS, open).await
}

/// Waits until a stream has delivered `count` further events.
async fn receive(stream: &mut Streaming<WatchResponse>, count: u64) -> Outcome<()> {
    let mut received = 0;
    while received < count {
        let response = stream.message().await?.filter(|response| !response.canceled);
        received += response.ok_or("the member has ended a watch")?.events.len() as u64;
    }
    Ok(())
}

async fn create(lab: &mut Lab) -> Outcome<()> {
    open_streams(lab, |number| watcher(key_bytes(number))).await.map(drop)
}

async fn reach_all(lab: &mut Lab) -> Outcome<()> {
    let mut streams = open_streams(lab, |_| watcher(KEY)).await?;
    lab.begin().await?;

    // Each put is received before the next one. Otherwise the member would merge more events into
    // one response at the larger size.
    lab.repeat(async |lab| {
        lab.client.put(KEY, "value", PutOptions::new()).await?;
        for stream in &mut streams {
            receive(stream, STREAM_WATCHERS).await?;
        }
        Ok(())
    })
    .await
}

async fn reach_none(lab: &mut Lab) -> Outcome<()> {
    let of_prefix = |number| {
        let range_end = format!("p/{number}0").into();
        WatchCreateRequest { range_end, ..watcher(format!("p/{number}/")) }
    };
    let streams = open_streams(lab, of_prefix).await?;
    lab.begin().await?;

    lab.repeat(async |lab| {
        lab.client.put("p/5.", "value", PutOptions::new()).await?;
        Ok(())
    })
    .await?;

    // The cancellation of the watchers must not count.
    lab.keep(streams);
    Ok(())
}

/// Resumes watchers of different keys, each of which has changed once.
async fn resume(lab: &mut Lab) -> Outcome<()> {
    let response = lab.client.put(KEY, "value", PutOptions::new()).await?;
    let start_revision = response.header.unwrap_or_default().revision;
    Fill::scattered(MISSED_CHANGES).run(&lab.cluster, &[0]).await?;
    lab.begin().await?;

    let channel = lab.member().channel();
    let resume_one = async |number| {
        let request = WatchCreateRequest { start_revision, ..watcher(key_bytes(number)) };
        let mut stream = watch(&channel, vec![request]).await?;
        receive(&mut stream, 1).await
    };
    concurrently(lab.size, resume_one).await.map(drop)
}

/// Receives the puts of all keys, from the first revision on.
pub(super) async fn replay_grpc(lab: &mut Lab) -> Outcome<()> {
    let range_end = PREFIX_END.into();
    let request = WatchCreateRequest { range_end, start_revision: 1, ..watcher(PREFIX) };
    receive(&mut watch(&lab.member().channel(), vec![request]).await?, lab.size).await
}

pub(super) async fn replay_gateway(lab: &mut Lab) -> Outcome<()> {
    let request = json!({"key": PREFIX, "range_end": PREFIX_END, "start_revision": 1});
    let body = gateway_body("Watch", json!({"create_request": request}));
    receive_json(Call::post(&lab.member().client_url(), "watch", &[], &body).await, lab.size).await
}

pub(super) async fn replay_rest(lab: &mut Lab) -> Outcome<()> {
    let path = format!("/watch?prefix={PREFIX}&revision=1");
    receive_json(Call::begin(&lab.member().client_url(), "GET", &path, &[]).await, lab.size).await
}

/// Waits until a stream of JSON has delivered `count` events.
async fn receive_json(mut call: Call, count: u64) -> Outcome<()> {
    let mut received = 0;
    while received < count {
        let chunk = call.chunk().await;
        if chunk.is_empty() {
            return Err("the member has ended a watch".into());
        }
        received += chunk.matches(r#""key":"#).count() as u64;
    }
    Ok(())
}

async fn connect_grpc(lab: &mut Lab) -> Outcome<()> {
    let open = async |_| watch(&lab.member().channel(), vec![watcher(KEY)]).await;
    concurrently(lab.size, open).await.map(drop)
}

async fn connect_gateway(lab: &mut Lab) -> Outcome<()> {
    let url = lab.member().client_url();
    let open = async |_| first_chunk(Call::post(&url, "watch", &[], WATCH).await).await;
    concurrently(lab.size, open).await.map(drop)
}

async fn connect_rest(lab: &mut Lab) -> Outcome<()> {
    let url = lab.member().client_url();

    // The number of heartbeats would otherwise grow with both the connections and the duration.
    let path = format!("/watch?prefix={KEY}&heartbeat_ms=60000");
    let open = async |_| first_chunk(Call::begin(&url, "GET", &path, &[]).await).await;
    concurrently(lab.size, open).await.map(drop)
}

/// Waits until the member has confirmed a watcher.
async fn first_chunk(mut call: Call) -> Outcome<Call> {
    let chunk = call.chunk().await;
    if call.status().await != 200 {
        return Err(format!("the member has refused a watcher: {chunk}").into());
    }
    Ok(call)
}
