//! The operations on topics (`docs/reference/queue.md`).
//!
//! # Blocking takes
//!
//! A *take* removes and returns the oldest messages of a topic. A blocking take is proposed as the
//! command `TakeWait`. If the topic is empty, the client's session does not save the empty reply
//! ([`TakeWait`]). Once a message arrives, the server can therefore propose the take again with the
//! same sequence number.
//!
//! A request that may be a retry is proposed immediately. If an earlier attempt already consumed
//! messages, it returns them without waiting. Any other request is proposed only once the topic has
//! a message, so an idle consumer writes nothing to the log.
//!
//! At the deadline, the server *closes* a request that it has proposed. It proposes a plain `Take`
//! with the same sequence number, whose reply the session saves even if it is empty. Without this
//! step, an attempt still waiting at another member could consume a message after the client
//! received an empty response.
//!
//! For each sequence number, the session saves the reply of either `TakeWait` or `Take`. If one of
//! these commands fails with `Reused`, the server proposes the other command to fetch the saved
//! reply.

use std::future::ready;
use std::time::Duration;

use quorate_auth::Access;
use quorate_proto::entry::AckAndTake;
use quorate_proto::v1::{
    AckAndTakeRequest, AckAndTakeResponse, AckRequest, AckResponse, AppendRequest, AppendResponse,
    CreateTopicRequest, CreateTopicResponse, DeleteTopicRequest, DeleteTopicResponse,
    ExtendRequest, ExtendResponse, LenRequest, LenResponse, ListTopicsRequest, ListTopicsResponse,
    MessageState, NackRequest, NackResponse, PeekRequest, PeekResponse, PurgeRequest,
    PurgeResponse, RedriveRequest, RedriveResponse, TakeRequest, TakeResponse, TakeWaitRequest,
    Topic, UpdateTopicRequest, UpdateTopicResponse,
};
use quorate_queue::check;
use quorate_replica::sessions::{RequestHeader, SessionError};
use quorate_state::TakeWait;
use quorate_store::Reader;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep, timeout_at};

use crate::common::Error;
use crate::limits::responses::bytes_of_copies;
use crate::member::Call;
use crate::member::waiters::{WAITER_BYTES, Waiter};

/// The maximum wait of a blocking take, after which it returns no messages.
const WAIT_MAX: Duration = Duration::from_hours(1);

/// The time for which a message is left to the consumer whose [`wait`] it has ended.
const TAKE_GRACE: Duration = Duration::from_millis(250);

/// The error for a peek that would ignore its `after_id`.
const AFTER_ID_NEEDS_IDS: &str = "quorate: the waiting messages are not listed by id; set \
                                  all_states or another state, or omit after_id";

/// The error for a peek that would ignore its `state`.
const INVALID_STATE: &str =
    "quorate: the state is unknown, or contradicts all_states; ask for one state or for all";

/// The error for a peek that has an `id` and another selection.
const ID_EXCLUDES_OTHERS: &str =
    "quorate: an id selects its message in any state; omit state, all_states and after_id";

/// One topic, and the time from which the ages of its messages follow.
#[derive(Debug)]
pub(crate) struct ShownTopic {
    pub(crate) topic: Topic,
    /// The cluster's time in seconds since 1970, or 0 if it is unknown.
    pub(crate) now: u64,
}

/// Creates a topic.
pub(crate) async fn create_topic(
    call: &Call,
    session: Option<RequestHeader>,
    request: CreateTopicRequest,
) -> Result<CreateTopicResponse, Error> {
    check::settings(&request.topic, request.settings.as_ref())?;
    call.propose(session, request).await
}

/// Changes the settings of a topic.
pub(crate) async fn update_topic(
    call: &Call,
    session: Option<RequestHeader>,
    request: UpdateTopicRequest,
) -> Result<UpdateTopicResponse, Error> {
    check::settings(&request.topic, request.settings.as_ref())?;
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
    call.propose_take(session, request).await
}

