//! The queue operations and their gRPC service (`docs/using/queue.md`).
//!
//! The HTTP API also uses [`Queue`], for blocking takes and acknowledgements.
//!
//! # Blocking takes
//!
//! A *take* removes and returns the oldest messages of a topic. A blocking take is proposed
//! immediately, as the command `TakeWait`. If the topic is empty, the client's session does not
//! save the empty reply ([`quorate_queue::Reply::is_final`]). Once a message arrives, the server
//! can therefore propose the take again with the same sequence number. If an earlier attempt
//! already consumed messages, a retry at any member returns them without waiting.
//!
//! At the deadline, the server *closes* the request by proposing a plain `Take` with the same
//! sequence number. The session saves this reply even if it is empty. Without this step, an attempt
//! still waiting at another member could consume a message after the client received an empty
//! response.
//!
//! For each sequence number, the session saves the reply of either `TakeWait` or `Take`. If one of
//! these commands fails with `Reused`, the server proposes the other command to fetch the saved
//! reply.

use std::sync::Arc;
use std::time::Duration;

use quorate_auth::Access;
use quorate_proto::v1::queue_server::Queue as QueueApi;
use quorate_proto::v1::{
    AckRequest, AckResponse, AppendRequest, AppendResponse, CreateTopicRequest,
    CreateTopicResponse, DeleteTopicRequest, DeleteTopicResponse, LenRequest, LenResponse,
    ListTopicsRequest, ListTopicsResponse, PeekRequest, PeekResponse, TakeRequest, TakeResponse,
    TakeWaitRequest,
};
use quorate_queue::{Command, Reply, check};
use quorate_replica::sessions::{RequestHeader, SessionError};
use tokio::time::{Instant, timeout_at};
use tonic::{Request, Response, Status};

use super::error;
use crate::common::session;
use crate::member::LocalMember;
use crate::member::waiters::Waiter;
use crate::state_machine;

/// The maximum wait of a blocking take, after which it returns no messages.
const WAIT_MAX: Duration = Duration::from_hours(1);

/// The queue service.
#[derive(Clone, Debug)]
pub(crate) struct Queue {
    member: Arc<LocalMember>,
}

impl Queue {
    pub(crate) fn new(member: Arc<LocalMember>) -> Self {
        Self { member }
    }

    /// Creates a topic.
    pub(crate) async fn create(
        &self,
        head: Option<&RequestHeader>,
        topic: String,
    ) -> Result<CreateTopicResponse, Status> {
        check::name(&topic).map_err(error::of_queue)?;
        let command = Command::CreateTopic(CreateTopicRequest { topic });
        let Reply::CreateTopic(reply) = self.propose(head, &command).await? else {
            return Err(error::mismatch());
        };
        reply.map_err(|error| final_error(head, error))
    }

    /// Removes a topic with its messages.
    pub(crate) async fn delete(
        &self,
        head: Option<&RequestHeader>,
        topic: String,
    ) -> Result<DeleteTopicResponse, Status> {
        check::name(&topic).map_err(error::of_queue)?;
        let command = Command::DeleteTopic(DeleteTopicRequest { topic });
        let Reply::DeleteTopic(reply) = self.propose(head, &command).await? else {
            return Err(error::mismatch());
        };
        reply.map_err(|error| final_error(head, error))
    }

    /// Appends messages to a topic.
    pub(crate) async fn append(
        &self,
        head: Option<&RequestHeader>,
        request: AppendRequest,
    ) -> Result<AppendResponse, Status> {
        check::append(&request).map_err(error::of_queue)?;
        let Reply::Append(reply) = self.propose(head, &Command::Append(request)).await? else {
            return Err(error::mismatch());
        };
        reply.map_err(|error| final_error(head, error))
    }

    /// Removes and returns the oldest messages of a topic, without waiting.
    pub(crate) async fn take(
        &self,
        head: Option<&RequestHeader>,
        request: TakeRequest,
    ) -> Result<TakeResponse, Status> {
        check::take(&request).map_err(error::of_queue)?;
        self.propose_take(head, &Command::Take(request)).await?.map_err(session::status)
    }

