//! Errors, with the codes and texts that etcd's clients expect.

use quorate_proto::Code;

/// An error from a command or a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The command needs the user `root`.
    #[error("etcdserver: root user does not exist")]
    RootUserNotFound,
    /// The user `root` lacks the role `root`.
    #[error("etcdserver: root user does not have root role")]
    RootRoleNotGranted,
    /// Another user has this name.
    #[error("etcdserver: user name already exists")]
    UserExists,
    /// The name is empty, or the caller is anonymous.
    #[error("etcdserver: user name is empty")]
    UserEmpty,
    /// No user has this name.
    #[error("etcdserver: user name not found")]
    UserNotFound,
    /// Another role has this name.
    #[error("etcdserver: role name already exists")]
    RoleExists,
    /// No role has this name.
    #[error("etcdserver: role name not found")]
    RoleNotFound,
    /// A role needs a name.
    #[error("etcdserver: role name is empty")]
    RoleEmpty,
    /// The user or the password is wrong.
    #[error("etcdserver: authentication failed, invalid user ID or password")]
    AuthFailed,
    /// Only a certificate can authenticate the user.
    #[error("auth: authentication failed, password was given for no password user")]
    NoPasswordUser,
    /// The request contains no permission.
    #[error("etcdserver: permission not given")]
    PermissionNotGiven,
    /// No role of the caller allows the access.
    #[error("etcdserver: permission denied")]
    PermissionDenied,
    /// The user lacks the role.
    #[error("etcdserver: role is not granted to the user")]
    RoleNotGranted,
    /// The role has no permission for exactly this range.
    #[error("etcdserver: permission is not granted to the role")]
    PermissionNotGranted,
    /// Access control is disabled.
    #[error("etcdserver: authentication is not enabled")]
    NotEnabled,
    /// The token is unknown or has expired.
    #[error("etcdserver: invalid auth token")]
    InvalidToken,
    /// The range is invalid, or the command would remove the last administrator.
    #[error("etcdserver: invalid auth management")]
    InvalidManagement,
    /// The credentials are obsolete, so the caller must authenticate again.
    #[error("etcdserver: revision of auth store is old")]
    OldRevision,
    /// The state has reached its size limit.
    #[error("quorate: the users and roles have reached their limit of 64 MiB; delete some")]
    Full,
    /// The message is not a valid command.
    #[error("quorate: the command is malformed; run the same version on all members")]
    Malformed,
}

impl Error {
    /// All errors. Sessions save their positions, so only append to the list.
    pub const ALL: [Self; 20] = [
        Self::RootUserNotFound,
        Self::RootRoleNotGranted,
        Self::UserExists,
        Self::UserEmpty,
        Self::UserNotFound,
        Self::RoleExists,
        Self::RoleNotFound,
        Self::RoleEmpty,
        Self::AuthFailed,
        Self::NoPasswordUser,
        Self::PermissionNotGiven,
        Self::PermissionDenied,
        Self::RoleNotGranted,
        Self::PermissionNotGranted,
        Self::NotEnabled,
        Self::InvalidToken,
        Self::InvalidManagement,
        Self::OldRevision,
        Self::Full,
        Self::Malformed,
    ];

    /// Returns the gRPC status code.
    #[must_use]
    pub fn code(self) -> Code {
        match self {
            Self::NoPasswordUser => Code::Unknown,
            Self::UserEmpty
            | Self::RoleEmpty
            | Self::AuthFailed
            | Self::PermissionNotGiven
            | Self::InvalidManagement
            | Self::OldRevision => Code::InvalidArgument,
            Self::PermissionDenied => Code::PermissionDenied,
            Self::Full => Code::ResourceExhausted,
            Self::RootUserNotFound
            | Self::RootRoleNotGranted
            | Self::UserExists
            | Self::UserNotFound
            | Self::RoleExists
            | Self::RoleNotFound
            | Self::RoleNotGranted
            | Self::PermissionNotGranted
            | Self::NotEnabled => Code::FailedPrecondition,
            Self::Malformed => Code::Internal,
            Self::InvalidToken => Code::Unauthenticated,
        }
    }
}
