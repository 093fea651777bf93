//! The requests of etcd's Auth service.

use bytes::Bytes;
use quorate_proto::authpb::UserAddOptions;
use quorate_proto::etcdserverpb as api;
use quorate_proto::etcdserverpb::auth_client::AuthClient;

use crate::message::Permission;
use crate::request::Span;
use crate::{Client, Error, PermissionType};

/// The keys that a permission covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keys {
    start: Bytes,
    end: Bytes,
}

impl Keys {
    /// Selects one key.
    pub fn key(key: impl Into<Bytes>) -> Self {
        Self::new(key.into(), &Span::One)
    }

    /// Selects all keys with a prefix. An empty prefix selects all keys.
    pub fn prefix(prefix: impl Into<Bytes>) -> Self {
        Self::new(prefix.into(), &Span::Prefix)
    }

    /// Selects all keys from `start` up to `end`, exclusive.
    pub fn range(start: impl Into<Bytes>, end: impl Into<Bytes>) -> Self {
        Self::new(start.into(), &Span::Until(end.into()))
    }

    /// Selects a key and all keys after it.
    pub fn from_key(start: impl Into<Bytes>) -> Self {
        Self::new(start.into(), &Span::FromKey)
    }

    /// Selects the key whose permissions apply to a topic.
    pub fn topic(name: &str) -> Self {
        Self::key(format!("/quorate/topics/{name}"))
    }

    /// Selects the keys of all topics whose names have a prefix.
    pub fn topic_prefix(prefix: &str) -> Self {
        Self::prefix(Self::topic(prefix).start)
    }

    /// Returns the first key and the end of the range, in etcd's notation.
    #[doc(hidden)]
    pub fn bounds(&self) -> (&[u8], &[u8]) {
        (&self.start, &self.end)
    }

    fn new(key: Bytes, span: &Span) -> Self {
        let (start, end) = span.bounds(key);
        Self { start, end }
    }
}

/// Creates the closure that makes one attempt of a method.
macro_rules! attempt {
    ($method:ident, $request:ident) => {
        |channel| async { AuthClient::new(channel).$method(Clone::clone(&$request)).await }
    };
}

/// Users and roles. While access control is enabled, most of these methods need the role `root`.
///
/// Each change is applied at most once. If its [outcome is unknown](Error::is_outcome_unknown),
/// read the user or the role back.
impl Client {
    /// Exchanges a password for a token. This does not change the user of this client.
    pub async fn authenticate(&self, name: &str, password: &str) -> Result<String, Error> {
        let request = api::AuthenticateRequest { name: name.into(), password: password.into() };
        Ok(self.pool.read(attempt!(authenticate, request)).await?.token)
    }

    /// Enables access control. The user `root` must exist and have the role `root`.
    pub async fn auth_enable(&self) -> Result<api::AuthEnableResponse, Error> {
        let request = api::AuthEnableRequest {};
        self.pool.write_once(attempt!(auth_enable, request)).await
    }

    /// Disables access control.
    pub async fn auth_disable(&self) -> Result<api::AuthDisableResponse, Error> {
        let request = api::AuthDisableRequest {};
        self.pool.write_once(attempt!(auth_disable, request)).await
    }

    /// Returns the state of access control.
    pub async fn auth_status(&self) -> Result<api::AuthStatusResponse, Error> {
        let request = api::AuthStatusRequest {};
        self.pool.read(attempt!(auth_status, request)).await
    }

    /// Adds a user. Without a password, only a certificate can authenticate the user.
    pub async fn user_add(
        &self,
        name: &str,
        password: Option<&str>,
    ) -> Result<api::AuthUserAddResponse, Error> {
        let request = api::AuthUserAddRequest {
            name: name.into(),
            password: password.unwrap_or_default().into(),
            options: Some(UserAddOptions { no_password: password.is_none() }),
            hashed_password: String::new(),
        };
        self.pool.write_once(attempt!(user_add, request)).await
    }

