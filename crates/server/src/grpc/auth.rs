//! etcd's Auth service. Changes are log entries, and queries are linearizable reads.
//!
//! The `Debug` output of these messages contains passwords and tokens, so it must never be logged.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use quorate_auth::{Access, Command, Error, PasswordHash, View};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::auth_server::Auth;
use tonic::{Request, Response, Status};

use crate::grpc::error::of_auth;
use crate::member::LocalMember;
use crate::member::auth::{audit, login};

const INVALID_HASH: &str = "quorate: hashedPassword is invalid; send a bcrypt hash in base64";

type Reply<T> = Result<Response<T>, Status>;

#[derive(Debug)]
pub(crate) struct AuthService(pub(crate) Arc<LocalMember>);

impl AuthService {
    fn accept<T>(&self, request: Request<T>) -> Result<T, Status> {
        Ok(request.into_inner())
    }

    fn header(&self) -> Option<pb::ResponseHeader> {
        Some(self.0.header(self.0.reader.revision()))
    }

    /// Proposes a command. It has no session, because each retry would have another salt.
    async fn change(&self, command: Command) -> Result<(), Status> {
        self.0.propose_to_auth(None, command).await?.map_err(of_auth)
    }

    async fn read(&self, access: Access<'_>) -> Result<Arc<View>, Status> {
        self.0.linearize().await?;
        let view = self.0.auth.view();
        self.0.authorize_read(access).await?;
        Ok(view)
    }

    async fn hash(&self, user: &str, password: String) -> Result<PasswordHash, Status> {
        self.0.authorize(Access::Admin).await?;
        self.0.passwords.hash(user, password).await
    }

    /// Decodes a client's own hash. As in etcd, an invalid one fails only if it would be stored.
    async fn decode_hash(&self, user: &str, text: &str) -> Result<PasswordHash, Status> {
        if let Some(hash) = decode(text) {
            return Ok(hash);
        }
        match self.read(Access::Admin).await?.user(user).map(|user| &user.password_hash) {
            None => Err(of_auth(Error::UserNotFound)),
            Some(None) => Ok(PasswordHash::default()),
            Some(Some(_)) => Err(of_auth(Error::NoPasswordUser)),
        }
    }
}

#[tonic::async_trait]
impl Auth for AuthService {
    async fn auth_enable(
        &self,
        request: Request<pb::AuthEnableRequest>,
    ) -> Reply<pb::AuthEnableResponse> {
        self.accept(request)?;
        self.change(Command::Enable).await?;
        Ok(Response::new(pb::AuthEnableResponse { header: self.header() }))
    }

    async fn auth_disable(
        &self,
        request: Request<pb::AuthDisableRequest>,
    ) -> Reply<pb::AuthDisableResponse> {
        self.accept(request)?;
        self.change(Command::Disable).await?;
        Ok(Response::new(pb::AuthDisableResponse { header: self.header() }))
    }

    async fn auth_status(
        &self,
        request: Request<pb::AuthStatusRequest>,
    ) -> Reply<pb::AuthStatusResponse> {
        self.accept(request)?;
        let view = self.read(Access::Public).await?;
        let (enabled, auth_revision) = (view.is_enabled(), view.revision());
        Ok(Response::new(pb::AuthStatusResponse { header: self.header(), enabled, auth_revision }))
    }

    async fn authenticate(
        &self,
        request: Request<pb::AuthenticateRequest>,
    ) -> Reply<pb::AuthenticateResponse> {
        let pb::AuthenticateRequest { name, password } = self.accept(request)?;
        let token = login::log_in(&self.0, &name, &password).await?;
        Ok(Response::new(pb::AuthenticateResponse { header: self.header(), token }))
    }

    async fn user_add(
        &self,
        request: Request<pb::AuthUserAddRequest>,
    ) -> Reply<pb::AuthUserAddResponse> {
        let pb::AuthUserAddRequest { name: user, password, options, hashed_password } =
            self.accept(request)?;
        record_user(&user);
        let password_hash = match options.is_some_and(|options| options.no_password) {
            true => None,
            // etcd ignores the hash, so anybody could log in with the empty password.
            false if password.is_empty() && !hashed_password.is_empty() => {
                let hash = decode(&hashed_password).filter(|hash| !hash.as_bytes().is_empty());
                Some(hash.ok_or_else(|| Status::invalid_argument(INVALID_HASH))?)
            }
            false => Some(self.hash(&user, password).await?),
        };
        self.change(Command::UserAdd { user, password_hash }).await?;
        Ok(Response::new(pb::AuthUserAddResponse { header: self.header() }))
    }

    async fn user_get(
        &self,
        request: Request<pb::AuthUserGetRequest>,
    ) -> Reply<pb::AuthUserGetResponse> {
        let pb::AuthUserGetRequest { name: user } = self.accept(request)?;
        record_user(&user);
        let view = self.read(Access::UserGet(&user)).await?;
        let user = view.user(&user).ok_or_else(|| of_auth(Error::UserNotFound))?;
        let roles = user.roles.iter().cloned().collect();
        Ok(Response::new(pb::AuthUserGetResponse { header: self.header(), roles }))
    }

