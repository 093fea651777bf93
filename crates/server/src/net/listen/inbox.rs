//! The received data of an HTTP/2 stream.
//!
//! `h2` keeps each unread frame with the whole buffer in which it arrived, which can be thousands
//! of times its size. A stream's task therefore [collects](Collector::collect) all frames that its
//! handler has not read, and charges their copy. The client may send more only once the handler has
//! read them, so an inbox holds at most the stream's window.

use std::fmt::Display;
use std::mem;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use h2::RecvStream;
use http::Request;
use http::header::CONTENT_LENGTH;
use hyper::body::{Frame, SizeHint};
use tonic::Status;
use tonic::body::Body;

use crate::limits::account::{Account, Cover};

/// Returns a request whose body reads from an inbox, and the collector of that inbox.
pub(super) fn open(
    request: Request<RecvStream>,
    account: &Arc<Account>,
) -> (Request<Body>, Collector) {
    if request.body().is_end_stream() {
        return (request.map(|_| Body::empty()), Collector(Weak::new()));
    }
    let (head, stream) = request.into_parts();
    // `h2` ensures that the body has this length.
    let length = head.headers.get(CONTENT_LENGTH).and_then(|it| it.to_str().ok()?.parse().ok());
    let (source, cover) = (Source::Open(stream), account.cover());
    let inbox = Inbox { source, unread: Vec::new(), cover, reader: None, is_drained: false };
    let inbox = Arc::new(Mutex::new(inbox));
    let collector = Collector(Arc::downgrade(&inbox));
    (Request::from_parts(head, Body::new(Reader { inbox, length })), collector)
}

/// Converts an error of the connection.
pub(super) fn unreadable(error: impl Display) -> Status {
    Status::cancelled(format!("the body cannot be read: {error}"))
}

struct Inbox {
    source: Source,
    unread: Vec<u8>,
    cover: Cover,
    /// The task that waits for data.
    reader: Option<Waker>,
    /// True if the reader has emptied the stream since the last collection.
    is_drained: bool,
}

enum Source {
    Open(RecvStream),
    Ended,
    Failed(Box<Status>),
}

impl Inbox {
    /// Takes the next frame from `h2`. Returns `None` at the end, or after a failure.
    fn poll_source(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let Source::Open(stream) = &mut self.source else { return Poll::Ready(None) };
        self.source = match ready!(stream.poll_data(context)) {
            Some(Ok(data)) => return Poll::Ready(Some(data)),
            Some(Err(error)) => Source::Failed(unreadable(error).into()),
            None => Source::Ended,
        };
        Poll::Ready(None)
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        let data = if self.unread.is_empty() {
            let polled = self.poll_source(context);
            self.is_drained = polled.is_pending();
            self.reader = self.is_drained.then(|| context.waker().clone());
            ready!(polled)
        } else {
            self.cover.try_resize(0);
            Some(mem::take(&mut self.unread).into())
        };
        Poll::Ready(match (data, &mut self.source) {
            (Some(data), Source::Open(stream)) => Some(
                stream
                    .flow_control()
                    .release_capacity(data.len())
                    .map_err(unreadable)
                    .map(|()| data),
            ),
            (Some(data), Source::Ended | Source::Failed(_)) => Some(Ok(data)),
            (None, Source::Failed(status)) => Some(Err(Status::clone(status))),
            (None, Source::Open(_) | Source::Ended) => None,
        })
    }
}

fn lock(inbox: &Mutex<Inbox>) -> MutexGuard<'_, Inbox> {
    inbox.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The handle with which a stream's task fills an inbox. `h2` discards the data of a dropped body.
pub(super) struct Collector(Weak<Mutex<Inbox>>);

impl Collector {
    /// Moves the unread frames to the inbox. If they do not fit the budget, the body fails.
    pub(super) fn collect(&self, context: &mut Context<'_>) {
        let Some(inbox) = self.0.upgrade() else { return };
        let inbox = &mut *lock(&inbox);
        // The reader's task wakes up for the next frame. If it does not read then, this call does.
        let is_drained = mem::take(&mut inbox.is_drained);
        if is_drained && inbox.reader.as_ref().is_some_and(|it| it.will_wake(context.waker())) {
            return;
        }
        while let Poll::Ready(data) = inbox.poll_source(context) {
            if let Some(reader) = inbox.reader.take() {
                reader.wake();
            }
            let Some(data) = data else { return };
            let length = inbox.unread.len();
            let capacity = (length + data.len()).next_power_of_two();
            if inbox.cover.try_resize(capacity) {
                inbox.unread.reserve_exact(capacity - length);
                inbox.unread.extend_from_slice(&data);
            } else {
                let status = Status::from(inbox.cover.account().on_overflow());
                (inbox.source, inbox.unread) = (Source::Failed(status.into()), Vec::new());
                inbox.cover.try_resize(0);
                context.waker().wake_by_ref();
            }
        }
    }
}

struct Reader {
    inbox: Arc<Mutex<Inbox>>,
    /// The number of remaining bytes, if the client has announced it.
    length: Option<u64>,
}

impl hyper::body::Body for Reader {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let read = lock(&self.inbox).poll_read(context);
        read.map_ok(|data| {
            self.length = self.length.map(|length| length.saturating_sub(data.len() as u64));
            Frame::data(data)
        })
    }

    fn size_hint(&self) -> SizeHint {
        self.length.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}
