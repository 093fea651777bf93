//! Request errors. Their texts and codes are in the table of [`ErrorKind`].

use quorate_proto::{Code, ErrorKind};

/// The result of a command.
pub type Reply = Result<(), Error>;

/// An error from a command or a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.kind())]
pub enum Error {
    /// The command needs the user `root`.
    RootUserNotFound,
    /// The user `root` lacks the role `root`.
    RootRoleNotGranted,
    /// Another user has this name.
    UserExists,
    /// The name is empty, or the caller is anonymous.
    UserEmpty,
    /// No user has this name.
    UserNotFound,
    /// Another role has this name.
    RoleExists,
    /// No role has this name.
    RoleNotFound,
    /// A role needs a name.
    RoleEmpty,
    /// The user or the password is wrong.
    AuthFailed,
    /// Only a certificate can authenticate the user.
    NoPasswordUser,
    /// The request contains no permission.
    PermissionNotGiven,
    /// No role of the caller allows the access.
    PermissionDenied,
    /// The user lacks the role.
    RoleNotGranted,
    /// The role has no permission for exactly this range.
    PermissionNotGranted,
    /// Access control is disabled.
    NotEnabled,
    /// The token is unknown or has expired.
    InvalidToken,
    /// The range is invalid, or the command would remove the last administrator.
    InvalidManagement,
    /// The credentials are obsolete, so the caller must authenticate again.
    OldRevision,
    /// The state has reached its size limit.
    Full,
    /// The message is not a valid command.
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

    /// Returns the kind, which determines the text and the code.
    #[must_use]
    pub fn kind(self) -> ErrorKind {
        match self {
            Self::RootUserNotFound => ErrorKind::RootUserNotFound,
            Self::RootRoleNotGranted => ErrorKind::RootRoleNotGranted,
            Self::UserExists => ErrorKind::UserExists,
            Self::UserEmpty => ErrorKind::UserEmpty,
            Self::UserNotFound => ErrorKind::UserNotFound,
            Self::RoleExists => ErrorKind::RoleExists,
            Self::RoleNotFound => ErrorKind::RoleNotFound,
            Self::RoleEmpty => ErrorKind::RoleEmpty,
            Self::AuthFailed => ErrorKind::AuthFailed,
            Self::NoPasswordUser => ErrorKind::NoPasswordUser,
            Self::PermissionNotGiven => ErrorKind::PermissionNotGiven,
            Self::PermissionDenied => ErrorKind::PermissionDenied,
            Self::RoleNotGranted => ErrorKind::RoleNotGranted,
            Self::PermissionNotGranted => ErrorKind::PermissionNotGranted,
            Self::NotEnabled => ErrorKind::AuthNotEnabled,
            Self::InvalidToken => ErrorKind::InvalidToken,
            Self::InvalidManagement => ErrorKind::InvalidAuthManagement,
            Self::OldRevision => ErrorKind::OldAuthRevision,
            Self::Full => ErrorKind::AuthFull,
            Self::Malformed => ErrorKind::MalformedAuthCommand,
        }
    }

    /// Returns the gRPC status code.
    #[must_use]
    pub fn code(self) -> Code {
        self.kind().code()
    }
}
