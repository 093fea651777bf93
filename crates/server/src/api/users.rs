//! The operations on users and roles. Changes are log entries, and queries are linearizable reads.
//!
//! The `Debug` output of these messages contains passwords and tokens, so it must never be logged.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use prost::Message;
use quorate_auth::Error::{NoPasswordUser, UserNotFound};
use quorate_auth::{Access, Command, PasswordHash, View};
use quorate_proto::etcdserverpb as pb;

use crate::common::Error;
use crate::limits::responses::bytes_of_copies;
use crate::member::Call;
use crate::member::auth::tokens::simple;
use crate::member::auth::{audit, login};

const INVALID_HASH: &str = "quorate: hashedPassword is invalid; send a bcrypt hash in base64";
const PASSWORDLESS: &str = "quorate: this user was added with --no-password, so only a certificate \
                            can identify it; add another user that has a password, or delete this \
                            one and add it again";

pub(crate) async fn enable(
    call: &Call,
    _: pb::AuthEnableRequest,
) -> Result<pb::AuthEnableResponse, Error> {
    let header = change(call, Command::Enable).await?;
    Ok(pb::AuthEnableResponse { header })
}

pub(crate) async fn disable(
    call: &Call,
    _: pb::AuthDisableRequest,
) -> Result<pb::AuthDisableResponse, Error> {
    let header = change(call, Command::Disable).await?;
    Ok(pb::AuthDisableResponse { header })
}

pub(crate) async fn status(
    call: &Call,
    _: pb::AuthStatusRequest,
) -> Result<pb::AuthStatusResponse, Error> {
    let view = read(call, Access::Public).await?;

    Ok(pb::AuthStatusResponse {
        header: call.member.current_header(),
        enabled: view.is_enabled(),
        auth_revision: view.revision(),
    })
}

pub(crate) async fn authenticate(
    call: &Call,
    pb::AuthenticateRequest { name, password }: pb::AuthenticateRequest,
) -> Result<pb::AuthenticateResponse, Error> {
    let token = login::log_in(call, &name, &password).await?;
    Ok(pb::AuthenticateResponse { header: call.member.current_header(), token })
}

/// Invalidates a simple token on all members. A JWT cannot be revoked.
pub(crate) async fn log_out(call: &Call, token: &str) -> Result<(), Error> {
    let Some(token_hash) = simple::parse(token) else { return Ok(()) };
    if !call.member.access.auth.is_enabled() {
        return Ok(());
    }

    call.propose(None, Command::Logout { token_hash }).await
}

pub(crate) async fn add_user(
    call: &Call,
    request: pb::AuthUserAddRequest,
) -> Result<pb::AuthUserAddResponse, Error> {
    let pb::AuthUserAddRequest { name: user, password, options, hashed_password } = request;
    record_user(call, &user);

    let password_hash = if options.is_some_and(|options| options.no_password) {
        None
    } else if password.is_empty() && !hashed_password.is_empty() {
        // etcd ignores the hash, so anybody could log in with the empty password.
        match decode(&hashed_password) {
            Some(hash) if !hash.as_bytes().is_empty() => Some(hash),
            Some(_) | None => return Err(Error::Invalid(INVALID_HASH.into())),
        }
    } else {
        Some(hash(call, &user, password).await?)
    };

    let header = change(call, Command::UserAdd { user, password_hash }).await?;
    Ok(pb::AuthUserAddResponse { header })
}

pub(crate) async fn get_user(
    call: &Call,
    pb::AuthUserGetRequest { name }: pb::AuthUserGetRequest,
) -> Result<pb::AuthUserGetResponse, Error> {
    record_user(call, &name);

    let respond = |view: &View| {
        let user = view.user(&name).ok_or(UserNotFound)?;
        let roles = user.roles.iter().cloned().collect();
        Ok(pb::AuthUserGetResponse { header: call.member.current_header(), roles })
    };
    list(call, Access::UserGet(&name), respond, |user| user.roles.len()).await
}

pub(crate) async fn list_users(
    call: &Call,
    _: pb::AuthUserListRequest,
) -> Result<pb::AuthUserListResponse, Error> {
    let respond = |view: &View| {
        let users = view.users().map(|(name, _)| name.to_owned()).collect();
        Ok(pb::AuthUserListResponse { header: call.member.current_header(), users })
    };
    list(call, Access::Admin, respond, |list| list.users.len()).await
}

pub(crate) async fn delete_user(
    call: &Call,
    pb::AuthUserDeleteRequest { name: user }: pb::AuthUserDeleteRequest,
) -> Result<pb::AuthUserDeleteResponse, Error> {
    record_user(call, &user);

    let header = change(call, Command::UserDelete { user }).await?;
    Ok(pb::AuthUserDeleteResponse { header })
}

pub(crate) async fn change_password(
    call: &Call,
    request: pb::AuthUserChangePasswordRequest,
) -> Result<pb::AuthUserChangePasswordResponse, Error> {
    let pb::AuthUserChangePasswordRequest { name: user, password, hashed_password } = request;
    record_user(call, &user);

    // Apply would ignore the password of such a user and report a success, as etcd does.
    let view = read(call, Access::Admin).await?;
    let known = view.user(&user);
    if known.is_some_and(|known| known.password_hash.is_none()) {
        return Err(Error::Conflict(PASSWORDLESS.into()));
    }

    // etcd has these errors for an invalid hash.
    let invalid_hash = if known.is_some() { NoPasswordUser } else { UserNotFound };
    drop(view);

    let password_hash = if password.is_empty() {
        decode(&hashed_password).ok_or(invalid_hash)?
    } else {
        hash(call, &user, password).await?
    };

    let header = change(call, Command::UserChangePassword { user, password_hash }).await?;
    Ok(pb::AuthUserChangePasswordResponse { header })
}

