//! CORS, and protection against cross-site requests and DNS rebinding.
//!
//! A malicious web page can use a visitor's browser to send requests to a member on the visitor's
//! private network. Users may be disabled, and a browser presents its certificate for any page.
//! A member therefore checks these headers:
//!
//! - `Origin`. Browsers send it with every cross-origin request that could change data. Other
//!   clients omit it, so they are unaffected regardless of their `Content-Type`.
//! - `Host`. After a malicious page has loaded, the attacker can point its domain at a member's
//!   address (DNS rebinding). The browser then treats the page and the member as one origin. A
//!   member therefore accepts only private and configured host names.
//! - Headers that identify a browser, if `Origin` is absent: see [`is_browser`].
//!
//! docs/reference/rest.md#browsers explains the design. Probes are exempt, and so are gRPC
//! calls without `Origin`.

use std::net::IpAddr;
use std::sync::{Arc, PoisonError};

use axum::extract::Request;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, Version, header};
use axum::response::{IntoResponse, Response};
use quorate_http::listen::Via;

use crate::common::endpoints::Class;
use crate::common::session;
use crate::gateway::is_etcd_path;
use crate::member::LocalMember;
use crate::rest::error::ApiError;
use crate::rest::request::idempotency;

/// The additional host names and origins that a member accepts.
#[derive(Clone, Debug, Default)]
pub struct WebAccess {
    /// Names of this member in the `Host` of a request; `*` allows all.
    pub hosts: Vec<String>,
    /// Origins of pages that may use this member, such as `https://example.com`; `*` allows all.
    pub origins: Vec<String>,
}

impl WebAccess {
    /// Accepts the host of a URL as a name of this member.
    pub fn add_url(&mut self, url: &str) {
        self.hosts.extend(host_of_url(url));
    }
}

/// The extension of a request that has an `Origin` and arrived over TLS.
#[derive(Clone, Copy, Debug)]
pub(super) struct OverTls;

/// Domains that cannot be registered in the public DNS. Names without a dot are also private.
const PRIVATE_DOMAINS: [&str; 7] =
    [".localhost", ".local", ".internal", ".svc", ".home.arpa", ".lan", ".test"];

/// The headers in which a browser describes the initiator and the kind of a request.
const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");

/// The ports that an origin or a host implies if it names none.
const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;

/// The methods and request headers that the origins in `--cors` may use, and the response headers
/// that they may read.
const CORS_METHODS: HeaderValue = HeaderValue::from_static("GET, PUT, POST, PATCH, DELETE");
const CORS_REQUEST: HeaderValue = HeaderValue::from_static(
    "content-type, idempotency-key, quorate-request, if-match, if-none-match, authorization",
);
const CORS_RESPONSE: HeaderValue =
    HeaderValue::from_static("etag, quorate-index, quorate-session, quorate-error-kind");

/// The check of web pages for one member.
pub(super) struct Cors {
    pub(super) member: Arc<LocalMember>,
    pub(super) access: WebAccess,
}

impl Cors {
    /// Rejects requests that may come from a disallowed page, and adds CORS headers. Also adds a
    /// committed index and `nosniff` to every response.
    pub(super) async fn guard<F: Future<Output = Response>>(
        &self,
        request: Request,
        class: Class,
        respond: impl FnOnce(Request) -> F,
    ) -> Response {
        let is_preflight = request.method() == Method::OPTIONS;
        let allowed_origin = self.allowed_origin(&request).cloned();

        let mut response = if is_preflight {
            // Load balancers also use `OPTIONS` as a probe.
            StatusCode::OK.into_response()
        } else {
            match check(&request, class, allowed_origin.is_some(), |host| self.is_own(host)) {
                Ok(()) => respond(request).await,
                Err(failure) => failure.into_response(),
            }
        };

        // A handler that has set an index of its own keeps it.
        let index = HeaderValue::from(self.member.node.status().applied_index);
        let headers = response.headers_mut();
        headers.entry(session::INDEX).or_insert(index);
        headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));

        // The response depends on the origin, so a cache must not reuse it for another one.
        headers.append(header::VARY, HeaderValue::from_static("origin"));
        if let Some(origin) = allowed_origin {
            add_cors_headers(headers, origin, is_preflight);
        }
        response
    }

    /// Returns true unless a gRPC call or a WebSocket comes from a disallowed page.
    pub(super) fn allows<B>(&self, request: &Request<B>) -> bool {
        if !request.headers().contains_key(header::ORIGIN) {
            return true;
        }

        let is_allowed = self.allowed_origin(request).is_some();
        check(request, Class::Plain, is_allowed, |host| self.is_own(host)).is_ok()
    }

    /// Returns true unless a request may result from DNS rebinding. Probes are served anyway.
    pub(super) fn allows_host<B>(&self, request: &Request<B>) -> bool {
        check_host(request, |host| self.is_own(host)).is_ok()
    }

    /// Returns the `Origin` of a request, if `--cors` lists it.
    fn allowed_origin<'r, B>(&self, request: &'r Request<B>) -> Option<&'r HeaderValue> {
        let origin = request.headers().get(header::ORIGIN)?;
        let is_listed = self.access.origins.iter().any(|listed| listed == "*" || listed == origin);
        is_listed.then_some(origin)
    }

    /// Returns true if a host is a name of a member.
    fn is_own(&self, host: &str) -> bool {
        if self.access.hosts.iter().any(|known| known == "*" || known.eq_ignore_ascii_case(host)) {
            return true;
        }

        let members = self.member.data.attributes.read().unwrap_or_else(PoisonError::into_inner);
        let mut urls = members.values().flat_map(|member| &member.client_urls);
        urls.any(|url| host_of_url(url).is_some_and(|known| known == host))
    }
}

