//! The decoding of a call's only request, and the encoding of its responses.

use bytes::Bytes;
use futures_util::{Stream, TryFutureExt, TryStreamExt};
use prost::Message;
use quorate_http::account::Cover;
use quorate_replica::sessions::RequestHeader;
use tonic::body::Body;
use tonic::{Request, Response, Status};

use super::requests::decode;
use super::{Responding, encode};
use crate::common::{Error, session};
use crate::limits::inline::ThreadWork;
use crate::limits::lists::Lists;
use crate::member::Call;

/// The size up to which a request can be neither long nor deep enough to need counting.
const UNCOUNTED_BYTES_MAX: usize = 192;

/// The conversion of an error to the form that a service uses.
type StatusOf = fn(Error) -> Status;

/// The only request of a call, which has not been decoded yet.
pub(super) struct RawRequest<'c> {
    pub(super) call: &'c Call,
    request: http::Request<Bytes>,
    /// The number of bytes that the decoder must examine.
    decoded_bytes: usize,
    lists: Option<Lists>,
    status_of: StatusOf,
}

impl<'c> RawRequest<'c> {
    pub(super) fn new(call: &'c Call, request: http::Request<Bytes>, decoded_bytes: usize) -> Self {
        Self { call, request, decoded_bytes, lists: None, status_of: Status::from }
    }

    /// Checks the number of elements in the request before it is decoded.
    pub(super) fn counting(self, lists: Lists) -> Self {
        Self { lists: Some(lists), ..self }
    }

    /// Converts errors with [`super::without_code`].
    pub(super) fn without_code(self) -> Self {
        Self { status_of: super::without_code, ..self }
    }

    /// Serves an operation that needs only its request.
    pub(super) fn unary<In: Message + Default + 'static, Out: Message + 'static, F>(
        self,
        operation: impl FnOnce(&'c Call, In) -> F + Send + 'c,
    ) -> Responding<'c>
    where
        F: Future<Output = Result<Out, Error>> + Send + 'c,
    {
        self.with_metadata(move |call, request: Request<In>| {
            operation(call, request.into_inner()).map_ok(Response::new)
        })
    }

    /// Serves an operation that a session applies at most once.
    pub(super) fn write<In: Message + Default + 'static, Out: Message + 'static, F>(
        self,
        operation: impl FnOnce(&'c Call, Option<RequestHeader>, In) -> F + Send + 'c,
    ) -> Responding<'c>
    where
        F: Future<Output = Result<Out, Error>> + Send + 'c,
    {
        self.with_metadata(move |call, request: Request<In>| async move {
            let session = session::of(request.metadata().as_ref())?;
            operation(call, session, request.into_inner()).await.map(Response::new)
        })
    }

    /// Serves a method with an adapter of its own.
    pub(super) fn with_metadata<In: Message + Default + 'static, Out: Message + 'static, F>(
        self,
        adapter: impl FnOnce(&'c Call, Request<In>) -> F + Send + 'c,
    ) -> Responding<'c>
    where
        F: Future<Output = Result<Response<Out>, Error>> + Send + 'c,
    {
        self.respond(move |call, request, status_of| {
            let delivery = call.delivery();
            let response = adapter(call, request);

            async move {
                let response = response.await.map_err(status_of)?;
                encode::unary(delivery, response).await
            }
        })
    }

    /// Serves a method that responds with a stream.
    pub(super) fn streaming<In: Message + Default + 'static, Out: Message + 'static, F, S>(
        self,
        adapter: impl FnOnce(&'c Call, Request<In>) -> F + Send + 'c,
    ) -> Responding<'c>
    where
        F: Future<Output = Result<S, Error>> + Send + 'c,
        S: Stream<Item = Result<Out, Error>> + Send + Unpin + 'static,
    {
        self.respond(move |call, request, status_of| {
            let delivery = call.delivery();
            let opening = adapter(call, request);

            // Both the opening of the stream and each of its messages can fail.
            let respond =
                move |messages: S| encode::streaming(delivery, messages.map_err(status_of));
            opening.map_ok(respond).map_err(status_of)
        })
    }

    /// Decodes the request, and passes it to `respond`.
    fn respond<In: Message + Default + 'static, F>(
        self,
        respond: impl FnOnce(&'c Call, Request<In>, StatusOf) -> F + Send + 'c,
    ) -> Responding<'c>
    where
        F: Future<Output = Result<http::Response<Body>, Status>> + Send + 'c,
    {
        let Self { call, request, decoded_bytes, lists, status_of } = self;

        Box::pin(async move {
            // The charge for the decoded lists lasts as long as the handler runs.
            let mut cover = call.account().cover();

            // The block ends before the wait, so the future keeps no space for the request.
            let response = {
                ThreadWork::on_bytes(decoded_bytes);
                let request = decode_counted(request, lists, &mut cover)?;
                respond(call, request, status_of)
            };
            response.await
        })
    }
}

/// Decodes a request. If it has `lists`, first counts their elements and charges them to `cover`.
fn decode_counted<In: Message + Default>(
    request: http::Request<Bytes>,
    lists: Option<Lists>,
    cover: &mut Cover,
) -> Result<Request<In>, Status> {
    let (head, message) = request.into_parts();

    if let Some(lists) = lists
        && message.len() > UNCOUNTED_BYTES_MAX
    {
        let list_bytes = lists.decoded_bytes(&message)?;
        if !cover.try_resize(list_bytes) {
            return Err(Error::TooManyRequests.into());
        }
    }

    let request = http::Request::from_parts(head, decode(message)?);
    Ok(Request::from_http(request))
}
