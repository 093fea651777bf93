//! The calls of producers and consumers, through the generated client, which never retries.

use bytes::Bytes;
use quorate_harness::in_time;
use quorate_proto::ErrorKind;
use quorate_proto::v1::queue_client::QueueClient;
use quorate_proto::v1::{
    AckRequest, AppendRequest, CreateTopicRequest, ExtendRequest, ListTopicsRequest, Message,
    NackRequest, TakeWaitRequest, Topic, TopicSettings,
};
use quorate_servers::Member;
use tonic::transport::Channel;
use tonic::{Request, Status};

/// A time that no test reaches, in milliseconds.
pub(super) const NEVER_MS: u64 = 3_600_000;

/// The calls for one topic at one member.
#[derive(Clone)]
pub(super) struct Calls {
    channel: Channel,
    topic: String,
}

impl Calls {
    pub(super) fn new(member: &Member, topic: &str) -> Self {
        Self { channel: member.channel(), topic: topic.to_owned() }
    }

    /// Creates the topic, and returns its calls.
    pub(super) async fn create(member: &Member, topic: &str, settings: TopicSettings) -> Self {
        let calls = Self::new(member, topic);
        let request = CreateTopicRequest { topic: topic.to_owned(), settings: Some(settings) };
        calls.client().create_topic(request).await.unwrap();
        calls
    }

    pub(super) fn client(&self) -> QueueClient<Channel> {
        QueueClient::new(self.channel.clone())
    }

    pub(super) async fn send(&self, body: impl Into<Bytes>, delay_ms: u64) -> Result<(), Status> {
        let messages = vec![body.into()];
        let request = AppendRequest { topic: self.topic.clone(), messages, delay_ms };
        self.client().append(request).await.map(drop)
    }

    /// Waits for the next message, and takes it.
    pub(super) async fn take(&self, ack_within_ms: u64) -> Message {
        let topic = self.topic.clone();
        let request =
            TakeWaitRequest { topic, wait_ms: NEVER_MS, ack_within_ms, ..Default::default() };

        let mut client = self.client();
        let taken = in_time(client.take_wait(request)).await;
        taken.unwrap().into_inner().messages.remove(0)
    }

    /// Acknowledges a message, and returns whether its delivery was valid.
    pub(super) async fn ack(&self, message: &Message) -> bool {
        let request = AckRequest { topic: self.topic.clone(), deliveries: vec![message.delivery] };
        self.client().ack(request).await.unwrap().into_inner().unknown.is_empty()
    }

    /// Extends a delivery, and returns whether it was valid.
    pub(super) async fn extend(&self, message: &Message, ack_within_ms: u64) -> bool {
        let deliveries = vec![message.delivery];
        let request = ExtendRequest {
            topic: self.topic.clone(),
            deliveries,
            ack_within_ms,
            is_exclusive: false,
        };
        self.client().extend(request).await.unwrap().into_inner().unknown.is_empty()
    }

    /// Gives a message back. Its delivery must be valid.
    pub(super) async fn nack(&self, message: &Message, delay_ms: u64) {
        let topic = self.topic.clone();
        let deliveries = vec![message.delivery];
        let request = NackRequest { topic, deliveries, delay_ms, ..NackRequest::default() };
        assert!(self.client().nack(request).await.unwrap().into_inner().unknown.is_empty());
    }

    pub(super) async fn show(&self) -> Topic {
        let list = self.client().list_topics(ListTopicsRequest::default()).await.unwrap();
        list.into_inner().topics.into_iter().find(|topic| topic.name == self.topic).unwrap()
    }
}

/// Adds the header of a session to a request.
pub(super) fn stamped<T>(request: T, header: &'static str) -> Request<T> {
    let mut request = Request::new(request);
    request.metadata_mut().insert("quorate-request", header.parse().unwrap());
    request
}

/// Returns the kind of a call's error, or `None` if the call has succeeded.
pub(super) fn failure<T>(result: &Result<T, Status>) -> Option<ErrorKind> {
    let status = result.as_ref().err()?;
    Some(ErrorKind::of(status.message()).unwrap_or_else(|| panic!("{status}")))
}
