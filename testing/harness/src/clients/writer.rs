//! A light, continuous write load, so that the displays have activity to show.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_client::{Client, Options, PutOptions};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use crate::Cluster;

/// The number of concurrent writers.
const LANES: usize = 4;
const PAUSE: Duration = Duration::from_millis(10);

/// Running writers.
#[derive(Debug)]
pub struct Writer {
    stopping: Arc<AtomicBool>,
    lanes: Vec<JoinHandle<()>>,
}

impl Writer {
    /// Starts writing through all members. Errors are ignored.
    pub fn start(runtime: &Runtime, cluster: &Cluster) -> Self {
        let stopping = Arc::new(AtomicBool::new(false));
        let urls: Vec<_> = cluster.members.iter().map(|member| member.client_url()).collect();
        let lane = |lane: usize| {
            let stopping = stopping.clone();
            let options = Options::new().request_timeout(Duration::from_secs(1));
            // Creating a client requires a runtime context.
            let _inside = runtime.enter();
            let client = Client::connect(&urls, options).unwrap();
            runtime.spawn(async move {
                let mut count = 0;
                while !stopping.load(Ordering::Relaxed) {
                    count += 1;
                    let key = format!("sensor/{lane}/{}", count % 50);
                    // Some writes fail while there is no leader.
                    client.put(key, count.to_string(), PutOptions::new()).await.ok();
                    tokio::time::sleep(PAUSE).await;
                }
            })
        };
        let lanes = (0..LANES).map(lane).collect();
        Self { stopping, lanes }
    }

    /// Stops the writers after their current requests.
    pub fn stop(self, runtime: &Runtime) {
        self.stopping.store(true, Ordering::Relaxed);
        for lane in self.lanes {
            runtime.block_on(lane).unwrap();
        }
    }
}
