//! The HTTP/2 server, which runs each stream in its own task.
//!
//! It uses `h2` directly, because hyper cannot account for the data that a handler has not read
//! ([`inbox`]). The number of streams needs no limit, because each has an [`Account`]. The
//! connection's window never closes. Otherwise, requests that wait their turn would block those
//! that have received it.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::SystemTime;

use bytes::{Buf, Bytes};
use futures_util::FutureExt;
use h2::server::{Builder, Connection, SendResponse};
use h2::{Ping, PingPong, Reason, RecvStream, SendStream};
use http::header::{CONNECTION, CONTENT_LENGTH, DATE};
use http::{HeaderValue, Request, Response};
use hyper::body::Body as _;
use tokio::time::{Instant, Sleep, sleep};
use tonic::body::Body;
use tonic::codegen::StdError;

use super::batch::Batched;
use super::inbox::{self, Collector};
use super::socket::Socket;
use super::{KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT, Service};
use crate::common::ResponseFuture;
use crate::limits::account::{Account, CALL_BYTES, head_bytes};
use crate::limits::budget::{Budget, Budgets, Charge, Owner};
use crate::net::authority::{AuthorityFilter, TURN_FRAMES_MAX, Turn};
use crate::net::router::{is_grpc, refusal};

/// The bounds on a stream's receive window. A larger one makes distant clients faster.
const STREAM_WINDOW_MIN: u32 = 64 * 1024;
const STREAM_WINDOW_MAX: u32 = 1024 * 1024;

/// The number of full windows that the budget for streams holds, unless they have the minimum size.
const WINDOWS_IN_BUDGET: usize = 2048;

const CONNECTION_WINDOW: u32 = (1 << 31) - 1;

/// The size limit of a request's headers.
const HEADER_BYTES_MAX: u32 = 16 * 1024;

/// The number of bytes of a response that may wait for the socket.
const SEND_BUFFER_BYTES: usize = 32 * 1024;

/// The number of streams in a block of a [`StreamTable`].
const BLOCK_STREAMS: usize = 128;

