//! Certificates, users and roles, and the credentials of the client commands.

pub(super) mod auth;
pub(super) mod certs;
pub(super) mod credentials;
pub(super) mod role;
pub(super) mod user;

/// The end of the help of `user`, `role` and `auth`.
const EXIT_CODES: &str = "\
Exit codes:
  0  the command succeeded
  1  the request failed or was denied
  2  the arguments are invalid";
