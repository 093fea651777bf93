//! Large values, which leave the memory for files (`docs/internals/values.md`).

use bytes::Bytes;
use quorate_client::{Client, PutOptions};
use quorate_harness::process::WAIT_MAX;

use crate::Cluster;

/// The size of a value.
pub const VALUE_BYTES: usize = 100_000;

/// The number of keys. Their values fill three files.
pub const KEYS: u64 = 40;

/// Returns the name of a key.
pub fn key(number: u64) -> String {
    format!("k{number:03}")
}

/// Returns a value that does not compress, and differs for each number.
pub fn value(number: u64) -> Bytes {
    let mut bytes = vec![0; VALUE_BYTES];
    fastrand::Rng::with_seed(number).fill(&mut bytes);
    bytes.into()
}

/// Starts members whose first values are in files and in no cache. Returns a client of the first.
pub async fn start_filled(size: usize) -> (Cluster, Client) {
    let mut cluster = Cluster::new(size)
        .with_flags(&["--snapshot-log-bytes=1000000", "--snapshot-trailing-bytes=0"]);
    cluster.start_all().await;

    let client = cluster.members[0].client(WAIT_MAX);
    for number in 0..KEYS {
        client.put(key(number), value(number), PutOptions::new()).await.unwrap();
    }

    for member in &cluster.members {
        member.metrics_where("three files", |page| 3.0 <= page.value("quorate_value_files")).await;
    }
    (cluster, client)
}
