//! Definitions that all layers share.

pub(crate) mod duration;
pub(crate) mod initial_cluster;
pub(crate) mod methods;
pub(crate) mod routes;
pub(crate) mod security;
pub(crate) mod session;

use std::convert::Infallible;

use futures_util::future::BoxFuture;

/// The future of a response in any protocol. Its errors are responses too.
pub(crate) type ResponseFuture =
    BoxFuture<'static, Result<http::Response<tonic::body::Body>, Infallible>>;
