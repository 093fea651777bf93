//! A connection to one member, and the gRPC clients that several features build on it.

use std::sync::Arc;
use std::task::{Context, Poll};

use quorate_proto::etcdserverpb::StatusRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::v1::queue_client::QueueClient;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{HeaderValue, Request, Response};
use tonic::metadata::MetadataValue;
use tonic::transport;

use crate::session;

/// The maximum size of a response, as in etcd's own client. The client does not otherwise limit the
/// size of a range read.
pub(crate) const RESPONSE_BYTES_MAX: usize = 0x7fff_ffff;

/// The result of one login. Two logins can yield equal text, so tokens are compared by address.
pub(crate) type Token = Arc<Option<HeaderValue>>;

/// A connection that adds a token and a session header to each request.
#[derive(Clone, Debug)]
pub(crate) struct Channel {
    transport: transport::Channel,
    pub(crate) token: Option<Token>,
    session: Option<HeaderValue>,
}

impl Channel {
    /// Returns a channel for one attempt of a request, with its session header if it has one.
    pub(crate) fn for_attempt(&self, session: Option<HeaderValue>) -> Self {
        Self { session, ..self.clone() }
    }

    /// Returns whether the requests carry a token.
    pub(crate) fn has_token(&self) -> bool {
        self.token.as_deref().is_some_and(Option::is_some)
    }
}

impl From<transport::Channel> for Channel {
    fn from(transport: transport::Channel) -> Self {
        Self { transport, token: None, session: None }
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = transport::Error;
    type Future = transport::channel::ResponseFuture;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.transport.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if let Some(Some(token)) = self.token.as_deref() {
            request.headers_mut().insert("token", token.clone());
        }
        if let Some(header) = &self.session {
            request.headers_mut().insert(session::REQUEST, header.clone());
        }

        self.transport.call(request)
    }
}

pub(crate) fn kv(channel: Channel) -> KvClient<Channel> {
    KvClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

pub(crate) fn queue(channel: Channel) -> QueueClient<Channel> {
    QueueClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

/// Returns a status request that a member answers even before it has caught up.
pub(crate) fn status_request() -> tonic::Request<StatusRequest> {
    let mut request = tonic::Request::new(StatusRequest {});
    request.metadata_mut().insert("quorate-allow-stale", MetadataValue::from_static("true"));
    request
}
