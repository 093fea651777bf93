//! The HTTP/2 server, which runs each stream in its own task.
//!
//! It uses `h2` directly, because hyper cannot account for the data that a handler has not read
//! ([`inbox`]). The number of streams needs no limit, because each has an [`Account`]. The
//! connection's window never closes. Otherwise, requests that wait their turn would block those
//! that have received it.

use std::future::{self, poll_fn};
use std::pin::{Pin, pin};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::{Duration, SystemTime};

use bytes::{Buf, Bytes};
use futures_util::FutureExt;
use h2::server::{Builder, Connection, SendResponse};
use h2::{Ping, PingPong, Reason, RecvStream, SendStream};
use http::header::{CONNECTION, CONTENT_LENGTH, DATE};
use http::response::Parts;
use http::{HeaderMap, HeaderValue, Request, Response};
use hyper::body::Body as _;
use parking_lot::Mutex;
use tokio::time::{Instant, Sleep, sleep};
use tonic::body::Body;
use tonic::codegen::StdError;

use super::authority::{AuthorityFilter, TURN_FRAMES_MAX, Turn};
use super::batch::Batched;
use super::grpc_message;
use super::inbox::{self, Collector, Opened};
use super::scheduler::Task;
use super::socket::Socket;
use super::{KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT, ResponseFuture, Service, is_grpc};
use crate::account::{Account, CALL_BYTES, head_bytes};
use crate::budget::{Budget, Budgets, Charge, Owner};
use crate::deadline;

/// The bounds on a stream's receive window. A larger one makes distant clients faster.
const STREAM_WINDOW_MIN: u32 = 64 * 1024;
const STREAM_WINDOW_MAX: u32 = 1024 * 1024;

/// The number of full windows that the budget for streams holds, unless they have the minimum size.
const WINDOWS_IN_BUDGET: usize = 2048;

/// The receive window of a connection, which is the largest that HTTP/2 allows.
const CONNECTION_WINDOW: u32 = (1 << 31) - 1;

/// The size limit of a request's headers.
const HEADER_BYTES_MAX: u32 = 16 * 1024;

/// The number of bytes of a response that may wait for the socket.
const SEND_BUFFER_BYTES: usize = 32 * 1024;

/// The time between a client's deadline and the reset of its response. If the reset arrives before
/// the client's own timer has expired, that client reports a cancellation instead of its deadline.
const RESET_DELAY: Duration = Duration::from_millis(20);

/// The number of streams in a block of a [`StreamTable`].
const BLOCK_STREAMS: usize = 128;

/// Returns the settings of connections.
pub(super) fn builder(budgets: &Budgets, streams_max: u32) -> Builder {
    let mut builder = Builder::new();
    builder
        .initial_window_size(stream_window(budgets))
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_header_list_size(HEADER_BYTES_MAX)
        // Each turn accepts all new streams, so a client may cancel any number of calls at once.
        .max_pending_accept_reset_streams(TURN_FRAMES_MAX)
        .max_send_buffer_size(SEND_BUFFER_BYTES);

    // As in etcd, the maximum is not announced. Some clients read the setting as a signed number.
    if streams_max < u32::MAX {
        builder.max_concurrent_streams(streams_max);
    }
    builder
}

/// Returns the size of a stream's receive window, in bytes.
fn stream_window(budgets: &Budgets) -> u32 {
    let share = budgets.streams.capacity() / WINDOWS_IN_BUDGET;
    let share = u32::try_from(share).unwrap_or(u32::MAX);
    let window = share.clamp(STREAM_WINDOW_MIN, STREAM_WINDOW_MAX);

    // An inbox grows in powers of two. Rounding down keeps a full one within the window.
    1 << window.ilog2()
}

/// The charge for `h2`'s table of a connection's streams, which never shrinks.
///
/// An entry needs a tenth of a call's memory. The first block is part of the connection's memory.
/// If many tables have grown, their clients are asked to reconnect. Active calls then continue.
#[derive(Debug)]
pub(super) struct StreamTable {
    budget: Budget,
    /// The charges for all blocks but the first.
    blocks: Vec<Charge>,
}

