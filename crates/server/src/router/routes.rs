//! The table of HTTP routes. The gateway uses the table of gRPC methods instead.
//!
//! One row declares a route: its verb and path, its rule, its size limit, its class, its handler
//! and its query parameters. A request without a row is denied while users are enabled.

use std::sync::LazyLock;

use http::Method;

use super::paths::{Match, Paths, Route};
use crate::common::endpoints::Class::{Operator, Plain, Probe, Report, Taking, Waiting};
use crate::common::endpoints::Rule::{Diagnostic, Login, Public, User};
use crate::common::endpoints::Size::{Data, Empty, Kib};
use crate::rest::kv::{counter, listing, txn, watch};
use crate::rest::queue::{cleanup, deliveries, messages, topics};
use crate::rest::{self, execute, kv, lease, lock, login};
use crate::status::gather::{cluster, events, figures};
use crate::status::{self, dashboard, probes, scrape};

/// Returns all routes. In a path, `{name}` is one segment, and `{*name}` is the rest.
#[rustfmt::skip]
pub(super) fn table() -> Vec<Route> {
    vec![
        Route::new("GET /kv",                     User, Empty, Plain,   listing::list)
            .query(&["prefix", "after", "page", "limit", "keys_only", "count_only",
                     "encoding", "revision"]),
        Route::new("PUT /kv",                     User, Data,  Plain,   kv::put_all)
            .query(&["encoding", "ttl", "lease", "keep_ttl", "fence_key", "fence_token"]),
        Route::new("DELETE /kv",                  User, Empty, Plain,   listing::remove)
            .query(&["prefix", "all", "fence_key", "fence_token"]),
        Route::new("GET /kv/{*key}",              User, Empty, Plain,   kv::read)
            .query(&["encoding", "revision"]),
        Route::new("PUT /kv/{*key}",              User, Data,  Plain,   kv::write)
            .query(&["encoding", "ttl", "lease", "keep_ttl", "fence_key", "fence_token"]),
        Route::new("DELETE /kv/{*key}",           User, Empty, Plain,   kv::delete)
            .query(&["encoding", "previous", "fence_key", "fence_token"]),
        Route::new("POST /increment/{*key}",      User, Kib(1),Plain,   counter::increment)
            .query(&["ttl"]),
        Route::new("POST /txn",                   User, Data,  Plain,   txn::run)
            .query(&["encoding", "ttl", "keep_ttl", "fence_key", "fence_token"]),
        Route::new("GET /watch",                  User, Empty, Waiting, watch::stream)
            .query(&["prefix", "revision", "heartbeat_ms", "encoding"]),
        Route::new("POST /executeCommand",        User, Data,  Plain,   execute::run),

        Route::new("PUT /topic",                  User, Data,  Plain,   topics::create)
            .query(&["details"]),
        Route::new("GET /topic",                  User, Empty, Plain,   topics::list)
            .query(&["details"]),
        Route::new("GET /topic/{*topic}",         User, Empty, Plain,   topics::show)
            .query(&["details"]),
        Route::new("PATCH /topic/{*topic}",       User, Data,  Plain,   topics::update),
        Route::new("DELETE /topic/{*topic}",      User, Empty, Plain,   topics::delete),
        Route::new("PUT /message",                User, Data,  Plain,   messages::append_one)
            .query(&["encoding", "details"]),
        Route::new("GET /message/{*topic}",       User, Empty, Taking,  messages::take_one)
            .query(&["wait_ms", "ack_within_ms", "first_attempt", "encoding", "details"]),
        Route::new("PUT /messages",               User, Data,  Plain,   messages::append)
            .query(&["encoding"]),
        Route::new("GET /messages/{*topic}",      User, Empty, Plain,   messages::peek)
            .query(&["max", "all_states", "state", "after_id", "page", "id", "encoding"]),
        Route::new("POST /take",                  User, Data,  Waiting, messages::take)
            .query(&["encoding"]),
        Route::new("POST /wait",                  User, Data,  Waiting, messages::wait),
        Route::new("POST /ack",                   User, Data,  Plain,   deliveries::ack)
            .query(&["details"]),
        Route::new("POST /extend",                User, Data,  Plain,   deliveries::extend),
        Route::new("POST /nack",                  User, Data,  Plain,   deliveries::nack),
        Route::new("POST /redrive",               User, Data,  Plain,   cleanup::redrive),
        Route::new("POST /purge",                 User, Data,  Plain,   cleanup::purge),

        Route::new("GET /lease",                  User, Empty, Plain,   lease::list),
        Route::new("POST /lease",                 User, Data,  Plain,   lease::grant),
        Route::new("GET /lease/{id}",             User, Empty, Plain,   lease::show)
            .query(&["keys"]),
        Route::new("DELETE /lease/{id}",          User, Empty, Plain,   lease::revoke),
        Route::new("POST /lease/{id}/keep-alive", User, Empty, Plain,   lease::keep_alive),
        Route::new("GET /lock/{*name}",           User, Empty, Plain,   lock::show)
            .query(&["encoding"]),
        Route::new("POST /lock/{*name}",          User, Data,  Plain,   lock::acquire)
            .query(&["lease", "wait_ms", "encoding"]),
        Route::new("DELETE /lock/{*name}",        User, Empty, Plain,   lock::release)
            .query(&["lease"]),

        Route::new("GET /login",            Diagnostic, Empty,  Operator, login::show),
        Route::new("POST /login",           Login,      Kib(8), Operator, login::log_in),
        Route::new("POST /logout",          User,       Empty,  Operator, login::log_out),
        Route::new("GET /openapi.json",     Public,     Empty,  Operator, rest::openapi),
        Route::new("GET /",                 Public,     Empty,  Operator, dashboard::file),
        Route::new("GET /dashboard/{file}", Public,     Empty,  Operator, dashboard::file),

        Route::new("GET /status",           Diagnostic, Empty,  Report,   status::show),
        Route::new("GET /cluster",          Diagnostic, Empty,  Report,   cluster::show),
        Route::new("GET /events",           Diagnostic, Empty,  Report,   events::show)
            .query(&["limit"]),
        Route::new("GET /figures",          Diagnostic, Empty,  Report,   figures::show)
            .query(&["span"]),

        Route::new("GET /version",          Public,     Empty,  Probe,    probes::version),
        Route::new("GET /health",           Public,     Empty,  Probe,    probes::health)
            .query(&["serializable", "exclude"]),
        Route::new("GET /metrics",          Public,     Empty,  Probe,    scrape::show),
        Route::new("GET /livez",            Public,     Empty,  Probe,    probes::livez)
            .query(&["verbose", "exclude"]),
        Route::new("GET /livez/{check}",    Public,     Empty,  Probe,    probes::livez)
            .query(&["verbose", "exclude"]),
        Route::new("GET /readyz",           Public,     Empty,  Probe,    probes::readyz)
            .query(&["verbose", "exclude"]),
        Route::new("GET /readyz/{check}",   Public,     Empty,  Probe,    probes::readyz)
            .query(&["verbose", "exclude"]),
    ]
}