/// Adds the headers that let the pages of `origin` read a response.
fn add_cors_headers(headers: &mut HeaderMap, origin: HeaderValue, is_preflight: bool) {
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, CORS_RESPONSE);

    if is_preflight {
        headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, CORS_METHODS);
        headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, CORS_REQUEST);
    }
}

/// Rejects a request that may come from a disallowed page.
///
/// `is_allowed` is true if the request's `Origin` may use this member. `is_own` recognizes the host
/// names of the members.
fn check<B>(
    request: &Request<B>,
    class: Class,
    is_allowed: bool,
    is_own: impl FnOnce(&str) -> bool,
) -> Result<(), ApiError> {
    if class == Class::Probe {
        return Ok(());
    }

    // With POST and WebSocket, a browser sends `Origin` even to its own origin.
    let origin = request.headers().get(header::ORIGIN);
    if is_etcd_path(request.uri().path()) && origin.is_none() {
        return Ok(());
    }

    // The host comes first. After DNS rebinding, a foreign page appears to have our own origin.
    check_host(request, is_own)?;
    if is_allowed {
        return Ok(());
    }

    match origin {
        Some(origin) if is_cross_origin(request) => Err(foreign_page(origin)),
        Some(_) => Ok(()),
        None => check_without_origin(request, class),
    }
}

/// Rejects a possible browser's request for a host that an attacker could own (DNS rebinding).
fn check_host<B>(request: &Request<B>, is_own: impl FnOnce(&str) -> bool) -> Result<(), ApiError> {
    let headers = request.headers();
    let name = host_of(request).map(|host| name_of(host.host()));
    let is_known = match &name {
        Some(name) => is_private(name) || is_own(name),
        // Browsers always send `Host`, so a request without it is safe. An invalid `Host` is
        // treated as unknown. In HTTP/2, the listener has removed an invalid `:authority`.
        None => !headers.contains_key(header::HOST) && request.version() < Version::HTTP_2,
    };
    if is_known {
        return Ok(());
    }

    // A page may hide its browser, so every local client is treated as a browser.
    let is_loopback = request.extensions().get() == Some(&Via::Loopback);
    if is_loopback || is_browser(headers) {
        return Err(unknown_host(name.as_deref().unwrap_or_default()));
    }
    Ok(())
}

/// Rejects a request without `Origin` that a page may have triggered, such as for an image.
fn check_without_origin<B>(request: &Request<B>, class: Class) -> Result<(), ApiError> {
    let headers = request.headers();

    // Following a link is harmless, because the linking page never sees the response.
    if is_from_another_site(headers) && !is_navigation(headers) {
        return Err(foreign_page(&HeaderValue::from_static("another site")));
    }

    // If a `GET` changes data, a browser must add an idempotency key or session header. A
    // cross-origin page cannot add such a header without CORS permission.
    let is_take = class == Class::Taking && request.method() == Method::GET;
    if is_take && is_browser(headers) && !idempotency::has_request_id(headers) {
        return Err(ApiError::new(
            StatusCode::FORBIDDEN,
            "this request takes a message, and a browser may send it without its user's \
             knowledge; use another client, or send an Idempotency-Key",
        ));
    }
    Ok(())
}

/// Returns true if a page of another origin has caused a request, even through a link or a frame.
pub(super) fn is_foreign<B>(request: &Request<B>) -> bool {
    is_cross_origin(request) || is_from_another_site(request.headers())
}

/// Returns true if a browser reports that the initiator of a request has another origin.
fn is_from_another_site(headers: &HeaderMap) -> bool {
    headers.get(FETCH_SITE).is_some_and(|site| site == "cross-site" || site == "same-site")
}

