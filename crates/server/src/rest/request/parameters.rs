//! Query parameters: the names that each route accepts, and the parsing of their values.
//!
//! An ignored parameter is dangerous: a misspelled `fence_key` would write without a fence. A
//! parameter therefore works only if the row of its route lists it.

use axum::extract::Query;
use axum::http::Uri;
use serde::de::DeserializeOwned;

use crate::rest::error::ApiError;

/// The length to which an error shortens a name.
const NAME_CHARS_MAX: usize = 64;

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

/// Rejects a query with a repeated parameter, or with one that is not `known`.
pub(crate) fn check(known: &[&str], uri: &Uri) -> Result<(), ApiError> {
    if uri.query().is_none() {
        return Ok(());
    }

    let pairs: Vec<(String, String)> = query(uri)?;
    for (position, (name, _)) in pairs.iter().enumerate() {
        if !known.contains(&name.as_str()) {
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
fn unknown_parameter(name: &str, known: &[&str]) -> ApiError {
    let name: String = name.chars().take(NAME_CHARS_MAX).collect();
    let advice = if known.is_empty() {
        "this request has no parameters".to_owned()
    } else {
        format!("use one of {}", known.join(", "))
    };

    ApiError::bad_request(format!("the query parameter {name:?} is unknown; {advice}"))
}
