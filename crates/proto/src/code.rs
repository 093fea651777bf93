//! The status codes of gRPC, for crates that do not depend on a gRPC library.

/// The gRPC status code of an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// etcd assigns no code to the error.
    Unknown = 2,
    /// The request is invalid regardless of the state.
    InvalidArgument = 3,
    /// The requested resource does not exist.
    NotFound = 5,
    /// The resource to create already exists.
    AlreadyExists = 6,
    /// The caller lacks a permission.
    PermissionDenied = 7,
    /// The request exceeds a limit.
    ResourceExhausted = 8,
    /// The state does not allow the request.
    FailedPrecondition = 9,
    /// A number in the request is outside its valid range.
    OutOfRange = 11,
    /// The server has a fault.
    Internal = 13,
    /// The member cannot serve the request now, so the client should retry.
    Unavailable = 14,
    /// The credentials are invalid.
    Unauthenticated = 16,
}

impl Code {
    /// Returns the number that gRPC assigns to the code.
    #[must_use]
    pub fn number(self) -> i32 {
        self as i32
    }
}