impl StreamTable {
    /// Returns the budget for all tables, in streams. It admits twice as many as can be open, so
    /// only a client that fills one connection after another exceeds its share.
    pub(super) fn budget(budgets: &Budgets) -> Budget {
        let open_streams_max = budgets.streams.capacity() / CALL_BYTES;
        Budget::new(open_streams_max * 2)
    }

    pub(super) fn new(budget: Budget) -> Self {
        Self { budget, blocks: Vec::new() }
    }

    /// Returns the number of entries that are paid for.
    fn capacity(&self) -> usize {
        (self.blocks.len() + 1) * BLOCK_STREAMS
    }

    /// Charges the table for `streams` entries. Returns false if they do not fit.
    fn try_grow_to(&mut self, streams: usize, owner: impl Fn() -> Owner) -> bool {
        while self.capacity() < streams {
            let Some(block) = self.budget.try_reserve(owner(), BLOCK_STREAMS) else { return false };
            self.blocks.push(block);
        }
        true
    }

    /// Returns true if the connection should be replaced, so that other tables can grow.
    fn is_in_the_way(&self) -> bool {
        !self.blocks.is_empty() && self.budget.is_crowded()
    }
}

/// The ended calls whose headers or resets `h2` may still hold, because the client is not reading.
type Unread = Mutex<Vec<Arc<Account>>>;

/// The handles to the layers below `h2`, which owns the stream itself.
pub(super) struct Layers {
    /// The socket, which reports whether the client reads and sends.
    pub(super) socket: Socket,
    /// The buffer of the writes, which is flushed at the end of each turn.
    pub(super) batched: Batched,
    /// The limit on the bytes that are read before the task yields.
    pub(super) turn: Turn,
}

/// A future that serves a connection until it closes.
pub(super) struct Http2Connection {
    connection: Connection<AuthorityFilter<Batched>, Chunk>,
    layers: Layers,
    service: Service,
    table: StreamTable,
    /// The list that exists while the socket is blocked.
    unread: Option<Arc<Unread>>,
    /// The number of rejections that `h2` may still hold.
    unread_refusals: usize,
    pings: Option<PingPong>,
    /// The timer for the next check of the client's activity.
    timer: Pin<Box<Sleep>>,
    /// True if the last check found the client silent, and sent a PING.
    has_pinged: bool,
}

impl Http2Connection {
    /// Takes over a connection whose handshake has completed, and starts its keep-alive timer.
    pub(super) fn new(
        mut connection: Connection<AuthorityFilter<Batched>, Chunk>,
        layers: Layers,
        service: Service,
        table: StreamTable,
    ) -> Self {
        let pings = connection.ping_pong();

        // The bytes of the handshake must not appear as activity in the first interval.
        layers.socket.take_has_received();

        Self {
            connection,
            layers,
            service,
            table,
            unread: None,
            unread_refusals: 0,
            pings,
            timer: Box::pin(sleep(KEEPALIVE_INTERVAL)),
            has_pinged: false,
        }
    }

    /// Sends GOAWAY. Active calls continue.
    pub(super) fn shut_down(&mut self) {
        self.connection.graceful_shutdown();
    }

    /// Closes the connection without waiting for the client. A last GOAWAY names the last accepted
    /// call, so a slow client knows that it may send its later calls to another member.
    pub(super) fn close(&mut self) {
        self.connection.abrupt_shutdown(Reason::NO_ERROR);

        // One poll writes the frame, unless the socket is full.
        drop(self.now_or_never());
    }

