//! Calls on topics with numbered messages. Each is repeated until it has a response.

use std::cell::Cell;
use std::ops::Range;

use anyhow::{Context, Result};
use quorate_proto::v1::queue_client::QueueClient;
use quorate_proto::v1::{
    AckRequest, AppendRequest, CreateTopicRequest, ListTopicsRequest, Message, TakeRequest, Topic,
};
use tonic::{Request, Status};

use super::Load;
use super::api::Connection;
use super::services::with;

/// A session with one request at a time.
#[derive(Debug)]
pub(super) struct Session {
    client: u64,
    sequence: Cell<u64>,
}

impl Session {
    pub(super) fn new() -> Self {
        Self { client: fastrand::u64(1..), sequence: Cell::new(0) }
    }

    /// Returns the header of the next request, which acknowledges all earlier ones.
    fn next_header(&self) -> String {
        let acknowledged = self.sequence.get();
        self.sequence.set(acknowledged + 1);
        format!("{:x}-{}-{acknowledged}", self.client, acknowledged + 1)
    }
}

impl Load {
    pub(super) async fn create_topic(&self, session: &Session, topic: &str) -> Result<()> {
        let request = CreateTopicRequest { topic: topic.into(), settings: None };
        self.call_once(session, request, async |mut to, request| to.create_topic(request).await)
            .await?;
        Ok(())
    }

    /// Appends one message for each number, and returns the first id.
    pub(super) async fn append(
        &self,
        session: &Session,
        topic: &str,
        numbers: Range<u32>,
    ) -> Result<u64> {
        let messages = numbers.map(|number| number.to_string().into()).collect();
        let request = AppendRequest { topic: topic.into(), messages, delay_ms: 0 };

        let call =
            self.call_once(session, request, async |mut to, request| to.append(request).await);
        Ok(call.await?.into_inner().first_id)
    }

    pub(super) async fn take(
        &self,
        session: &Session,
        request: TakeRequest,
    ) -> Result<Vec<Message>> {
        let call = self.call_once(session, request, async |mut to, request| to.take(request).await);
        Ok(call.await?.into_inner().messages)
    }

    /// Acknowledges deliveries, and returns those that were not valid.
    pub(super) async fn acknowledge(
        &self,
        session: &Session,
        request: AckRequest,
    ) -> Result<Vec<u64>> {
        let call = self.call_once(session, request, async |mut to, request| to.ack(request).await);
        Ok(call.await?.into_inner().unknown)
    }

    /// Returns the counts of a topic, from a linearizable read.
    pub(super) async fn topic(&self, name: &str) -> Result<Topic> {
        let request = ListTopicsRequest { serializable: false };
        let listed = self.call(async |to| QueueClient::new(to).list_topics(request).await).await?;

        let found = listed.into_inner().topics.into_iter().find(|topic| topic.name == name);
        found.with_context(|| format!("the topic '{name}' has disappeared"))
    }

    /// Repeats a request in a session, so that it is applied exactly once.
    async fn call_once<M: Clone, T>(
        &self,
        session: &Session,
        message: M,
        send: impl AsyncFn(QueueClient<Connection>, Request<M>) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let header = session.next_header();
        let attempt = async |to: Connection| {
            let request = with(message.clone(), "quorate-request", &header);
            send(QueueClient::new(to), request).await
        };
        self.call(attempt).await
    }
}
