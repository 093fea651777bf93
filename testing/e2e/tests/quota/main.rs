//! End-to-end tests of the quota and its alarms (`docs/reference/limits.md#quota`).

#![cfg(test)]

mod alarms;
mod backups;
mod bodies;
mod history;
mod job_soak;
mod large_ranges;
mod long_reads;
mod memory;
mod requests;
mod resident;
mod responses;
mod unread_json;
mod values;