    /// Removes and returns the oldest messages. If the topic is empty, waits for up to `wait`.
    pub(crate) async fn take_wait(
        &self,
        head: Option<&RequestHeader>,
        request: TakeRequest,
        wait: Duration,
    ) -> Result<TakeResponse, Status> {
        check::take(&request).map_err(error::of_queue)?;
        let deadline = Instant::now() + wait.min(WAIT_MAX);
        let topic = request.topic.clone();
        self.member.authorize(Access::TakeFromTopic(&topic)).await?;
        let waiting = Command::TakeWait(request.clone());
        // Keep a woken waiter until the next take completes. If this request ends earlier, dropping
        // the waiter passes the wake-up to another request.
        let mut woken_by: Option<Waiter> = None;
        loop {
            let waiter = self.member.waiters.register(&request.topic);
            let mut waiter = waiter.ok_or_else(error::too_many_requests)?;
            let found = match self.propose_take(head, &waiting).await? {
                Ok(found) => found,
                // An earlier attempt reached its deadline and proposed a plain `Take`. Fetch the
                // saved reply of that command.
                Err(SessionError::Reused { .. }) => return self.take(head, request).await,
                Err(error) => return Err(session::status(error)),
            };
            if let Some(waiter) = woken_by.take() {
                waiter.finish();
            }
            if !found.messages.is_empty() {
                return Ok(found);
            }
            tokio::select! {
                woken = timeout_at(deadline, waiter.woken()) => match woken {
                    Ok(()) => woken_by = Some(waiter),
                    Err(_) => return self.close(head, request).await,
                },
                error = self.member.revocation(Access::TakeFromTopic(&topic)) => {
                    return Err(error.into());
                }
                status = self.member.drained() => return Err(status),
            }
        }
    }

    /// Acknowledges messages that are in flight.
    pub(crate) async fn ack(
        &self,
        head: Option<&RequestHeader>,
        request: AckRequest,
    ) -> Result<AckResponse, Status> {
        check::ack(&request).map_err(error::of_queue)?;
        let Reply::Ack(reply) = self.propose(head, &Command::Ack(request)).await? else {
            return Err(error::mismatch());
        };
        reply.map_err(|error| final_error(head, error))
    }

    /// Closes a blocking take whose deadline has passed.
    async fn close(
        &self,
        head: Option<&RequestHeader>,
        request: TakeRequest,
    ) -> Result<TakeResponse, Status> {
        if head.is_none() {
            // Without a session, no retry of this request can be waiting at another member.
            return Ok(TakeResponse::default());
        }
        match self.propose_take(head, &Command::Take(request.clone())).await? {
            // Another attempt consumed messages first; fetch its saved reply.
            Err(SessionError::Reused { .. }) => {
                self.propose_take(head, &Command::TakeWait(request)).await?.map_err(session::status)
            }
            closed => closed.map_err(session::status),
        }
    }

    /// Proposes a take. Session errors are returned in the inner `Result`, so that the caller can
    /// handle them.
    async fn propose_take(
        &self,
        head: Option<&RequestHeader>,
        take: &Command,
    ) -> Result<Result<TakeResponse, SessionError>, Status> {
        let reply = match self.member.try_propose(head, take).await? {
            Ok(state_machine::Reply::Queue(reply)) => reply,
            Ok(
                state_machine::Reply::Store(_)
                | state_machine::Reply::Published
                | state_machine::Reply::Auth(_)
                | state_machine::Reply::Denied(_)
                | state_machine::Reply::NoSpace,
            ) => {
                return Err(error::mismatch());
            }
            Err(error) => return Ok(Err(error)),
        };
        match reply {
            Reply::Take(found) | Reply::TakeWait(found) => {
                found.map(Ok).map_err(|error| final_error(head, error))
            }
            Reply::Malformed(_)
            | Reply::CreateTopic(_)
            | Reply::DeleteTopic(_)
            | Reply::Append(_)
            | Reply::Ack(_)
            | Reply::Redeliver => Err(error::mismatch()),
        }
    }

    /// Returns the topics in creation order.
    pub(crate) async fn topics(
        &self,
        request: ListTopicsRequest,
    ) -> Result<ListTopicsResponse, Status> {
        self.member.await_read(None, request.serializable).await?;
        Ok(ListTopicsResponse { topics: self.member.readable_topics().await? })
    }

