//! The caller of a request.
//!
//! Credentials are verified once, when they are first needed. A member that is behind may learn
//! only during a call that users are enabled. The identity then lasts as long as the call.

use std::net::IpAddr;
use std::sync::Arc;

use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderName};
use quorate_auth::{Access, Error as Denial, Identity};
use quorate_tls::{Certificate, RemoteAddress};
use tokio::sync::OnceCell;
use tokio::task::futures::TaskLocalFuture;

use super::audit::Audit;
use super::login;
use crate::common::Error;
use crate::common::methods::{Row, Rule};
use crate::limits::budget::Owner;
use crate::limits::connections::Connection;
use crate::member::LocalMember;

/// The headers that carry credentials.
static CREDENTIALS: [HeaderName; 2] = [HeaderName::from_static("token"), AUTHORIZATION];

tokio::task_local! {
    static CALLER: Caller;
    static SOURCE: Source;
}

/// The connection of a request.
#[derive(Clone, Default)]
pub(crate) struct Source {
    pub(crate) address: Option<RemoteAddress>,
    /// The client's certificate, if its name may act as a user.
    pub(crate) certificate: Option<Arc<Certificate>>,
    /// The connection, if no call on it has identified a user yet.
    pub(crate) anonymous: Option<Arc<Connection>>,
}

impl Source {
    /// Returns the source of the running HTTP request. An extension would cost an allocation.
    pub(crate) fn current() -> Self {
        SOURCE.try_with(Self::clone).unwrap_or_default()
    }

    /// Runs `work` with this source as the current one.
    pub(crate) fn scope<F: Future>(self, work: F) -> TaskLocalFuture<Self, F> {
        SOURCE.scope(self, work)
    }
}

/// The caller of one request. The default is anonymous. It holds secrets, so it lacks `Debug`.
#[derive(Clone, Default)]
pub(crate) struct Caller {
    context: Option<Arc<Context>>,
    /// The owner of the call's charges, unless the caller is a user.
    owner: Owner,
    host: Option<IpAddr>,
}

impl Owner {
    /// Returns the owner of the running handler's charges. See [`Caller::current`].
    pub(crate) fn current() -> Self {
        CALLER.try_with(Caller::owner).unwrap_or_default()
    }
}

struct Context {
    call: Row,
    source: Source,
    credentials: HeaderMap,
    /// The result of verifying `credentials`.
    verified: OnceCell<Result<Option<Identity>, Denial>>,
    audit: Option<Audit>,
}

pub(crate) fn has_credentials(headers: &HeaderMap, source: &Source) -> bool {
    source.certificate.is_some() || CREDENTIALS.iter().any(|name| headers.contains_key(name))
}

/// Returns true for `MemberList` and `Status`. As in etcd, a verified certificate allows them even
/// if it names no user. Patroni 3.0 lists the members before it logs in.
pub(crate) fn accepts_any_certificate((name, rule): Row) -> bool {
    rule == Rule::Diagnostic && name.starts_with("/etcdserverpb.")
}

impl Caller {
    pub(crate) fn new(
        call: Row,
        headers: &HeaderMap,
        source: Source,
        audit: Option<Audit>,
        owner: Owner,
    ) -> Self {
        let copy = |name: &HeaderName| Some((name.clone(), headers.get(name)?.clone()));
        let credentials: HeaderMap = CREDENTIALS.iter().filter_map(copy).collect();
        let verified = OnceCell::new_with(credentials.is_empty().then_some(Ok(None)));
        Self {
            host: source.address.map(RemoteAddress::ip),
            context: Some(Arc::new(Context { call, source, credentials, verified, audit })),
            owner,
        }
    }

    /// Creates a caller whose credentials are not needed.
    pub(crate) fn unchecked(owner: Owner, source: &Source) -> Self {
        Self { context: None, owner, host: source.address.map(RemoteAddress::ip) }
    }

    /// Returns the client's IP address, or an empty text for the member itself.
    pub(crate) fn host(&self) -> String {
        self.host.map(|host| host.to_canonical().to_string()).unwrap_or_default()
    }

    /// Returns the name of the user, if the caller is identified.
    pub(crate) fn user(&self) -> Option<Arc<str>> {
        Some(self.identity().ok()??.user)
    }

    /// Returns the owner of the call's charges. It can change when the caller is identified.
    pub(crate) fn owner(&self) -> Owner {
        let identity = (self.owner == Owner::Anonymous).then(|| self.identity().ok().flatten());
        identity.flatten().map_or(self.owner, |identity| Owner::user(&identity.user))
    }

    /// Returns the caller of the running handler. Tasks and response streams do not inherit it.
    pub(crate) fn current() -> Self {
        CALLER.try_with(Self::clone).unwrap_or_default()
    }

