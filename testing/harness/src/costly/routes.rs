//! The costly requests of each HTTP route.

use super::data::{
    Attacker, CROWDED_LOCK, FIRST_SMALL_LEASE, LARGE_LEASE, LONG_KEYS, SCATTERED_LEASE, SMALL_KEYS,
    TENANT, TOMBSTONES, TOPIC, large_key,
};
use super::{Generator, Interface, Request};

/// The longest query that fits beside the headers of an HTTP/1 request.
const QUERY_BYTES_MAX: usize = 60_000;
/// The largest message of a topic.
const MESSAGE_BYTES_MAX: usize = 1_000_000;
/// The number of messages or deliveries in the largest batch.
const BATCH_LENGTH_MAX: usize = 10_000;
/// The default of `--max-txn-ops`, which limits the pairs of one put.
const PAIRS_MAX: usize = 128;

/// Returns the requests of all routes.
pub(super) fn requests(generator: Generator<'_>) -> Vec<Request> {
    let groups = [keys, transactions, leases_and_locks, topics, batches, logins, status];
    let shapes = groups.into_iter().flat_map(|group| group(generator));
    shapes.map(|shape| shape.into_request(generator.bytes)).collect()
}

/// One way to make a route costly.
struct Shape {
    /// The HTTP method and the path, as in the OpenAPI document.
    route: &'static str,
    name: &'static str,
    /// The value of the route's variable.
    variable: String,
    query: String,
    body: String,
    is_destructive: bool,
    is_open_ended: bool,
}

impl Shape {
    fn new(route: &'static str, name: &'static str) -> Self {
        Self {
            route,
            name,
            variable: String::new(),
            query: String::new(),
            body: String::new(),
            is_destructive: false,
            is_open_ended: false,
        }
    }

    fn variable(self, variable: impl Into<String>) -> Self {
        Self { variable: variable.into(), ..self }
    }

    fn query(self, query: impl Into<String>) -> Self {
        Self { query: query.into(), ..self }
    }

    fn body(self, body: impl Into<String>) -> Self {
        Self { body: body.into(), ..self }
    }

    fn destructive(self) -> Self {
        Self { is_destructive: true, ..self }
    }

    fn open_ended(self) -> Self {
        Self { is_open_ended: true, ..self }
    }

    fn into_request(self, size: usize) -> Request {
        let (http_method, path) = self.route.split_once(' ').unwrap();

        let mut target = path.to_owned();
        if let (Some(start), Some(end)) = (path.find('{'), path.find('}')) {
            target.replace_range(start..=end, &self.variable);
        }
        if !self.query.is_empty() {
            target = format!("{target}?{}", self.query);
        }

        Request {
            name: format!("{}: {}", self.route, self.name),
            size,
            interface: Interface::Rest,
            is_destructive: self.is_destructive,
            is_open_ended: self.is_open_ended,
            http_method,
            target,
            body: self.body.into(),
        }
    }
}

/// Returns a JSON array with about `bytes`, which has as many values as possible.
fn zeros(bytes: usize) -> String {
    format!("[{}0]", "0,".repeat(bytes / 2))
}

