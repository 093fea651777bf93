//! The comparison of all endpoints, with which `status` and `doctor` find separate clusters.
//!
//! The report of one member cannot show them, because each cluster knows only its own members.

use std::fmt;

use quorate_client::Endpoint;
use quorate_server::report::{ClusterStatus, Lineage, Verdict};

/// An endpoint, and the lineage that it reports of itself.
#[derive(Clone, Debug)]
pub(in crate::cli) struct Responder {
    pub(in crate::cli) endpoint: Endpoint,
    pub(in crate::cli) lineage: Lineage,
}

/// Two endpoints that cannot belong to one cluster.
#[derive(Debug)]
pub(in crate::cli) struct Split {
    first: String,
    second: String,
    reason: String,
}

impl Split {
    /// Returns the first pair of `responders` that has a conflict.
    pub(in crate::cli) fn find(responders: &[Responder]) -> Option<Self> {
        for (position, first) in responders.iter().enumerate() {
            for second in &responders[position + 1..] {
                let Some(reason) = first.lineage.conflict(&second.lineage) else { continue };

                let first = first.endpoint.as_given().to_owned();
                let second = second.endpoint.as_given().to_owned();
                return Some(Self { first, second, reason });
            }
        }

        None
    }
}

impl fmt::Display for Split {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { first, second, reason } = self;
        write!(
            f,
            "{first} and {second} belong to separate clusters, because {reason}; if they should \
             be one, see docs/recovering/repair.md#split-cluster"
        )
    }
}

/// Returns the verdict on a cluster, which includes the `split` of its endpoints.
pub(in crate::cli) fn verdict(cluster: &ClusterStatus, split: Option<&Split>) -> Verdict {
    let mut verdict = Verdict::of(cluster);
    if let Some(Split { first, second, reason }) = split {
        verdict.add_split(first, second, reason);
    }
    verdict
}
