//! A reader of the `/metrics` page of quorate and etcd.

use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

use super::{Cluster, Outcome};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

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
