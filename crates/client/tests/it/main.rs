//! Tests of the client against fake servers.

mod names;
mod retries;
mod sessions;
mod streams;

#[allow(clippy::allow_attributes, reason = "the lints of generated code vary")]
#[allow(
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::too_many_lines,
    clippy::use_self,
    clippy::allow_attributes_without_reason,
    reason = "generated code"
)]
mod servers {
    include!("../../generated/servers.rs");
}
