//! A client without retries that sends one request, written as JSON, through any interface.

use std::future::poll_fn;
use std::sync::LazyLock;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::{Buf, Bytes, BytesMut};
use http_body_util::{BodyExt, Full};
use prost::Message;
use prost_reflect::{
    DescriptorPool, DynamicMessage, Kind, MessageDescriptor, MethodDescriptor, Value as Field,
};
use quorate_proto::etcdserverpb::{AuthenticateResponse, WatchResponse};
use serde_json::{Value, json};
use tokio::time::timeout;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::process::WAIT_MAX;

/// The password with which a [`Caller`] logs in.
pub const PASSWORD: &str = "correct-horse-battery";

/// Returns all gRPC methods for clients.
pub fn methods() -> &'static [MethodDescriptor] {
    static METHODS: LazyLock<Vec<MethodDescriptor>> = LazyLock::new(|| {
        let pool = DescriptorPool::decode(quorate_proto::DESCRIPTORS).unwrap();
        let services = pool.services().filter(|service| !service.full_name().contains(".peer."));
        services.flat_map(|service| Vec::from_iter(service.methods())).collect()
    });
    &METHODS
}

/// Returns the gRPC method with this name, which lacks its service.
pub fn method(name: &str) -> &'static MethodDescriptor {
    methods().iter().find(|method| method.name() == name).expect(name)
}

/// Converts JSON to a message. Also replaces its byte fields with base64, for the gateway.
fn message(kind: &MessageDescriptor, json: &mut Value) -> DynamicMessage {
    let mut message = DynamicMessage::new(kind.clone());
    for (name, value) in json.as_object_mut().unwrap() {
        let descriptor = kind.get_field_by_name(name).expect(name);
        message.set_field(&descriptor, field(&descriptor.kind(), value));
    }
    message
}

fn field(kind: &Kind, json: &mut Value) -> Field {
    match (kind, json) {
        (_, Value::Array(all)) => Field::List(all.iter_mut().map(|it| field(kind, it)).collect()),
        (Kind::Message(kind), json) => Field::Message(message(kind, json)),
        (Kind::Bytes, Value::String(text)) => {
            let encoded = BASE64_STANDARD.encode(&text);
            Field::Bytes(std::mem::replace(text, encoded).into())
        }
        (_, Value::String(text)) => Field::String(text.clone()),
        (_, Value::Bool(flag)) => Field::Bool(*flag),
        (Kind::Enum(_), json) => Field::EnumNumber(json.as_i64().unwrap().try_into().unwrap()),
        (Kind::Uint64, json) => Field::U64(json.as_u64().unwrap()),
        (Kind::Uint32, json) => Field::U32(json.as_u64().unwrap().try_into().unwrap()),
        (_, json) => Field::I64(json.as_i64().unwrap()),
    }
}

/// Encodes a request as a gRPC message with its prefix.
pub fn framed(name: &str, mut request: Value) -> Vec<u8> {
    let bytes = message(&method(name).input(), &mut request).encode_to_vec();
    [&[0][..], &u32::try_from(bytes.len()).unwrap().to_be_bytes(), &bytes].concat()
}

/// Encodes a request for the gateway.
pub fn gateway_body(name: &str, mut request: Value) -> String {
    message(&method(name).input(), &mut request);
    request.to_string()
}

/// A connection, and the headers for its requests.
#[derive(Clone, Debug)]
pub struct Caller {
    /// The connection, which clones share.
    pub channel: Channel,
    /// The headers of each request.
    pub headers: Vec<(&'static str, String)>,
}

impl Caller {
    /// Creates a caller without credentials.
    pub fn new(channel: Channel) -> Self {
        Self { channel, headers: Vec::new() }
    }

    /// Returns a caller with one more header.
    pub fn with(&self, header: &'static str, value: &str) -> Self {
        let headers = [self.headers.clone(), vec![(header, value.to_owned())]].concat();
        Self { channel: self.channel.clone(), headers }
    }

    /// Returns a caller with a new token of this user.
    pub async fn login(&self, name: &str) -> Self {
        let reply = self.ok("Authenticate", json!({"name": name, "password": PASSWORD}));
        let token = AuthenticateResponse::decode(reply.await).unwrap().token;
        self.with("authorization", &format!("Bearer {token}"))
    }

    /// Sends a request such as `GET /kv`.
    pub async fn send(&self, line: &str, body: Body) -> Reply {
        let (method, path) = line.split_once(' ').unwrap();
        let request = hyper::Request::builder().method(method).uri(path);
        let request = self.headers.iter().fold(request, |all, it| all.header(it.0, &it.1));

        let mut channel = self.channel.clone();
        poll_fn(|context| channel.poll_ready(context)).await.unwrap();
        let response = timeout(WAIT_MAX, channel.call(request.body(body).unwrap())).await;

        let (head, body) = response.expect(line).unwrap().into_parts();
        let grpc = Status::from_header_map(&head.headers);
        Reply { status: head.status.as_u16(), grpc, body, unread: BytesMut::new() }
    }

