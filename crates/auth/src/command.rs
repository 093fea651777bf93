//! Commands, and their conversion to and from the message in a log entry.

use bytes::Bytes;
use quorate_proto::authpb::Permission;
use quorate_proto::entry::AuthCommand;
use quorate_proto::entry::auth_command::Kind;

use crate::{Access, Error, PasswordHash};

/// The SHA-256 hash of a token.
pub type TokenHash = [u8; 32];

/// A change to the users and roles. Reads use a [`View`](crate::View), so they are not commands.
#[derive(Clone, Debug, PartialEq)]
#[expect(missing_docs, reason = "the comment of each variant explains its fields")]
pub enum Command {
    /// Enables access control.
    Enable,
    /// Disables access control, and invalidates all identities.
    Disable,
    /// Adds a user. Without a password, only a certificate can ever authenticate the user.
    UserAdd { user: String, password_hash: Option<PasswordHash> },
    /// Deletes a user.
    UserDelete { user: String },
    /// Changes a password, and invalidates the user's identities.
    UserChangePassword { user: String, password_hash: PasswordHash },
    /// Grants a role to a user.
    UserGrantRole { user: String, role: String },
    /// Revokes a role from a user.
    UserRevokeRole { user: String, role: String },
    /// Adds a role.
    RoleAdd { role: String },
    /// Deletes a role, and revokes it from all users.
    RoleDelete { role: String },
    /// Grants a permission to a role.
    RoleGrantPermission { role: String, permission: Option<Permission> },
    /// Revokes the permissions for exactly this range.
    RoleRevokePermission { role: String, key: Bytes, range_end: Bytes },
    /// Passes a new token to the [`Observer`](crate::Observer). The proposer verified the password
    /// at `revision`, and read `issued_ms` from its clock.
    Authenticate { user: String, revision: u64, token_hash: TokenHash, issued_ms: u64 },
    /// Passes the end of a token to the [`Observer`](crate::Observer).
    Logout { token_hash: TokenHash },
    /// Creates `root` and enables access control. It has no effect after any other change.
    Bootstrap { password_hash: PasswordHash },
    /// Sets the password of `root`. A repetition with the same hash, and thus salt, has no effect.
    ResetRoot { password_hash: PasswordHash },
}

impl Command {
    /// Returns the access that the command needs.
    #[must_use]
    pub fn access(&self) -> Access<'static> {
        match self {
            Self::Authenticate { .. } | Self::Bootstrap { .. } => Access::Public,
            Self::Logout { .. } => Access::AnyUser,
            Self::Enable
            | Self::Disable
            | Self::UserAdd { .. }
            | Self::UserDelete { .. }
            | Self::UserChangePassword { .. }
            | Self::UserGrantRole { .. }
            | Self::UserRevokeRole { .. }
            | Self::RoleAdd { .. }
            | Self::RoleDelete { .. }
            | Self::RoleGrantPermission { .. }
            | Self::RoleRevokePermission { .. }
            | Self::ResetRoot { .. } => Access::Admin,
        }
    }
}

impl From<Command> for AuthCommand {
    fn from(command: Command) -> Self {
        let none = Self::default();
        let hashed =
            |hash: &[u8]| Self { hash: Some(Bytes::copy_from_slice(hash)), ..Self::default() };

        let (kind, fields) = match command {
            Command::Enable => (Kind::Enable, none),
            Command::Disable => (Kind::Disable, none),
            Command::UserAdd { user, password_hash } => (
                Kind::UserAdd,
                Self { user, ..password_hash.map_or(none, |hash| hashed(hash.as_bytes())) },
            ),
            Command::UserDelete { user } => (Kind::UserDelete, Self { user, ..none }),
            Command::UserChangePassword { user, password_hash } => {
                (Kind::UserChangePassword, Self { user, ..hashed(password_hash.as_bytes()) })
            }
            Command::UserGrantRole { user, role } => {
                (Kind::UserGrantRole, Self { user, role, ..none })
            }
            Command::UserRevokeRole { user, role } => {
                (Kind::UserRevokeRole, Self { user, role, ..none })
            }
            Command::RoleAdd { role } => (Kind::RoleAdd, Self { role, ..none }),
            Command::RoleDelete { role } => (Kind::RoleDelete, Self { role, ..none }),
            Command::RoleGrantPermission { role, permission } => {
                (Kind::RoleGrantPermission, Self { role, permission, ..none })
            }
            Command::RoleRevokePermission { role, key, range_end } => {
                let permission = Some(Permission { perm_type: 0, key, range_end });
                (Kind::RoleRevokePermission, Self { role, permission, ..none })
            }
            Command::Authenticate { user, revision, token_hash, issued_ms } => {
                (Kind::Authenticate, Self { user, revision, issued_ms, ..hashed(&token_hash) })
            }
            Command::Logout { token_hash } => (Kind::Logout, hashed(&token_hash)),
            Command::Bootstrap { password_hash } => {
                (Kind::Bootstrap, hashed(password_hash.as_bytes()))
            }
            Command::ResetRoot { password_hash } => {
                (Kind::ResetRoot, hashed(password_hash.as_bytes()))
            }
        };

        Self { kind: kind.into(), ..fields }
    }
}

/// The command shares no memory with the message, so it does not keep a block of the log alive.
impl TryFrom<&AuthCommand> for Command {
    type Error = Error;

    fn try_from(command: &AuthCommand) -> Result<Self, Error> {
        let AuthCommand { user, role, hash, permission, revision, issued_ms, .. } = command.clone();
        let permission = permission.map(|shared| Permission {
            key: Bytes::copy_from_slice(&shared.key),
            range_end: Bytes::copy_from_slice(&shared.range_end),
            ..shared
        });
        let password = hash.as_deref().map(PasswordHash::from_bcrypt).ok_or(Error::Malformed);
        let token = TokenHash::try_from(&*hash.unwrap_or_default()).map_err(|_| Error::Malformed);

        Ok(match command.kind() {
            Kind::Enable => Self::Enable,
            Kind::Disable => Self::Disable,
            Kind::UserAdd => Self::UserAdd { user, password_hash: password.ok() },
            Kind::UserDelete => Self::UserDelete { user },
            Kind::UserChangePassword => Self::UserChangePassword { user, password_hash: password? },
            Kind::UserGrantRole => Self::UserGrantRole { user, role },
            Kind::UserRevokeRole => Self::UserRevokeRole { user, role },
            Kind::RoleAdd => Self::RoleAdd { role },
            Kind::RoleDelete => Self::RoleDelete { role },
            Kind::RoleGrantPermission => Self::RoleGrantPermission { role, permission },
            Kind::RoleRevokePermission => {
                let Permission { key, range_end, .. } = permission.ok_or(Error::Malformed)?;
                Self::RoleRevokePermission { role, key, range_end }
            }
            Kind::Authenticate => {
                Self::Authenticate { user, revision, token_hash: token?, issued_ms }
            }
            Kind::Logout => Self::Logout { token_hash: token? },
            Kind::Bootstrap => Self::Bootstrap { password_hash: password? },
            Kind::ResetRoot => Self::ResetRoot { password_hash: password? },
            Kind::Unknown => return Err(Error::Malformed),
        })
    }
}
