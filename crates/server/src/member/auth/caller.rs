//! The caller of a request.
//!
//! Credentials are verified once, when they are first needed. A member that is behind may learn
//! only during a call that users are enabled. The identity then lasts as long as the call.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderName};
use quorate_auth::{Access, Error as Denial, Identity};
use quorate_http::budget::Owner;
use quorate_http::connections::Connection;
use quorate_net::RemoteAddress;
use quorate_tls::Certificate;
use tokio::sync::OnceCell;

use super::audit::Audit;
use super::audit::denials::{explain_denial, parts_of};
use super::login::{self, Credentials};
use crate::common::Error;
use crate::common::endpoints::{Endpoint, Rule};
use crate::limits::inline::spend;
use crate::member::{Call, LocalMember};

/// The headers that carry credentials.
static CREDENTIALS: [HeaderName; 2] = [HeaderName::from_static("token"), AUTHORIZATION];

/// The connection of a request.
#[derive(Clone)]
pub(crate) struct Source {
    pub(crate) address: RemoteAddress,
    /// The client's certificate, if its name may act as a user.
    pub(crate) certificate: Option<Arc<Certificate>>,
    /// The connection, if no call on it has identified a user yet.
    pub(crate) anonymous: Option<Arc<Connection>>,
}

/// The caller of one request. It holds secrets, so it lacks `Debug`.
#[derive(Clone)]
pub(crate) struct Caller {
    /// The state of the checks. Without it, the caller is anonymous.
    context: Option<Arc<Context>>,
    /// The owner of the call's charges, unless the caller is a user.
    owner: Owner,
    /// The client's IP address. The member itself has none.
    host: Option<IpAddr>,
}

/// The state of a caller that is checked or audited.
struct Context {
    endpoint: Endpoint,
    source: Source,
    credentials: HeaderMap,
    /// The result of verifying `credentials`.
    verified: OnceCell<Verdict>,
    /// The owner of a caller without valid credentials, once it has proved to be no anonymous
    /// caller.
    admitted: OnceLock<Owner>,
    /// The user and the permission behind the first denial, which etcd's text omits.
    denial_cause: OnceLock<String>,
    audit: Option<Audit>,
}

/// The user that credentials name, or the reason why they are invalid. It is `Ok(None)` without
/// credentials.
type Verdict = Result<Option<Identity>, Denial>;

/// Returns true for `MemberList` and `Status`. As in etcd, a verified certificate allows them even
/// if it names no user. Patroni 3.0 lists the members before it logs in.
pub(crate) fn accepts_any_certificate(endpoint: Endpoint) -> bool {
    endpoint.rule == Rule::Diagnostic && endpoint.name.starts_with("/etcdserverpb.")
}

/// Returns the user that a call's credentials name, if that is known without waiting. The result
/// decides only who pays for the call, and grants no access.
pub(crate) fn presumed_user(
    member: &LocalMember,
    headers: &HeaderMap,
    certificate: Option<&Certificate>,
) -> Option<Owner> {
    match Credentials::of(headers) {
        Some(Credentials::Token(token)) => member.access.tokens.known_owner(token),
        Some(Credentials::Basic(_)) => None,
        None => Some(Owner::user(certificate?.common_name()?)),
    }
}

impl Caller {
    /// The member itself, which is anonymous.
    pub(in crate::member) const MEMBER: Self =
        Self { context: None, owner: Owner::Member, host: None };

    /// Creates the caller of a request. It allocates only if there is something to check or record.
    pub(in crate::member) fn of_request(
        member: &LocalMember,
        endpoint: Endpoint,
        headers: &HeaderMap,
        source: Source,
    ) -> Self {
        let has_users = member.is_awaiting_users() || member.access.auth.is_enabled();
        let owner = if has_users { Owner::Anonymous } else { Owner::connection(source.address) };
        let host = Some(source.address.ip());

        // Credentials are kept even without users, because those may be enabled during the call.
        let audit_log = &member.access.audit_log;
        let needs_context = has_users || audit_log.is_some() || has_credentials(headers, &source);
        if !needs_context || endpoint.rule == Rule::Public {
            return Self { context: None, owner, host };
        }

        let audit =
            audit_log.clone().map(|log| Audit::new(log, endpoint.name, source.address, owner));
        let context = Context::new(endpoint, headers, source, audit);
        Self { context: Some(Arc::new(context)), owner, host }
    }

