//! The identification of callers, and the enforcement of their permissions
//! (`docs/reference/configuration.md#permissions`).
//!
//! The router authenticates each [`Call`]: it applies the rule in the call's row to its [`Caller`].
//! The shared paths of writes, reads and watches then check the keys.
//!
//! Invariants:
//! - [`quorate_auth::View::check`] makes every decision.
//! - The member's own calls are anonymous.
//! - No read begins before its permission is checked, so the time until a denial reveals nothing.
//!   A list of topics or leases needs a user first, and is then checked element by element.
//! - Data is checked again after it is read, so the permissions are at least as new as the data.
//! - Without users, credentials and an audit log, a check neither allocates nor locks.

pub(crate) mod audit;
pub(crate) mod barrier;
pub(crate) mod caller;
pub(crate) mod config;
pub(crate) mod login;
pub(crate) mod marker;
pub(crate) mod passwords;
pub(crate) mod root;
pub(crate) mod tokens;

use std::sync::Arc;

use quorate_auth::{Access, Error as Denial, Identity};
use tokio::sync::watch;

use self::audit::AuditLog;
pub(crate) use self::caller::{Caller, Source};
use self::passwords::Passwords;
use self::tokens::Tokens;
use crate::common::Error;
use crate::member::{Call, LocalMember};

/// The state with which a member identifies, checks and audits its callers.
#[derive(Debug)]
pub(crate) struct AccessControl {
    /// The users and roles.
    pub(crate) auth: quorate_auth::Reader,
    /// The signal that a caller may have lost a permission.
    pub(crate) auth_changes: watch::Receiver<()>,
    pub(crate) tokens: Tokens,
    pub(crate) passwords: Arc<Passwords>,
    pub(crate) audit_log: Option<AuditLog>,
    /// True if users were enabled before this start, or if this start enables them.
    pub(crate) expects_users: bool,
}

impl AccessControl {
    /// Returns the revision of the permissions, if users are enabled.
    pub(crate) fn auth_revision(&self) -> Option<u64> {
        if self.auth.is_enabled() { Some(self.auth.view().revision()) } else { None }
    }
}

impl LocalMember {
    /// Returns true if the log probably enables users, and the member has not applied all of it.
    pub(crate) fn is_awaiting_users(&self) -> bool {
        self.access.expects_users && !self.lifecycle.has_caught_up()
    }
}

impl Call {
    /// Checks the caller, and returns its identity if users are enabled. This member may be behind,
    /// so it catches up before it denies the access.
    pub(crate) async fn authorize(&self, access: Access<'_>) -> Result<Option<Identity>, Error> {
        self.caller.audit(|audit| audit.on_access(access));

        if self.member.access.auth.is_enabled() {
            // The box keeps the future small for a member without users.
            Box::pin(self.prepare_check(access)).await?;
        }
        self.caller.check(&self.member, access)
    }

    /// Checks the caller against the local state, which the read has already waited for.
    pub(crate) async fn authorize_read(&self, access: Access<'_>) -> Result<(), Error> {
        self.caller.audit(|audit| audit.on_access(access));

        if self.member.access.auth.is_enabled() && self.caller.is_unidentified() {
            // The box keeps the future of every other read small.
            Box::pin(self.identify()).await?;
        }
        self.caller.check(&self.member, access).map(drop)
    }

    /// Identifies the caller. If the local state denies the access, waits for the current state.
    pub(crate) async fn prepare_check(&self, access: Access<'_>) -> Result<(), Error> {
        self.identify().await?;

        match self.caller.evaluate(&self.member, access) {
            Err(Denial::PermissionDenied | Denial::UserNotFound) => self.linearize().await?,
            // Users may have been disabled. This is rare, so the denial needs no quorum.
            Err(Denial::UserEmpty) if self.member.node.status().leader.is_some() => {
                self.linearize().await.ok();
            }
            Ok(_) | Err(_) => {}
        }
        Ok(())
    }

    /// Fails if the caller is a user without a role, who may use no key. It needs no request.
    pub(crate) async fn require_role(&self) -> Result<(), Error> {
        if !self.is_without_role() {
            return Ok(());
        }

        // This member may be behind, so it catches up before it denies the call.
        self.linearize().await?;
        if self.is_without_role() {
            return Err(self.caller.denial(Denial::PermissionDenied));
        }
        Ok(())
    }

    fn is_without_role(&self) -> bool {
        let auth = &self.member.access.auth;
        let Some(name) = self.caller.user() else { return false };
        auth.is_enabled() && auth.view().user(&name).is_some_and(|user| user.roles.is_empty())
    }

    /// Waits until the caller lacks an access.
    pub(crate) async fn revocation(&self, access: Access<'_>) -> Error {
        let mut changes = self.member.access.auth_changes.clone();
        loop {
            if let Err(error) = self.authorize_read(access).await {
                return error;
            }
            if changes.changed().await.is_err() {
                return Error::Stopped;
            }
        }
    }

    /// Returns whether the caller has an access. Use it to filter a response.
    pub(crate) fn is_allowed(&self, access: Access<'_>) -> bool {
        self.caller.evaluate(&self.member, access).is_ok()
    }
}