    /// Starts the task of a new call, or rejects the call if its state does not fit the budget.
    fn on_request(&mut self, request: Request<RecvStream>, mut sender: SendResponse<Chunk>) {
        let Service { handler, client, accounts, status_of, scheduler } = &self.service;
        let is_grpc = is_grpc(&request);

        // The gateway and REST have larger futures, and buffers for JSON.
        let state_bytes = if is_grpc { CALL_BYTES } else { 2 * CALL_BYTES };
        let bytes = state_bytes + head_bytes(&request);
        let owner = handler.presumed_owner(client, request.headers());
        let Some(account) = accounts.open(owner, bytes) else {
            // The rejection has no account, but its stream still occupies the table of streams.
            self.unread_refusals += 1;

            let mut response = handler.refuse(&request.map(drop));
            grpc_message::unescape(response.headers_mut());

            // Sending fails only if the stream or the connection has already ended.
            let ends_stream = true;
            sender.send_response(response, ends_stream).ok();
            return;
        };

        // If the client is not reading, `h2` may hold the response after the call has ended.
        let is_blocked = self.layers.socket.is_blocked();
        let unread = if is_blocked {
            Arc::downgrade(self.unread.get_or_insert_default())
        } else {
            Weak::new()
        };

        // The gateway applies this header itself, because its errors are JSON.
        let admitted = if is_grpc { deadline::admit(request.headers()) } else { Ok(None) };
        let timeout = admitted.as_ref().ok().copied().flatten();

        let Opened { request, collector } = inbox::open(request, &account, *status_of);
        let response = match admitted {
            Ok(_) => handler.respond(request, client, &account),
            Err(status) => Box::pin(future::ready(Ok(status.into_http()))),
        };
        let exchange = Exchange {
            sender,
            account: account.clone(),
            unread,
            is_grpc,
            timeout,
            is_complete: false,
        };

        // The handle lets the server reset the stream. The account is new, so it has none yet.
        let task = tokio::spawn(exchange.run(response, collector, scheduler.task()));
        account.task.set(task.abort_handle()).ok();
    }

    /// Charges the table for the streams that `h2` now holds. Fails if they do not fit.
    fn charge_table(&mut self) -> Result<(), h2::Error> {
        let Service { handler, client, accounts, .. } = &self.service;
        let streams = accounts.open_calls() + self.unread_refusals;

        let capacity_before = self.table.capacity();
        let owner = || handler.presumed_owner(client, &HeaderMap::new());
        if !self.table.try_grow_to(streams, owner) {
            return Err(Reason::ENHANCE_YOUR_CALM.into());
        }

        let has_grown = self.table.capacity() > capacity_before;
        if has_grown && self.table.is_in_the_way() {
            self.shut_down();
        }
        Ok(())
    }

    /// Sends a PING to a silent client. Completes if that client stays silent.
    ///
    /// Each check also shuts the connection down if others need the memory of its table.
    fn poll_dead(&mut self, context: &mut Context<'_>) -> Poll<()> {
        // The loop polls the timer again after its reset, which registers the waker.
        loop {
            ready!(self.timer.as_mut().poll(context));

            // An idle connection with a large table could keep a new one from growing.
            if self.table.is_in_the_way() {
                self.shut_down();
            }

            // Any received byte is accepted as an answer.
            let is_silent = !self.layers.socket.take_has_received();
            if is_silent && self.has_pinged {
                return Poll::Ready(());
            }

            self.has_pinged = is_silent;
            if is_silent {
                self.send_ping(context);
            }

            let pause = if is_silent { KEEPALIVE_TIMEOUT } else { KEEPALIVE_INTERVAL };
            self.timer.as_mut().reset(Instant::now() + pause);
        }
    }

    fn send_ping(&mut self, context: &mut Context<'_>) {
        let Some(pings) = &mut self.pings else { return };

        // `h2` sends a PING only after the last answer was taken.
        drop(pings.poll_pong(context));
        pings.send_ping(Ping::opaque()).ok();
    }
}

impl Future for Http2Connection {
    type Output = Result<(), StdError>;

    /// Runs one turn: receives a bounded number of frames, starts the new calls, and writes.
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();

        let is_dead = this.poll_dead(context).is_ready();
        if is_dead {
            return Poll::Ready(Ok(()));
        }

        // Accepting also drives all reads and writes of `h2`.
        this.layers.turn.begin();
        while let Poll::Ready(accepted) = this.connection.poll_accept(context) {
            let Some(accepted) = accepted else { return Poll::Ready(Ok(())) };
            let (request, sender) = accepted?;
            this.on_request(request, sender);
            this.charge_table()?;
        }