    /// Returns the rule that the caller must pass. It is [`Rule::Public`] if there is nothing to
    /// check or to record.
    pub(crate) fn rule(&self) -> Rule {
        self.context.as_ref().map_or(Rule::Public, |context| context.endpoint.rule)
    }

    /// Returns the client's IP address, or an empty text for the member itself.
    pub(crate) fn host(&self) -> String {
        self.host.map(|host| host.to_canonical().to_string()).unwrap_or_default()
    }

    /// Returns the client's address, if the caller is checked or audited.
    pub(super) fn address(&self) -> Option<RemoteAddress> {
        self.context.as_ref().map(|context| context.source.address)
    }

    /// Returns the name of the user, if verified credentials or a certificate name one.
    pub(crate) fn user(&self) -> Option<Arc<str>> {
        let Ok(Some(identity)) = self.identity() else { return None };
        Some(identity.user)
    }

    /// Returns the owner of the call's charges. It can change when the caller is identified.
    pub(crate) fn owner(&self) -> Owner {
        if self.owner != Owner::Anonymous {
            return self.owner;
        }
        if let Some(user) = self.user() {
            return Owner::user(&user);
        }

        let admitted = self.context.as_ref().and_then(|context| context.admitted.get());
        admitted.copied().unwrap_or(Owner::Anonymous)
    }

    /// Records that the caller has sent the password of `user`. That user pays from now on.
    pub(super) fn on_login(&self, user: &str) {
        let Some(context) = &self.context else { return };

        context.admitted.get_or_init(|| Owner::user(user));
        self.publish_owner();
    }

    /// Records that users are disabled, although they seemed enabled when the call began.
    pub(crate) fn on_users_disabled(&self) {
        if let Some(context) = &self.context {
            context.admitted.get_or_init(|| Owner::connection(context.source.address));
        }
    }

    /// Calls `record` if the member has an audit log.
    pub(crate) fn audit(&self, record: impl FnOnce(&Audit)) {
        if let Some(context) = &self.context
            && let Some(audit) = &context.audit
        {
            record(audit);
        }
    }

    /// Passes the owner of a checked caller to its audit line and, if it is a user, its connection.
    pub(crate) fn publish_owner(&self) {
        let Some(context) = &self.context else { return };
        self.audit(|audit| audit.on_owner(self.owner()));

        if let Some(connection) = &context.source.anonymous
            && let user @ Owner::User(_) = self.owner()
        {
            connection.on_user(user);
        }
    }

    /// Returns true if the caller has credentials that are not verified yet.
    pub(super) fn is_unidentified(&self) -> bool {
        self.context.as_ref().is_some_and(|context| !context.verified.initialized())
    }

    /// Evaluates an access like [`Self::evaluate`], and records a denial in the audit log.
    pub(crate) fn check(
        &self,
        member: &LocalMember,
        access: Access<'_>,
    ) -> Result<Option<Identity>, Error> {
        let result = self.evaluate(member, access);

        if let (Err(Denial::PermissionDenied), Some(context)) = (&result, &self.context)
            && let Ok(Some(Identity { user, .. })) = self.identity()
        {
            let exists = member.access.auth.view().user(&user).is_some();
            context.denial_cause.get_or_init(|| {
                let mut parts = parts_of(access).into_iter();
                let denied = parts.find(|part| self.evaluate(member, *part).is_err());
                explain_denial(&user, exists, denied.unwrap_or(access))
            });
        }
        result.map_err(|error| self.denial(error))
    }

