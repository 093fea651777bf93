//! The answer of the dashboard's port while no member runs. Without it, a reload would end at the
//! browser's error page.

use std::convert::Infallible;
use std::future::ready;
use std::time::Duration;

use axum::Json;
use axum::http::{Request, StatusCode, header};
use axum::response::{Html, IntoResponse, Response};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The lifetime of a connection. A browser opens some in advance, and must not use one of them
/// long after a member has started.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// The page, which reloads itself until a member answers with the dashboard. A `refresh` in
/// its markup would not reload an address that has a fragment.
const PAGE: &str = r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<script>setTimeout(() => location.reload(), 2000)</script>
<link rel="icon" href="data:,">
<title>All members are stopped · quorate</title>
<body style="font: 1rem/1.5 system-ui; max-width: 44rem; margin: 3rem auto; padding: 0 1rem">
<h1>All members are stopped</h1>
<p>The dashboard needs a running member. To start all of them, run this in a terminal:</p>
<pre style="white-space: pre-wrap; overflow-wrap: anywhere; user-select: all">COMMAND</pre>
<p>The dashboard then returns by itself.</p>
"#;

/// The notice that all members are stopped.
#[derive(Clone)]
pub(super) struct Notice {
    /// The command that starts them.
    pub(super) start_command: String,
}

impl Notice {
    /// Answers one request, and closes the connection.
    pub(super) async fn serve(&self, browser: TcpStream) {
        let service = service_fn(|request| ready(Ok::<_, Infallible>(self.respond(&request))));
        let connection = http1::Builder::new()
            .keep_alive(false)
            .serve_connection(TokioIo::new(browser), service);

        // After a failure, the page or its script asks again.
        timeout(CONNECTION_TIMEOUT, connection).await.ok();
    }

    /// Returns the page, or an error in the form of the REST API.
    fn respond<B>(&self, request: &Request<B>) -> Response {
        // The command has a path of this host, which a page must not read through DNS rebinding.
        let command =
            if is_for_loopback(request) { &self.start_command } else { "quorate dev start" };

        let status = StatusCode::SERVICE_UNAVAILABLE;
        if request.uri().path() == "/" {
            let markup = command.replace('&', "&amp;").replace('<', "&lt;");
            return (status, Html(PAGE.replace("COMMAND", &markup))).into_response();
        }

        let error = format!("all members are stopped; to start them, run: {command}");
        let body = Json(json!({ "success": false, "error": error }));
        (status, [("quorate-error-kind", "Stopped"), ("quorate-all-stopped", "true")], body)
            .into_response()
    }
}

fn is_for_loopback<B>(request: &Request<B>) -> bool {
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    matches!(host.and_then(|host| host.split(':').next()), Some("127.0.0.1" | "localhost"))
}
