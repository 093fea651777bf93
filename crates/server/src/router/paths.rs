//! A row of the table of routes, and the lookup of a request's row.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::{HeaderValue, Method};

use crate::common::endpoints::{Class, Endpoint, Rule, Size, UNKNOWN};
use crate::rest::PathVariable;
use crate::status::Shared;

/// A handler, whatever it extracts from its request.
type AnyHandler = Box<dyn Fn(Request, Arc<Shared>) -> BoxFuture<'static, Response> + Send + Sync>;

/// The declaration of one HTTP route.
pub(super) struct Route {
    /// The rule, and the name in the form `VERB PATH`.
    pub(super) endpoint: Endpoint,
    pub(super) verb: &'static str,
    pub(super) path: &'static str,
    pub(super) size: Size,
    pub(super) class: Class,
    pub(super) handler: AnyHandler,
    /// The names of the query parameters.
    pub(super) parameters: &'static [&'static str],
}

impl Route {
    pub(super) fn new<Extractors>(
        name: &'static str,
        rule: Rule,
        size: Size,
        class: Class,
        handler: impl Handler<Extractors, Arc<Shared>>,
    ) -> Self {
        let (verb, path) = name.split_once(' ').expect("a route has a verb and a path");
        let handler =
            Box::new(move |request, shared| handler.clone().call(request, shared).boxed());

        let endpoint = Endpoint::new(name, rule);
        Self { endpoint, verb, path, size, class, handler, parameters: &[] }
    }

    /// Lists the query parameters. Only a probe and the dashboard's page accept any other.
    pub(super) fn query(self, parameters: &'static [&'static str]) -> Self {
        Self { parameters, ..self }
    }

    /// Returns true for the files of the dashboard, which are no part of the API.
    pub(super) fn is_dashboard(&self) -> bool {
        matches!(self.path, "/" | "/dashboard/{file}")
    }
}

/// The routes that share a path.
pub(super) struct Resource {
    routes: Vec<Route>,
}

impl Resource {
    /// Returns the path as the table writes it.
    pub(super) fn path(&self) -> &'static str {
        self.routes.first().expect("a resource has a route").path
    }

    /// Returns the value of the header `Allow`.
    pub(super) fn allowed_verbs(&self) -> HeaderValue {
        let with_head = |verb| if verb == "GET" { "GET,HEAD" } else { verb };
        let verbs: Vec<_> = self.routes.iter().map(|route| with_head(route.verb)).collect();

        HeaderValue::try_from(verbs.join(",")).expect("a verb has only letters")
    }

    /// Returns the class of a request with another verb. A preflight or a load balancer's `OPTIONS`
    /// must be answered wherever its path is, so a diagnostic class extends to it.
    fn class_of_other_verbs(&self) -> Class {
        let mut classes = self.routes.iter().map(|route| route.class);
        classes.find(|class| class.is_diagnostic()).unwrap_or(Class::Plain)
    }
}

/// The routes by their paths.
pub(super) struct Paths(matchit::Router<Resource>);

impl Paths {
    pub(super) fn new(routes: Vec<Route>) -> Self {
        let mut by_path = BTreeMap::<&str, Vec<Route>>::new();
        for route in routes {
            by_path.entry(route.path).or_default().push(route);
        }

        let mut paths = matchit::Router::new();
        for (path, routes) in by_path {
            paths.insert(path, Resource { routes }).expect("no two paths of the table conflict");
        }
        Self(paths)
    }

    /// Finds the row of a request.
    pub(super) fn find(&'static self, method: &Method, path: &str) -> Match {
        let Ok(found) = self.0.at(path) else { return Match::Nothing };

        // A `HEAD` request is a `GET` without the body, so it has the same row.
        let verb = if method == Method::HEAD { "GET" } else { method.as_str() };
        let Some(route) = found.value.routes.iter().find(|route| route.verb == verb) else {
            return Match::Path(found.value);
        };

        let variable = found.params.iter().next();
        Match::Route(route, variable.map(|(name, value)| PathVariable::new(name, value)))
    }
}

/// The result of a request's lookup. All later steps use it, and none matches the path again.
pub(super) enum Match {
    /// The request has a row, whose path may have a variable.
    Route(&'static Route, Option<PathVariable>),
    /// The path has rows, but only for other verbs.
    Path(&'static Resource),
    /// No row has the path.
    Nothing,
}

impl Match {
    /// Returns the name and the rule with which the caller is checked.
    pub(super) fn endpoint(&self) -> Endpoint {
        match self {
            Self::Route(route, _) => route.endpoint,
            Self::Path(_) | Self::Nothing => UNKNOWN,
        }
    }

    pub(super) fn class(&self) -> Class {
        match self {
            Self::Route(route, _) => route.class,
            Self::Path(resource) => resource.class_of_other_verbs(),
            Self::Nothing => Class::Plain,
        }
    }
}
