//! The operations that clients can request, with one function for each.
//!
//! A function receives its [`Call`](crate::member::Call). It validates the request, proposes it or
//! reads the local state, and fills in the header of the response. It knows no protocol: gRPC and
//! REST call the same functions.

pub(crate) mod cluster;
pub(crate) mod counters;
pub(crate) mod elections;
pub(crate) mod keep_alive;
pub(crate) mod kv;
pub(crate) mod leases;
pub(crate) mod locks;
pub(crate) mod maintenance;
pub(crate) mod queue;
pub(crate) mod transactions;
pub(crate) mod users;
pub(crate) mod watch;

use std::task::Poll;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, Stream};
use futures_util::{FutureExt, StreamExt};

use crate::common::Error;

/// The responses of an operation that has several.
pub(crate) type Responses<T, E = Error> = BoxStream<'static, Result<T, E>>;

/// Fails a stream of responses once `interruption` completes.
fn interruptible<T: 'static, E: From<Error> + 'static>(
    responses: impl Stream<Item = Result<T, E>> + Send + 'static,
    interruption: BoxFuture<'static, Error>,
) -> Responses<T, E> {
    let mut responses = responses.boxed();
    let mut interruption = interruption.fuse();

    Box::pin(stream::poll_fn(move |context| match responses.poll_next_unpin(context) {
        Poll::Ready(next) => Poll::Ready(next),
        // A response that is ready takes precedence over the interruption.
        Poll::Pending => interruption.poll_unpin(context).map(|error| Some(Err(error.into()))),
    }))
}
