//! Errors, with the codes and texts that etcd's clients expect.

use quorate_proto::Code;

/// An error from a command or a check. Sessions store its number, which must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[repr(u8)]
pub enum Error {
    /// The command needs the user `root`.
    #[error("etcdserver: root user does not exist")]
    RootUserNotFound = 1,
    /// The user `root` lacks the role `root`.
    #[error("etcdserver: root user does not have root role")]
    RootRoleNotGranted = 2,
    /// Another user has this name.
    #[error("etcdserver: user name already exists")]
    UserExists = 3,
    /// The name is empty, or the caller is anonymous.
    #[error("etcdserver: user name is empty")]
    UserEmpty = 4,
    /// No user has this name.
    #[error("etcdserver: user name not found")]
    UserNotFound = 5,
    /// Another role has this name.
    #[error("etcdserver: role name already exists")]
    RoleExists = 6,
    /// No role has this name.
    #[error("etcdserver: role name not found")]
    RoleNotFound = 7,
    /// A role needs a name.
    #[error("etcdserver: role name is empty")]
    RoleEmpty = 8,
    /// The user or the password is wrong.
    #[error("etcdserver: authentication failed, invalid user ID or password")]
    AuthFailed = 9,
    /// Only a certificate can authenticate the user.
    #[error("auth: authentication failed, password was given for no password user")]
    NoPasswordUser = 10,
    /// The request contains no permission.
    #[error("etcdserver: permission not given")]
    PermissionNotGiven = 11,
    /// No role of the caller allows the access.
    #[error("etcdserver: permission denied")]
    PermissionDenied = 12,
    /// The user lacks the role.
    #[error("etcdserver: role is not granted to the user")]
    RoleNotGranted = 13,
    /// The role has no permission for exactly this range.
    #[error("etcdserver: permission is not granted to the role")]
    PermissionNotGranted = 14,
    /// Access control is disabled.
    #[error("etcdserver: authentication is not enabled")]
    NotEnabled = 15,
    /// The token is unknown or has expired.
    #[error("etcdserver: invalid auth token")]
    InvalidToken = 16,
    /// The range is invalid, or the command would remove the last administrator.
    #[error("etcdserver: invalid auth management")]
    InvalidManagement = 17,
    /// The credentials are obsolete, so the caller must authenticate again.
    #[error("etcdserver: revision of auth store is old")]
    OldRevision = 18,
    /// The state has reached its size limit.
    #[error("quorate: the users and roles have reached their limit of 64 MiB; delete some")]
    Full = 19,
    /// The bytes are not a command.
    #[error("quorate: the command is malformed; run the same version on all members")]
    Malformed = 20,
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

    /// Returns the error with this number.
    #[must_use]
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|error| *error as u8 == number)
    }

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
