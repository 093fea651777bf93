//! Query parameters: the names that each route accepts, and the parsing of their values.
//!
//! An ignored parameter is dangerous: a misspelled `fence_key` would write without a fence. The
//! OpenAPI document is the only list of the names, so a parameter works only once it is documented.
//!
//! The probes ignore unknown parameters, as in etcd. Monitoring tools append their own, and an
//! error would make an orchestrator restart a healthy member.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use axum::extract::Query;
use axum::http::Uri;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::common::routes::is_probe;
use crate::rest::OPENAPI;
use crate::rest::error::ApiError;

/// The length to which an error shortens a name.
const NAME_CHARS_MAX: usize = 64;

/// The parameters of each documented route, such as `GET /kv/{key}`.
static NAMES: LazyLock<BTreeMap<String, Vec<String>>> = LazyLock::new(|| {
    let document: Value = serde_json::from_str(OPENAPI).expect("the document is JSON");
    let name = |listed: &Value| {
        let pointer = listed["$ref"].as_str().and_then(|reference| reference.strip_prefix('#'));
        let parameter = pointer.and_then(|pointer| document.pointer(pointer)).unwrap_or(listed);
        parameter["name"].as_str().filter(|_| parameter["in"] == "query").map(str::to_owned)
    };
    let mut routes = BTreeMap::new();
    for (path, item) in document["paths"].as_object().expect("the document has paths") {
        for (method, operation) in item.as_object().expect("a path has methods") {
            let names = operation["parameters"].as_array().into_iter().flatten().filter_map(name);
            routes.insert(format!("{} {path}", method.to_uppercase()), names.collect());
        }
    }
    routes
});

/// Parses the query string. An error names the parameter and its expected form.
pub(crate) fn query<T: DeserializeOwned>(uri: &Uri) -> Result<T, ApiError> {
    Query::try_from_uri(uri).map(|Query(params)| params).map_err(|rejection| {
        // axum reports the name only in its text: "…: NAME: cause" or "…: missing field `NAME`".
        let text = rejection.body_text();
        let subject = text.split(": ").nth(1).unwrap_or_default();
        let (name, problem) = match subject.strip_prefix("missing field ") {
            Some(quoted) => (quoted.trim_matches('`'), "missing"),
            None => (subject, "invalid"),
        };
        let form = expected_form(name);
        ApiError::bad_request(format!("the query parameter {name:?} is {problem}; use {form}"))
    })
}

fn expected_form(name: &str) -> &'static str {
    match name {
        "ttl" => "a positive number of seconds without a unit, such as ttl=30",
        "wait_ms" | "ack_within_ms" | "heartbeat_ms" => {
            "a number of milliseconds without a unit, such as 5000"
        }
        "limit" | "revision" => "a positive integer",
        "fence_token" => "the integer token of the lock's holder",
        "lease" => "the hexadecimal id from POST /lease",
        "keys" | "keys_only" | "count_only" | "previous" => "true or false",
        "encoding" => "encoding=json, text or base64",
        _ => "the form that /openapi.json describes",
    }
}

/// Rejects a query with a repeated parameter, or with one that `route` lacks. Probes are exempt.
pub(crate) fn check(route: &str, uri: &Uri) -> Result<(), ApiError> {
    // Without a route, the error should concern the path or the method.
    if uri.query().is_none() || !route.contains('/') || is_probe(uri.path()) {
        return Ok(());
    }
    let known = NAMES.get(&route.replace("{*", "{")).map_or(&[][..], Vec::as_slice);
    let pairs: Vec<(String, String)> = query(uri)?;
    for (position, (name, _)) in pairs.iter().enumerate() {
        if !known.contains(name) {
            let name: String = name.chars().take(NAME_CHARS_MAX).collect();
            let advice = match known {
                [] => "this request has no parameters".to_owned(),
                _ => format!("use one of {}", known.join(", ")),
            };
            let error = format!("the query parameter {name:?} is unknown; {advice}");
            return Err(ApiError::bad_request(error));
        }
        if pairs[..position].iter().any(|(earlier, _)| earlier == name) {
            let error = format!("the query parameter {name:?} is repeated; send it once");
            return Err(ApiError::bad_request(error));
        }
    }
    Ok(())
}
