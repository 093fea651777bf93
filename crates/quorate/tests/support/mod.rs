//! Shared code of the end-to-end tests: processes, clusters, clients and histories.
#![allow(
    clippy::allow_attributes,
    reason = "`expect(dead_code)` would fail in a binary that uses everything"
)]
#![allow(dead_code, reason = "each test binary uses a different subset")]

pub(crate) mod browser;
pub(crate) mod cluster;
pub(crate) mod directory;
pub(crate) mod history;
pub(crate) mod http;
pub(crate) mod http2;
pub(crate) mod load;
pub(crate) mod process;
pub(crate) mod records;
pub(crate) mod scenario;
pub(crate) mod screen;
pub(crate) mod writer;
