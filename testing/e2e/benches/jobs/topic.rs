//! Three members of quorate with one topic.

use quorate_proto::v1::queue_client::QueueClient;
use quorate_proto::v1::{AppendRequest, CreateTopicRequest};

use crate::support::jobs::TOPIC;
use crate::support::{Cluster, Outcome, Server, noise};

/// Topics may use only about half of the quota, so the backlogs need more than the default.
const QUOTA: &str = "--quota-backend-bytes=4GiB";

/// The bytes of the messages in one append of a backlog.
const BATCH_BYTES: usize = 500_000;

/// The messages that a topic has before a measurement.
#[derive(Clone, Copy, Default)]
pub(crate) struct Backlog {
    pub(crate) messages: usize,
    pub(crate) message_bytes: usize,
    pub(crate) delay_ms: u64,
}

/// Starts a cluster, and fills its topic with incompressible messages.
pub(crate) async fn start(backlog: Backlog) -> Outcome<Cluster> {
    let cluster = Cluster::start(&Server::Quorate, &[QUOTA]).await?;
    let mut client = QueueClient::new(cluster.lazy(cluster.leader().await?)?);
    client.create_topic(CreateTopicRequest { topic: TOPIC.into(), settings: None }).await?;

    let Backlog { messages: mut remaining, message_bytes, delay_ms } = backlog;
    while 0 < remaining {
        let count = remaining.min(BATCH_BYTES / message_bytes);
        let messages = (0..count).map(|_| noise(message_bytes)).collect();
        client.append(AppendRequest { topic: TOPIC.into(), messages, delay_ms }).await?;
        remaining -= count;
    }

    Ok(cluster)
}