/// Returns the settings of connections.
pub(super) fn builder(budgets: &Budgets, streams_max: u32) -> Builder {
    let window = u32::try_from(budgets.streams.capacity() / WINDOWS_IN_BUDGET).unwrap_or(u32::MAX);
    let mut builder = Builder::new();
    builder
        .initial_window_size(1 << window.clamp(STREAM_WINDOW_MIN, STREAM_WINDOW_MAX).ilog2())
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

/// The charge for `h2`'s table of a connection's streams, which never shrinks.
///
/// An entry needs a tenth of a call's memory. The first block is part of the connection's memory.
/// If many tables have grown, their clients are asked to reconnect. Active calls then continue.
#[derive(Debug)]
pub(super) struct StreamTable {
    budget: Budget,
    blocks: Vec<Charge>,
}

impl StreamTable {
    /// Returns the budget for all tables, in streams. It admits twice as many as can be open, so
    /// only a client that fills one connection after another exceeds its share.
    pub(super) fn budget(budgets: &Budgets) -> Budget {
        Budget::new(budgets.streams.capacity() / CALL_BYTES * 2)
    }

    pub(super) fn new(budget: Budget) -> Self {
        Self { budget, blocks: Vec::new() }
    }

    /// Charges the table for `streams` entries. Returns false if they do not fit.
    fn try_grow_to(&mut self, streams: usize, owner: impl Fn() -> Owner) -> bool {
        while (self.blocks.len() + 1) * BLOCK_STREAMS < streams {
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
type Unread = Arc<Mutex<Vec<Arc<Account>>>>;

/// A future that serves a connection until it closes.
pub(super) struct Served {
    connection: Connection<AuthorityFilter<Batched>, Chunk>,
    socket: Socket,
    output: Batched,
    service: Service,
    turn: Turn,
    table: StreamTable,
    unread: Unread,
    /// The number of rejections that `h2` may still hold.
    unread_refusals: usize,
    pings: Option<PingPong>,
    timer: Pin<Box<Sleep>>,
    has_pinged: bool,
}

impl Served {
    pub(super) fn new(
        mut connection: Connection<AuthorityFilter<Batched>, Chunk>,
        (socket, output): (Socket, Batched),
        service: Service,
        turn: Turn,
        table: StreamTable,
    ) -> Self {
        let (pings, timer) = (connection.ping_pong(), Box::pin(sleep(KEEPALIVE_INTERVAL)));
        let (unread, unread_refusals, has_pinged) = Default::default();
        socket.take_has_received();
        Self {
            connection,
            socket,
            output,
            service,
            turn,
            table,
            unread,
            unread_refusals,
            pings,
            timer,
            has_pinged,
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
        drop(self.now_or_never());
    }

    fn on_request(&mut self, request: Request<RecvStream>, mut sender: SendResponse<Chunk>) {
        let Service { router, client, accounts } = &self.service;
        let is_grpc = is_grpc(&request);
        // The gateway and REST have larger futures, and buffers for JSON.
        let bytes = if is_grpc { CALL_BYTES } else { 2 * CALL_BYTES } + head_bytes(&request);
        let Some(account) = accounts.open(router.presumed_owner(client), bytes) else {
            router.member.metrics.refused_calls.increment();
            self.unread_refusals += 1;
            sender.send_response(refusal(&request), true).ok();
            return;
        };
        let unread = self.socket.is_blocked().then(|| self.unread.clone());
        let (request, collector) = inbox::open(request, &account);
        let response = router.respond(request, client, &account);
        let exchange =
            Exchange { sender, account: account.clone(), unread, is_grpc, is_complete: false };
        account.task.set(tokio::spawn(exchange.run(response, collector)).abort_handle()).ok();
    }

    /// Sends a PING to a silent client. Completes if that client stays silent.
    fn poll_dead(&mut self, context: &mut Context<'_>) -> Poll<()> {
        loop {
            ready!(self.timer.as_mut().poll(context));
            if self.table.is_in_the_way() {
                self.shut_down();
            }
            let is_silent = !self.socket.take_has_received();
            if is_silent && self.has_pinged {
                return Poll::Ready(());
            }
            self.has_pinged = is_silent;
            if let Some(pings) = self.pings.as_mut().filter(|_| is_silent) {
                // Any received byte is an answer. `h2` sends a PING only after the last
                // answer was taken.
                drop(pings.poll_pong(context));
                pings.send_ping(Ping::opaque()).ok();
            }
            let pause = if is_silent { KEEPALIVE_TIMEOUT } else { KEEPALIVE_INTERVAL };
            self.timer.as_mut().reset(Instant::now() + pause);
        }
    }
}

impl Future for Served {
    type Output = Result<(), StdError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if self.poll_dead(context).is_ready() {
            return Poll::Ready(Ok(()));
        }
        self.turn.begin();
        while let Poll::Ready(accepted) = self.connection.poll_accept(context) {
            let Some((request, sender)) = accepted.transpose()? else { return Poll::Ready(Ok(())) };
            self.on_request(request, sender);
            let Self { service, table, unread_refusals, .. } = &mut *self;
            let streams = service.accounts.open_calls() + *unread_refusals;
            let blocks = table.blocks.len();
            if !table.try_grow_to(streams, || service.router.presumed_owner(&service.client)) {
                return Poll::Ready(Err(h2::Error::from(Reason::ENHANCE_YOUR_CALM).into()));
            }
            if table.blocks.len() > blocks && table.is_in_the_way() {
                self.shut_down();
            }
        }
        if let Poll::Ready(Err(error)) = self.output.poll_send(context) {
            return Poll::Ready(Err(error.into()));
        }
        if !self.socket.is_blocked() {
            *self.unread.lock().unwrap_or_else(PoisonError::into_inner) = Vec::new();
            self.unread_refusals = 0;
        }
        Poll::Pending
    }
}

/// The sending side of a stream. Dropping it before the end of the response resets the stream.
struct Exchange {
    sender: SendResponse<Chunk>,
    account: Arc<Account>,
    /// The list that keeps the account, if the call began while the client was not reading.
    unread: Option<Unread>,
    is_grpc: bool,
    is_complete: bool,
}

impl Exchange {
    async fn run(mut self, response: ResponseFuture, collector: Collector) {
        let mut responded = pin!(self.respond(response));
        poll_fn(|context| {
            let polled = responded.as_mut().poll(context);
            if polled.is_pending() {
                collector.collect(context);
            }
            polled
        })
        .await;
    }

    /// Runs the handler, and sends its response. Returns `None` if the stream fails first.
    async fn respond(&mut self, response: ResponseFuture) -> Option<()> {
        let Ok(response) = tokio::select! {
            biased;
            response = self.account.clone().scope(response) => response,
            _ = poll_fn(|context| self.sender.poll_reset(context)) => return None,
        };
        let (mut stream, mut body) = self.send_head(response)?;
        let mut has_chunks = false;
        while !self.is_complete {
            let frame = poll_fn(|context| match stream.poll_reset(context) {
                Poll::Ready(_) => Poll::Ready(None),
                Poll::Pending => Pin::new(&mut body).poll_frame(context).map(Some),
            });
            let (data, is_last) = match frame.await?.transpose().ok()?.map(|it| it.into_data()) {
                Some(Ok(data)) => (data, body.is_end_stream()),
                Some(Err(frame)) => {
                    stream.send_trailers(frame.into_trailers().ok()?).ok()?;
                    break;
                }
                None => (Bytes::new(), true),
            };
            self.send_data(&mut stream, data, is_last).await?;
            (self.is_complete, has_chunks) = (is_last, true);
        }
        if has_chunks {
            // The chunks keep the account, and only until they are written.
            self.unread = None;
        }
        self.is_complete = true;
        Some(())
    }

    fn send_head(&mut self, response: Response<Body>) -> Option<(SendStream<Chunk>, Body)> {
        let (mut head, body) = response.into_parts();
        let is_empty = body.is_end_stream();
        if !self.is_grpc {
            head.headers.remove(CONNECTION);
            let date = httpdate::fmt_http_date(SystemTime::now());
            head.headers.insert(DATE, HeaderValue::try_from(date).ok()?);
            if let Some(length) = body.size_hint().exact().filter(|_| !is_empty) {
                head.headers.insert(CONTENT_LENGTH, length.into());
            }
        }
        let stream = self.sender.send_response(Response::from_parts(head, ()), is_empty).ok()?;
        self.is_complete = is_empty;
        Some((stream, body))
    }

    /// Passes `h2` only as much as the client's window admits. The rest stays in this task, which
    /// can still be cancelled.
    async fn send_data(
        &self,
        stream: &mut SendStream<Chunk>,
        mut rest: Bytes,
        is_last: bool,
    ) -> Option<()> {
        loop {
            stream.reserve_capacity(rest.len());
            let mut capacity = stream.capacity();
            while capacity == 0 && !rest.is_empty() {
                capacity = poll_fn(|context| stream.poll_capacity(context)).await?.ok()?;
            }
            let data = rest.split_to(capacity.min(rest.len()));
            let chunk = Chunk { data, _account: self.account.clone() };
            stream.send_data(chunk, is_last && rest.is_empty()).ok()?;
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
        if let Some(unread) = &self.unread {
            unread.lock().unwrap_or_else(PoisonError::into_inner).push(self.account.clone());
        }
    }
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
        let (mut first, mut second) = (StreamTable::new(budget.clone()), StreamTable::new(budget));
        let owner = || Owner::Anonymous;
        assert!(first.try_grow_to(2000, owner) && first.try_grow_to(1, owner));
        assert!(second.try_grow_to(BLOCK_STREAMS, owner) && !second.try_grow_to(2000, owner));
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