    /// Returns the roles of a user.
    pub async fn user_get(&self, name: &str) -> Result<api::AuthUserGetResponse, Error> {
        let request = api::AuthUserGetRequest { name: name.into() };
        self.pool.read(attempt!(user_get, request)).await
    }

    /// Lists all users.
    pub async fn user_list(&self) -> Result<api::AuthUserListResponse, Error> {
        let request = api::AuthUserListRequest {};
        self.pool.read(attempt!(user_list, request)).await
    }

    /// Deletes a user.
    pub async fn user_delete(&self, name: &str) -> Result<api::AuthUserDeleteResponse, Error> {
        let request = api::AuthUserDeleteRequest { name: name.into() };
        self.pool.write_once(attempt!(user_delete, request)).await
    }

    /// Changes a password. Clients with the old password, including this one, lose their access.
    pub async fn user_change_password(
        &self,
        name: &str,
        password: &str,
    ) -> Result<api::AuthUserChangePasswordResponse, Error> {
        let request = api::AuthUserChangePasswordRequest {
            name: name.into(),
            password: password.into(),
            hashed_password: String::new(),
        };
        self.pool.write_once(attempt!(user_change_password, request)).await
    }

    /// Grants a role to a user.
    pub async fn user_grant_role(
        &self,
        user: &str,
        role: &str,
    ) -> Result<api::AuthUserGrantRoleResponse, Error> {
        let request = api::AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
        self.pool.write_once(attempt!(user_grant_role, request)).await
    }

    /// Revokes a role from a user.
    pub async fn user_revoke_role(
        &self,
        user: &str,
        role: &str,
    ) -> Result<api::AuthUserRevokeRoleResponse, Error> {
        let request = api::AuthUserRevokeRoleRequest { name: user.into(), role: role.into() };
        self.pool.write_once(attempt!(user_revoke_role, request)).await
    }

    /// Adds a role without permissions.
    pub async fn role_add(&self, name: &str) -> Result<api::AuthRoleAddResponse, Error> {
        let request = api::AuthRoleAddRequest { name: name.into() };
        self.pool.write_once(attempt!(role_add, request)).await
    }

    /// Returns the permissions of a role.
    pub async fn role_get(&self, name: &str) -> Result<api::AuthRoleGetResponse, Error> {
        let request = api::AuthRoleGetRequest { role: name.into() };
        self.pool.read(attempt!(role_get, request)).await
    }

    /// Lists all roles.
    pub async fn role_list(&self) -> Result<api::AuthRoleListResponse, Error> {
        let request = api::AuthRoleListRequest {};
        self.pool.read(attempt!(role_list, request)).await
    }

    /// Deletes a role, and revokes it from all users.
    pub async fn role_delete(&self, name: &str) -> Result<api::AuthRoleDeleteResponse, Error> {
        let request = api::AuthRoleDeleteRequest { role: name.into() };
        self.pool.write_once(attempt!(role_delete, request)).await
    }

    /// Grants a permission to a role. It replaces a permission for the same keys.
    pub async fn role_grant_permission(
        &self,
        role: &str,
        kind: PermissionType,
        keys: Keys,
    ) -> Result<api::AuthRoleGrantPermissionResponse, Error> {
        let request = api::AuthRoleGrantPermissionRequest {
            name: role.into(),
            perm: Some(Permission { perm_type: kind.into(), key: keys.start, range_end: keys.end }),
        };
        self.pool.write_once(attempt!(role_grant_permission, request)).await
    }

    /// Revokes the permission that was granted for exactly these keys.
    pub async fn role_revoke_permission(
        &self,
        role: &str,
        keys: Keys,
    ) -> Result<api::AuthRoleRevokePermissionResponse, Error> {
        let request = api::AuthRoleRevokePermissionRequest {
            role: role.into(),
            key: keys.start,
            range_end: keys.end,
        };
        self.pool.write_once(attempt!(role_revoke_permission, request)).await
    }
}
