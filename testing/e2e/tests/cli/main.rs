//! End-to-end tests of the commands and of operating a cluster. They may run in parallel.

#![cfg(test)]

mod configuration;
mod coordination;
mod disaster;
mod doctor;
mod earlier_release;
mod first_start;
mod hosts;
mod jobs;
mod membership;
mod metrics;
mod move_leader;
mod repl;
mod reports;
mod single_member;
mod topics;
mod undo;
mod watch;