/// Removes and returns the oldest messages. If the topic is empty, waits for up to `wait_ms`.
pub(crate) async fn take_wait(
    call: &Call,
    session: Option<RequestHeader>,
    request: TakeWaitRequest,
) -> Result<TakeResponse, Error> {
    let TakeWaitRequest { topic, max, wait_ms, ack_within_ms, is_first_attempt, is_shared } =
        request;
    let request = TakeRequest { topic, max, ack_within_ms, is_shared };
    check::take(&request)?;
    let deadline = Instant::now() + Duration::from_millis(wait_ms).min(WAIT_MAX);

    let access = Access::TakeFromTopic(&request.topic);
    call.authorize(access).await?;
    let _charge = call.charge_waiter(WAITER_BYTES)?;

    // Only the session knows whether an earlier attempt has consumed messages.
    let may_be_retry = session.is_some() && !is_first_attempt;

    // Keep a woken waiter until the next check completes. If this request ends earlier, dropping
    // the waiter passes the wake-up to another request.
    let mut woken_by: Option<Waiter> = None;
    let mut has_proposed = false;

    loop {
        // Register before the check, so that a message that arrives right after it is not missed.
        let mut waiter = call.member.data.waiters.register(&request.topic);

        let mut taken = TakeResponse::default();
        let is_first_check = woken_by.is_none();
        if may_be_retry || !is_empty(call, &request.topic, is_first_check).await? {
            has_proposed = true;
            taken = match call.propose_take(session, TakeWait(request.clone())).await {
                Ok(taken) => taken,
                // An earlier attempt reached its deadline and proposed a plain `Take`. Fetch the
                // saved reply of that command.
                Err(Error::Session(SessionError::Reused { .. })) => {
                    return call.propose_take(session, request.clone()).await;
                }
                Err(error) => return Err(error),
            };
        }

        // This check has used the wake-up, so it must not pass to another request.
        if let Some(previous) = woken_by.take() {
            previous.finish();
        }
        if !taken.messages.is_empty() {
            return Ok(taken);
        }

        // The topic is empty. A wake-up leads to another check, and all other events end the call.
        tokio::select! {
            woken = timeout_at(deadline, waiter.woken()) => match woken {
                Ok(()) => woken_by = Some(waiter),
                Err(_) if has_proposed => return close(call, session, request.clone()).await,
                Err(_) => return Ok(taken),
            },
            error = call.revocation(access) => return Err(error),
            error = call.member.drained() => return Err(error),
        }
    }
}

/// Waits until a take would not find the topic empty, but takes nothing. Returns false if `wait`
/// passes first. A missing topic ends the wait too, so that the take reports it.
///
/// It suits a consumer that may lose interest at any time, because giving up needs no request.
pub(crate) async fn wait(call: &Call, topic: &str, wait: Duration) -> Result<bool, Error> {
    check::name(topic)?;
    let deadline = Instant::now() + wait.min(WAIT_MAX);

    // The call queues among the consumers, so a mere reader could delay them.
    let access = Access::TakeFromTopic(topic);
    call.authorize(access).await?;
    let _charge = call.charge_waiter(WAITER_BYTES)?;

    let mut woken_by: Option<Waiter> = None;
    loop {
        // Register before the check, so that a message that arrives right after it is not missed.
        let mut waiter = call.member.data.waiters.register(topic);

        let is_first_check = woken_by.is_none();
        if !is_empty(call, topic, is_first_check).await? {
            break;
        }
        if let Some(previous) = woken_by.take() {
            previous.finish();
        }

        tokio::select! {
            woken = timeout_at(deadline, waiter.woken()) => match woken {
                Ok(()) => woken_by = Some(waiter),
                // A message may have woken only a consumer that has not taken it yet.
                Err(_) => return Ok(call.member.data.topics.length(topic) != Ok(0)),
            },
            error = call.revocation(access) => return Err(error),
            error = call.member.drained() => return Err(error),
        }
    }

    // The caller may never take the message, so the wake-up must pass on. If it did so at once,
    // each message would wake all consumers.
    if let Some(waiter) = woken_by {
        tokio::spawn(async move {
            sleep(TAKE_GRACE).await;
            drop(waiter);
        });
    }
    Ok(true)
}

/// Returns whether a consumer may wait without a take. A missing topic is not empty, so that the
/// take reports it.
///
/// An empty response needs one moment at which the topic was really empty, so the first check is
/// linearizable. The local state is never older afterwards.
async fn is_empty(call: &Call, topic: &str, is_first_check: bool) -> Result<bool, Error> {
    let seems_empty = || call.member.data.topics.length(topic) == Ok(0);

    // A take is correct in any state, so a busy consumer needs no read barrier.
    if !seems_empty() {
        return Ok(false);
    }
    if !is_first_check {
        return Ok(true);
    }

    let is_serializable = false;
    call.await_read(None, is_serializable).await?;
    let is_empty = seems_empty();

    call.authorize_read(Access::TakeFromTopic(topic)).await?;
    Ok(is_empty)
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

    match call.propose_take(session, request.clone()).await {
        // Another attempt consumed messages first; fetch its saved reply.
        Err(Error::Session(SessionError::Reused { .. })) => {
            call.propose_take(session, TakeWait(request)).await
        }
        closed => closed,
    }
}

/// Removes the messages of finished jobs.
pub(crate) async fn ack(
    call: &Call,
    session: Option<RequestHeader>,
    request: AckRequest,
) -> Result<AckResponse, Error> {
    check::ack(&request)?;
    call.propose(session, request).await
}

/// Removes the messages of finished jobs, and takes the next ones. It never waits for a message,
/// because that would delay the confirmation of the finished jobs.
pub(crate) async fn ack_and_take(
    call: &Call,
    session: Option<RequestHeader>,
    request: AckAndTakeRequest,
) -> Result<AckAndTakeResponse, Error> {
    let AckAndTakeRequest { topic, deliveries, max, ack_within_ms, is_shared } = request;
    let take = TakeRequest { topic, max, ack_within_ms, is_shared };
    check::ack_and_take(&deliveries, &take)?;

    let response = call.propose(session, AckAndTake { take, deliveries }).await?;
    call.charge_taken(&response.messages, size_of_val(response.unknown.as_slice())).await;
    Ok(response)
}

