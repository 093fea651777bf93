//! Jobs, topics and workers.

use std::time::Duration;

use bytes::Bytes;
use quorate_client::message::Topic;
use quorate_client::{Batch, NackOptions, PeekOptions, TopicOptions};
use quorate_harness::Member;
use quorate_proto::v1::TakeWaitRequest;
use quorate_proto::v1::queue_client::QueueClient;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::lab::{Lab, STEP_TIME_MAX, concurrently, expect_count, rest, until};
use crate::series::{Row, Series};
use crate::support::jobs::TOPIC;
use crate::support::{Outcome, below, key_bytes, noise};
use crate::verdict::Work::{Same, Tenfold};

/// The usual length of a backlog.
const JOBS: u64 = 100_000;
const BODY_BYTES: usize = 100;
/// The number of jobs in one send or take.
const BATCH_JOBS: u32 = 1000;
/// A delay or a deadline that outlasts the benchmark.
const LONG: Duration = Duration::from_secs(3600);

pub(super) fn series() -> Vec<Series> {
    let jobs = [
        Row::new("send", Tenfold, async |lab| send_all(lab, Duration::ZERO).await).needed(),
        Row::command("snapshot save --force jobs.snap", Tenfold).needed(),
        Row::command_once("snapshot restore jobs.snap --data-dir restored"),
        Row::new("restart", Tenfold, Lab::restart),
        Row::repeated("a peek", Same, peek),
        Row::repeated("a deep peek, REST", Same, deep_peek),
        Row::command("peek jobs --all --max 10000 -w json", Same),
        Row::page("/metrics", Same),
        Row::repeated("a single job passes", Same, async |lab| pass(lab, 1).await),
        Row::new("a single job passes, REST", Same, pass_rest),
        Row::repeated("send and take", Same, pass_commands),
        Row::new("a million further jobs pass", Same, pass_million),
        Row::new("all expire to dead letters", Tenfold, expire).needed(),
        Row::new("topic redrive", Tenfold, redrive).needed(),
        Row::new("take, extend and nack all", Tenfold, nack_all).needed(),
        Row::new("topic purge by state", Tenfold, purge),
    ];
    let delayed = [
        Row::new("send", Tenfold, async |lab| send_all(lab, LONG).await).needed(),
        Row::repeated("a single job passes", Same, async |lab| pass(lab, 1).await),
        Row::command_once("topic delete jobs"),
    ];
    let topics = [
        Row::new("create", Tenfold, create_topics).needed(),
        Row::repeated("a single job passes", Same, async |lab| pass(lab, 1).await),
        Row::page("/metrics", Tenfold),
        Row::page("/status", Tenfold),
        Row::page("/topic?details=true", Tenfold),
        Row::command("topic list --details", Tenfold),
    ];

    vec![
        Series::new("jobs", JOBS, jobs),
        Series::new("delayed jobs", JOBS, delayed),
        Series::new("topics", 1000, topics),
        Series::new("waiting workers", 1000, [Row::new("500 sends", Same, send_to_workers)]),
    ]
}

fn bodies(count: u32) -> Vec<Bytes> {
    (0..count).map(|_| noise(BODY_BYTES)).collect()
}

async fn topic(lab: &Lab) -> Outcome<Topic> {
    Ok(lab.client.list_topics().await?.topics.pop().ok_or("the topic is missing")?)
}

async fn send_all(lab: &Lab, delay: Duration) -> Outcome<()> {
    lab.client.create_topic(TOPIC, TopicOptions::new().max_deliveries(1)).await?;

    for _ in 0..lab.size / u64::from(BATCH_JOBS) {
        lab.client.append(TOPIC, Batch::new(bodies(BATCH_JOBS)).delay(delay)).await?;
    }
    Ok(())
}

async fn peek(lab: &mut Lab) -> Outcome<()> {
    expect_count(lab.client.peek(TOPIC, PeekOptions::new().max(10)).await?.len() as u64, 10)
}

async fn deep_peek(lab: &mut Lab) -> Outcome<()> {
    let after_id = below(usize::try_from(lab.size / 2)?);
    let path = format!("/messages/{TOPIC}?max=100&all_states=true&after_id={after_id}");
    lab.get(&path).await.map(drop)
}