/// Looks up a request in the table.
pub(super) fn find(method: &Method, path: &str) -> Match {
    static PATHS: LazyLock<Paths> = LazyLock::new(|| Paths::new(table()));

    PATHS.find(method, path)
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use serde_json::Value;

    use super::*;
    use crate::common::endpoints::{Endpoint, UNKNOWN};

    /// The facts about a route that both the table and the OpenAPI document state.
    #[derive(Debug, PartialEq)]
    struct Facts<'d> {
        has_body: bool,
        needs_credentials: bool,
        parameters: BTreeSet<&'d str>,
    }

    impl<'d> Facts<'d> {
        fn of_row(route: &Route) -> Self {
            Self {
                has_body: route.size != Empty,
                needs_credentials: !matches!(route.endpoint.rule, Public | Login),
                parameters: route.parameters.iter().copied().collect(),
            }
        }

        fn of_operation(document: &'d Value, operation: &'d Value) -> Self {
            let mut parameters = BTreeSet::new();
            for listed in operation["parameters"].as_array().into_iter().flatten() {
                let shared = listed["$ref"].as_str().and_then(|to| document.pointer(&to[1..]));
                let parameter = shared.unwrap_or(listed);
                if parameter["in"] == "query" {
                    parameters.insert(parameter["name"].as_str().unwrap());
                }
            }

            Self {
                has_body: operation["requestBody"].is_object(),
                needs_credentials: operation["security"] != Value::Array(Vec::new()),
                parameters,
            }
        }
    }

    #[test]
    fn the_document_describes_exactly_the_rows() {
        let document: Value = serde_json::from_str(rest::OPENAPI).unwrap();
        let mut documented = BTreeMap::new();
        for (path, item) in document["paths"].as_object().unwrap() {
            for (verb, operation) in item.as_object().unwrap() {
                let name = format!("{} {path}", verb.to_uppercase());
                documented.insert(name, Facts::of_operation(&document, operation));
            }
        }

        for route in table().iter().filter(|route| !route.is_dashboard()) {
            let name = route.endpoint.name.replace("{*", "{");
            let declared = Facts::of_row(route);
            assert_eq!(documented.remove(&name), Some(declared), "{name} in openapi.json");
        }

        assert_eq!(documented, BTreeMap::new(), "these operations have no row");
    }

    /// The metrics URLs serve the probes. Any other rule would check the caller's password there.
    #[test]
    fn every_probe_is_public() {
        for route in table().iter().filter(|route| route.class == Probe) {
            assert_eq!(route.endpoint.rule, Public, "{}", route.endpoint.name);
        }
    }

    #[test]
    fn a_request_without_a_row_is_denied() {
        assert_eq!(find(&Method::POST, "/health").endpoint(), UNKNOWN);

        let paths = ["/livez/../kv/a", "/dashboard/", "/health/", "//", "/kv/"];
        for path in paths {
            assert_eq!(find(&Method::GET, path).endpoint(), UNKNOWN, "{path}");
            assert_eq!(find(&Method::POST, path).endpoint(), UNKNOWN, "{path}");
        }
    }

    #[test]
    fn head_has_the_row_of_get() {
        let endpoint = find(&Method::HEAD, "/kv/a/b").endpoint();
        assert_eq!(endpoint, Endpoint::new("GET /kv/{*key}", User));
    }

    #[test]
    fn a_wrong_verb_keeps_only_a_diagnostic_class() {
        assert_eq!(find(&Method::OPTIONS, "/health").class(), Probe);
        assert_eq!(find(&Method::OPTIONS, "/status").class(), Report);
        assert_eq!(find(&Method::PUT, "/watch").class(), Plain);
    }
}