        // If the socket is full, this registers the waker, and a later turn writes the rest.
        if let Poll::Ready(Err(error)) = this.layers.batched.poll_send(context) {
            return Poll::Ready(Err(error.into()));
        }

        // If the socket has accepted everything, `h2` no longer holds the ended calls.
        if !this.layers.socket.is_blocked() {
            this.unread = None;
            this.unread_refusals = 0;
        }

        // `poll_accept` and the keep-alive timer have registered the waker.
        Poll::Pending
    }
}

/// The sending side of a stream. Dropping it before the end of the response resets the stream.
struct Exchange {
    sender: SendResponse<Chunk>,
    account: Arc<Account>,
    /// The list that keeps the account, if the client has not read since the call began.
    unread: Weak<Unread>,
    is_grpc: bool,
    /// The time after which the client no longer wants the call.
    timeout: Option<Duration>,
    /// True once `h2` has the end of the response.
    is_complete: bool,
}

impl Exchange {
    /// Serves the call. While the call waits, collects the frames that its handler has not read.
    async fn run(mut self, response: ResponseFuture, collector: Collector, mut task: Task) {
        let account = self.account.clone();
        let mut responded = pin!(self.respond(response));

        poll_fn(|context| {
            let owner = || account.owner();
            let polled = task.poll(context, owner, |context| responded.as_mut().poll(context));
            if polled.is_pending() {
                collector.collect(context);
            }
            polled
        })
        .await;
    }

    /// Runs the handler, and sends its response. Returns `None` if the stream fails first, or if
    /// the client's deadline interrupts the response.
    async fn respond(&mut self, response: ResponseFuture) -> Option<()> {
        let mut expiry = pin!(deadline::expiry(self.timeout).fuse());

        let Ok(response) = tokio::select! {
            biased;
            response = self.account.clone().run_handler(response) => response,
            _ = poll_fn(|context| self.sender.poll_reset(context)) => return None,
            () = &mut expiry => Ok(deadline::exceeded().into_http()),
        };

        let (head, body) = response.into_parts();
        let stream = self.send_head(head, &body)?;

        // Trailers cannot follow half a message, so the deadline resets the stream, as in etcd.
        let overdue = async {
            expiry.await;
            sleep(RESET_DELAY).await;
        };
        tokio::select! {
            biased;
            sent = self.send_body(stream, body) => return sent,
            () = overdue => {}
        }

        // A drop alone would report an internal error, after which clients resume their streams.
        self.sender.send_reset(Reason::CANCEL);
        None
    }

    /// Sends the headers, which complete the response if `body` is empty.
    fn send_head(&mut self, mut head: Parts, body: &Body) -> Option<SendStream<Chunk>> {
        let is_empty = body.is_end_stream();

        if !self.is_grpc {
            // HTTP/2 forbids this header (RFC 9113, 8.2.2).
            head.headers.remove(CONNECTION);

            // Unlike hyper, `h2` adds neither a date nor a length.
            let date = httpdate::fmt_http_date(SystemTime::now());
            head.headers.insert(DATE, HeaderValue::try_from(date).ok()?);
            if !is_empty && let Some(length) = body.size_hint().exact() {
                head.headers.insert(CONTENT_LENGTH, length.into());
            }
        }

        grpc_message::unescape(&mut head.headers);
        let stream = self.sender.send_response(Response::from_parts(head, ()), is_empty).ok()?;
        self.is_complete = is_empty;
        Some(stream)
    }

    /// Sends the data and the trailers of `body`. Returns `None` if it or the stream fails.
    async fn send_body(&mut self, mut stream: SendStream<Chunk>, mut body: Body) -> Option<()> {
        let mut has_chunks = false;
        while !self.is_complete {
            let part = poll_fn(|context| poll_body(&mut body, &mut stream, context)).await?;
            match part {
                BodyPart::Data { data, is_last } => {
                    self.send_data(&mut stream, data, is_last).await?;
                    self.is_complete = is_last;
                    has_chunks = true;
                }
                BodyPart::Trailers(mut trailers) => {
                    grpc_message::unescape(&mut trailers);
                    stream.send_trailers(trailers).ok()?;
                    self.is_complete = true;
                }
            }
        }

        // Chunks keep the account themselves, until they are written. The list of unread calls
        // would keep it for as long as other responses fill the socket.
        if has_chunks {
            self.unread = Weak::new();
        }
        Some(())
    }