/// Returns true if a browser requests a new page, for example because its user followed a link.
fn is_navigation(headers: &HeaderMap) -> bool {
    headers.get(FETCH_MODE).is_some_and(|mode| mode == "navigate")
}

/// Returns the requested host and port, from the URI or else from a valid `Host`.
fn host_of<B>(request: &Request<B>) -> Option<Authority> {
    if let Some(authority) = request.uri().authority() {
        return Some(authority.clone());
    }

    let host = request.headers().get(header::HOST)?;
    Authority::try_from(host.as_bytes()).ok()
}

/// Returns true if a request has an `Origin` other than the requested host.
pub(super) fn is_cross_origin<B>(request: &Request<B>) -> bool {
    let Some(origin) = request.headers().get(header::ORIGIN) else { return false };

    // Anyone on the network can forge a page that was loaded in clear text.
    let is_over_tls = request.extensions().get::<OverTls>().is_some();
    if is_over_tls && !origin.as_bytes().starts_with(b"https://") {
        return true;
    }

    let Some(host) = host_of(request) else { return true };
    !is_same_origin(origin, &host)
}

fn unknown_host(name: &str) -> ApiError {
    ApiError::new(
        StatusCode::MISDIRECTED_REQUEST,
        format!(
            "{name:?} is not a known name of this member, so a web page may have sent this request \
             (DNS rebinding); use an IP address, or start the member with --host-whitelist={name}"
        ),
    )
}

fn foreign_page(origin: &HeaderValue) -> ApiError {
    let origin = String::from_utf8_lossy(origin.as_bytes());
    ApiError::new(
        StatusCode::FORBIDDEN,
        format!(
            "a web page from {origin} sent this request, and may not use this member; to allow it, \
             start the member with --cors and the origin of the page"
        ),
    )
}

/// Returns true if a request may come from a browser. Browsers send headers such as
/// `Accept-Language`, which a page cannot suppress. Node.js also sends `Accept-Language`, but is
/// not treated as a browser. It is recognized by `Sec-Fetch-Mode` without `Sec-Fetch-Site`, a
/// combination that no page can produce.
fn is_browser(headers: &HeaderMap) -> bool {
    let is_node_js = headers.contains_key(FETCH_MODE) && !headers.contains_key(FETCH_SITE);
    if is_node_js {
        return false;
    }

    let marks = [header::ORIGIN, header::REFERER, header::ACCEPT_LANGUAGE, FETCH_SITE];
    if marks.iter().any(|mark| headers.contains_key(mark)) {
        return true;
    }

    let agent = headers.get(header::USER_AGENT);
    agent.is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"))
}

/// Returns true if an attacker cannot control `name` through the public DNS.
fn is_private(name: &str) -> bool {
    let address = name.trim_start_matches('[').trim_end_matches(']');
    if address.parse::<IpAddr>().is_ok() {
        return true;
    }
    !name.contains('.') || PRIVATE_DOMAINS.iter().any(|domain| name.ends_with(domain))
}

/// Returns true if `origin` matches the requested host. The scheme may differ, because a proxy may
/// terminate TLS.
fn is_same_origin(origin: &HeaderValue, host: &Authority) -> bool {
    let Ok(origin) = Uri::try_from(origin.as_bytes()) else { return false };
    let Some(scheme) = origin.scheme_str() else { return false };
    let Some(page) = origin.authority() else { return false };

    let default_port = if scheme == "https" { HTTPS_PORT } else { HTTP_PORT };
    let page_port = page.port_u16().unwrap_or(default_port);
    let host_port = host.port_u16().unwrap_or(default_port);
    name_of(page.host()) == name_of(host.host()) && page_port == host_port
}

/// Normalizes a host name for comparison.
fn name_of(host: &str) -> String {
    host.trim_end_matches('.').to_ascii_lowercase()
}

