//! End-to-end tests that measure time or put the machine under load.
//!
//! They run one at a time: each test that starts members holds [`quorate_cluster::exclusive`],
//! directly or through its fixture. Cargo runs no other test binary at the same time.

#![cfg(test)]

mod containers;
mod coordination;
mod dashboard;
mod faults;
mod full_disk;
mod lost_disks;
mod openapi;
mod queue;
mod sessions;
mod snapshots;
#[path = "../support/mod.rs"]
mod support;
