//! End-to-end tests of topics: ordering, exactly-once delivery during failovers,
//! the command line, snapshots and backups.
//!
//! `QUORATE_QUEUE_MESSAGES` (2,000) sets the number of messages in the failover tests.

mod faults;
mod over_http;
mod snapshots;

use std::time::Duration;

use quorate_client::message::Message;
use quorate_client::{Client, Options};
use quorate_cluster::process::WAIT_MAX;
use quorate_cluster::{Cluster, exclusive};
use tokio::runtime::{Builder, Runtime};

fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap()
}

/// Returns a client of all members that tries member `first` first.
fn client(cluster: &Cluster, first: usize) -> Client {
    let count = cluster.members.len();
    let endpoints = (0..count).map(|n| cluster.members[(first + n) % count].client_url());
    let options = Options::new().connect_timeout(Duration::from_secs(1)).request_timeout(WAIT_MAX);
    Client::connect(endpoints, options).unwrap()
}

fn bodies(messages: &[Message]) -> Vec<String> {
    messages.iter().map(|message| String::from_utf8(message.body.to_vec()).unwrap()).collect()
}
