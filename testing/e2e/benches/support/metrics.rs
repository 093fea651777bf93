//! A reader of the `/metrics` page of quorate and etcd.

use std::io::Write as _;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use super::{Cluster, Outcome};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_PAUSE: Duration = Duration::from_millis(250);
const SNAPSHOTS_WAIT_MAX: Duration = Duration::from_secs(900);

/// The metrics of one member at one time.
pub(crate) struct Metrics(String);

impl Metrics {
    pub(crate) async fn fetch(cluster: &Cluster, member: usize) -> Outcome<Self> {
        let address = cluster.urls[member].trim_start_matches("http://").to_owned();
        let fetch = move || {
            let mut stream = TcpStream::connect(&address)?;
            stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
            // HTTP/1.0 has no chunks, and the server closes the connection after the response.
            let request = format!("GET /metrics HTTP/1.0\r\nHost: {address}\r\n\r\n");
            stream.write_all(request.as_bytes())?;
            Ok(Self(std::io::read_to_string(stream)?))
        };
        tokio::task::spawn_blocking(fetch).await?
    }

    /// Returns the sum of a metric over all its labels, if the member reports it.
    pub(crate) fn find(&self, name: &str) -> Option<f64> {
        let samples = self.0.lines().filter(|line| line.split([' ', '{']).next() == Some(name));
        let values = samples.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
        values.reduce(|sum, value| sum + value)
    }

    /// Returns a metric that the member must report.
    pub(crate) fn require(&self, name: &str) -> Outcome<f64> {
        Ok(self.find(name).ok_or_else(|| format!("the member does not report {name}"))?)
    }
}

/// Waits until each member has taken `count` more snapshots.
pub(crate) async fn snapshots(cluster: &Cluster, count: f64) -> Outcome<()> {
    let before = snapshots_taken(cluster).await?;
    let begun = Instant::now();
    while begun.elapsed() < SNAPSHOTS_WAIT_MAX {
        tokio::time::sleep(POLL_PAUSE).await;
        let taken = snapshots_taken(cluster).await?;
        if taken.iter().zip(&before).all(|(now, before)| count <= now - before) {
            return Ok(());
        }
    }
    Err(format!("a member did not take {count} snapshots in time").into())
}

/// Returns the number of snapshots that each member has taken.
pub(crate) async fn snapshots_taken(cluster: &Cluster) -> Outcome<Vec<f64>> {
    let mut counts = Vec::new();
    for member in 0..cluster.urls.len() {
        let metrics = Metrics::fetch(cluster, member).await?;
        counts.push(metrics.require("quorate_snapshots_taken_total")?);
    }
    Ok(counts)
}
