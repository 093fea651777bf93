//! The list of all methods and routes, for tests that must cover each of them.

use quorate_state::REQUEST_BYTES_MAX;

use super::routes;
use crate::common::endpoints::{Method, Size};
use crate::grpc::methods;
use crate::limits::sizes;

/// A gRPC method, a path of the gateway, or another HTTP route.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    /// The HTTP method.
    pub verb: &'static str,
    /// The path, which may have variables such as `{id}`.
    pub path: String,
    /// The name of the gRPC method that serves the route.
    pub method: Option<&'static str>,
    /// True if the route speaks gRPC.
    pub is_grpc: bool,
    /// The size of the largest message or body, with the default settings.
    pub request_bytes_max: usize,
}

impl Route {
    /// Returns the rows of the tables of methods and routes.
    pub fn all() -> Vec<Self> {
        let mut all = Vec::new();

        for row in methods::all() {
            all.push(Self {
                verb: "POST",
                path: row.path.clone(),
                method: Some(row.schema.name),
                is_grpc: true,
                request_bytes_max: sizes::message(row.size, REQUEST_BYTES_MAX),
            });

            for path in row.gateway_paths {
                all.push(Self::gateway(path, row));
            }
        }

        for route in routes::table() {
            all.push(Self::http(route.verb, route.path));
        }
        all
    }

    /// Returns the gateway's route to a gRPC method. `path` is relative to `/v3/`.
    fn gateway(path: &str, method: &Method) -> Self {
        Self {
            verb: "POST",
            path: format!("/v3/{path}"),
            method: Some(method.schema.name),
            is_grpc: false,
            request_bytes_max: sizes::gateway_body(method.size, REQUEST_BYTES_MAX),
        }
    }

    /// Returns a route that no gRPC method serves.
    fn http(verb: &'static str, path: &str) -> Self {
        Self {
            verb,
            path: path.into(),
            method: None,
            is_grpc: false,
            request_bytes_max: sizes::rest_body(Size::Data, REQUEST_BYTES_MAX),
        }
    }
}