/// Gives deliveries a new time for their acknowledgement.
pub(crate) async fn extend(
    call: &Call,
    session: Option<RequestHeader>,
    request: ExtendRequest,
) -> Result<ExtendResponse, Error> {
    check::extend(&request)?;
    call.propose(session, request).await
}

/// Ends deliveries, and returns their messages to the topic.
pub(crate) async fn nack(
    call: &Call,
    session: Option<RequestHeader>,
    request: NackRequest,
) -> Result<NackResponse, Error> {
    check::nack(&request)?;
    call.propose(session, request).await
}

/// Lets dead messages wait again.
pub(crate) async fn redrive(
    call: &Call,
    session: Option<RequestHeader>,
    request: RedriveRequest,
) -> Result<RedriveResponse, Error> {
    check::redrive(&request)?;
    call.propose(session, request).await
}

/// Removes messages without delivering them.
pub(crate) async fn purge(
    call: &Call,
    session: Option<RequestHeader>,
    request: PurgeRequest,
) -> Result<PurgeResponse, Error> {
    check::purge(&request)?;
    call.propose(session, request).await
}

/// Returns one topic, by a linearizable read.
pub(crate) async fn show_topic(call: &Call, name: &str) -> Result<ShownTopic, Error> {
    check::name(name)?;
    let is_serializable = false;
    call.await_read(None, is_serializable).await?;

    let read = || ready(call.member.data.topics.topic(name));
    let topic = call.read(Access::ReadTopic(name), read).await??;
    Ok(ShownTopic { topic, now: now(call) })
}

/// Returns the cluster's time in seconds since 1970, or 0 if it is unknown.
fn now(call: &Call) -> u64 {
    call.member.clock.estimate().map_or(0, |time| time.as_secs())
}

/// Returns the topics that the caller may read, in creation order.
pub(crate) async fn list_topics(
    call: &Call,
    request: ListTopicsRequest,
) -> Result<ListTopicsResponse, Error> {
    call.await_read(None, request.serializable).await?;

    let read = || {
        let topics = call.member.data.topics.clone();
        let copy =
            move |_: &Reader| ListTopicsResponse { topics: topics.topics(), ..Default::default() };
        call.read_long(&call.member.data.reader, copy)
    };
    let bytes = |list: &ListTopicsResponse| bytes_of_copies(list, list.topics.len());
    let delivery = call.delivery();
    let mut list = call.read(Access::AnyUser, || delivery.build(read, bytes)).await??;

    let mut are_readable = Vec::with_capacity(list.topics.len());
    for topic in &list.topics {
        are_readable.push(call.is_allowed(Access::ReadTopic(&topic.name)));
        consume_budget().await;
    }

    let mut are_readable = are_readable.into_iter();
    list.topics.retain(|_| are_readable.next() == Some(true));

    list.now = now(call);
    list.usage_max = call.member.data.space.topics_usage_max();
    Ok(list)
}

/// Returns a topic's next messages, those in other states or one by its id, without removing them.
pub(crate) async fn peek(call: &Call, request: PeekRequest) -> Result<PeekResponse, Error> {
    check::name(&request.topic)?;
    let state = peeked_state(&request)?;
    call.await_read(None, request.serializable).await?;

    let read = || {
        let topics = &call.member.data.topics;
        let only = |message| PeekResponse { messages: Vec::from_iter(message), next: 0 };
        let after = if request.page > 0 { request.page } else { request.after_id };
        ready(match request.id {
            Some(id) => topics.message(&request.topic, id).map(only),
            None => topics.list(&request.topic, state, after, request.max),
        })
    };
    let bytes = |peeked: &PeekResponse| bytes_of_copies(peeked, peeked.messages.len());
    let delivery = call.delivery();
    let build = || delivery.build(read, bytes);
    Ok(call.read(Access::ReadTopic(&request.topic), build).await??)
}

/// Returns the state whose messages a peek lists, or `None` for all states.
fn peeked_state(request: &PeekRequest) -> Result<Option<MessageState>, Error> {
    let has_state = request.all_states || request.state != i32::from(MessageState::Waiting);
    if request.id.is_some() && (has_state || request.after_id > 0) {
        return Err(Error::Invalid(ID_EXCLUDES_OTHERS.into()));
    }

    match MessageState::try_from(request.state) {
        Ok(MessageState::Waiting) if request.all_states => Ok(None),
        Ok(MessageState::Waiting) if request.after_id > 0 => {
            Err(Error::Invalid(AFTER_ID_NEEDS_IDS.into()))
        }
        Ok(state) if !request.all_states => Ok(Some(state)),
        Ok(_) | Err(_) => Err(Error::Invalid(INVALID_STATE.into())),
    }
}

/// Returns the number of messages in a topic.
pub(crate) async fn length(call: &Call, request: LenRequest) -> Result<LenResponse, Error> {
    check::name(&request.topic)?;
    call.await_read(None, request.serializable).await?;

    let read = || ready(call.member.data.topics.length(&request.topic));
    let length = call.read(Access::ReadTopic(&request.topic), read).await??;
    Ok(LenResponse { length })
}