    /// Returns the user and the permission behind a denial. It has only printable ASCII.
    pub(crate) fn denial_cause(&self) -> Option<&str> {
        self.context.as_ref()?.denial_cause.get().map(String::as_str)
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
        if !member.access.auth.is_enabled() {
            return Ok(None);
        }

        let identity = self.identity()?;
        if let Some(identity) = &identity {
            self.audit(|audit| audit.on_user(&identity.user));
        }

        if matches!(access, Access::AnyUser) && self.is_certified() {
            return Ok(identity);
        }

        // The keys of a lease may lie in thousands of permitted ranges, and each needs a search.
        let lease_key = |lease, from: &[u8]| {
            spend(1);
            member.data.reader.lease_key_from(lease, from)
        };
        member.access.auth.view().check(identity.as_ref(), access, lease_key)?;
        Ok(identity)
    }

    /// Returns true if the call needs no user, because the client has a certificate.
    fn is_certified(&self) -> bool {
        let Some(context) = &self.context else { return false };

        let has_only_certificate =
            context.source.certificate.is_some() && context.credentials.is_empty();
        has_only_certificate && accepts_any_certificate(context.endpoint)
    }

    /// Returns the user that the credentials name, or else the user of the certificate. Credentials
    /// that are not verified yet are treated as invalid.
    fn identity(&self) -> Verdict {
        let Some(context) = &self.context else { return Ok(None) };

        match context.verified.get() {
            Some(Ok(None)) => Ok(context.certified_identity()),
            Some(verdict) => verdict.clone(),
            None => Err(Denial::InvalidToken),
        }
    }
}

impl Call {
    /// Verifies the credentials. Fails only for a temporary cause; a check reports invalid ones.
    pub(crate) async fn identify(&self) -> Result<(), Error> {
        let Some(context) = &self.caller.context else { return Ok(()) };

        context.verified.get_or_try_init(|| context.verify(self)).await?;
        Ok(())
    }
}

impl Context {
    fn new(endpoint: Endpoint, headers: &HeaderMap, source: Source, audit: Option<Audit>) -> Self {
        // A login ignores the credentials in its headers, because they may have expired.
        let credentials =
            if endpoint.rule == Rule::Login { HeaderMap::new() } else { copy_credentials(headers) };

        let verdict = if credentials.is_empty() { Some(Ok(None)) } else { None };
        let verified = OnceCell::new_with(verdict);
        Self {
            endpoint,
            source,
            credentials,
            verified,
            admitted: OnceLock::new(),
            denial_cause: OnceLock::new(),
            audit,
        }
    }

    /// Verifies the credentials. An error is temporary, so it is no verdict and is not remembered.
    async fn verify(&self, call: &Call) -> Result<Verdict, Error> {
        match login::identify(call, &self.credentials, self.endpoint).await {
            Ok(identity) => Ok(Ok(identity)),
            Err(Error::Auth(denial)) => Ok(Err(denial)),
            Err(Error::TooManyRequests) => Err(Error::TooManyRequests),
            Err(_) => Err(Error::TimedOut),
        }
    }

    /// Returns the user that the client's certificate names.
    fn certified_identity(&self) -> Option<Identity> {
        let name = self.source.certificate.as_ref()?.common_name()?;

        // A certificate does not depend on a password, so no revision outdates it.
        Some(Identity { user: name.into(), revision: u64::MAX })
    }
}

fn has_credentials(headers: &HeaderMap, source: &Source) -> bool {
    source.certificate.is_some() || CREDENTIALS.iter().any(|name| headers.contains_key(name))
}

fn copy_credentials(headers: &HeaderMap) -> HeaderMap {
    let mut credentials = HeaderMap::new();
    for name in &CREDENTIALS {
        if let Some(value) = headers.get(name) {
            credentials.insert(name, value.clone());
        }
    }
    credentials
}
