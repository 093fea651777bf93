//! This crate has no code. Its manifest enables the features that only tests need.
//!
//! Cargo builds a crate again for each set of features, and with it all crates that depend on it.
//! For example, the tests need tokio's `test-util`, so they would build tokio, hyper, tonic and the
//! server a second time. This crate is a default member of the workspace, so `cargo run`,
//! `cargo test` and `cargo test --workspace` all get the same features. `cargo xtask features`
//! checks that.
//!
//! `cargo build --package quorate` and `cargo install` omit this crate, and so do the packages.
//! Any other build says "with test features" in `--version`.

// Cargo would otherwise report these dependencies as unused.
use flate2 as _;
use quorate as _;