    async fn user_list(
        &self,
        request: Request<pb::AuthUserListRequest>,
    ) -> Reply<pb::AuthUserListResponse> {
        self.accept(request)?;
        let view = self.read(Access::Admin).await?;
        let users = view.users().map(|(name, _)| name.to_owned()).collect();
        Ok(Response::new(pb::AuthUserListResponse { header: self.header(), users }))
    }

    async fn user_delete(
        &self,
        request: Request<pb::AuthUserDeleteRequest>,
    ) -> Reply<pb::AuthUserDeleteResponse> {
        let pb::AuthUserDeleteRequest { name: user } = self.accept(request)?;
        record_user(&user);
        self.change(Command::UserDelete { user }).await?;
        Ok(Response::new(pb::AuthUserDeleteResponse { header: self.header() }))
    }

    async fn user_change_password(
        &self,
        request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> Reply<pb::AuthUserChangePasswordResponse> {
        let pb::AuthUserChangePasswordRequest { name: user, password, hashed_password } =
            self.accept(request)?;
        record_user(&user);
        let password_hash = match password.is_empty() {
            true => self.decode_hash(&user, &hashed_password).await?,
            false => self.hash(&user, password).await?,
        };
        self.change(Command::UserChangePassword { user, password_hash }).await?;
        Ok(Response::new(pb::AuthUserChangePasswordResponse { header: self.header() }))
    }

    async fn user_grant_role(
        &self,
        request: Request<pb::AuthUserGrantRoleRequest>,
    ) -> Reply<pb::AuthUserGrantRoleResponse> {
        let pb::AuthUserGrantRoleRequest { user, role } = self.accept(request)?;
        record_user(&user);
        record_role(&role);
        self.change(Command::UserGrantRole { user, role }).await?;
        Ok(Response::new(pb::AuthUserGrantRoleResponse { header: self.header() }))
    }

    async fn user_revoke_role(
        &self,
        request: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> Reply<pb::AuthUserRevokeRoleResponse> {
        let pb::AuthUserRevokeRoleRequest { name: user, role } = self.accept(request)?;
        record_user(&user);
        record_role(&role);
        self.change(Command::UserRevokeRole { user, role }).await?;
        Ok(Response::new(pb::AuthUserRevokeRoleResponse { header: self.header() }))
    }

    async fn role_add(
        &self,
        request: Request<pb::AuthRoleAddRequest>,
    ) -> Reply<pb::AuthRoleAddResponse> {
        let pb::AuthRoleAddRequest { name: role } = self.accept(request)?;
        record_role(&role);
        self.change(Command::RoleAdd { role }).await?;
        Ok(Response::new(pb::AuthRoleAddResponse { header: self.header() }))
    }

    async fn role_get(
        &self,
        request: Request<pb::AuthRoleGetRequest>,
    ) -> Reply<pb::AuthRoleGetResponse> {
        let pb::AuthRoleGetRequest { role } = self.accept(request)?;
        record_role(&role);
        let perm = self.read(Access::RoleGet(&role)).await?.permissions(&role).map_err(of_auth)?;
        Ok(Response::new(pb::AuthRoleGetResponse { header: self.header(), perm }))
    }

    async fn role_list(
        &self,
        request: Request<pb::AuthRoleListRequest>,
    ) -> Reply<pb::AuthRoleListResponse> {
        self.accept(request)?;
        let roles = self.read(Access::Admin).await?.roles().map(str::to_owned).collect();
        Ok(Response::new(pb::AuthRoleListResponse { header: self.header(), roles }))
    }

    async fn role_delete(
        &self,
        request: Request<pb::AuthRoleDeleteRequest>,
    ) -> Reply<pb::AuthRoleDeleteResponse> {
        let pb::AuthRoleDeleteRequest { role } = self.accept(request)?;
        record_role(&role);
        self.change(Command::RoleDelete { role }).await?;
        Ok(Response::new(pb::AuthRoleDeleteResponse { header: self.header() }))
    }

    async fn role_grant_permission(
        &self,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Reply<pb::AuthRoleGrantPermissionResponse> {
        let pb::AuthRoleGrantPermissionRequest { name: role, perm } = self.accept(request)?;
        record_role(&role);
        if let Some(permission) = &perm {
            audit::record_key(&permission.key, &permission.range_end);
        }
        self.change(Command::RoleGrantPermission { role, permission: perm }).await?;
        Ok(Response::new(pb::AuthRoleGrantPermissionResponse { header: self.header() }))
    }

    async fn role_revoke_permission(
        &self,
        request: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> Reply<pb::AuthRoleRevokePermissionResponse> {
        let pb::AuthRoleRevokePermissionRequest { role, key, range_end } = self.accept(request)?;
        record_role(&role);
        audit::record_key(&key, &range_end);
        self.change(Command::RoleRevokePermission { role, key, range_end }).await?;
        Ok(Response::new(pb::AuthRoleRevokePermissionResponse { header: self.header() }))
    }
}

fn decode(hashed_password: &str) -> Option<PasswordHash> {
    let hash = BASE64.decode(hashed_password.replace(['\r', '\n'], "")).ok()?;
    Some(PasswordHash::from_bcrypt(&hash))
}

fn record_user(name: &str) {
    audit::record_target("target_user", name);
}

fn record_role(name: &str) {
    audit::record_target("target_role", name);
}