/// Sends, takes and acknowledges jobs, so that the backlog keeps its length.
async fn pass(lab: &Lab, count: u32) -> Outcome<()> {
    lab.client.append(TOPIC, bodies(count)).await?;

    let messages = lab.client.take_with_ack(TOPIC, count, LONG, Some(Duration::ZERO)).await?;
    lab.client.ack(TOPIC, messages.iter().map(|message| message.delivery)).await?;
    expect_count(messages.len() as u64, count.into())
}

async fn pass_rest(lab: &mut Lab) -> Outcome<()> {
    let caller = lab.caller();
    let send = json!({"topic": TOPIC, "messages": ["job"]}).to_string();
    let take = json!({"topic": TOPIC, "ack_within_ms": 60_000}).to_string();

    lab.repeat(async |_| {
        rest(&caller, "PUT /messages", &send).await?;
        let taken: Value = serde_json::from_str(&rest(&caller, "POST /take", &take).await?)?;

        let ack = json!({"topic": TOPIC, "delivery": taken["messages"][0]["delivery"]});
        rest(&caller, "POST /ack", &ack.to_string()).await.map(drop)
    })
    .await
}

async fn pass_commands(lab: &mut Lab) -> Outcome<()> {
    lab.run(&format!("send {TOPIC} job")).await?;
    lab.run(&format!("take {TOPIC}")).await
}

/// Passes so many jobs that the member takes checkpoints of the backlog.
async fn pass_million(lab: &mut Lab) -> Outcome<()> {
    for _ in 0..1_000_000 / BATCH_JOBS {
        pass(lab, BATCH_JOBS).await?;
    }
    Ok(())
}

async fn expire(lab: &mut Lab) -> Outcome<()> {
    let ack_within = Duration::from_secs(1);
    for _ in 0..lab.size / u64::from(BATCH_JOBS) {
        lab.client.take_with_ack(TOPIC, BATCH_JOBS, ack_within, Some(Duration::ZERO)).await?;
    }
    until(async || Ok(topic(lab).await?.dead == lab.size)).await
}

async fn redrive(lab: &mut Lab) -> Outcome<()> {
    lab.run(&format!("topic redrive {TOPIC}")).await?;
    expect_count(topic(lab).await?.length, lab.size)
}

/// Has all jobs running at once, and then makes them dead letters, beginning with the newest.
async fn nack_all(lab: &mut Lab) -> Outcome<()> {
    let mut batches = Vec::new();
    for _ in 0..lab.size / u64::from(BATCH_JOBS) {
        let taken = lab.client.take_with_ack(TOPIC, BATCH_JOBS, LONG, Some(Duration::ZERO)).await?;
        batches.push(Vec::from_iter(taken.iter().map(|message| message.delivery)));
    }

    for deliveries in batches.into_iter().rev() {
        lab.client.extend(TOPIC, deliveries.iter().copied(), LONG).await?;
        lab.client.nack(TOPIC, deliveries, NackOptions::new()).await?;
    }
    expect_count(topic(lab).await?.dead, lab.size)
}

async fn purge(lab: &mut Lab) -> Outcome<()> {
    lab.run(&format!("topic purge {TOPIC} --state dead --yes")).await?;
    expect_count(lab.size - topic(lab).await?.dead, lab.size)
}

async fn create_topics(lab: &mut Lab) -> Outcome<()> {
    let create =
        async |number| Ok(lab.client.create_topic(key_bytes(number), TopicOptions::new()).await?);
    concurrently(lab.size - 1, create).await?;
    lab.client.create_topic(TOPIC, TopicOptions::new()).await?;
    Ok(())
}

/// Sends single jobs, each of which ends the wait of one worker.
async fn send_to_workers(lab: &mut Lab) -> Outcome<()> {
    lab.client.create_topic(TOPIC, TopicOptions::new()).await?;

    let request = TakeWaitRequest {
        topic: TOPIC.into(),
        max: 1,
        wait_ms: STEP_TIME_MAX.as_millis().try_into()?,
        ack_within_ms: LONG.as_millis().try_into()?,
        ..TakeWaitRequest::default()
    };
    let mut workers = JoinSet::new();
    for channel in lab.connections(Member::channel)? {
        let request = request.clone();
        workers.spawn(async move { QueueClient::new(channel).take_wait(request).await });
    }
    lab.begin().await?;

    for _ in 0..500 {
        lab.client.append(TOPIC, bodies(1)).await?;
        let taken = workers.join_next().await.ok_or("no worker waits")???;
        expect_count(taken.into_inner().messages.len() as u64, 1)?;
    }

    lab.keep(workers);
    Ok(())
}
