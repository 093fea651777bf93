//! Query parameters: the names that each route accepts, and the parsing of their values.
//!
//! An ignored parameter is dangerous: a misspelled `fence_key` would write without a fence. The
//! OpenAPI document is the only list of the names, so a parameter works only once it is documented.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use axum::extract::Query;
use axum::http::Uri;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::rest::OPENAPI;
use crate::rest::error::ApiError;

/// The length to which an error shortens a name.
const NAME_CHARS_MAX: usize = 64;

/// The names of the query parameters of each documented route, such as `GET /kv/{key}`.
static NAMES: LazyLock<BTreeMap<String, Vec<String>>> = LazyLock::new(|| {
    let document: Value = serde_json::from_str(OPENAPI).expect("the document is JSON");

    let mut names = BTreeMap::new();
    for (route, operation) in operations(&document) {
        names.insert(route, query_names(&document, operation));
    }
    names
});

/// Returns the operations of the OpenAPI document, under names such as `GET /kv/{key}`.
pub(crate) fn operations(document: &Value) -> BTreeMap<String, &Value> {
    let mut operations = BTreeMap::new();
    for (path, item) in document["paths"].as_object().into_iter().flatten() {
        for (verb, operation) in item.as_object().into_iter().flatten() {
            if verb != "parameters" {
                operations.insert(format!("{} {path}", verb.to_uppercase()), operation);
            }
        }
    }
    operations
}

/// Returns the names of an operation's query parameters, without those in its path and headers.
fn query_names(document: &Value, operation: &Value) -> Vec<String> {
    let Some(parameters) = operation["parameters"].as_array() else { return Vec::new() };

    let mut names = Vec::new();
    for listed in parameters {
        let parameter = referenced(document, listed).unwrap_or(listed);
        if parameter["in"] == "query"
            && let Some(name) = parameter["name"].as_str()
        {
            names.push(name.to_owned());
        }
    }
    names
}

/// Returns the target of `value`, if it is a reference to another part of the document.
fn referenced<'d>(document: &'d Value, value: &Value) -> Option<&'d Value> {
    let pointer = value["$ref"].as_str()?.strip_prefix('#')?;
    document.pointer(pointer)
}

/// Parses the query string. An error names the parameter and its expected form.
pub(crate) fn query<T: DeserializeOwned>(uri: &Uri) -> Result<T, ApiError> {
    match Query::<T>::try_from_uri(uri) {
        Ok(Query(params)) => Ok(params),
        Err(rejection) => Err(parse_error(&rejection.body_text())),
    }
}

/// Converts the text with which axum has rejected a query.
fn parse_error(rejection: &str) -> ApiError {
    // axum reports the name only in its text: "…: NAME: cause" or "…: missing field `NAME`".
    // The tests of rejected REST requests check both forms.
    let subject = rejection.split(": ").nth(1).unwrap_or_default();
    let (name, problem) = match subject.strip_prefix("missing field ") {
        Some(quoted) => (quoted.trim_matches('`'), "missing"),
        None => (subject, "invalid"),
    };

    let form = expected_form(name);
    ApiError::bad_request(format!("the query parameter {name:?} is {problem}; use {form}"))
}

/// Describes the valid values of a parameter.
fn expected_form(name: &str) -> &'static str {
    match name {
        "ttl" => "a positive number of seconds without a unit, such as ttl=30",
        "wait_ms" | "ack_within_ms" | "heartbeat_ms" => {
            "a number of milliseconds without a unit, such as 5000"
        }
        "span" => "a positive number of seconds without a unit, such as span=3600",
        "limit" | "max" | "revision" => "a positive integer",
        "fence_token" => "the integer token of the lock's holder",
        "lease" => "the hexadecimal id from POST /lease",
        "state" => "state=waiting, delayed, running or dead",
        "page" => "the field next of the previous response",
        "after_id" | "id" => "the id of a message",
        "all" | "all_states" | "count_only" | "details" | "first_attempt" | "keep_ttl" | "keys"
        | "keys_only" | "previous" => "true or false",
        "encoding" => "encoding=json, text or base64",
        _ => "the form that /openapi.json describes",
    }
}

/// Rejects a query with a repeated parameter, or with one that `route` lacks.
pub(crate) fn check(route: &str, uri: &Uri) -> Result<(), ApiError> {
    if uri.query().is_none() {
        return Ok(());
    }

    // The table writes a wildcard as `{*key}`, and the document as `{key}`.
    let known = NAMES.get(&route.replace("{*", "{")).map_or(&[][..], Vec::as_slice);

    let pairs: Vec<(String, String)> = query(uri)?;
    for (position, (name, _)) in pairs.iter().enumerate() {
        if !known.contains(name) {
            return Err(unknown_parameter(name, known));
        }

        let is_repeated = pairs[..position].iter().any(|(earlier, _)| earlier == name);
        if is_repeated {
            let error = format!("the query parameter {name:?} is repeated; send it once");
            return Err(ApiError::bad_request(error));
        }
    }

    Ok(())
}

/// Returns the error for a parameter that is not among the `known` ones.
fn unknown_parameter(name: &str, known: &[String]) -> ApiError {
    let name: String = name.chars().take(NAME_CHARS_MAX).collect();
    let advice = if known.is_empty() {
        "this request has no parameters".to_owned()
    } else {
        format!("use one of {}", known.join(", "))
    };

    ApiError::bad_request(format!("the query parameter {name:?} is unknown; {advice}"))
}
