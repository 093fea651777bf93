//! The dashboard at `/` (docs/operating/monitoring.md#live-status), and its console
//! (docs/operating/monitoring.md#console). All of their files are embedded in the binary.
//!
//! The dashboard draws `/cluster`, `/events` and `/figures`. It derives neither health nor events.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header;
use axum::http::uri::Authority;
use axum::response::{IntoResponse, Redirect, Response};

use super::Shared;
use crate::member::parts::DevUrls;
use crate::rest::error::ApiError;

const HTML: &str = "text/html; charset=utf-8";
const JAVASCRIPT: &str = "text/javascript; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SVG: &str = "image/svg+xml";

/// A file of the dashboard.
#[derive(Clone, Copy)]
struct Asset {
    path: &'static str,
    content_type: &'static str,
    text: &'static str,
}

impl Asset {
    const fn new(path: &'static str, content_type: &'static str, text: &'static str) -> Self {
        Self { path, content_type, text }
    }
}

const ASSETS: [Asset; 25] = [
    Asset::new("/", HTML, include_str!("assets/index.html")),
    Asset::new("/dashboard/app.js", JAVASCRIPT, include_str!("assets/app.js")),
    Asset::new("/dashboard/login.js", JAVASCRIPT, include_str!("assets/login.js")),
    Asset::new("/dashboard/model.js", JAVASCRIPT, include_str!("assets/model.js")),
    Asset::new("/dashboard/charts.js", JAVASCRIPT, include_str!("assets/charts.js")),
    Asset::new("/dashboard/overview.js", JAVASCRIPT, include_str!("assets/overview.js")),
    Asset::new("/dashboard/past.js", JAVASCRIPT, include_str!("assets/past.js")),
    Asset::new("/dashboard/api.js", JAVASCRIPT, include_str!("assets/api.js")),
    Asset::new("/dashboard/view.js", JAVASCRIPT, include_str!("assets/view.js")),
    Asset::new("/dashboard/console.js", JAVASCRIPT, include_str!("assets/console.js")),
    Asset::new("/dashboard/keys.js", JAVASCRIPT, include_str!("assets/keys.js")),
    Asset::new("/dashboard/topics.js", JAVASCRIPT, include_str!("assets/topics.js")),
    Asset::new("/dashboard/editor.js", JAVASCRIPT, include_str!("assets/editor.js")),
    Asset::new("/dashboard/json.js", JAVASCRIPT, include_str!("assets/json.js")),
    Asset::new("/dashboard/bytes.js", JAVASCRIPT, include_str!("assets/bytes.js")),
    Asset::new("/dashboard/controls.js", JAVASCRIPT, include_str!("assets/controls.js")),
    Asset::new("/dashboard/dialogs.js", JAVASCRIPT, include_str!("assets/dialogs.js")),
    Asset::new("/dashboard/difference.js", JAVASCRIPT, include_str!("assets/difference.js")),
    Asset::new("/dashboard/expiry.js", JAVASCRIPT, include_str!("assets/expiry.js")),
    Asset::new("/dashboard/formats.js", JAVASCRIPT, include_str!("assets/formats.js")),
    Asset::new("/dashboard/permissions.js", JAVASCRIPT, include_str!("assets/permissions.js")),
    Asset::new("/dashboard/raft.js", JAVASCRIPT, include_str!("assets/raft.js")),
    Asset::new("/dashboard/session.js", JAVASCRIPT, include_str!("assets/session.js")),
    Asset::new("/dashboard/style.css", CSS, include_str!("assets/style.css")),
    Asset::new("/dashboard/icon.svg", SVG, include_str!("assets/icon.svg")),
];

/// The content security policy. The page may load only its own assets, and may not be framed.
/// The last directive makes the browser reject any conversion of a string to markup or script.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
                      require-trusted-types-for 'script'";

/// Handles `GET /` and `GET /dashboard/FILE`.
pub(crate) async fn file(State(shared): State<Arc<Shared>>, request: Request) -> Response {
    let Some(asset) = ASSETS.into_iter().find(|asset| asset.path == request.uri().path()) else {
        return ApiError::unknown_path().into_response();
    };

    respond(asset, &request, shared.member.settings.dev_urls.as_ref())
}

/// Returns a file with the headers that restrict the browser.
fn respond(asset: Asset, request: &Request, dev: Option<&DevUrls>) -> Response {
    // At the member's own port, the page would end when its user stops that member. Any other
    // address may be a tunnel, through which the dashboard's port is unreachable.
    if let Some(dev) = dev
        && asset.path == "/"
        && is_addressed_to(request, &dev.member)
    {
        return Redirect::temporary(&dev.dashboard).into_response();
    }

    // The page holds a token, so it may call only the address that the user has opened. Under
    // `quorate dev`, it also calls the controls, which are another port of the same process.
    let targets = if dev.is_some() { "'self' http://127.0.0.1:*" } else { "'self'" };
    let policy = format!("{POLICY}; connect-src {targets}");

    let headers = [
        (header::CONTENT_TYPE, asset.content_type),
        // Browsers must not reuse a cached file, because an upgrade of the binary may change it.
        (header::CACHE_CONTROL, "no-cache"),
        (header::CONTENT_SECURITY_POLICY, policy.as_str()),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
    ];
    (headers, asset.text).into_response()
}

/// Returns true if a request names the host and the port of `url`.
fn is_addressed_to(request: &Request, url: &str) -> bool {
    let Some((_, address)) = url.split_once("://") else { return false };

    // HTTP/2 has the address in the URI, and HTTP/1 in a header.
    request.uri().authority().map(Authority::as_str) == Some(address)
        || request.headers().get(header::HOST).is_some_and(|host| host == address)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn text(path: &str) -> &'static str {
        ASSETS.iter().find(|asset| asset.path == path).unwrap().text
    }

    /// Returns the quoted file names in `text`, without their directories.
    fn named(text: &str) -> impl Iterator<Item = &str> {
        let ends = [".js", ".css", ".svg"];
        let quoted = text.split('"').filter(move |part| ends.iter().any(|end| part.ends_with(end)));
        quoted.map(|part| part.rsplit('/').next().unwrap())
    }

    #[test]
    fn embedded_and_referenced_assets_match() {
        let used: BTreeSet<_> = ASSETS.iter().flat_map(|asset| named(asset.text)).collect();
        let there = ASSETS.iter().filter_map(|asset| asset.path.strip_prefix("/dashboard/"));
        assert_eq!(used, there.collect());
    }

    /// The content security policy would block inline scripts, inline styles and external files, so
    /// the page must not use them.
    #[test]
    fn nothing_is_inline_or_from_elsewhere() {
        for Asset { path, text, .. } in ASSETS {
            for bad in [" style=", "<style", " onclick=", "javascript:", "//cdn", "https://"] {
                assert!(!text.contains(bad), "{bad} is in {path}");
            }
        }

        assert_eq!(text("/").matches("<script").count(), 1);
    }

    /// Keys and values are untrusted, and some browsers lack trusted types.
    #[test]
    fn no_text_becomes_markup() {
        for Asset { path, text, .. } in ASSETS {
            for bad in ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write"] {
                assert!(!text.contains(bad), "{bad} is in {path}");
            }
        }
    }

    #[test]
    fn the_page_is_small() {
        let bytes: usize = ASSETS.iter().map(|asset| asset.text.len()).sum();
        assert!(bytes < 210_000, "{bytes} bytes");
    }
}
