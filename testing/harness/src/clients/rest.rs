//! An HTTP/2 client for REST, the gateway and gRPC, which leaves flow control to its caller.

use h2::RecvStream;
use h2::client::SendRequest;
use prost::Message;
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

/// Begins a gRPC call such as `KV/Range`, and waits for the head of the response.
pub async fn call(client: &SendRequest<Bytes>, method: &str, message: impl Message) -> RecvStream {
    let request = http::Request::post(format!("http://127.0.0.1/etcdserverpb.{method}"));
    let request = request.header("content-type", "application/grpc").body(()).unwrap();
    let mut client = client.clone().ready().await.unwrap();
    let (response, mut body) = client.send_request(request, false).unwrap();
    let length = u32::try_from(message.encoded_len()).unwrap().to_be_bytes();
    body.send_data([&[0][..], &length, &message.encode_to_vec()].concat().into(), true).unwrap();
    response.await.unwrap().into_body()
}

/// Reads a gRPC message, which must be the only one that the server has sent.
pub async fn read<M: Message + Default>(body: &mut RecvStream) -> Result<M, h2::Error> {
    let mut bytes = Vec::new();
    loop {
        let data = body.data().await.unwrap()?;
        body.flow_control().release_capacity(data.len())?;
        bytes.extend_from_slice(&data);
        if let Some(([_, length @ ..], rest)) = bytes.split_first_chunk::<5>()
            && rest.len() == u32::from_be_bytes(*length) as usize
        {
            return Ok(M::decode(rest).unwrap());
        }
    }
}
