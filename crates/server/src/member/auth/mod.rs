//! The identification of callers, and the enforcement of their permissions
//! (`docs/operating/users.md`).
//!
//! The router authenticates each call: it applies the rule in the call's row, and sets
//! the current [`Caller`]. The shared paths of writes, reads and watches then check the keys.
//!
//! Invariants:
//! - [`quorate_auth::View::check`] makes every decision.
//! - Code that runs without a current caller is anonymous.
//! - Data is checked after it is read, so the permissions are at least as new as the data.
//! - Without users, credentials and an audit log, a check neither allocates nor locks.

pub(crate) mod audit;
pub(crate) mod barrier;
pub(crate) mod caller;
pub(crate) mod config;
pub(crate) mod login;
pub(crate) mod marker;
pub(crate) mod passwords;
pub(crate) mod tokens;

use quorate_auth::{Access, Identity};

pub(crate) use self::caller::{Caller, Source};
use crate::common::Error;
use crate::member::LocalMember;

impl LocalMember {
    /// Checks the current caller, and returns its identity if users are enabled. This member may
    /// be behind, so it catches up before it denies the access.
    pub(crate) async fn authorize(&self, access: Access<'_>) -> Result<Option<Identity>, Error> {
        let caller = Caller::current();
        caller.audit(|audit| audit.on_access(access));

        if self.auth.is_enabled() {
            // The box keeps the future small for a member without users.
            Box::pin(caller.prepare(self, access)).await?;
        }
        caller.check(self, access)
    }

    /// Checks the current caller against the local state, which the read has already waited for.
    pub(crate) async fn authorize_read(&self, access: Access<'_>) -> Result<(), Error> {
        let caller = Caller::current();
        caller.audit(|audit| audit.on_access(access));

        if self.auth.is_enabled() && caller.is_unidentified() {
            // The box keeps the future of every other read small.
            Box::pin(caller.identify(self)).await?;
        }
        caller.check(self, access).map(drop)
    }

    /// Waits until the current caller lacks an access.
    pub(crate) async fn revocation(&self, access: Access<'_>) -> Error {
        let mut changes = self.auth_changes.clone();
        loop {
            if let Err(error) = self.authorize_read(access).await {
                return error;
            }
            if changes.changed().await.is_err() {
                return Error::Stopped;
            }
        }
    }

    /// Returns whether the current caller has an access. Use it to filter a response.
    pub(crate) fn is_allowed(&self, access: Access<'_>) -> bool {
        Caller::current().evaluate(self, access).is_ok()
    }

    /// Returns the revision of the permissions, if users are enabled.
    pub(crate) fn auth_revision(&self) -> Option<u64> {
        if self.auth.is_enabled() { Some(self.auth.view().revision()) } else { None }
    }
}
