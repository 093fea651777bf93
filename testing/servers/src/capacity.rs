//! Volumes that impair their member (`docs/reference/limits.md#quota`).

use quorate_harness::clients::http::Request;
use quorate_harness::wait_for;
use quorate_node::internal::Impairment;
use quorate_server::Volume;
use quorate_server::report::Status;

use crate::Member;

/// A volume with a quota of 4 MiB.
pub const SMALL: Volume = Volume { bytes: 64 << 20, free_bytes: 64 << 20 };

/// A large volume that other programs have nearly filled. It has space for 2 MiB of data.
pub const CROWDED: Volume = Volume { free_bytes: 32 << 20, ..Volume::UNLIMITED };

/// Returns a member's answer to `GET /status`.
pub async fn status(member: &Member) -> Status {
    serde_json::from_value(member.send(&Request::new("GET", "/status")).await.json()).unwrap()
}

/// Waits until a member reports this impairment, and returns its status.
pub async fn wait_for_impairment(member: &Member, expected: Option<Impairment>) -> Status {
    let look = async || Some(status(member).await).filter(|status| status.impairment() == expected);
    wait_for(&format!("the impairment {expected:?}"), look).await
}
