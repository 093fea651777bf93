//! The columns of the two tables of endpoints: the gRPC methods in `grpc/methods.rs`, and the HTTP
//! routes in `router/routes.rs`. The tables name their handlers, so they lie in the upper layers.

/// The callers that may begin a call while users are enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// Every caller. The call is not audited.
    Public,
    /// Every caller. Credentials in the headers are ignored, because they may have expired.
    Login,
    /// Every caller, unless the credentials are invalid.
    Optional,
    /// Every caller. As in etcd, each watcher is checked and rejected separately.
    Watchers,
    /// Every user, even at a restarted member that has no quorum.
    Diagnostic,
    /// Every user.
    User,
    /// The users with the role `root`.
    Admin,
    /// No caller.
    Deny,
}

/// The name of a method or an HTTP route, and its rule
/// (`docs/reference/configuration.md#permissions`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    pub(crate) name: &'static str,
    pub(crate) rule: Rule,
}

impl Endpoint {
    pub(crate) const fn new(name: &'static str, rule: Rule) -> Self {
        Self { name, rule }
    }
}

/// The endpoint of a call that the tables lack. Its path could contain a secret, so it has no name.
pub(crate) const UNKNOWN: Endpoint = Endpoint::new("unknown", Rule::Deny);

/// The size limit of a request's message or body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Size {
    /// The configured limit for requests with keys and values.
    Data,
    /// A fixed number of kibibytes.
    Kib(usize),
    /// The limit of a route that needs no body. It accepts an empty object, but no fields.
    Empty,
}

/// The treatment of a call by the listeners, and by a member that is busy or draining.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// A call that depends only on the cluster.
    Plain,
    /// A call that waits for another client. It must leave memory for that client's call.
    Waiting,
    /// A `GET` that changes data. A browser may send it without its user's knowledge.
    Taking,
    /// A call that an operator needs to inspect or back up a member, even while it is draining.
    Operator,
    /// An operator's report about the cluster, which even a port for gRPC serves.
    Report,
    /// A probe, which is served to all clients and under any load, and also at the metrics URLs.
    ///
    /// It ignores unknown parameters, as in etcd. Monitoring tools append their own, and an error
    /// would make an orchestrator restart a healthy member.
    Probe,
}

impl Class {
    /// Returns true if the call shows the state of a member, and so must work while it is draining.
    pub(crate) fn is_diagnostic(self) -> bool {
        match self {
            Self::Operator | Self::Report | Self::Probe => true,
            Self::Plain | Self::Waiting | Self::Taking => false,
        }
    }
}

/// A gRPC method for clients.
#[derive(Debug)]
pub(crate) struct Method {
    /// The position in the table of methods.
    pub(crate) index: usize,
    /// The request path, `/service/method`.
    pub(crate) path: String,
    /// The names and the kind of streaming, which are also the labels of the metrics.
    pub(crate) schema: quorate_proto::Method,
    pub(crate) rule: Rule,
    pub(crate) size: Size,
    pub(crate) class: Class,
    /// The paths in the JSON gateway, without their prefix.
    pub(crate) gateway_paths: &'static [&'static str],
}

impl Method {
    /// Returns the name and the rule with which the callers of this method are checked.
    pub(crate) fn endpoint(&'static self) -> Endpoint {
        Endpoint::new(&self.path, self.rule)
    }

    /// Returns true if the call has one request and one response.
    pub(crate) fn is_unary(&self) -> bool {
        self.schema.kind == "unary"
    }

    /// Returns true if the requests are a stream, which may be idle indefinitely.
    pub(crate) fn has_request_stream(&self) -> bool {
        matches!(self.schema.kind, "bidi_stream" | "client_stream")
    }

    /// Returns true if a long duration of the call means that the cluster is slow.
    pub(crate) fn is_prompt(&self) -> bool {
        self.is_unary() && self.class != Class::Waiting
    }
}
