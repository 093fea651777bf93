//! The ways in which a member gets its data (`docs/reference/start.md`).

mod archive;
mod interruptions;

use quorate_log::MemDisk;

use crate::cluster::Member;

/// Stops a member, and gives it an empty disk.
async fn lose_disk(member: &mut Member) {
    member.halt().await;
    member.platform.root = MemDisk::unrecorded();
}
