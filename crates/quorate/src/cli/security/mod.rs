//! Certificates, users and roles, and the credentials of the client commands.

pub(super) mod auth;
pub(super) mod certs;
pub(super) mod credentials;
mod report;
mod reset;
pub(super) mod role;
pub(super) mod user;
