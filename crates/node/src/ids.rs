//! Member numbers, and random ids.

use quorate_raft::NodeId;

/// Returns the member number: the id without its data directory part. A member runs one process at
/// a time, so connections are keyed by this number. The public API also identifies members by
/// number.
pub(crate) const fn member_number(id: NodeId) -> NodeId {
    NodeId::new(id.value())
}

/// Returns a random id for a new data directory.
#[must_use]
pub fn new_directory_id() -> u64 {
    // Avoid 0, because an id with the directory 0 stands for a member number without a directory.
    u64::from_le_bytes(random_bytes()).max(1)
}

/// Returns bytes from the operating system's secure random generator, for ids and secrets.
#[must_use]
pub fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the operating system provides random bytes");
    bytes
}
