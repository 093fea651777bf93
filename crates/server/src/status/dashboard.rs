//! The dashboard at `/`, which polls `GET /cluster` (docs/operating/status.md), and its console
//! (docs/operating/console.md). All of their files are embedded in the binary.

use axum::http::{HeaderName, HeaderValue, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get};

const JAVASCRIPT: &str = "text/javascript; charset=utf-8";

/// The path, the type and the content of each file.
const ASSETS: [(&str, &str, &str); 12] = [
    ("/", "text/html; charset=utf-8", include_str!("assets/index.html")),
    ("/dashboard/app.js", JAVASCRIPT, include_str!("assets/app.js")),
    ("/dashboard/login.js", JAVASCRIPT, include_str!("assets/login.js")),
    ("/dashboard/model.js", JAVASCRIPT, include_str!("assets/model.js")),
    ("/dashboard/charts.js", JAVASCRIPT, include_str!("assets/charts.js")),
    ("/dashboard/api.js", JAVASCRIPT, include_str!("assets/api.js")),
    ("/dashboard/view.js", JAVASCRIPT, include_str!("assets/view.js")),
    ("/dashboard/console.js", JAVASCRIPT, include_str!("assets/console.js")),
    ("/dashboard/keys.js", JAVASCRIPT, include_str!("assets/keys.js")),
    ("/dashboard/editor.js", JAVASCRIPT, include_str!("assets/editor.js")),
    ("/dashboard/style.css", "text/css; charset=utf-8", include_str!("assets/style.css")),
    ("/dashboard/icon.svg", "image/svg+xml", include_str!("assets/icon.svg")),
];

/// The content security policy. The page may load only its own assets, and may not be framed. It
/// may connect to any HTTP address, because the membership can change while it is open.
/// The last directive makes the browser reject any conversion of a string to markup or script.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self' http: https:; base-uri 'none'; form-action 'none'; \
                      frame-ancestors 'none'; require-trusted-types-for 'script'";

/// Returns the dashboard's routes, which are not part of the OpenAPI document.
pub(crate) fn routes() -> [(&'static str, MethodRouter); ASSETS.len()] {
    ASSETS.map(|(path, kind, text)| (path, get(async move || response(kind, text))))
}

pub(crate) fn is_asset(path: &str) -> bool {
    ASSETS.iter().any(|(known, ..)| *known == path)
}

fn response(kind: &'static str, text: &'static str) -> Response {
    let headers: [(HeaderName, &'static str); 5] = [
        (header::CONTENT_TYPE, kind),
        // Browsers must not reuse a cached file, because an upgrade of the binary may change it.
        (header::CACHE_CONTROL, "no-cache"),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
    ];
    let headers = headers.map(|(name, value)| (name, HeaderValue::from_static(value)));
    (headers, text).into_response()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn text(path: &str) -> &'static str {
        ASSETS.iter().find(|(known, ..)| *known == path).unwrap().2
    }

    /// Returns the quoted file names in `text`, without their directories.
    fn named(text: &str) -> impl Iterator<Item = &str> {
        let ends = [".js", ".css", ".svg"];
        let quoted = text.split('"').filter(move |part| ends.iter().any(|end| part.ends_with(end)));
        quoted.map(|part| part.rsplit('/').next().unwrap())
    }

    #[test]
    fn embedded_and_referenced_assets_match() {
        let used: BTreeSet<_> = ASSETS.iter().flat_map(|(.., text)| named(text)).collect();
        let there = ASSETS.iter().filter_map(|(path, ..)| path.strip_prefix("/dashboard/"));
        assert_eq!(used, there.collect());
    }

    /// The content security policy would block inline scripts, inline styles and external files, so
    /// the page must not use them.
    #[test]
    fn nothing_is_inline_or_from_elsewhere() {
        for (path, _, text) in ASSETS {
            for bad in [" style=", "<style", " onclick=", "javascript:", "//cdn", "https://"] {
                assert!(!text.contains(bad), "{bad} is in {path}");
            }
        }
        assert_eq!(text("/").matches("<script").count(), 1);
    }

    /// Keys and values are untrusted, and some browsers lack trusted types.
    #[test]
    fn no_text_becomes_markup() {
        for (path, _, text) in ASSETS {
            for bad in ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write"] {
                assert!(!text.contains(bad), "{bad} is in {path}");
            }
        }
    }

    #[test]
    fn the_page_is_small() {
        let bytes: usize = ASSETS.iter().map(|(.., text)| text.len()).sum();
        assert!(bytes < 110_000, "{bytes} bytes");
    }
}
