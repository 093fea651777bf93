//! The settings of a worker, which all parts of its run share.

use std::time::Duration;

use quorate_proto::v1::{ExtendRequest, NackRequest};

use super::options::millis;
use crate::client::Client;

/// The number of extensions within the visibility timeout. One of them may fail.
const EXTENSIONS_PER_PERIOD: u32 = 3;

/// The settings of a worker. The methods of [`Worker`](crate::Worker) describe them.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) client: Client,
    pub(super) topic: String,
    pub(super) concurrency: usize,
    pub(super) ack_within: Duration,
    pub(super) job_timeout: Option<Duration>,
    pub(super) backoff_min: Duration,
    pub(super) backoff_max: Duration,
    pub(super) stops_when_empty: bool,
    /// True if another process may acknowledge a job, which the worker cannot see.
    pub(super) has_outside_acks: bool,
}

impl Settings {
    /// Returns the time between two extensions of a delivery.
    pub(super) fn extension_interval(&self) -> Duration {
        self.ack_within / EXTENSIONS_PER_PERIOD
    }

    pub(super) fn extend_request(&self, deliveries: Vec<u64>) -> ExtendRequest {
        let ack_within_ms = millis(self.ack_within);
        ExtendRequest { topic: self.topic.clone(), deliveries, ack_within_ms, is_exclusive: false }
    }

    pub(super) fn nack_request(&self, deliveries: Vec<u64>) -> NackRequest {
        NackRequest { topic: self.topic.clone(), deliveries, ..NackRequest::default() }
    }
}
