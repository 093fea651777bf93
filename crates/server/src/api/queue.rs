//! The operations on topics (`docs/using/queue.md`).
//!
//! # Blocking takes
//!
//! A *take* removes and returns the oldest messages of a topic. A blocking take is proposed
//! immediately, as the command `TakeWait`. If the topic is empty, the client's session does not
//! save the empty reply ([`TakeWait`]). Once a message arrives, the server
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

use std::future::ready;
use std::time::Duration;

use quorate_auth::Access;
use quorate_proto::v1::{
    AckRequest, AckResponse, AppendRequest, AppendResponse, CreateTopicRequest,
    CreateTopicResponse, DeleteTopicRequest, DeleteTopicResponse, LenRequest, LenResponse,
    ListTopicsRequest, ListTopicsResponse, PeekRequest, PeekResponse, TakeRequest, TakeResponse,
    TakeWaitRequest,
};
use quorate_queue::check;
use quorate_replica::sessions::{RequestHeader, SessionError};
use quorate_state::TakeWait;
use quorate_store::Reader;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, timeout_at};

use crate::common::Error;
use crate::limits::responses::bytes_of_copies;
use crate::member::Call;
use crate::member::waiters::{WAITER_BYTES, Waiter};

/// The maximum wait of a blocking take, after which it returns no messages.
const WAIT_MAX: Duration = Duration::from_hours(1);

/// Creates a topic.
pub(crate) async fn create_topic(
    call: &Call,
    session: Option<RequestHeader>,
    request: CreateTopicRequest,
) -> Result<CreateTopicResponse, Error> {
    check::name(&request.topic)?;
    call.propose(session, request).await
}

/// Removes a topic with its messages.
pub(crate) async fn delete_topic(
    call: &Call,
    session: Option<RequestHeader>,
    request: DeleteTopicRequest,
) -> Result<DeleteTopicResponse, Error> {
    check::name(&request.topic)?;
    call.propose(session, request).await
}

/// Appends messages to a topic.
pub(crate) async fn append(
    call: &Call,
    session: Option<RequestHeader>,
    request: AppendRequest,
) -> Result<AppendResponse, Error> {
    check::append(&request)?;
    call.propose(session, request).await
}

/// Removes and returns the oldest messages of a topic, without waiting.
pub(crate) async fn take(
    call: &Call,
    session: Option<RequestHeader>,
    request: TakeRequest,
) -> Result<TakeResponse, Error> {
    check::take(&request)?;
    call.propose(session, request).await
}

/// Removes and returns the oldest messages. If the topic is empty, waits for up to `wait_ms`.
pub(crate) async fn take_wait(
    call: &Call,
    session: Option<RequestHeader>,
    TakeWaitRequest { topic, max, wait_ms, ack_within_ms }: TakeWaitRequest,
) -> Result<TakeResponse, Error> {
    let request = TakeRequest { topic, max, ack_within_ms };
    check::take(&request)?;
    let deadline = Instant::now() + Duration::from_millis(wait_ms).min(WAIT_MAX);

    let access = Access::TakeFromTopic(&request.topic);
    call.authorize(access).await?;
    let _charge = call.charge_waiter(WAITER_BYTES)?;

    // Keep a woken waiter until the next take completes. If this request ends earlier, dropping
    // the waiter passes the wake-up to another request.
    let mut woken_by: Option<Waiter> = None;

    loop {
        // Register before the take, so that a message that arrives right after it is not missed.
        let mut waiter = call.member.data.waiters.register(&request.topic);

        let taken = match call.propose(session, TakeWait(request.clone())).await {
            Ok(taken) => taken,
            // An earlier attempt reached its deadline and proposed a plain `Take`. Fetch the
            // saved reply of that command.
            Err(Error::Session(SessionError::Reused { .. })) => {
                return call.propose(session, request).await;
            }
            Err(error) => return Err(error),
        };

        // This take has used the wake-up, so it must not pass to another request.
        if let Some(previous) = woken_by.take() {
            previous.finish();
        }
        if !taken.messages.is_empty() {
            return Ok(taken);
        }

        // The topic is empty. A wake-up leads to another take, and all other events end the call.
        tokio::select! {
            woken = timeout_at(deadline, waiter.woken()) => match woken {
                Ok(()) => woken_by = Some(waiter),
                Err(_) => return close(call, session, request.clone()).await,
            },
            error = call.revocation(access) => return Err(error),
            error = call.member.drained() => return Err(error),
        }
    }
}

/// Closes a blocking take whose deadline has passed.
async fn close(
    call: &Call,
    session: Option<RequestHeader>,
    request: TakeRequest,
) -> Result<TakeResponse, Error> {
    if session.is_none() {
        // Without a session, no retry of this request can be waiting at another member.
        return Ok(TakeResponse::default());
    }

    match call.propose(session, request.clone()).await {
        // Another attempt consumed messages first; fetch its saved reply.
        Err(Error::Session(SessionError::Reused { .. })) => {
            call.propose(session, TakeWait(request)).await
        }
        closed => closed,
    }
}

/// Acknowledges messages that are in flight.
pub(crate) async fn ack(
    call: &Call,
    session: Option<RequestHeader>,
    request: AckRequest,
) -> Result<AckResponse, Error> {
    check::ack(&request)?;
    call.propose(session, request).await
}

/// Returns the topics that the caller may read, in creation order.
pub(crate) async fn list_topics(
    call: &Call,
    request: ListTopicsRequest,
) -> Result<ListTopicsResponse, Error> {
    call.await_read(None, request.serializable).await?;

    let read = || {
        let topics = call.member.data.topics.clone();
        let copy = move |_: &Reader| ListTopicsResponse { topics: topics.topics() };
        call.read_long(&call.member.data.reader, copy)
    };
    let bytes = |list: &ListTopicsResponse| bytes_of_copies(list, list.topics.len());
    let mut list = call.delivery().build(read, bytes).await?;

    call.authorize_read(Access::AnyUser).await?;
    let mut are_readable = Vec::with_capacity(list.topics.len());
    for topic in &list.topics {
        are_readable.push(call.is_allowed(Access::ReadTopic(&topic.name)));
        consume_budget().await;
    }

    let mut are_readable = are_readable.into_iter();
    list.topics.retain(|_| are_readable.next() == Some(true));
    Ok(list)
}

/// Returns the oldest messages of a topic without removing them.
pub(crate) async fn peek(call: &Call, request: PeekRequest) -> Result<PeekResponse, Error> {
    check::name(&request.topic)?;
    call.await_read(None, request.serializable).await?;

    let read = || {
        let messages = call.member.data.topics.peek(&request.topic, request.max);
        ready(messages.map(|messages| PeekResponse { messages }))
    };
    let bytes = |peeked: &PeekResponse| bytes_of_copies(peeked, peeked.messages.len());
    let response = call.delivery().build(read, bytes).await;

    // A denial precedes the error of the read, which would reveal whether the topic exists.
    call.authorize_read(Access::ReadTopic(&request.topic)).await?;
    Ok(response?)
}

/// Returns the number of messages in a topic.
pub(crate) async fn length(call: &Call, request: LenRequest) -> Result<LenResponse, Error> {
    check::name(&request.topic)?;
    call.await_read(None, request.serializable).await?;

    let length = call.member.data.topics.length(&request.topic);

    // A denial precedes the error of the read, which would reveal whether the topic exists.
    call.authorize_read(Access::ReadTopic(&request.topic)).await?;
    Ok(LenResponse { length: length? })
}
