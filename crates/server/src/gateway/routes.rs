//! The gateway's paths, which the table of methods defines.

use std::collections::HashMap;
use std::sync::LazyLock;

use http::Uri;
use prost_reflect::{DescriptorPool, MethodDescriptor};

use crate::common::endpoints::Method;
use crate::grpc::methods;

/// The prefixes of etcd's gateway. The last two are aliases of the first.
const ETCD_PREFIXES: [&str; 3] = ["/v3/", "/v3beta/", "/v3alpha/"];

/// The prefix that has the same routes, but checks its callers as REST does. The console uses it.
///
/// A header cannot select these checks. A proxy may have its own certificate and forward only
/// etcd's paths, and its anonymous clients must not gain the permissions of that certificate.
const OWN_PREFIX: &str = "/quorate/v3/";

/// The routes, by their paths without the prefix.
static ROUTES: LazyLock<HashMap<&str, Route>> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(quorate_proto::DESCRIPTORS).expect("the build checked them");

    let mut routes = HashMap::new();
    for method in methods::all() {
        for path in method.gateway_paths {
            let route = Route::new(&pool, method).expect("the schema has the method");
            routes.insert(*path, route);
        }
    }
    routes
});

/// The gRPC method behind a path.
pub(crate) struct Route {
    pub(crate) method: &'static Method,
    /// The path of the gRPC call.
    pub(super) uri: Uri,
    pub(super) descriptor: MethodDescriptor,
}

impl Route {
    /// Creates the route to a method. Returns `None` if `pool` does not describe it.
    fn new(pool: &DescriptorPool, method: &'static Method) -> Option<Self> {
        let service = pool.get_service_by_name(method.schema.service)?;
        let descriptor =
            service.methods().find(|descriptor| descriptor.name() == method.schema.name)?;
        let uri = method.path.parse().ok()?;

        Some(Self { method, uri, descriptor })
    }

    /// Returns the route of a request's path, with any of the prefixes.
    pub(crate) fn find(path: &str) -> Option<&'static Self> {
        ROUTES.get(without_prefix(path)?)
    }
}

/// Returns true if the gateway answers this path, even if only with 404.
pub(crate) fn is_gateway_path(path: &str) -> bool {
    without_prefix(path).is_some()
}

/// Returns true if a path belongs to etcd's gateway, whose callers are checked as in etcd.
pub(crate) fn is_etcd_path(path: &str) -> bool {
    ETCD_PREFIXES.iter().any(|prefix| path.starts_with(prefix))
}

fn without_prefix(path: &str) -> Option<&str> {
    ETCD_PREFIXES.iter().chain([&OWN_PREFIX]).find_map(|prefix| path.strip_prefix(prefix))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost_reflect::Kind;

    use super::*;

    #[test]
    fn every_method_of_etcd_has_a_route() {
        for method in methods::all() {
            assert!(!method.gateway_paths.is_empty() || method.path.starts_with("/quorate."));
            for path in method.gateway_paths {
                assert_eq!(ROUTES[path].method.path, method.path, "{path} is used twice");
            }
        }
    }

    #[test]
    fn the_conversions_support_every_field() {
        let scalars =
            [Kind::Bool, Kind::Int64, Kind::Uint64, Kind::Uint32, Kind::String, Kind::Bytes];

        let mut messages = Vec::new();
        for route in ROUTES.values() {
            messages.push((route.descriptor.input(), false));
            messages.push((route.descriptor.output(), true));
        }

        let mut seen = BTreeSet::new();
        while let Some((message, is_response)) = messages.pop() {
            for field in message.fields() {
                let name = field.full_name();
                let kind = field.kind();
                assert!(!field.is_map(), "{name}");
                assert!(!(is_response && field.is_packed()), "{name}");

                if let Kind::Message(inner) = kind {
                    let is_new = seen.insert((name.to_owned(), is_response));
                    if is_new {
                        messages.push((inner, is_response));
                    }
                } else {
                    assert!(scalars.contains(&kind) || kind.as_enum().is_some(), "{name}");
                }
            }
        }
    }
}
