//! Snapshots: what is written, and that a store made of one goes on as the written one does.

#![expect(clippy::unwrap_used, reason = "test helpers may panic")]

#[expect(dead_code, reason = "other stories need more words")]
#[path = "semantics/fixture.rs"]
mod fixture;
#[path = "model/requests.rs"]
mod requests;

mod snapshot {
    pub(crate) mod bytes;

    mod advance;
    mod beside;
    mod damage;
    mod format;
    mod random;
    mod restore;
}
