//! The worst requests of each attacker.

use quorate_harness::costly::{Attacker, Request};

use crate::support::Outcome;

/// A size just below the default of `--max-request-bytes`.
const LARGE: usize = 1_400_000;
/// A size that a member may handle without another thread.
const MEDIUM: usize = 30_000;
/// The size of a flat transaction.
const SMALL: usize = 2000;

/// The sizes in which the requests are generated.
pub(crate) const SIZES: [usize; 3] = [SMALL, MEDIUM, LARGE];

/// A request's name, and the smallest size at which the generator builds it in that form.
type Choice = (&'static str, usize);

/// The requests that a member handles, at least in part, without a login.
const ANONYMOUS: &[Choice] = &[
    ("GET /metrics: plain", SMALL),
    ("GET /readyz: many parameters", LARGE),
    ("gRPC Authenticate: wrong password", SMALL),
    ("JSON Authenticate: unknown fields", SMALL),
    ("JSON AuthStatus: unknown fields", LARGE),
    ("gRPC Watch: many filters", LARGE),
    ("gRPC Watch: invalid watchers", LARGE),
    ("JSON Watch: invalid watchers", LARGE),
    ("JSON Watch: many filters", MEDIUM),
];

/// The requests that need no permission, or are decoded before they are denied.
const NO_ROLE: &[Choice] = &[
    ("gRPC Authenticate: right password", SMALL),
    ("gRPC Times: many revisions", MEDIUM),
    ("gRPC LeaseLeases: unknown fields", SMALL),
    ("gRPC LeaseKeepAlive: missing lease", LARGE),
    ("gRPC Status: unknown fields", LARGE),
    ("POST /executeCommand: many quotes", LARGE),
    ("PUT /kv: too many pairs", LARGE),
    ("JSON Txn: deep puts", LARGE),
    ("gRPC Txn: deep puts", MEDIUM),
    ("gRPC Txn: deep puts", LARGE),
];

/// The costly reads, and then the costly writes. Large values would only fill the quota.
const ONE_PREFIX: &[Choice] = &[
    ("GET /kv: large values", SMALL),
    ("JSON Range: all pairs by value", SMALL),
    ("gRPC Watch: filtered histories", MEDIUM),
    ("gRPC Txn: sorted short range", SMALL),
    ("gRPC Append: many messages", MEDIUM),
    ("gRPC Ack: unknown deliveries", MEDIUM),
    ("gRPC Txn: compared keys", LARGE),
    ("gRPC Txn: deleted tombstones", LARGE),
    ("gRPC Txn: deep puts", LARGE),
    ("gRPC Txn: sorted short range, and a put", MEDIUM),
    ("gRPC Txn: sorted keys, and a put", SMALL),
    ("gRPC Txn: sorted old values, and a put", LARGE),
];

/// The requests whose access check examines every range of the user.
const MANY_RANGES: &[Choice] = &[
    ("gRPC List: all ranges", SMALL),
    ("gRPC LeaseTimeToLive: scattered lease", SMALL),
    ("gRPC LeaseKeepAlive: scattered lease", LARGE),
    ("gRPC Put: scattered lease", SMALL),
    ("gRPC Txn: leased puts", MEDIUM),
];

/// The requests that an attacker repeats for a part of the attack.
pub(crate) struct Phase {
    pub(crate) name: String,
    pub(crate) requests: Vec<Request>,
}

impl Phase {
    pub(crate) fn of(request: &Request) -> Self {
        Self { name: request.to_string(), requests: vec![request.clone()] }
    }
}

/// Returns one phase for each of an attacker's worst requests, and a last one with all of them.
pub(crate) fn worst(attacker: Attacker, requests: &[Request]) -> Outcome<Vec<Phase>> {
    let choices = match attacker {
        Attacker::Anonymous => ANONYMOUS,
        Attacker::NoRole => NO_ROLE,
        Attacker::OnePrefix => ONE_PREFIX,
        Attacker::ManyRanges => MANY_RANGES,
    };

    let mut chosen = Vec::new();
    for &(name, size) in choices {
        let found = requests.iter().find(|request| request.name == name && request.size == size);
        chosen.push(found.ok_or(format!("the generator has no '{name}' of {size} bytes"))?.clone());
    }

    let mut phases: Vec<_> = chosen.iter().map(Phase::of).collect();
    phases.push(Phase { name: "all at once".into(), requests: chosen });
    Ok(phases)
}
