//! The errors for a request without a route, with the commands that its author may have meant.
//!
//! The commands come from the table of routes, so a new route needs no text here.

use std::cmp::Reverse;
use std::sync::LazyLock;

use axum::http::{Method, StatusCode};

use super::paths::Route;
use super::routes;
use crate::common::endpoints::Size;
use crate::rest::error::ApiError;

/// The example of each route of the API.
static EXAMPLES: LazyLock<Vec<Example>> = LazyLock::new(|| {
    let mut routes = routes::table();
    routes.retain(|route| !route.is_dashboard());

    // This order begins with `PUT`, because the usual mistake is to forget `-X PUT`.
    routes.sort_by_key(|route| (Reverse(route.verb), route.path));
    routes.iter().map(Example::of).collect()
});

/// The form of a request to one route.
struct Example {
    verb: &'static str,
    /// The path as the table writes it, such as `/kv/{*key}`.
    path: &'static str,
    /// The request as a command of curl.
    command: String,
}

impl Example {
    fn of(route: &Route) -> Self {
        let Route { verb, path, size, .. } = *route;
        let segments: Vec<_> = path.split('/').map(placeholder).collect();

        // The route's own error shows a valid body.
        let option = if verb == "GET" { String::new() } else { format!(" -X {verb}") };
        let data = if size == Size::Empty { "" } else { " -d JSON" };

        let command = format!("curl{option} HOST:PORT{}{data}", segments.join("/"));
        Self { verb, path, command }
    }

    /// Returns true if the request removes data. One `GET` does, because it takes a message.
    fn removes(&self) -> bool {
        self.verb == "DELETE" || self.path == "/message/{*topic}"
    }

    /// Returns true if `path` concerns the same things, as `/topics` and `/topic/{topic}` do.
    fn is_related_to(&self, path: &str) -> bool {
        subject(self.path).eq_ignore_ascii_case(subject(path))
    }
}

/// Returns the 405 error for a `verb` that `path` lacks. The router adds the `Allow` header.
///
/// `path` is that of the table of routes, such as `/kv/{*key}`.
pub(super) fn wrong_verb(verb: &Method, path: &str) -> ApiError {
    // Either the verb is wrong, as in `POST /kv/K`, or the path, as in `PUT /topic/T`.
    let is_meant = |example: &Example| {
        example.path == path || (example.verb == verb.as_str() && example.is_related_to(path))
    };
    let meant = commands(verb, is_meant);
    let related = meant.or_else(|| commands(verb, |example| example.is_related_to(path)));
    let Some(commands) = related else { return ApiError::method_not_allowed() };

    let error = format!("method not allowed; see the Allow header, or try: {commands}");
    ApiError::new(StatusCode::METHOD_NOT_ALLOWED, error)
}

/// Returns the 404 error for a `path` that no route serves.
pub(super) fn wrong_path(verb: &Method, path: &str) -> ApiError {
    let with_verb =
        commands(verb, |example| example.is_related_to(path) && example.verb == verb.as_str());
    let related = with_verb.or_else(|| commands(verb, |example| example.is_related_to(path)));
    let Some(commands) = related else { return ApiError::unknown_path() };

    ApiError::not_found(format!("not found; see /openapi.json for all paths, or try: {commands}"))
}

/// Joins the chosen commands for a request with `verb`. Returns `None` if there is none.
fn commands(verb: &Method, is_chosen: impl Fn(&Example) -> bool) -> Option<String> {
    // A person who wanted to read or write must not be led to delete.
    let is_safe = |example: &Example| !example.removes() || verb == Method::DELETE;

    let chosen = EXAMPLES.iter().filter(|example| is_safe(example) && is_chosen(example));
    let commands: Vec<_> = chosen.map(|example| example.command.as_str()).collect();

    if commands.is_empty() { None } else { Some(commands.join(" or ")) }
}

/// Returns the first segment of a path, in the singular.
fn subject(path: &str) -> &str {
    let first = path.split('/').find(|segment| !segment.is_empty()).unwrap_or_default();
    first.strip_suffix('s').unwrap_or(first)
}

/// Writes a variable such as `{*key}` as `KEY`, because curl would expand the braces.
fn placeholder(segment: &str) -> String {
    if !segment.starts_with('{') {
        return segment.to_owned();
    }

    segment.trim_matches(['{', '*', '}']).to_uppercase()
}
