//! The list of all methods and routes, for tests that must cover each of them.

use quorate_state::REQUEST_BYTES_MAX;

use crate::common::methods::Method;
use crate::common::routes;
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
        for row in Method::all() {
            let (verb, method) = ("POST", Some(row.schema.name));
            let request_bytes_max = sizes::message(row.size, REQUEST_BYTES_MAX);
            all.push(Self {
                verb,
                path: row.path.clone(),
                method,
                is_grpc: true,
                request_bytes_max,
            });
            let request_bytes_max = sizes::gateway_body(REQUEST_BYTES_MAX);
            for path in row.gateway_paths.iter().map(|path| format!("/v3/{path}")) {
                all.push(Self { verb, path, method, is_grpc: false, request_bytes_max });
            }
        }
        let request_bytes_max = sizes::rest_body(REQUEST_BYTES_MAX);
        for (verb, path) in routes::TABLE.iter().filter_map(|(name, _)| name.split_once(' ')) {
            all.push(Self {
                verb,
                path: path.into(),
                method: None,
                is_grpc: false,
                request_bytes_max,
            });
        }
        all
    }
}
