//! Tests of whole servers that run inside the test, on a paused clock. `testing/servers` has their
//! harness, and the slow tests of rare cases.
#![cfg(test)]

mod access;
mod availability;
mod compression;
mod coordination;
mod counters;
mod deadlines;
mod events;
mod first_start;
mod gateway;
mod hostile_clients;
mod limits;
mod metrics;
mod past;
mod priorities;
mod queue;
mod recovery;
mod rest;
mod sessions;
mod snapshots;
mod timeouts;
mod topic_reports;
mod upgrade;
mod values;