/// Returns the host of a URL.
fn host_of_url(url: &str) -> Option<String> {
    let url: Uri = url.parse().ok()?;
    Some(name_of(url.host()?))
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;
    use crate::router::routes;

    const OK: u16 = 200;

    /// Returns the status code for a request with these headers.
    fn status(via: Via, call: &str, headers: &[(&str, &str)]) -> u16 {
        let (method, path) = call.split_once(' ').unwrap();
        let mut request = Request::builder().method(method).uri(path).extension(via);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Body::empty()).unwrap();

        let is_own = |host: &str| host == "quorate.example.com";
        let class = routes::find(request.method(), request.uri().path()).class();
        match check(&request, class, false, is_own) {
            Ok(()) => OK,
            Err(failure) => failure.into_response().status().as_u16(),
        }
    }

    const BROWSER: (&str, &str) = ("accept-language", "de");
    const VIAS: [Via; 2] = [Via::Loopback, Via::Network];

    #[test]
    fn clients_without_a_browser_reach_a_member_by_any_name() {
        let hosts = ["10.0.0.1:2379", "[::1]:2379", "localhost:2379", "n1:2379", "LOCALHOST."];
        let clusters = ["q-0.q-peers.default.svc:2379", "host.docker.internal:2379"];
        for host in hosts.into_iter().chain(clusters).chain(["quorate.example.com"]) {
            for via in VIAS {
                for call in ["GET /kv/k", "PUT /kv", "GET /message/t", "GET /"] {
                    assert_eq!(status(via, call, &[("host", host)]), OK, "{host} {call}");
                }
                assert_eq!(status(via, "GET /kv/k", &[("host", host), BROWSER]), OK, "{host}");
            }
        }

        assert_eq!(status(Via::Network, "PUT /kv", &[("host", "lb.example.org:2379")]), OK);
        assert_eq!(status(Via::Loopback, "GET /kv/k", &[]), OK, "HTTP/1.0");

        let node = [("host", "a.example.org"), BROWSER, ("sec-fetch-mode", "cors")];
        assert_eq!(status(Via::Network, "GET /kv/k", &node), OK, "Node.js");
    }

    #[test]
    fn dns_rebinding_is_rejected() {
        let host = ("host", "evil.example:2379");
        let page = ("origin", "http://evil.example:2379");
        let console = "POST /quorate/v3/kv/range";
        for call in ["GET /kv/k", "DELETE /kv?prefix=", "GET /", "GET /status", console] {
            assert_eq!(status(Via::Loopback, call, &[host]), 421, "a page may hide its browser");
            for marks in
                [&[host, BROWSER][..], &[host, page], &[host, ("user-agent", "Mozilla/5.0")]]
            {
                assert_eq!(status(Via::Network, call, marks), 421, "{call} {marks:?}");
            }
        }

        for host in ["a b", "", "a,b:1:2"] {
            assert_eq!(status(Via::Network, "GET /kv/k", &[("host", host), BROWSER]), 421);
        }

        let filtered = Request::get("/kv/k").version(Version::HTTP_2).header(BROWSER.0, BROWSER.1);
        let filtered = filtered.body(()).unwrap();
        assert!(check(&filtered, Class::Plain, false, |_| false).is_err(), "no :authority");
        assert_eq!(status(Via::Loopback, "GET /livez", &[host, BROWSER]), OK, "a probe");
    }

    #[test]
    fn cross_origin_requests_are_rejected() {
        let host = ("host", "localhost:2379");
        for origin in ["http://evil.example", "null", "http://localhost", "http://localhost:3000"] {
            for call in ["POST /executeCommand", "PUT /kv", "GET /message/t", "GET /kv/k"] {
                let found = status(Via::Loopback, call, &[host, ("origin", origin)]);
                assert_eq!(found, 403, "{origin} {call}");
            }
        }

        for (host, origin) in [
            ("localhost:2379", "http://localhost:2379"),
            ("LocalHost:2379", "http://localhost:2379"),
            ("quorate.example.com", "https://quorate.example.com"),
            ("quorate.example.com:80", "http://quorate.example.com"),
            ("[::1]:2379", "http://[::1]:2379"),
        ] {
            let own = [("host", host), ("origin", origin), ("sec-fetch-site", "same-origin")];
            assert_eq!(status(Via::Loopback, "PUT /kv", &own), OK, "{host} {origin}");
        }
    }

    /// A page can trigger a GET request with an `<img>` tag. That request has no `Origin`, and has
    /// `Sec-Fetch-Site` only if it goes to a loopback address.
    #[test]
    fn a_cross_site_image_cannot_consume_a_message() {
        let picture = [("host", "10.0.0.1:2379"), ("user-agent", "Mozilla/5.0"), BROWSER];
        assert_eq!(status(Via::Network, "GET /message/t", &picture), 403);

        let mut on_purpose = picture.to_vec();
        on_purpose.push(("idempotency-key", "k"));
        assert_eq!(status(Via::Network, "GET /message/t", &on_purpose), OK);

        let foreign = [("host", "localhost:2379"), ("sec-fetch-site", "cross-site")];
        assert_eq!(status(Via::Loopback, "GET /watch", &foreign), 403);

        let link = [foreign[0], foreign[1], ("sec-fetch-mode", "navigate")];
        assert_eq!(status(Via::Loopback, "GET /", &link), OK, "it shows the dashboard");
    }
}
