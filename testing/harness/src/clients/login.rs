//! The HTTP requests of the tests of logins.

use serde_json::{Value, json};

use super::http::{Answer, Request};

/// Returns the request that exchanges a password for a token.
pub fn login(name: &str, password: &str) -> Request {
    Request::new("POST", "/login").body(json!({ "name": name, "password": password }).to_string())
}

/// Returns the `authorization` header for the token in a response, which no cache may store.
pub fn bearer(answer: &Answer) -> String {
    assert_eq!(answer.header("cache-control"), Some("no-store"), "{answer:?}");
    format!("Bearer {}", answer.json()["token"].as_str().unwrap())
}

/// Returns a linearizable read that every user may make.
pub fn read(authorization: &str) -> Request {
    Request::new("GET", "/topic").header("authorization", authorization)
}

/// Returns a call of the Auth service through the gateway.
pub fn auth_call(authorization: &str, path: &str, body: &Value) -> Request {
    let request = Request::new("POST", &format!("/v3/auth/{path}"));
    request.header("authorization", authorization).body(body.to_string())
}
