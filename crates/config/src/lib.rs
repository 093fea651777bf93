//! The settings of a quorate member.
//!
//! All settings take one way:
//!
//! 1. Each source yields names and values, with their origins (`sources/`). The sources are the
//!    command line, the variables, quorate's files, and etcd's variables and YAML file.
//! 2. A [`Configuration`] keeps the value with the highest precedence, and parses it into its field
//!    of [`Settings`].
//! 3. One validation applies the defaults, and returns a [`Plan`] or all [`Problems`] (`plan/`).
//!
//! Settings that etcd also has use etcd's names and meanings.
//!
//! A new setting needs a field with its default in one of the server's groups, such as
//! [`quorate_server::MemberSettings`]. Its flag, and the line that sets the field, are both in
//! `settings.rs`.

pub mod duration;
pub mod escape;
pub mod help;
pub mod log;
mod origin;
mod plan;
mod problem;
mod settings;
mod sources;
pub mod text_file;
mod units;
pub mod url_password;

pub use plan::{BindError, Plan, REQUEST_BYTES, address_of};
pub use problem::{Problem, Problems};
pub use settings::{ClusterState, CompactionMode, Retention, Settings};
pub use sources::{
    CommandLine, Configuration, Environment, Invocation, Invoked, ServeFlags, parse_boolean,
};
pub use units::parse_size;
