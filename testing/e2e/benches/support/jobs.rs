//! The steps of one job.

use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_proto::v1::queue_client::QueueClient;
use quorate_proto::v1::{AckRequest, AppendRequest, TakeWaitRequest};
use tonic::transport::Channel;

use super::Outcome;

pub(crate) const TOPIC: &str = "jobs";

/// The time for an acknowledgement. No job needs that long.
pub(crate) const ACK_WITHIN_MS: u64 = 60_000;

/// The longest wait for a job. Each take follows a send, so the topic is never empty for long.
pub(crate) const WAIT_MS: u64 = 20_000;

/// The durations of one job's steps.
#[derive(Clone, Copy)]
pub(crate) struct Job {
    pub(crate) send: Duration,
    pub(crate) take: Duration,
    pub(crate) ack: Duration,
}

/// Sends a job to [`TOPIC`], takes one, and acknowledges it.
pub(crate) async fn quorate_job(client: &mut QueueClient<Channel>, body: Bytes) -> Outcome<Job> {
    let begun = Instant::now();
    client.append(AppendRequest { topic: TOPIC.into(), messages: vec![body], delay_ms: 0 }).await?;
    let sent = Instant::now();

    let request = TakeWaitRequest {
        topic: TOPIC.into(),
        max: 1,
        wait_ms: WAIT_MS,
        ack_within_ms: ACK_WITHIN_MS,
        is_shared: false,
        is_first_attempt: false,
    };
    let message = client.take_wait(request).await?.into_inner().messages.pop();
    let delivery = message.ok_or("quorate has delivered no job")?.delivery;
    let taken = Instant::now();

    let request = AckRequest { topic: TOPIC.into(), deliveries: vec![delivery] };
    let unknown = client.ack(request).await?.into_inner().unknown;
    if !unknown.is_empty() {
        return Err("quorate has rejected an acknowledgement".into());
    }

    Ok(Job { send: sent - begun, take: taken - sent, ack: taken.elapsed() })
}
