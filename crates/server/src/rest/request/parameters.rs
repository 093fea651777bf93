//! Query parameters: the names that each route accepts, and the parsing of their values.
//!
//! An ignored parameter is dangerous: a misspelled `fence_key` would write without a fence. A
//! parameter therefore works only if the row of its route lists it.

use axum::extract::Query;
use axum::http::Uri;
use serde::de::DeserializeOwned;

use crate::rest::error::{ApiError, abridged};

/// The length to which an error shortens a name.
const NAME_CHARS_MAX: usize = 64;

/// Parses the query string. An error names the parameter and the reason.
pub(crate) fn query<T: DeserializeOwned>(uri: &Uri) -> Result<T, ApiError> {
    let Query(parameters) = Query::try_from_uri(uri).map_err(|rejection| {
        let reason = abridged(rejection.body_text());
        ApiError::bad_request(format!("{reason}; see /openapi.json for the valid values"))
    })?;
    Ok(parameters)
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
