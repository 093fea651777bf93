//! The gRPC services: those of etcd, and quorate's Queue.

pub(crate) mod auth;
pub(crate) mod cluster;
pub(crate) mod error;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod maintenance;
pub(crate) mod queue;
mod snapshot;
mod staleness;
pub(crate) mod watch;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, Stream};
use futures_util::{FutureExt, StreamExt};
use tonic::Status;

use crate::member::auth::Caller;

/// Runs a stream of responses as the current caller, and fails it once `interruption` completes.
fn interruptible<T: 'static>(
    responses: impl Stream<Item = Result<T, Status>> + Send + 'static,
    interruption: BoxFuture<'static, Status>,
) -> BoxStream<'static, Result<T, Status>> {
    let (mut responses, mut interruption) = (responses.boxed(), interruption.fuse());
    let caller = Caller::current();
    Box::pin(stream::poll_fn(move |context| {
        caller.enter(|| match responses.poll_next_unpin(context) {
            next if next.is_ready() => next,
            _ => interruption.poll_unpin(context).map(|status| Some(Err(status))),
        })
    }))
}
