//! A cluster under load, and the check of its history.
#![allow(
    clippy::allow_attributes,
    reason = "`expect(dead_code)` would fail in a binary that uses everything"
)]
#![allow(dead_code, reason = "each test binary uses a different subset")]

pub(crate) mod history;
pub(crate) mod load;
pub(crate) mod scenario;
