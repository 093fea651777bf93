//! Tests of whole servers that run inside the test, on a paused clock. See [`cluster`].
#![cfg(test)]

mod access;
mod availability;
mod cluster;
mod coordination;
mod events;
mod gateway;
mod hostile_clients;
mod limits;
mod metrics;
mod priorities;
mod queue;
mod rest;
mod sessions;
mod snapshots;
mod start;
mod timeouts;
mod topic_reports;
mod values;
