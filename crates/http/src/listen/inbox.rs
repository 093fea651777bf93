//! The received data of an HTTP/2 stream.
//!
//! `h2` keeps each unread frame with the whole buffer in which it arrived, which can be thousands
//! of times its size. A stream's task therefore [collects](Collector::collect) all frames that its
//! handler has not read, and charges their copy. The client may send more only once the handler has
//! read them, so an inbox holds at most the stream's window.

use std::fmt::Display;
use std::mem;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use h2::RecvStream;
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, Request};
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;
use tonic::Status;
use tonic::body::Body;

use crate::Error;
use crate::account::{Account, Cover};

/// The two ends of an inbox.
pub(super) struct Opened {
    /// The request, whose body reads from the inbox.
    pub(super) request: Request<Body>,
    pub(super) collector: Collector,
}

/// Creates the inbox of a request, unless it has no body. Unread data is charged to `account`.
pub(super) fn open(
    request: Request<RecvStream>,
    account: &Arc<Account>,
    status_of: fn(Error) -> Status,
) -> Opened {
    if request.body().is_end_stream() {
        let request = request.map(|_| Body::empty());
        return Opened { request, collector: Collector { inbox: Weak::new() } };
    }

    // `h2` ensures that the body has this length.
    let (head, stream) = request.into_parts();
    let length = content_length(&head.headers);

    let inbox = Arc::new(Mutex::new(Inbox {
        source: Source::Open(stream),
        unread: Vec::new(),
        cover: account.cover(),
        status_of,
        reader: None,
        is_drained: false,
    }));

    // Only the handler's body owns the inbox, so dropping that body frees the unread data.
    let collector = Collector { inbox: Arc::downgrade(&inbox) };
    let body = Body::new(Reader { inbox, length });
    Opened { request: Request::from_parts(head, body), collector }
}

/// Converts an error of the connection.
pub(super) fn unreadable(error: impl Display) -> Status {
    Status::cancelled(format!("the body cannot be read: {error}"))
}

/// Returns the announced length of a body, in bytes.
fn content_length(headers: &HeaderMap) -> Option<u64> {
    let text = headers.get(CONTENT_LENGTH)?.to_str().ok()?;
    text.parse().ok()
}

/// The data of one stream that its handler has not read.
struct Inbox {
    source: Source,
    /// The collected data, which precedes the frames that `source` still holds.
    unread: Vec<u8>,
    /// The charge for `unread`.
    cover: Cover,
    status_of: fn(Error) -> Status,
    /// The task that waits for data.
    reader: Option<Waker>,
    /// True if the reader has emptied the stream since the last collection.
    is_drained: bool,
}

/// The state of the stream that fills an inbox.
enum Source {
    Open(RecvStream),
    Ended,
    Failed(Box<Status>),
}

impl Inbox {
    /// Takes the next frame from `h2`. Returns `None` at the end, or after a failure.
    fn poll_source(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        let Source::Open(stream) = &mut self.source else { return Poll::Ready(None) };

        match ready!(stream.poll_data(context)) {
            Some(Ok(data)) => return Poll::Ready(Some(data)),
            Some(Err(error)) => self.source = Source::Failed(Box::new(unreadable(error))),
            None => self.source = Source::Ended,
        }
        Poll::Ready(None)
    }

    /// Passes the next data to the handler. Reports the end or a failure after all data.
    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        let Some(data) = ready!(self.poll_data(context)) else {
            return Poll::Ready(match &self.source {
                Source::Failed(status) => Some(Err(Status::clone(status))),
                Source::Open(_) | Source::Ended => None,
            });
        };

        // The window opens only here, which bounds the size of the inbox.
        if let Source::Open(stream) = &mut self.source {
            stream.flow_control().release_capacity(data.len()).map_err(unreadable)?;
        }
        Poll::Ready(Some(Ok(data)))
    }

    /// Takes all collected data, or else the next frame from `h2`.
    fn poll_data(&mut self, context: &mut Context<'_>) -> Poll<Option<Bytes>> {
        if !self.unread.is_empty() {
            self.cover.try_resize(0);
            let data = mem::take(&mut self.unread);
            return Poll::Ready(Some(data.into()));
        }

        // `h2` keeps only one waker. The collector may replace it, and must then wake the reader.
        let polled = self.poll_source(context);
        self.is_drained = polled.is_pending();
        self.reader = if self.is_drained { Some(context.waker().clone()) } else { None };
        polled
    }

    /// Appends a copy of `data` to the collected data. Returns false if it does not fit the budget.
    fn try_append(&mut self, data: &[u8]) -> bool {
        let length = self.unread.len();
        let capacity = (length + data.len()).next_power_of_two();
        if !self.cover.try_resize(capacity) {
            return false;
        }

        // The buffer must not grow by more than was charged.
        self.unread.reserve_exact(capacity - length);
        self.unread.extend_from_slice(data);
        true
    }

    /// Discards all data, and makes the body fail.
    fn on_overflow(&mut self) {
        let status = (self.status_of)(self.cover.account().on_overflow());
        self.source = Source::Failed(Box::new(status));
        self.unread = Vec::new();
        self.cover.try_resize(0);
    }
}

/// The handle with which a stream's task fills an inbox. `h2` discards the data of a dropped body.
pub(super) struct Collector {
    inbox: Weak<Mutex<Inbox>>,
}

impl Collector {
    /// Moves the unread frames to the inbox. If they do not fit the budget, the body fails.
    pub(super) fn collect(&self, context: &mut Context<'_>) {
        let Some(shared) = self.inbox.upgrade() else { return };
        let mut inbox = shared.lock();

        // If the handler has just read everything in this task, `h2` already has this waker. The
        // next frame wakes the task. If the handler does not read it then, the next call does.
        let is_drained = mem::take(&mut inbox.is_drained);
        let is_this_task = |reader: &Waker| reader.will_wake(context.waker());
        if is_drained && inbox.reader.as_ref().is_some_and(is_this_task) {
            return;
        }

        while let Poll::Ready(data) = inbox.poll_source(context) {
            if let Some(reader) = inbox.reader.take() {
                reader.wake();
            }

            // `None` is the end of the body, for which the reader was woken too.
            let Some(data) = data else { return };
            let is_appended = inbox.try_append(&data);
            if !is_appended {
                inbox.on_overflow();

                // A handler that waits for memory registers no waker for an overflow.
                context.waker().wake_by_ref();
            }
        }
    }
}

/// The body of a request, which reads from an inbox.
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
        let polled = self.inbox.lock().poll_read(context);
        let Some(read) = ready!(polled) else { return Poll::Ready(None) };
        let data = read?;

        if let Some(length) = &mut self.length {
            *length = length.saturating_sub(data.len() as u64);
        }
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn size_hint(&self) -> SizeHint {
        match self.length {
            Some(length) => SizeHint::with_exact(length),
            None => SizeHint::default(),
        }
    }
}