    /// Passes `h2` only as much as the client's window admits. The rest stays in this task, which
    /// can still be cancelled. Returns `None` if the stream has been reset or closed.
    async fn send_data(
        &self,
        stream: &mut SendStream<Chunk>,
        mut rest: Bytes,
        is_last: bool,
    ) -> Option<()> {
        loop {
            // Empty data needs no capacity, but is sent too, because it may end the stream.
            stream.reserve_capacity(rest.len());
            let mut capacity = stream.capacity();
            while capacity == 0 && !rest.is_empty() {
                let granted = poll_fn(|context| stream.poll_capacity(context)).await?;
                capacity = granted.ok()?;
            }

            // The chunk keeps the call charged for as long as `h2` holds its data.
            let data = rest.split_to(capacity.min(rest.len()));
            let chunk = Chunk { data, _account: self.account.clone() };
            let ends_stream = is_last && rest.is_empty();
            stream.send_data(chunk, ends_stream).ok()?;

            if rest.is_empty() {
                return Some(());
            }
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        if !self.is_complete {
            // etcd's clients resume a stream after this error.
            self.sender.send_reset(Reason::INTERNAL_ERROR);
        }

        if let Some(unread) = self.unread.upgrade() {
            unread.lock().push(self.account.clone());
        }
    }
}

/// The next part of a response's body.
enum BodyPart {
    Data { data: Bytes, is_last: bool },
    Trailers(HeaderMap),
}

/// Polls the next part of `body`. Returns `None` if it fails, or if the client resets `stream`.
fn poll_body(
    body: &mut Body,
    stream: &mut SendStream<Chunk>,
    context: &mut Context<'_>,
) -> Poll<Option<BodyPart>> {
    // A body such as an idle watch may never be ready, so a reset must also wake the task.
    if stream.poll_reset(context).is_ready() {
        return Poll::Ready(None);
    }

    let Some(frame) = ready!(Pin::new(&mut *body).poll_frame(context)) else {
        // The body has not announced its end, so an empty frame must end the stream.
        return Poll::Ready(Some(BodyPart::Data { data: Bytes::new(), is_last: true }));
    };
    let Ok(frame) = frame else { return Poll::Ready(None) };

    Poll::Ready(match frame.into_data() {
        Ok(data) => Some(BodyPart::Data { data, is_last: body.is_end_stream() }),
        Err(frame) => frame.into_trailers().ok().map(BodyPart::Trailers),
    })
}

/// A part of a response. Its call stays charged until it is written.
pub(super) struct Chunk {
    data: Bytes,
    _account: Arc<Account>,
}

impl Buf for Chunk {
    fn remaining(&self) -> usize {
        self.data.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.data
    }

    fn advance(&mut self, count: usize) {
        self.data.advance(count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_cannot_leave_large_tables_on_many_connections() {
        let budget = Budget::new(4000);
        let mut first = StreamTable::new(budget.clone());
        let mut second = StreamTable::new(budget);
        let owner = || Owner::Anonymous;

        assert!(first.try_grow_to(2000, owner));
        assert!(first.try_grow_to(1, owner));
        assert!(second.try_grow_to(BLOCK_STREAMS, owner));
        assert!(!second.try_grow_to(2000, owner));

        drop(first);
        assert!(second.try_grow_to(2000, owner));
    }

    #[test]
    fn tables_give_way_before_a_new_connection_cannot_grow() {
        let budget = Budget::new(16_000);
        let tables = (0..20).map(|number| {
            let mut table = StreamTable::new(budget.clone());
            assert!(table.try_grow_to(3000, || Owner::Connection(number)));
            table
        });

        let kept: Vec<_> = tables.filter(|table| !table.is_in_the_way()).collect();
        assert_eq!(kept.len(), 2);
    }
}
