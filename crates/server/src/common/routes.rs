//! The table of HTTP routes. A request without a row is denied while users are enabled.

use http::Method;

use super::methods::Rule::{Diagnostic, Login, Public, User};
use super::methods::{Row, UNKNOWN};

/// The routes of REST and of the status. The gateway uses the rows of the gRPC methods.
pub(crate) const TABLE: &[Row] = &[
    Row::new("GET /kv/{*key}", User),
    Row::new("PUT /kv/{*key}", User),
    Row::new("DELETE /kv/{*key}", User),
    Row::new("GET /kv", User),
    Row::new("PUT /kv", User),
    Row::new("DELETE /kv", User),
    Row::new("POST /txn", User),
    Row::new("GET /watch", User),
    Row::new("GET /topic", User),
    Row::new("PUT /topic", User),
    Row::new("GET /topic/{*topic}", User),
    Row::new("PATCH /topic/{*topic}", User),
    Row::new("DELETE /topic/{*topic}", User),
    Row::new("PUT /message", User),
    Row::new("GET /message/{*topic}", User),
    Row::new("PUT /messages", User),
    Row::new("GET /messages/{*topic}", User),
    Row::new("POST /take", User),
    Row::new("POST /wait", User),
    Row::new("POST /ack", User),
    Row::new("POST /extend", User),
    Row::new("POST /nack", User),
    Row::new("POST /redrive", User),
    Row::new("POST /purge", User),
    Row::new("GET /lease", User),
    Row::new("POST /lease", User),
    Row::new("GET /lease/{id}", User),
    Row::new("DELETE /lease/{id}", User),
    Row::new("POST /lease/{id}/keep-alive", User),
    Row::new("GET /lock/{*name}", User),
    Row::new("POST /lock/{*name}", User),
    Row::new("DELETE /lock/{*name}", User),
    Row::new("POST /executeCommand", User),
    Row::new("POST /logout", User),
    Row::new("POST /login", Login),
    Row::new("GET /login", Diagnostic),
    Row::new("GET /status", Diagnostic),
    Row::new("GET /cluster", Diagnostic),
    Row::new("GET /events", Diagnostic),
    Row::new("GET /figures", Diagnostic),
    Row::new("GET /version", Public),
    Row::new("GET /health", Public),
    Row::new("GET /metrics", Public),
    Row::new("GET /livez", Public),
    Row::new("GET /livez/{check}", Public),
    Row::new("GET /readyz", Public),
    Row::new("GET /readyz/{check}", Public),
    Row::new("GET /openapi.json", Public),
    Row::new("GET /", Public),
    Row::new("GET /dashboard/{file}", Public),
];

/// The probe paths, which are served to all clients and under any load.
const PROBES: [&str; 5] = ["/health", "/livez", "/metrics", "/readyz", "/version"];

/// Returns whether `path` is a report about the cluster. Every client port serves it, even while
/// the member drains, and the dashboards of the other members may read it.
pub(crate) fn is_report(path: &str) -> bool {
    matches!(path, "/status" | "/cluster" | "/events" | "/figures")
}

/// Returns whether `path` is a probe, or a single check of one.
pub(crate) fn is_probe(path: &str) -> bool {
    PROBES.contains(&path) || path.starts_with("/livez/") || path.starts_with("/readyz/")
}

/// Returns the row for an HTTP request.
pub(crate) fn find(method: &Method, path: &str) -> Row {
    // A `HEAD` request is a `GET` without the body, so it has the same rule.
    let method = if method == Method::HEAD { "GET" } else { method.as_str() };

    for &row in TABLE {
        let route = row.name.strip_prefix(method).and_then(|rest| rest.strip_prefix(' '));
        if route.is_some_and(|route| is_match(route, path)) {
            return row;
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

        let rows: BTreeSet<_> = TABLE.iter().map(|row| row.name.replace("{*", "{")).collect();
        assert_eq!(rows.len(), TABLE.len());
        assert_eq!(routes.symmetric_difference(&rows).next(), None);
    }

    #[test]
    fn a_request_without_a_row_is_denied() {
        assert_eq!(find(&Method::POST, "/health"), UNKNOWN);
        for path in ["/livez/../kv/a", "/dashboard/", "/health/", "//", "/etcdserverpb.KV/Put"] {
            assert_eq!(find(&Method::GET, path), UNKNOWN, "{path}");
        }
        assert_eq!(find(&Method::HEAD, "/kv/a/b"), Row::new("GET /kv/{*key}", User));
    }
}