/// Returns an object with the valid `members`, and an unknown one of the generator's size.
fn padded(generator: Generator<'_>, members: &str) -> String {
    format!(r#"{{{members},"unknown":{}}}"#, zeros(generator.bytes))
}

/// Repeats a part of a path or query until it has the generator's size.
fn repeat_in_target(generator: Generator<'_>, part: &str) -> String {
    part.repeat(generator.bytes.min(QUERY_BYTES_MAX) / part.len())
}

fn keys(generator: Generator<'_>) -> Vec<Shape> {
    let object = |pairs: usize| {
        let members: Vec<_> =
            (0..pairs).map(|number| format!(r#""{TENANT}r{number}":0"#)).collect();
        format!("{{{}}}", members.join(","))
    };
    let listing =
        |name, prefix| Shape::new("GET /kv", name).query(format!("prefix={prefix}&limit=10000"));

    let json_value = format!(r#"{{"value":{}}}"#, zeros(generator.bytes));
    let escapes = format!(r#"{{"value":"{}"}}"#, r"\u0001".repeat(generator.bytes / 6));
    let escaped_key = format!("{TENANT}{}", repeat_in_target(generator, "%61"));
    let command = format!(r#"{{"command":"SET {TENANT}c {}"}}"#, "''".repeat(generator.bytes / 2));

    vec![
        Shape::new("PUT /kv/{key}", "many values").variable("app/json").body(json_value),
        Shape::new("PUT /kv/{key}", "escapes").variable("app/escapes").body(escapes),
        Shape::new("GET /kv/{key}", "escapes").variable("app/escapes"),
        Shape::new("GET /kv/{key}", "large value").variable(large_key(0)),
        Shape::new("GET /kv/{key}", "escaped key").variable(&escaped_key),
        Shape::new("POST /increment/{key}", "escaped key").variable(escaped_key).query("ttl=3600"),
        Shape::new("POST /increment/{key}", "large value").variable(large_key(0)),
        Shape::new("PUT /kv", "too many pairs").body(object(generator.bytes / 16)),
        Shape::new("PUT /kv", "leased pairs")
            .query(format!("lease={SCATTERED_LEASE:x}"))
            .body(object(PAIRS_MAX)),
        listing("large values", TENANT),
        listing("small keys", SMALL_KEYS),
        listing("long keys", LONG_KEYS),
        listing("tombstones", TOMBSTONES),
        Shape::new("GET /kv", "many parameters").query(repeat_in_target(generator, "limit=1&")),
        Shape::new("GET /watch", "whole history")
            .query(format!("prefix={TENANT}&revision=1&heartbeat_ms=60000"))
            .open_ended(),
        Shape::new("POST /executeCommand", "many quotes").body(command),
        Shape::new("POST /executeCommand", "large value")
            .body(format!(r#"{{"command":"GET {}"}}"#, large_key(0))),
        Shape::new("DELETE /kv/{key}", "many values").variable("app/json").query("previous=true"),
        Shape::new("DELETE /kv", "tombstones").query(format!("prefix={TOMBSTONES}")),
        Shape::new("DELETE /kv", "long keys").query(format!("prefix={LONG_KEYS}")).destructive(),
    ]
}

fn transactions(generator: Generator<'_>) -> Vec<Shape> {
    let txn = |name, list: &str, element: &str, count: usize| {
        let elements = vec![element; count].join(",");
        Shape::new("POST /txn", name).body(format!(r#"{{"{list}":[{elements}]}}"#))
    };

    let read = format!(r#"{{"get":{{"prefix":"{SMALL_KEYS}"}}}}"#);
    let put = format!(r#"{{"put":{{"key":"{TENANT}t","value":{}}}}}"#, zeros(generator.bytes));
    let send = format!(r#"{{"topic":"{TOPIC}","message":0}}"#);
    let sends = (generator.bytes / send.len()).min(BATCH_LENGTH_MAX);

    vec![
        txn("too many comparisons", "if", "{}", generator.bytes / 3),
        txn("many reads", "then", &read, PAIRS_MAX),
        txn("many values", "then", &put, 1),
        txn("many sends", "send", &send, sends),
    ]
}

fn leases_and_locks(generator: Generator<'_>) -> Vec<Shape> {
    let large = format!("{LARGE_LEASE:x}");
    let scattered = format!("{SCATTERED_LEASE:x}");
    let lock = |route| Shape::new(route, "many claims").variable(CROWDED_LOCK);
    let claim = format!("lease={FIRST_SMALL_LEASE:x}");

    vec![
        Shape::new("GET /lease", "many leases"),
        Shape::new("POST /lease", "unknown fields").body(padded(generator, r#""ttl":600"#)),
        Shape::new("GET /lease/{id}", "large lease").variable(large).query("keys=true"),
        Shape::new("POST /lease/{id}/keep-alive", "scattered lease").variable(&scattered),
        Shape::new("DELETE /lease/{id}", "scattered lease").variable(scattered).destructive(),
        lock("GET /lock/{name}"),
        lock("POST /lock/{name}").query(format!("{claim}&wait_ms=10")),
        lock("DELETE /lock/{name}").query(claim),
    ]
}

fn topics(generator: Generator<'_>) -> Vec<Shape> {
    let topic = format!(r#""topic":"{TOPIC}""#);
    let message = zeros(generator.bytes.min(MESSAGE_BYTES_MAX - 3));

    vec![
        Shape::new("GET /topic", "many topics"),
        Shape::new("PUT /topic", "unknown fields").body(padded(generator, &topic)),
        Shape::new("GET /topic/{topic}", "many messages").variable(TOPIC),
        Shape::new("PUT /message", "many values")
            .body(format!(r#"{{{topic},"message":{message}}}"#)),
        Shape::new("GET /message/{topic}", "many messages")
            .variable(TOPIC)
            .query("ack_within_ms=1"),
        Shape::new("POST /ack", "unknown fields")
            .body(padded(generator, &format!(r#"{topic},"delivery":1"#))),
    ]
}

fn batches(generator: Generator<'_>) -> Vec<Shape> {
    let topic = format!(r#""topic":"{TOPIC}""#);
    let longest = zeros(generator.bytes.min(2 * (BATCH_LENGTH_MAX - 1)));
    let unbounded = zeros(generator.bytes);
    let long_name = "n".repeat(generator.bytes);

    vec![
        Shape::new("GET /topic", "details").query("details=true"),
        Shape::new("PUT /messages", "many messages")
            .body(format!(r#"{{{topic},"messages":{longest}}}"#)),
        Shape::new("PUT /messages", "unbounded list")
            .body(format!(r#"{{{topic},"messages":{unbounded}}}"#)),
        Shape::new("GET /messages/{topic}", "many messages")
            .variable(TOPIC)
            .query(format!("max={BATCH_LENGTH_MAX}&all_states=true")),
        Shape::new("POST /take", "many messages")
            .body(format!(r#"{{{topic},"max":{BATCH_LENGTH_MAX},"ack_within_ms":1}}"#)),
        Shape::new("POST /take", "unbounded list")
            .body(format!(r#"{{{topic},"ack":{unbounded},"ack_within_ms":1}}"#)),
        Shape::new("POST /wait", "plain").body(format!(r#"{{{topic},"wait_ms":1}}"#)),
        Shape::new("POST /ack", "unbounded list")
            .body(format!(r#"{{{topic},"deliveries":{unbounded}}}"#)),
        Shape::new("POST /extend", "many deliveries")
            .body(format!(r#"{{{topic},"deliveries":{longest},"ack_within_ms":1}}"#)),
        Shape::new("POST /nack", "many deliveries")
            .body(format!(r#"{{{topic},"deliveries":{longest}}}"#)),
        Shape::new("POST /redrive", "plain").body(format!("{{{topic}}}")).destructive(),
        Shape::new("POST /redrive", "many ids").body(format!(r#"{{{topic},"ids":{longest}}}"#)),
        Shape::new("POST /purge", "many ids").body(format!(r#"{{{topic},"ids":{longest}}}"#)),
        Shape::new("POST /purge", "unbounded list")
            .body(format!(r#"{{{topic},"ids":{unbounded}}}"#)),
        Shape::new("PATCH /topic/{topic}", "long name")
            .variable(TOPIC)
            .body(format!(r#"{{"{long_name}":1}}"#)),
        Shape::new("DELETE /topic/{topic}", "many messages").variable(TOPIC).destructive(),
    ]
}

fn logins(generator: Generator<'_>) -> Vec<Shape> {
    let credentials = format!(r#""name":"{}","password":"wrong""#, Attacker::NoRole.name());

    vec![
        Shape::new("GET /login", "plain"),
        Shape::new("POST /login", "wrong password").body(format!("{{{credentials}}}")),
        Shape::new("POST /login", "unknown fields").body(padded(generator, &credentials)),
        Shape::new("POST /logout", "plain").destructive(),
    ]
}

fn status(generator: Generator<'_>) -> Vec<Shape> {
    // The probes accept repeated parameters from any caller.
    let exclusions = repeat_in_target(generator, "exclude=%61&");
    let probe = |route| Shape::new(route, "many parameters").query(&exclusions);

    vec![
        Shape::new("GET /status", "plain"),
        Shape::new("GET /cluster", "plain"),
        Shape::new("GET /events", "all events").query("limit=100000"),
        Shape::new("GET /figures", "a day").query("span=86400"),
        Shape::new("GET /openapi.json", "plain"),
        Shape::new("GET /", "plain"),
        Shape::new("GET /dashboard/{file}", "plain").variable("app.js"),
        Shape::new("GET /metrics", "plain"),
        probe("GET /version"),
        probe("GET /health"),
        probe("GET /livez"),
        probe("GET /livez/{check}").variable("serializable_read"),
        probe("GET /readyz"),
        probe("GET /readyz/{check}").variable("linearizable_read"),
    ]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::Value;

    use super::*;
    use crate::costly::{DataSet, Scale};

    /// The server's own test shows that its table has these routes.
    #[test]
    fn every_route_has_a_generator() {
        let document = include_str!("../../../../crates/server/src/rest/openapi.json");
        let document: Value = serde_json::from_str(document).unwrap();
        let mut served = BTreeSet::from(["GET /", "GET /dashboard/{file}"].map(str::to_owned));
        for (path, item) in document["paths"].as_object().unwrap() {
            let methods = item.as_object().unwrap().keys().filter(|key| *key != "parameters");
            served.extend(methods.map(|method| format!("{} {path}", method.to_uppercase())));
        }

        let data = DataSet::new(Scale::SMALL, 1);
        let route = |request: &Request| request.name.split_once(':').unwrap().0.to_owned();
        let generated: BTreeSet<_> =
            requests(Generator { data: &data, bytes: 100 }).iter().map(route).collect();

        assert_eq!(generated, served);
    }
}
