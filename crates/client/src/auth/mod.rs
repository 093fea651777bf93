//! The client's own authentication, and the management of users and roles.

pub(crate) mod login;
mod users;

pub use users::Keys;
