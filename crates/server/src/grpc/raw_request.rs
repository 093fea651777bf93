//! The decoding of a call's request, and the encoding of its responses.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, TryFutureExt, TryStreamExt};
use prost::Message;
use quorate_replica::sessions::RequestHeader;
use tonic::body::Body;
use tonic::{Request, Response, Status};

use super::encode;
use super::encode::parts::ResponseMessage;
use super::requests::decode;
use crate::common::{Error, ResponseFuture, session};
use crate::limits::account::Cover;
use crate::limits::lists::Lists;
use crate::member::LocalMember;

/// The size up to which a request can be neither long nor deep enough to need counting.
const UNCOUNTED_BYTES_MAX: usize = 192;

/// The conversion of an error to the form that a service uses.
type StatusOf = fn(Error) -> Status;

/// A call with one request, which has not been decoded yet.
pub(super) struct Call {
    pub(super) member: Arc<LocalMember>,
    request: http::Request<Bytes>,
    /// The charge for the decoded lists of the request.
    cover: Cover,
    lists: Option<Lists>,
    status_of: StatusOf,
}

/// An `async fn(&LocalMember, In) -> Result<Out, Error>`. Unlike `AsyncFn`, it promises `Send`.
pub(super) trait Operation<'m, In, Out>: Fn(&'m LocalMember, In) -> Self::Future {
    type Future: Future<Output = Result<Out, Error>> + Send;
}

impl<'m, In, Out, T, F> Operation<'m, In, Out> for T
where
    T: Fn(&'m LocalMember, In) -> F,
    F: Future<Output = Result<Out, Error>> + Send,
{
    type Future = F;
}

/// An [`Operation`] that also takes the session header.
pub(super) trait Write<'m, In, Out>:
    Fn(&'m LocalMember, Option<RequestHeader>, In) -> Self::Future
{
    type Future: Future<Output = Result<Out, Error>> + Send;
}

impl<'m, In, Out, T, F> Write<'m, In, Out> for T
where
    T: Fn(&'m LocalMember, Option<RequestHeader>, In) -> F,
    F: Future<Output = Result<Out, Error>> + Send,
{
    type Future = F;
}

impl Call {
    pub(super) fn new(
        member: Arc<LocalMember>,
        request: http::Request<Bytes>,
        cover: Cover,
    ) -> Self {
        Self { member, request, cover, lists: None, status_of: Status::from }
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
    pub(super) fn unary<In: Message + Default + 'static, Out: ResponseMessage>(
        self,
        operation: impl for<'m> Operation<'m, In, Out> + Copy + Send + 'static,
    ) -> ResponseFuture {
        self.with_metadata(move |member, request: Request<In>| async move {
            operation(&member, request.into_inner()).await.map(Response::new)
        })
    }

    /// Serves an operation that a session applies at most once.
    pub(super) fn write<In: Message + Default + 'static, Out: ResponseMessage>(
        self,
        operation: impl for<'m> Write<'m, In, Out> + Copy + Send + 'static,
    ) -> ResponseFuture {
        self.with_metadata(move |member, request: Request<In>| async move {
            let session = session::of(request.metadata().as_ref())?;
            operation(&member, session, request.into_inner()).await.map(Response::new)
        })
    }

    /// Serves a method with an adapter of its own.
    pub(super) fn with_metadata<In: Message + Default + 'static, Out: ResponseMessage, F>(
        self,
        adapter: impl Fn(Arc<LocalMember>, Request<In>) -> F + Send + 'static,
    ) -> ResponseFuture
    where
        F: Future<Output = Result<Response<Out>, Error>> + Send,
    {
        self.respond(move |member, request, status_of| {
            let delivery = member.delivery();
            let response = adapter(member, request);

            async move {
                let response = response.await.map_err(status_of)?;
                encode::unary(delivery, response).await
            }
        })
    }

    /// Serves a method that responds with a stream.
    pub(super) fn streaming<In: Message + Default + 'static, Out: ResponseMessage, F, S>(
        self,
        adapter: impl Fn(Arc<LocalMember>, Request<In>) -> F + Send + 'static,
    ) -> ResponseFuture
    where
        F: Future<Output = Result<S, Error>> + Send,
        S: Stream<Item = Result<Out, Error>> + Send + Unpin + 'static,
    {
        self.respond(move |member, request, status_of| {
            let delivery = member.delivery();
            let opening = adapter(member, request);

            // Both the opening of the stream and each of its messages can fail.
            let respond =
                move |messages: S| encode::streaming(delivery, messages.map_err(status_of));
            opening.map_ok(respond).map_err(status_of)
        })
    }

    /// Decodes the request, and passes it to `respond`. A failure of either becomes the response.
    fn respond<In: Message + Default + 'static, F>(
        self,
        respond: impl FnOnce(Arc<LocalMember>, Request<In>, StatusOf) -> F + Send + 'static,
    ) -> ResponseFuture
    where
        F: Future<Output = Result<http::Response<Body>, Status>> + Send,
    {
        let Self { member, request, mut cover, lists, status_of } = self;

        // The future owns `cover`, so the charge lasts as long as the handler runs.
        Box::pin(async move {
            let response = match decode_counted(request, lists, &mut cover) {
                Ok(request) => respond(member, request, status_of),
                Err(status) => return Ok(status.into_http()),
            };
            Ok(response.await.unwrap_or_else(Status::into_http))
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
        let decoded_bytes = lists.decoded_bytes(&message)?;
        if !cover.try_resize(decoded_bytes) {
            return Err(Error::TooManyRequests.into());
        }
    }

    let request = http::Request::from_parts(head, decode(message)?);
    Ok(Request::from_http(request))
}