    /// Runs `work` with this caller as the current one.
    pub(crate) fn scope<F: Future>(&self, work: F) -> TaskLocalFuture<Self, F> {
        CALLER.scope(self.clone(), work)
    }

    /// Calls `work` with this caller as the current one.
    pub(crate) fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        CALLER.sync_scope(self.clone(), work)
    }

    pub(crate) fn address(&self) -> Option<RemoteAddress> {
        self.context.as_ref()?.source.address
    }

    /// Calls `record` if the member has an audit log.
    pub(crate) fn audit(&self, record: impl FnOnce(&Audit)) {
        if let Some(audit) = self.context.as_ref().and_then(|context| context.audit.as_ref()) {
            record(audit);
        }
    }

    /// Returns true if verified credentials or a certificate name a user.
    pub(crate) fn is_user(&self) -> bool {
        matches!(self.identity(), Ok(Some(_)))
    }

    /// Records on the connection that a user has called, if the caller is one.
    pub(crate) fn maybe_identify_connection(&self) {
        let anonymous = self.context.as_ref().and_then(|context| context.source.anonymous.as_ref());
        if let Some(connection) = anonymous.filter(|_| self.is_user()) {
            connection.on_user(self.owner());
        }
    }

    pub(crate) fn is_unidentified(&self) -> bool {
        self.context.as_ref().is_some_and(|context| !context.verified.initialized())
    }

    /// Verifies the credentials. Fails only for a temporary cause; a check reports invalid ones.
    pub(crate) async fn identify(&self, member: &LocalMember) -> Result<(), Error> {
        let Some(context) = &self.context else { return Ok(()) };
        let verify = || async {
            let verified =
                login::identify(member, &context.credentials, context.source.address, context.call);
            match verified.await {
                Ok(identity) => Ok(Ok(identity)),
                Err(Error::Auth(denial)) => Ok(Err(denial)),
                Err(Error::TooManyRequests) => Err(Error::TooManyRequests),
                Err(_) => Err(Error::TimedOut),
            }
        };
        context.verified.get_or_try_init(verify).await.map(drop)
    }

    /// Identifies the caller. If the local state denies the access, waits for the current state.
    pub(crate) async fn prepare(
        &self,
        member: &LocalMember,
        access: Access<'_>,
    ) -> Result<(), Error> {
        self.identify(member).await?;
        match self.evaluate(member, access) {
            Err(Denial::PermissionDenied | Denial::UserNotFound) => member.linearize().await?,
            // Users may have been disabled. This is rare, so the denial needs no quorum.
            Err(Denial::UserEmpty) if member.node.status().leader.is_some() => {
                member.linearize().await.ok();
            }
            Ok(_) | Err(_) => {}
        }
        Ok(())
    }

    /// Evaluates an access like [`Self::evaluate`], and records a denial in the audit log.
    pub(crate) fn check(
        &self,
        member: &LocalMember,
        access: Access<'_>,
    ) -> Result<Option<Identity>, Error> {
        self.evaluate(member, access).map_err(|error| self.denial(error))
    }

    /// Records a denial in the audit log, and returns it.
    pub(crate) fn denial(&self, error: Denial) -> Error {
        self.audit(|audit| audit.on_denial(error));
        Error::Auth(error)
    }

    /// Evaluates an access by the local state. Returns the identity if users are enabled.
    pub(crate) fn evaluate(
        &self,
        member: &LocalMember,
        access: Access<'_>,
    ) -> Result<Option<Identity>, Denial> {
        if !member.auth.is_enabled() {
            return Ok(None);
        }
        let identity = self.identity()?;
        if let Some(identity) = &identity {
            self.audit(|audit| audit.on_user(&identity.user));
        }
        if matches!(access, Access::AnyUser) && self.is_certified() {
            return Ok(identity);
        }
        let lease_key = |lease, from: &[u8]| member.reader.lease_key_from(lease, from);
        member.auth.view().check(identity.as_ref(), access, lease_key).map(|()| identity)
    }

    /// Returns true if the call needs no user, because the client has a certificate.
    fn is_certified(&self) -> bool {
        self.context.as_ref().is_some_and(|context| {
            context.source.certificate.is_some()
                && context.credentials.is_empty()
                && accepts_any_certificate(context.call)
        })
    }

    fn identity(&self) -> Result<Option<Identity>, Denial> {
        let Some(context) = &self.context else { return Ok(None) };
        let verified = context.verified.get().ok_or(Denial::InvalidToken)?.clone()?;
        Ok(verified.or_else(|| {
            let name = context.source.certificate.as_ref()?.common_name()?;
            // A certificate does not depend on a password, so no revision outdates it.
            Some(Identity { user: name.into(), revision: u64::MAX })
        }))
    }
}