pub(crate) async fn grant_role(
    call: &Call,
    pb::AuthUserGrantRoleRequest { user, role }: pb::AuthUserGrantRoleRequest,
) -> Result<pb::AuthUserGrantRoleResponse, Error> {
    record_user(call, &user);
    record_role(call, &role);

    let header = change(call, Command::UserGrantRole { user, role }).await?;
    Ok(pb::AuthUserGrantRoleResponse { header })
}

pub(crate) async fn revoke_role(
    call: &Call,
    pb::AuthUserRevokeRoleRequest { name: user, role }: pb::AuthUserRevokeRoleRequest,
) -> Result<pb::AuthUserRevokeRoleResponse, Error> {
    record_user(call, &user);
    record_role(call, &role);

    let header = change(call, Command::UserRevokeRole { user, role }).await?;
    Ok(pb::AuthUserRevokeRoleResponse { header })
}

pub(crate) async fn add_role(
    call: &Call,
    pb::AuthRoleAddRequest { name: role }: pb::AuthRoleAddRequest,
) -> Result<pb::AuthRoleAddResponse, Error> {
    record_role(call, &role);

    let header = change(call, Command::RoleAdd { role }).await?;
    Ok(pb::AuthRoleAddResponse { header })
}

pub(crate) async fn get_role(
    call: &Call,
    pb::AuthRoleGetRequest { role }: pb::AuthRoleGetRequest,
) -> Result<pb::AuthRoleGetResponse, Error> {
    record_role(call, &role);

    let respond = |view: &View| {
        let perm = view.permissions(&role)?;
        Ok(pb::AuthRoleGetResponse { header: call.member.current_header(), perm })
    };
    list(call, Access::RoleGet(&role), respond, |role| role.perm.len()).await
}

pub(crate) async fn list_roles(
    call: &Call,
    _: pb::AuthRoleListRequest,
) -> Result<pb::AuthRoleListResponse, Error> {
    let respond = |view: &View| {
        let roles = view.roles().map(str::to_owned).collect();
        Ok(pb::AuthRoleListResponse { header: call.member.current_header(), roles })
    };
    list(call, Access::Admin, respond, |list| list.roles.len()).await
}

pub(crate) async fn delete_role(
    call: &Call,
    pb::AuthRoleDeleteRequest { role }: pb::AuthRoleDeleteRequest,
) -> Result<pb::AuthRoleDeleteResponse, Error> {
    record_role(call, &role);

    let header = change(call, Command::RoleDelete { role }).await?;
    Ok(pb::AuthRoleDeleteResponse { header })
}

pub(crate) async fn grant_permission(
    call: &Call,
    pb::AuthRoleGrantPermissionRequest { name: role, perm }: pb::AuthRoleGrantPermissionRequest,
) -> Result<pb::AuthRoleGrantPermissionResponse, Error> {
    record_role(call, &role);
    if let Some(permission) = &perm {
        audit::record_key(&call.caller, &permission.key, &permission.range_end);
    }

    let header = change(call, Command::RoleGrantPermission { role, permission: perm }).await?;
    Ok(pb::AuthRoleGrantPermissionResponse { header })
}

pub(crate) async fn revoke_permission(
    call: &Call,
    request: pb::AuthRoleRevokePermissionRequest,
) -> Result<pb::AuthRoleRevokePermissionResponse, Error> {
    let pb::AuthRoleRevokePermissionRequest { role, key, range_end } = request;
    record_role(call, &role);
    audit::record_key(&call.caller, &key, &range_end);

    let header = change(call, Command::RoleRevokePermission { role, key, range_end }).await?;
    Ok(pb::AuthRoleRevokePermissionResponse { header })
}

/// Proposes a command, and returns the header of its response. The command has no session, because
/// each retry would have another salt.
async fn change(call: &Call, command: Command) -> Result<Option<pb::ResponseHeader>, Error> {
    audit::propose_change(call, command).await?;
    Ok(call.member.current_header())
}

/// Returns the current users and roles, if the caller has `access`.
async fn read(call: &Call, access: Access<'_>) -> Result<Arc<View>, Error> {
    call.linearize().await?;
    let view = call.member.access.auth.view();

    // The check follows the read, so it is at least as new as the data.
    call.authorize_read(access).await?;
    Ok(view)
}

/// Builds a response with a list, once its memory is available. `length` returns the number of
/// elements in that list.
async fn list<T: Message>(
    call: &Call,
    access: Access<'_>,
    respond: impl Fn(&View) -> Result<T, Error>,
    length: fn(&T) -> usize,
) -> Result<T, Error> {
    let build = || async {
        let view = read(call, access).await?;
        respond(&view)
    };
    call.delivery().build(build, |response| bytes_of_copies(response, length(response))).await
}

/// Hashes a password. That is expensive, so the caller is checked first.
async fn hash(call: &Call, user: &str, password: String) -> Result<PasswordHash, Error> {
    call.authorize(Access::Admin).await?;
    call.member.access.passwords.hash(user, password).await
}

/// Decodes a bcrypt hash from base64. Line breaks are ignored, as by Go's decoder.
fn decode(hashed_password: &str) -> Option<PasswordHash> {
    let text = hashed_password.replace(['\r', '\n'], "");
    let hash = BASE64.decode(text).ok()?;
    Some(PasswordHash::from_bcrypt(&hash))
}

fn record_user(call: &Call, name: &str) {
    audit::record_target(&call.caller, "target_user", name);
}

fn record_role(call: &Call, name: &str) {
    audit::record_target(&call.caller, "target_role", name);
}
