//! `/login` and `/logout`, for the dashboard and other REST clients.
//!
//! No response sets a cookie, so a browser has no token that it could send for another page.

use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::IntoResponse;
use quorate_auth::{Access, Error as Denial};
use quorate_proto::etcdserverpb::AuthenticateRequest;
use serde::Deserialize;
use serde_json::json;

use crate::api::users;
use crate::common::Error;
use crate::member::Call;
use crate::member::auth::login::Credentials;
use crate::rest::error::ApiError;
use crate::rest::{Reply, request, response};

const EXAMPLE: &str = r#"{"name":"root","password":"…"}"#;

/// The body of `POST /login`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Login {
    name: String,
    password: String,
}

/// Handles `GET /login`.
pub(crate) async fn show(call: Call) -> Reply {
    let identity = call.authorize(Access::AnyUser).await?;
    let user = identity.as_ref().map(|identity| &*identity.user);
    let is_admin = call.is_allowed(Access::Admin);

    let body = json!({ "success": true, "user": user, "is_admin": is_admin });
    Ok(response::json(StatusCode::OK, &body))
}

/// Handles `POST /login`.
pub(crate) async fn log_in(call: Call, request: Request) -> Reply {
    let body = request::read(&call, request).await?;

    // The parser's own error may quote the password.
    let problem = "expected a name and a password as strings, and no unknown field";
    let Login { name, password } =
        request::json(&body, EXAMPLE).map_err(|_| request::bad_json(&problem, EXAMPLE))?;

    let request = AuthenticateRequest { name, password };
    let token = users::authenticate(&call, request).await.map_err(login_error)?.token;

    // No cache may keep the token.
    let response = response::json(StatusCode::OK, &json!({ "success": true, "token": token }));
    Ok(([(header::CACHE_CONTROL, "no-store")], response).into_response())
}

/// Converts the error of a login, without revealing whether the user has a password.
fn login_error(error: Error) -> ApiError {
    if error.is(Denial::AuthFailed) || error.is(Denial::NoPasswordUser) {
        return ApiError::unauthorized("the user name or the password is wrong");
    }

    ApiError::with_grpc_text(error)
}

/// Handles `POST /logout`.
pub(crate) async fn log_out(call: Call, headers: HeaderMap) -> Reply {
    if let Some(Credentials::Token(token)) = Credentials::of(&headers) {
        users::log_out(&call, token).await.map_err(ApiError::with_grpc_text)?;
    }

    Ok(response::ok(&()))
}
