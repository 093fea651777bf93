//! End-to-end tests of the commands, of the dashboard, and of operating a cluster.

#![cfg(test)]

mod addresses;
mod configuration;
mod console;
mod coordination;
mod counters;
mod dashboard;
mod disaster;
mod doctor;
mod earlier_release;
mod faults;
mod files;
mod firefox;
mod first_start;
mod hosts;
mod jobs;
mod listings;
mod membership;
mod metrics;
mod mistakes;
mod move_leader;
mod overview;
mod repl;
mod reports;
mod s3_backup;
#[cfg(target_os = "linux")]
mod sandboxes;
mod separate_clusters;
mod shell;
mod single_member;
mod text;
mod tips;
mod topics;
mod undo;
mod watch;
