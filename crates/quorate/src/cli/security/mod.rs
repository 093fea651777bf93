//! The commands for certificates, users and roles.

pub(super) mod auth;
pub(super) mod certs;
pub(super) mod role;
pub(super) mod user;

/// The end of the help of `user`, `role` and `auth`.
const EXIT_CODES: &str = "\
Exit codes:
  0  the command succeeded
  1  the request failed or was denied
  2  the arguments are invalid";