    /// Returns the oldest messages of a topic without removing them.
    pub(crate) async fn peek(&self, request: PeekRequest) -> Result<PeekResponse, Status> {
        check::name(&request.topic).map_err(error::of_queue)?;
        self.member.await_read(None, request.serializable).await?;
        let messages = self.member.topics.peek(&request.topic, request.max);
        self.member.authorize_read(Access::ReadTopic(&request.topic)).await?;
        Ok(PeekResponse { messages: messages.map_err(error::of_queue)? })
    }

    /// Returns the number of messages in a topic.
    pub(crate) async fn length(&self, request: LenRequest) -> Result<LenResponse, Status> {
        check::name(&request.topic).map_err(error::of_queue)?;
        self.member.await_read(None, request.serializable).await?;
        let length = self.member.topics.length(&request.topic);
        self.member.authorize_read(Access::ReadTopic(&request.topic)).await?;
        Ok(LenResponse { length: length.map_err(error::of_queue)? })
    }

    async fn propose(
        &self,
        head: Option<&RequestHeader>,
        command: &Command,
    ) -> Result<Reply, Status> {
        match self.member.propose(head, command).await? {
            state_machine::Reply::Queue(reply) => Ok(reply),
            state_machine::Reply::Store(_)
            | state_machine::Reply::Published
            | state_machine::Reply::Auth(_)
            | state_machine::Reply::Denied(_)
            | state_machine::Reply::NoSpace => Err(error::mismatch()),
        }
    }
}

/// Converts an error from applying a command, and marks it as final, so that the client does not
/// retry.
fn final_error(head: Option<&RequestHeader>, error: quorate_queue::Error) -> Status {
    session::mark_final(head, error::of_queue(error))
}

#[tonic::async_trait]
impl QueueApi for Queue {
    async fn create_topic(
        &self,
        request: Request<CreateTopicRequest>,
    ) -> Result<Response<CreateTopicResponse>, Status> {
        let head = self.head(&request)?;
        self.create(head.as_ref(), request.into_inner().topic).await.map(Response::new)
    }

    async fn list_topics(
        &self,
        request: Request<ListTopicsRequest>,
    ) -> Result<Response<ListTopicsResponse>, Status> {
        self.topics(request.into_inner()).await.map(Response::new)
    }

    async fn delete_topic(
        &self,
        request: Request<DeleteTopicRequest>,
    ) -> Result<Response<DeleteTopicResponse>, Status> {
        let head = self.head(&request)?;
        self.delete(head.as_ref(), request.into_inner().topic).await.map(Response::new)
    }

    async fn append(
        &self,
        request: Request<AppendRequest>,
    ) -> Result<Response<AppendResponse>, Status> {
        let head = self.head(&request)?;
        Self::append(self, head.as_ref(), request.into_inner()).await.map(Response::new)
    }

    async fn take(&self, request: Request<TakeRequest>) -> Result<Response<TakeResponse>, Status> {
        let head = self.head(&request)?;
        Self::take(self, head.as_ref(), request.into_inner()).await.map(Response::new)
    }

    async fn take_wait(
        &self,
        request: Request<TakeWaitRequest>,
    ) -> Result<Response<TakeResponse>, Status> {
        let head = self.head(&request)?;
        let TakeWaitRequest { topic, max, wait_ms, ack_within_ms } = request.into_inner();
        let request = TakeRequest { topic, max, ack_within_ms };
        let wait = Duration::from_millis(wait_ms);
        Self::take_wait(self, head.as_ref(), request, wait).await.map(Response::new)
    }

    async fn ack(&self, request: Request<AckRequest>) -> Result<Response<AckResponse>, Status> {
        let head = self.head(&request)?;
        Self::ack(self, head.as_ref(), request.into_inner()).await.map(Response::new)
    }

    async fn peek(&self, request: Request<PeekRequest>) -> Result<Response<PeekResponse>, Status> {
        Self::peek(self, request.into_inner()).await.map(Response::new)
    }

    async fn len(&self, request: Request<LenRequest>) -> Result<Response<LenResponse>, Status> {
        self.length(request.into_inner()).await.map(Response::new)
    }
}

impl Queue {
    fn head<T>(&self, request: &Request<T>) -> Result<Option<RequestHeader>, Status> {
        session::head(request.metadata())
    }
}
