//! The conversion of a gRPC response to an HTTP response.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body as HttpBody;
use axum::response::Response;
use bytes::{Buf, Bytes};
use futures_util::{StreamExt, stream};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use http_body_util::{BodyExt, Full};
use prost_reflect::MethodDescriptor;
use tonic::body::Body;
use tonic::{Code, Status};

use super::{
    Deadline, Gateway, INLINE_BYTES_MAX, METADATA_PREFIX, PREFIX_BYTES, before, error, to_json,
};
use crate::common::Error;
use crate::limits::metered_body::Metered;
use crate::limits::old_budget::Charge;

/// The remaining responses of a call.
pub(super) struct Responses {
    gateway: Gateway,
    method: &'static MethodDescriptor,
    headers: HeaderMap,
    body: Body,
    /// The remainder of the last frame.
    unread: Bytes,
    /// The charge for a stream's last line. The next is requested once the client has read it.
    charge: Option<Arc<Charge>>,
}

impl Responses {
    /// Returns a box, because several nested futures own this state in turn.
    pub(super) fn new(
        gateway: Gateway,
        method: &'static MethodDescriptor,
        response: Response<Body>,
    ) -> Box<Self> {
        let (head, body) = response.into_parts();
        let (headers, unread) = (head.headers, Bytes::new());
        Box::new(Self { gateway, method, headers, body, unread, charge: None })
    }

    pub(super) async fn into_single(self: Box<Self>) -> Result<Response, Status> {
        let (json, mut rest) = self.next().await?.ok_or(Error::Mismatch)?;
        // The call has succeeded only once its trailers confirm it. Reading them also releases the
        // gRPC message, which may not fit into the budget together with its JSON.
        if rest.fill().await? {
            return Err(Error::Mismatch.into());
        }
        let charge = rest.reserve(json.len())?;
        let body = HttpBody::new(Metered::http_response(Full::new(json), charge));
        Ok(response(StatusCode::OK, &rest.headers, body))
    }

    /// Returns a body with one line in each frame. The first line determines the HTTP status.
    /// Otherwise a client would mistake a failed keep-alive for an expired lease.
    pub(super) async fn into_stream(self: Box<Self>, mut deadline: Deadline) -> Response {
        let headers = self.headers.clone();
        let (first, rest) = match before(&mut deadline, self.next()).await {
            Ok(next) => next.unzip(),
            Err(status) => return error::stream(&status),
        };
        let others = stream::unfold((rest, deadline), |(rest, mut deadline)| async move {
            match before(&mut deadline, rest?.next()).await {
                Ok(next) => next.map(|(line, rest)| (line, (Some(rest), deadline))),
                Err(status) => Some((error::line(&status), (None, deadline))),
            }
        });
        let lines = stream::iter(first).chain(others).map(Ok::<_, Infallible>);
        response(StatusCode::OK, &headers, HttpBody::from_stream(lines))
    }

    /// Returns the next response as JSON, and the remaining responses.
    async fn next(mut self: Box<Self>) -> Result<Option<(Bytes, Box<Self>)>, Status> {
        self.charge = None;
        check(&self.headers)?;
        if !self.fill().await? {
            return Ok(None);
        }
        let length = self.read(PREFIX_BYTES).await?.slice(1..).get_u32() as usize;
        let gateway = self.gateway.clone();
        // A watch encodes its events only as they are read, so it needs no memory while it waits.
        let prepare = async move {
            // The router has already charged the current frame.
            let charge = self.reserve(length.saturating_sub(self.unread.len()))?;
            let message = self.read(length).await?;
            Ok(move || {
                let json = self.to_json(&message)?;
                drop((message, charge));
                if self.method.is_server_streaming() {
                    self.charge = Some(self.reserve(json.len())?);
                }
                Ok(Some((json, self)))
            })
        };
        gateway.convert(length, prepare).await
    }

    fn to_json(&self, message: &[u8]) -> Result<Bytes, Status> {
        let is_stream = self.method.is_server_streaming();
        let (open, close) = if is_stream { (r#"{"result":"#, "}\n") } else { ("", "") };
        let mut json = String::with_capacity(message.len().saturating_mul(2));
        json.push_str(open);
        to_json::message(&self.method.output(), message, &mut json).ok_or(Error::Mismatch)?;
        json.push_str(close);
        Ok(json.into())
    }

    /// Charges `bytes` to the budget. A small response is never rejected.
    fn reserve(&self, bytes: usize) -> Result<Arc<Charge>, Status> {
        let charge = Charge::new(&self.gateway.budget);
        if bytes <= INLINE_BYTES_MAX {
            charge.add(bytes);
        } else if !charge.try_add(bytes) {
            return Err(match self.method.is_server_streaming() {
                true => Status::unavailable(format!(
                    "the member lacks the memory for a response of {bytes} bytes; retry, and set \
                     \"fragment\" if this is a watch"
                )),
                false => Status::from(Error::ResponseDropped),
            });
        }
        Ok(charge)
    }

    /// Waits for unread bytes. Returns false if the call has ended successfully.
    async fn fill(&mut self) -> Result<bool, Status> {
        while self.unread.is_empty() {
            let Some(frame) = self.body.frame().await.transpose()? else { return Ok(false) };
            if let Some(trailers) = frame.trailers_ref() {
                return check(trailers).map(|()| false);
            }
            self.unread = frame.into_data().unwrap_or_default();
        }
        Ok(true)
    }

    /// Reads exactly `length` bytes. Copies them only if they span several frames.
    async fn read(&mut self, length: usize) -> Result<Bytes, Status> {
        if length <= self.unread.len() {
            return Ok(self.unread.split_to(length));
        }
        let mut whole = Vec::with_capacity(length);
        while whole.len() < length {
            if !self.fill().await? {
                return Err(Error::Mismatch.into());
            }
            let part = self.unread.len().min(length - whole.len());
            whole.extend_from_slice(&self.unread.split_to(part));
        }
        Ok(whole.into())
    }
}

/// Returns a JSON response that carries the metadata of the gRPC response.
pub(super) fn response(status: StatusCode, metadata: &HeaderMap, body: HttpBody) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.extend(metadata.iter().filter_map(|(name, value)| {
        Some((HeaderName::try_from(format!("{METADATA_PREFIX}{name}")).ok()?, value.clone()))
    }));
    response
}

/// Returns the error in gRPC headers or trailers.
fn check(headers: &HeaderMap) -> Result<(), Status> {
    Status::from_header_map(headers).filter(|status| status.code() != Code::Ok).map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use quorate_proto::etcdserverpb::SnapshotResponse;

    use super::super::Route;
    use super::*;
    use crate::limits::old_budget::Budget;

    #[tokio::test]
    async fn unread_json_is_charged_and_only_large_responses_are_rejected() {
        let gateway = Gateway::new(Budget::new(120_000), 0);
        let method = &Route::find("/v3/maintenance/snapshot").unwrap().descriptor;
        let open = |bytes| {
            let message = SnapshotResponse { blob: vec![0; bytes].into(), ..Default::default() };
            let length = u32::try_from(message.encoded_len()).unwrap().to_be_bytes();
            let frame = Bytes::from([&[0][..], &length, &message.encode_to_vec()].concat());
            let response = Response::new(Body::new(Full::new(frame)));
            Responses::new(gateway.clone(), method, response)
                .into_stream(Box::pin(std::future::pending()))
        };
        let unread = open(100_000).await;
        assert_eq!(open(100_000).await.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(open(100).await.status(), StatusCode::OK);
        drop(unread);
        assert_eq!(open(100_000).await.status(), StatusCode::OK);
    }
}
