//! The table of HTTP routes. A request without a row is denied while users are enabled.

use http::Method;

use super::methods::Rule::{Diagnostic, Login, Public, User};
use super::methods::{Row, UNKNOWN};

/// The routes of REST and of the status. The gateway uses the rows of the gRPC methods.
pub(crate) const TABLE: &[Row] = &[
    ("GET /kv/{*key}", User),
    ("PUT /kv/{*key}", User),
    ("DELETE /kv/{*key}", User),
    ("GET /kv", User),
    ("PUT /kv", User),
    ("DELETE /kv", User),
    ("GET /watch", User),
    ("GET /topic", User),
    ("PUT /topic", User),
    ("GET /topic/{*topic}", User),
    ("PUT /message", User),
    ("GET /message/{*topic}", User),
    ("POST /ack", User),
    ("GET /lease", User),
    ("POST /lease", User),
    ("GET /lease/{id}", User),
    ("DELETE /lease/{id}", User),
    ("POST /lease/{id}/keep-alive", User),
    ("GET /lock/{*name}", User),
    ("POST /lock/{*name}", User),
    ("DELETE /lock/{*name}", User),
    ("POST /executeCommand", User),
    ("POST /logout", User),
    ("POST /login", Login),
    ("GET /login", Diagnostic),
    ("GET /status", Diagnostic),
    ("GET /cluster", Diagnostic),
    ("GET /version", Public),
    ("GET /health", Public),
    ("GET /metrics", Public),
    ("GET /livez", Public),
    ("GET /livez/{check}", Public),
    ("GET /readyz", Public),
    ("GET /readyz/{check}", Public),
    ("GET /openapi.json", Public),
    ("GET /", Public),
    ("GET /dashboard/{file}", Public),
];

/// The probe paths, which are served to all clients and under any load.
const PROBES: [&str; 5] = ["/health", "/livez", "/metrics", "/readyz", "/version"];

/// Returns whether `path` is a probe, or a single check of one.
pub(crate) fn is_probe(path: &str) -> bool {
    PROBES.contains(&path) || path.starts_with("/livez/") || path.starts_with("/readyz/")
}

/// Returns the row for an HTTP request.
pub(crate) fn find(method: &Method, path: &str) -> Row {
    // A `HEAD` request is a `GET` without the body, so it has the same rule.
    let method = if method == Method::HEAD { "GET" } else { method.as_str() };

    for &(name, rule) in TABLE {
        let route = name.strip_prefix(method).and_then(|rest| rest.strip_prefix(' '));
        if route.is_some_and(|route| is_match(route, path)) {
            return (name, rule);
        }
    }

    UNKNOWN
}

/// Returns true if a route matches a path. `{name}` is one segment, and `{*name}` is the rest.
fn is_match(route: &str, path: &str) -> bool {
    let Some((prefix, rest)) = route.split_once('{') else { return route == path };
    let (variable, suffix) = rest.split_once('}').expect("the table closes each brace");

    let Some(value) = path.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(suffix)) else {
        return false;
    };
    if value.is_empty() {
        return false;
    }

    variable.starts_with('*') || !value.contains('/')
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_route_of_the_document_has_exactly_one_row() {
        let mut routes = BTreeSet::from(["GET /", "GET /dashboard/{file}"].map(str::to_owned));
        let document: serde_json::Value =
            serde_json::from_str(include_str!("../rest/openapi.json")).unwrap();
        for (path, item) in document["paths"].as_object().unwrap() {
            let methods = item.as_object().unwrap().keys().filter(|key| *key != "parameters");
            routes.extend(methods.map(|method| format!("{} {path}", method.to_uppercase())));
        }

        let rows: BTreeSet<_> = TABLE.iter().map(|(name, _)| name.replace("{*", "{")).collect();
        assert_eq!(rows.len(), TABLE.len());
        assert_eq!(routes.symmetric_difference(&rows).next(), None);
    }

    #[test]
    fn a_request_without_a_row_is_denied() {
        assert_eq!(find(&Method::POST, "/health"), UNKNOWN);
        for path in ["/livez/../kv/a", "/dashboard/", "/health/", "//", "/etcdserverpb.KV/Put"] {
            assert_eq!(find(&Method::GET, path), UNKNOWN, "{path}");
        }
        assert_eq!(find(&Method::HEAD, "/kv/a/b"), ("GET /kv/{*key}", User));
    }
}
