//! The decoding of a call's request, and the encoding of its responses.

use std::sync::Arc;

use bytes::Buf;
use futures_util::{Stream, TryFutureExt, TryStreamExt};
use prost::Message;
use quorate_replica::sessions::RequestHeader;
use tonic::body::Body;
use tonic::codec::{Codec, DecodeBuf, Decoder};
use tonic::server::Grpc;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;
use tower::service_fn;

use super::encode;
use crate::common::{Error, ResponseFuture, session};
use crate::limits::lists::Lists;
use crate::limits::metered_body::Metered;
use crate::limits::old_budget::Charge;
use crate::member::LocalMember;

/// The size up to which a request can be neither long nor deep enough to need counting.
const UNCOUNTED_BYTES_MAX: usize = 192;

/// A call with one request, which has not been read yet.
pub(super) struct Call {
    pub(super) member: Arc<LocalMember>,
    request: http::Request<Metered<Body>>,
    bytes_max: usize,
    lists: Option<Lists>,
    status_of: fn(Error) -> Status,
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
        request: http::Request<Metered<Body>>,
        bytes_max: usize,
    ) -> Self {
        Self { member, request, bytes_max, lists: None, status_of: Status::from }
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
    pub(super) fn unary<In: Message + Default + 'static, Out: Message + 'static>(
        self,
        operation: impl for<'m> Operation<'m, In, Out> + Copy + Send + 'static,
    ) -> ResponseFuture {
        self.with_metadata(move |member, request: Request<In>| async move {
            operation(&member, request.into_inner()).await.map(Response::new)
        })
    }

    /// Serves an operation that a session applies at most once.
    pub(super) fn write<In: Message + Default + 'static, Out: Message + 'static>(
        self,
        operation: impl for<'m> Write<'m, In, Out> + Copy + Send + 'static,
    ) -> ResponseFuture {
        self.with_metadata(move |member, request: Request<In>| async move {
            let session = session::of(request.metadata().as_ref())?;
            operation(&member, session, request.into_inner()).await.map(Response::new)
        })
    }

    /// Serves a method with an adapter of its own.
    pub(super) fn with_metadata<In: Message + Default + 'static, Out: Message + 'static, F>(
        self,
        adapter: impl Fn(Arc<LocalMember>, Request<In>) -> F + Send + 'static,
    ) -> ResponseFuture
    where
        F: Future<Output = Result<Response<Out>, Error>> + Send,
    {
        self.respond(move |member, request, status_of| {
            let (delivery, response) = (member.delivery(), adapter(member, request));
            async move { encode::unary(delivery, response.await.map_err(status_of)?).await }
        })
    }

    /// Serves a method that responds with a stream.
    pub(super) fn streaming<In: Message + Default + 'static, Out: Message + 'static, F, S>(
        self,
        adapter: impl Fn(Arc<LocalMember>, Request<In>) -> F + Send + 'static,
    ) -> ResponseFuture
    where
        F: Future<Output = Result<S, Error>> + Send,
        S: Stream<Item = Result<Out, Error>> + Send + Unpin + 'static,
    {
        self.respond(move |member, request, status_of| {
            let (delivery, responses) = (member.delivery(), adapter(member, request));
            let respond = move |it: S| encode::streaming(delivery, it.map_err(status_of));
            responses.map_ok(respond).map_err(status_of)
        })
    }

    fn respond<In: Message + Default + 'static, F>(
        self,
        respond: impl FnOnce(Arc<LocalMember>, Request<In>, fn(Error) -> Status) -> F + Send + 'static,
    ) -> ResponseFuture
    where
        F: Future<Output = Result<http::Response<Body>, Status>> + Send,
    {
        let charge = self.lists.and_then(|_| self.request.body().request_charge());
        let codec = Counting { inner: ProstCodec::<(), In>::default(), lists: self.lists, charge };
        let mut grpc = Grpc::new(codec).max_decoding_message_size(self.bytes_max);
        let Self { member, request, status_of, .. } = self;
        Box::pin(async move {
            let mut decoded = None;
            let keep = service_fn(|request| {
                decoded = Some(request);
                std::future::ready(Ok(Response::new(())))
            });
            let rejection = Some(grpc.unary(keep, request).await).filter(|_| decoded.is_none());
            let Some(request) = decoded else {
                return Ok(replace_oversized(rejection.expect("the request was not decoded")));
            };
            Ok(respond(member, request, status_of).await.unwrap_or_else(Status::into_http))
        })
    }
}

/// Replaces tonic's error for an oversized request with etcd's code and text.
fn replace_oversized(response: http::Response<Body>) -> http::Response<Body> {
    let Some(status) = Status::from_header_map(response.headers()) else { return response };
    of_oversized(&status).map_or(response, Status::into_http)
}

/// Returns etcd's error if `status` is tonic's error for an oversized message. tonic reports the
/// size only in its text.
pub(super) fn of_oversized(status: &Status) -> Option<Status> {
    let rest = status.message().strip_prefix("Error, decoded message length too large: found ")?;
    let (bytes, limit) = rest.strip_suffix(" bytes")?.split_once(" bytes, the limit is: ")?;
    Some(Error::MessageTooLarge { bytes: bytes.parse().ok()?, limit: limit.parse().ok()? }.into())
}

/// A codec or a decoder that checks the number of elements before it decodes a request.
struct Counting<T> {
    inner: T,
    lists: Option<Lists>,
    charge: Option<Arc<Charge>>,
}

impl<C: Codec> Codec for Counting<C> {
    type Encode = C::Encode;
    type Decode = C::Decode;
    type Encoder = C::Encoder;
    type Decoder = Counting<C::Decoder>;

    fn encoder(&mut self) -> Self::Encoder {
        self.inner.encoder()
    }

    fn decoder(&mut self) -> Self::Decoder {
        Counting { inner: self.inner.decoder(), lists: self.lists, charge: self.charge.clone() }
    }
}

impl<D: Decoder<Error = Status>> Decoder for Counting<D> {
    type Item = D::Item;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<D::Item>, Status> {
        if let Some(lists) = self.lists.filter(|_| UNCOUNTED_BYTES_MAX < message.remaining()) {
            // tonic collects each message in one chunk.
            let bytes = lists.decoded_bytes(message.chunk())?;
            if self.charge.as_ref().is_some_and(|charge| !charge.try_add(bytes)) {
                return Err(Error::TooManyRequests.into());
            }
        }
        self.inner.decode(message)
    }
}
