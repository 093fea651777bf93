//! The first password of root, with which a member enables users before it serves any client.
//!
//! The password applies to a cluster that never had a user or a role, and to restored or imported
//! data that no member has served yet. It never undoes a later change, such as `auth disable`.

use std::sync::PoisonError;
use std::time::Duration;

use quorate_auth::{Command, PasswordHash, ROOT, View};
use tokio::time::sleep;

use super::audit;
use super::config::Password;
use crate::common::Error;
use crate::member::{Call, LocalMember};

/// The pause before a failed step is proposed again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The next change on the way to enabled users. All members may propose it at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// One entry that does all of the following, in a cluster without users and roles.
    Bootstrap,
    AddUser,
    AddRole,
    GrantRole,
    Enable,
}

impl Step {
    /// Returns `None` if the password has no further effect.
    fn next(view: &View, has_served: bool) -> Option<Self> {
        if view.is_untouched() {
            return Some(Self::Bootstrap);
        }
        if view.is_enabled() || has_served {
            return None;
        }

        // A restored root keeps its password, which its owner may use in other places.
        Some(match view.user(ROOT) {
            None => Self::AddUser,
            Some(root) if root.is_admin() => Self::Enable,
            Some(_) if view.roles().all(|role| role != ROOT) => Self::AddRole,
            Some(_) => Self::GrantRole,
        })
    }
}

/// Creates root and enables users, if the password applies. Fails only if the member stops first.
pub(crate) async fn bootstrap(call: &Call, password: Password) -> Result<(), Error> {
    let member = &call.member;
    let first_view = member.access.auth.view();
    if Step::next(&first_view, has_served(member)).is_some() {
        if first_view.user(ROOT).is_some() {
            tracing::warn!(
                "the restored data has a root, which keeps its own password; if that is unknown, \
                 see docs/operating/security.md#lost-root-password"
            );
        }
        enable_users(call, &password, first_view.disabled_revision()).await?;
    }

    if !member.access.auth.is_enabled() {
        tracing::warn!(
            "users are disabled, so every client may do everything; the root password applies only \
             to a cluster that never had users, and at the first start after a restore; run \
             `quorate auth enable`"
        );
    }
    Ok(())
}

/// Proposes the steps, until users are enabled or are disabled again after `disabled_revision`.
async fn enable_users(
    call: &Call,
    password: &Password,
    disabled_revision: u64,
) -> Result<(), Error> {
    // A member without the password may open to clients meanwhile, which must not end the steps.
    let member = &call.member;
    let next_step = || {
        let view = member.access.auth.view();
        Step::next(&view, view.disabled_revision() != disabled_revision)
    };

    while let Some(step) = next_step() {
        let Err(error) = propose(call, step, password).await else { continue };
        if member.node.halted().is_some() {
            return Err(Error::Stopped);
        }

        // The step is refused if another member was faster, which is no fault.
        if next_step() == Some(step) {
            tracing::warn!(%error, "failed to create the user root; retrying");
            sleep(RETRY_INTERVAL).await;
        }
    }

    Ok(())
}

/// Returns whether any member of this cluster has opened to clients.
///
/// A member publishes its URLs and its capacity directly afterwards, whereas a restore writes only
/// the names. A marker in the own directory would let a late member undo an `auth disable`.
fn has_served(member: &LocalMember) -> bool {
    let attributes = member.data.attributes.read().unwrap_or_else(PoisonError::into_inner);
    attributes.values().any(|known| !known.client_urls.is_empty() || known.quota.is_some())
}

async fn propose(call: &Call, step: Step, password: &Password) -> Result<(), Error> {
    let root = || ROOT.to_owned();

    let command = match step {
        Step::Bootstrap => Command::Bootstrap { password_hash: hash(call, password).await? },
        Step::AddUser => {
            Command::UserAdd { user: root(), password_hash: Some(hash(call, password).await?) }
        }
        Step::AddRole => Command::RoleAdd { role: root() },
        Step::GrantRole => Command::UserGrantRole { user: root(), role: root() },
        Step::Enable => Command::Enable,
    };
    audit::propose_change(call, command).await
}

async fn hash(call: &Call, Password(password): &Password) -> Result<PasswordHash, Error> {
    call.member.access.passwords.hash(ROOT, password.clone()).await
}
