//! Users, roles and permissions as a state machine, with the semantics of etcd.
//!
//! [`Auth`] applies [`Command`]s in log order, on one thread. A [`Reader`] returns an immutable
//! [`View`] on any thread. [`View::check`] decides every access.
//!
//! # Invariants
//!
//! - The result of a command depends only on earlier commands. A failed command changes nothing.
//! - While access control is enabled, the user `root` exists and has the role `root`.
//! - No command contains a password or a token, and no `Debug` output contains a password's hash.
//! - Invalid bytes in a log or snapshot never cause a panic.
//!
//! # Out of scope
//!
//! The server hashes passwords, manages tokens, and finds the [`Identity`] of a caller.

mod access;
mod apply;
mod command;
mod error;
mod machine;
mod merged;
mod ranges;
mod records;
mod role;
mod snapshot;
mod view;

pub use access::{Access, Identity, TOPIC_PREFIX};
pub use command::{Command, TokenHash};
pub use error::{Error, Reply};
pub use machine::{Auth, Observer, Reader};
pub use records::{PasswordHash, ROOT, User};
pub use snapshot::{Records, RestoreError};
pub use view::View;
