//! An HTTP/2 client for REST and the gateway, which leaves flow control to its caller.

use h2::RecvStream;
use h2::client::SendRequest;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::codegen::{Bytes, http};

use crate::in_time;

/// Opens an HTTP/2 connection that accepts `window` unread bytes of each response.
pub async fn connect(
    socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    window: u32,
) -> SendRequest<Bytes> {
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(window).initial_connection_window_size(1 << 30);

    let (client, connection) = builder.handshake(socket).await.unwrap();
    tokio::spawn(connection);
    client
}

/// Sends a method, a path and a body, with `If-None-Match: *`. Waits for the head of the response.
pub async fn open(client: &SendRequest<Bytes>, call: &str) -> (u16, RecvStream) {
    let mut parts = call.splitn(3, ' ');
    let [method, path, body] = [(); 3].map(|()| parts.next().unwrap_or_default());
    let request = http::Request::builder().method(method).uri(format!("http://localhost{path}"));
    let request = request.header("if-none-match", "*").body(()).unwrap();

    let mut client = client.clone().ready().await.unwrap();
    let (response, mut sender) = client.send_request(request, body.is_empty()).unwrap();
    if !body.is_empty() {
        sender.send_data(body.to_owned().into(), true).unwrap();
    }

    let response = in_time(response).await.unwrap();
    (response.status().as_u16(), response.into_body())
}
