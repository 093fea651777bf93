//! quorate's protobuf messages. The feature `grpc` adds the clients.
//!
//! The code in `generated/` comes from the files in `proto/`. Byte fields are [`bytes::Bytes`], so
//! a decoded message shares its input buffer. [`ErrorKind`] is the table of errors.

mod alarm;
mod code;
mod error;
mod txn;

use std::fmt;

pub use code::Code;
pub use error::ErrorKind;

/// Declares a module with the generated code of one protobuf package.
macro_rules! package {
    ($(#[$doc:meta])* $name:ident, $file:literal) => {
        $(#[$doc])*
        #[allow(
            clippy::allow_attributes,
            reason = "the next attribute cannot expect: what the generator writes varies"
        )]
        #[allow(
            missing_docs,
            unused_qualifications,
            clippy::all,
            clippy::wildcard_enum_match_arm,
            clippy::too_many_lines,
            clippy::use_self,
            clippy::allow_attributes_without_reason,
            reason = "generated code"
        )]
        pub mod $name {
            include!(concat!("../generated", $file));
        }
    };
}

package! {
    /// etcd's key-value pair.
    mvccpb, "/mvccpb.rs"
}

package! {
    /// The client API of etcd v3.
    etcdserverpb, "/etcdserverpb.rs"
}

package! {
    /// etcd's records of users and roles.
    authpb, "/authpb.rs"
}

package! {
    /// etcd's Lock service.
    v3lockpb, "/v3lockpb.rs"
}

package! {
    /// etcd's Election service.
    v3electionpb, "/v3electionpb.rs"
}

package! {
    /// The internal messages of leases.
    lessor, "/lessor.rs"
}

package! {
    /// The metadata of a backup.
    backup, "/backup.rs"
}

package! {
    /// The server's log entries and saved replies.
    entry, "/entry.rs"
}

/// The path at which generated code expects the package `quorate.v1`.
mod quorate {
    package! {
        /// quorate's own API: topics, counters and upgrades.
        v1, "/quorate.v1.rs"
    }
}

pub use quorate::v1;

/// Omits the hash of the password or token.
impl fmt::Debug for entry::AuthCommand {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { user, role, permission, .. } = self;
        write!(out, "{:?}({user:?}, {role:?}, {permission:?}, ..)", self.kind())
    }
}

impl fmt::Debug for entry::auth_command::Kind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.as_str_name())
    }
}

/// A method of a gRPC service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Method {
    /// The service, with its package.
    pub service: &'static str,
    /// The method.
    pub name: &'static str,
    /// `unary`, `client_stream`, `server_stream` or `bidi_stream`.
    pub kind: &'static str,
}

/// All methods of all services here.
pub const METHODS: &[Method] = &include!("../generated/methods.rs");

/// The encoded `FileDescriptorSet` of all messages and services, without comments.
pub const DESCRIPTORS: &[u8] = include_bytes!("../generated/descriptors.bin");
