//! A row of the table of methods, and the two kinds of adapters that it can name.

use bytes::Bytes;
use http::{Request, Response};
use tonic::Status;
use tonic::body::Body;

use super::Responding;
use super::raw_request::RawRequest;
use super::requests::Framing;
use crate::common::endpoints::{Class, Method, Rule, Size};
use crate::limits::inline::INLINE_BYTES_MAX;
use crate::limits::workers::Offload;
use crate::member::Call;

/// A function that serves a call with one request.
type ServeSingle = fn(RawRequest<'_>) -> Responding<'_>;

/// A function that serves a call with a stream of requests.
type ServeStream = for<'c> fn(&'c Call, &'static Method, Request<Body>, Framing) -> Responding<'c>;

/// The declaration of one gRPC method.
pub(super) struct Row {
    name: &'static str,
    rule: Rule,
    size: Size,
    class: Class,
    gateway_paths: &'static [&'static str],
    pub(super) adapter: Adapter,
}

impl Row {
    /// Declares a method that has one request.
    pub(super) const fn new(
        name: &'static str,
        rule: Rule,
        size: Size,
        class: Class,
        serve: ServeSingle,
    ) -> Self {
        let adapter = Adapter::Single(Single { serve, is_flat: |_| false, is_costly: false });
        Self { name, rule, size, class, gateway_paths: &[], adapter }
    }

    /// Declares a method that has a stream of requests.
    pub(super) const fn stream(
        name: &'static str,
        rule: Rule,
        size: Size,
        class: Class,
        serve: ServeStream,
    ) -> Self {
        Self { name, rule, size, class, gateway_paths: &[], adapter: Adapter::Stream(serve) }
    }

    /// Also serves the method in the JSON gateway, at these paths below its prefix.
    pub(super) const fn gateway(self, gateway_paths: &'static [&'static str]) -> Self {
        Self { gateway_paths, ..self }
    }

    /// Decodes even a large request on the client's thread, if `is_flat` finds few fields in it.
    pub(super) const fn flat_if(mut self, is_flat: fn(&[u8]) -> bool) -> Self {
        self.single().is_flat = is_flat;
        self
    }

    /// Refuses a large request before it is decoded, if its user has no role.
    pub(super) const fn costly(mut self) -> Self {
        self.single().is_costly = true;
        self
    }

    /// Returns the part of the row that the layers below the adapters need.
    pub(super) fn method(&self, service: &str, index: usize) -> Method {
        let Self { name, rule, size, class, gateway_paths, adapter: _ } = *self;

        let schema = *quorate_proto::METHODS
            .iter()
            .find(|schema| schema.service == service && schema.name == name)
            .expect("each row names a method of the schema");

        let path = format!("/{service}/{name}");
        Method { index, path, schema, rule, size, class, gateway_paths }
    }

    /// The table is a constant, so a wrong row fails the build.
    const fn single(&mut self) -> &mut Single {
        match &mut self.adapter {
            Adapter::Single(single) => single,
            Adapter::Stream(_) => panic!("only a method with one request has this option"),
        }
    }
}

/// The code that decodes a method's requests, calls [`crate::api`], and encodes the responses.
#[derive(Clone, Copy)]
pub(crate) enum Adapter {
    /// The router reads the only request, and then calls the adapter.
    Single(Single),
    /// The adapter reads the requests itself.
    Stream(ServeStream),
}

/// The adapter of a method that has one request.
#[derive(Clone, Copy)]
pub(crate) struct Single {
    serve: ServeSingle,
    is_flat: fn(&[u8]) -> bool,
    is_costly: bool,
}

impl Single {
    /// Serves a call. A request that takes long to decode leaves the client's thread.
    pub(crate) fn serve(self, call: &Call, request: Request<Bytes>) -> Responding<'_> {
        let decoded_bytes = self.decoded_bytes(request.body());
        if decoded_bytes > INLINE_BYTES_MAX {
            return Box::pin(self.serve_large(call, request, decoded_bytes));
        }

        (self.serve)(RawRequest::new(call, request, decoded_bytes))
    }

    /// Runs the adapter on the threads of the decoders.
    async fn serve_large(
        self,
        call: &Call,
        request: Request<Bytes>,
        decoded_bytes: usize,
    ) -> Result<Response<Body>, Status> {
        // Only a large request is checked this early, so a small one keeps etcd's order of errors.
        if self.is_costly {
            call.require_role().await?;
        }

        let offload = Offload::new(&call.member.resources.decoders);
        let mut moved = call.clone();
        moved.offload = Some(offload.clone());

        let handler =
            async move { (self.serve)(RawRequest::new(&moved, request, decoded_bytes)).await };
        offload.drive(call.owner(), Box::pin(handler)).await?
    }

    /// Returns the number of bytes that the decoder of a request must examine.
    fn decoded_bytes(self, message: &[u8]) -> usize {
        // Keys and values are shared with their message, so only the number of fields costs time.
        if message.len() > INLINE_BYTES_MAX && (self.is_flat)(message) {
            return 0;
        }

        message.len()
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use quorate_proto::etcdserverpb::PutRequest;

    use super::*;
    use crate::grpc::methods;

    const PUT: &str = "/etcdserverpb.KV/Put";
    const TXN: &str = "/etcdserverpb.KV/Txn";

    fn decoded_bytes(path: &str, message: &[u8]) -> usize {
        match methods::adapter(methods::find(path).unwrap()) {
            Adapter::Single(single) => single.decoded_bytes(message),
            Adapter::Stream(_) => panic!("{path} has a stream of requests"),
        }
    }

    #[test]
    fn only_a_flat_transaction_is_exempt_from_the_inline_limit() {
        use quorate_proto::etcdserverpb::{Compare, RequestOp, TxnRequest, request_op};

        let txn_of = |request: request_op::Request, count| TxnRequest {
            compare: vec![Compare { key: "k".into(), ..Compare::default() }],
            success: vec![RequestOp { request: Some(request) }; count],
            failure: Vec::new(),
        };
        let is_inline = |txn: &TxnRequest| decoded_bytes(TXN, &txn.encode_to_vec()) == 0;

        let put = PutRequest { value: vec![0; INLINE_BYTES_MAX].into(), ..PutRequest::default() };
        let put = request_op::Request::RequestPut(put);
        let flat = txn_of(put.clone(), 1);
        assert!(is_inline(&flat));
        assert!(!is_inline(&txn_of(put, 16)));
        assert!(!is_inline(&txn_of(request_op::Request::RequestTxn(flat), 1)));
    }

    #[test]
    fn only_the_value_of_a_put_is_exempt_from_the_inline_limit() {
        let put = PutRequest { value: vec![0; INLINE_BYTES_MAX].into(), ..PutRequest::default() };
        assert_eq!(decoded_bytes(PUT, &put.encode_to_vec()), 0);
        assert!(decoded_bytes(TXN, &put.encode_to_vec()) > INLINE_BYTES_MAX);

        // The field 3 is the lease, and the tags 0x7b and 0x7c enclose an unknown group.
        let repeated = [0x18, 0].repeat(INLINE_BYTES_MAX);
        let group = [&[0x7b], &repeated[..], &[0x7c]].concat();
        for message in [repeated, group] {
            assert!(decoded_bytes(PUT, &message) > INLINE_BYTES_MAX);
        }
    }
}
