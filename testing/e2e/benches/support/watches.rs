//! Watch streams.

use futures_util::{StreamExt, stream};
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use tonic::Streaming;
use tonic::transport::Channel;

use super::Outcome;

/// Opens a stream, and waits until the server has created all its watchers.
pub(crate) async fn watch(
    channel: &Channel,
    watches: Vec<WatchCreateRequest>,
) -> Outcome<Streaming<WatchResponse>> {
    let count = watches.len();
    let requests = stream::iter(watches)
        .map(|create| WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
    let mut client = WatchClient::new(channel.clone());
    let mut responses = client.watch(requests.chain(stream::pending())).await?.into_inner();
    for _ in 0..count {
        let response = responses.message().await?;
        if !response.as_ref().is_some_and(|response| response.created && !response.canceled) {
            return Err(format!("the server did not create a watcher: {response:?}").into());
        }
    }
    Ok(responses)
}