    /// Sends a request with a complete body.
    pub async fn http(&self, line: &str, body: impl AsRef<[u8]>) -> Reply {
        self.send(line, Body::new(Full::new(Bytes::copy_from_slice(body.as_ref())))).await
    }

    /// Calls the method `name` through its `path` in the gateway.
    pub async fn gateway(&self, name: &str, path: &str, request: Value) -> Reply {
        self.http(&format!("POST /v3/{path}"), gateway_body(name, request)).await
    }

    /// Begins a gRPC call, and sends all its requests.
    pub async fn open(&self, name: &str, requests: Vec<Value>) -> Reply {
        let body = Vec::from_iter(requests.into_iter().flat_map(|request| framed(name, request)));
        let line = format!("POST /{}/{name}", method(name).parent_service().full_name());
        self.with("content-type", "application/grpc").http(&line, body).await
    }

    /// Returns the first response of a gRPC call.
    pub async fn call(&self, name: &str, request: Value) -> Result<Bytes, Status> {
        self.open(name, vec![request]).await.message().await
    }

    /// Returns the first response of a gRPC call that must succeed.
    pub async fn ok(&self, name: &str, request: Value) -> Bytes {
        self.call(name, request).await.expect(name)
    }

    /// Asserts that a gRPC call fails with this message.
    pub async fn fails(&self, name: &str, request: Value, text: &str) {
        let error = self.call(name, request.clone()).await.err();
        assert_eq!(error.as_ref().map(Status::message), Some(text), "{name} {request}");
    }

    /// Opens a stream with one watcher for each key. Their ids begin with 0.
    pub async fn watch(&self, keys: &[&str]) -> Reply {
        let requests = keys.iter().map(|key| json!({"create_request": {"key": key}}));
        let mut stream = self.open("Watch", requests.collect()).await;
        for key in keys {
            let response = stream.watched().await;
            assert!(response.created && !response.canceled, "{key}: {response:?}");
        }
        stream
    }
}

/// A response whose body may still be arriving.
#[derive(Debug)]
pub struct Reply {
    /// The HTTP status code.
    pub status: u16,
    grpc: Option<Status>,
    body: Body,
    unread: BytesMut,
}

impl Reply {
    /// Reads a frame. Returns false at the end of the body.
    async fn fill(&mut self) -> bool {
        let Some(frame) = timeout(WAIT_MAX, self.body.frame()).await.unwrap() else { return false };
        match frame.unwrap().into_trailers() {
            Ok(trailers) => self.grpc = Status::from_header_map(&trailers),
            Err(frame) => self.unread.extend_from_slice(frame.data_ref().unwrap()),
        }
        true
    }

    /// Returns the next gRPC message, or the status at the end of the stream.
    pub async fn message(&mut self) -> Result<Bytes, Status> {
        loop {
            let length = self.unread.get(1..5).map(|mut prefix| 5 + prefix.get_u32() as usize);
            if let Some(length) = length.filter(|length| *length <= self.unread.len()) {
                return Ok(self.unread.split_to(length).freeze().slice(5..));
            }
            if self.grpc.is_some() || !self.fill().await {
                return Err(self.grpc.take().unwrap_or_else(|| Status::new(Code::Ok, "")));
            }
        }
    }

    /// Discards the remaining gRPC messages, and returns the final status.
    pub async fn end(mut self) -> Status {
        loop {
            if let Err(status) = self.message().await {
                return status;
            }
        }
    }

    /// Returns the next response of a watch.
    pub async fn watched(&mut self) -> WatchResponse {
        WatchResponse::decode(self.message().await.unwrap()).unwrap()
    }

    /// Returns the next line, which is empty at the end of the body.
    pub async fn line(&mut self) -> String {
        while !self.unread.contains(&b'\n') && self.fill().await {}
        let end = self.unread.iter().position(|byte| *byte == b'\n');
        let line = self.unread.split_to(end.map_or(self.unread.len(), |end| end + 1));
        String::from_utf8_lossy(&line).into_owned()
    }

    /// Returns the rest of the body.
    pub async fn text(mut self) -> String {
        while self.fill().await {}
        String::from_utf8_lossy(&self.unread).into_owned()
    }
}

/// Returns a request body that neither sends data nor ends.
pub fn silence() -> Body {
    let frames = futures_util::stream::pending::<Result<hyper::body::Frame<Bytes>, Status>>();
    Body::new(http_body_util::StreamBody::new(frames))
}
