//! A generator of requests that cost a member much time, for every gRPC method and HTTP route.
//!
//! A [`DataSet`] has skewed data and the users. [`requests`] encodes the requests for it, and a
//! [`Sender`] sends them as one [`Attacker`]. A [`Comparison`] sends them to two data sets, and
//! checks that no cost grows without its price. The test `costs` measures memory for it, and the
//! benchmark `costly_requests` measures time.
//!
//! **Invariant:** the data and the requests depend only on the scale, the seed and the sizes.

mod comparison;
mod data;
mod json;
mod methods;
mod routes;
mod sender;
mod txns;

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;

pub use self::comparison::{Comparison, Finding, Meter, Price, Results, Rule, Sample, Subject};
pub use self::data::{Attacker, BYSTANDER, DataSet, Scale};
pub use self::sender::{Outcome, Sender};

/// The factor between the two data sets of a [`Comparison`].
const GROWTH: u8 = 4;

/// The header that makes a request part of a session.
const SESSION_HEADER: &str = "quorate-request";

/// Returns the costly requests for all methods and routes.
///
/// A request that can grow appears once for each of the `sizes`, with about that many bytes. A
/// member treats small and large requests differently, so either kind can be the worst.
///
/// The destructive requests come last, so that the others find the whole data set.
pub fn requests(data: &DataSet, sizes: &[usize]) -> Vec<Request> {
    let mut requests = Vec::new();
    for &bytes in sizes {
        let generator = Generator { data, bytes };
        requests.extend(methods::requests(generator));
        requests.extend(routes::requests(generator));
    }

    // Many requests are the same at every size.
    let mut seen = BTreeSet::new();
    requests.retain(|request| seen.insert((request.name.clone(), request.len())));

    requests.sort_by_key(|request| request.is_destructive);
    requests
}

/// An encoded request, or a stream of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The interface, the method and the shape, such as `gRPC Txn: deep puts`.
    pub name: String,
    /// The size for which the request was generated. See [`requests`].
    pub size: usize,
    /// The interface through which the request is sent.
    pub interface: Interface,
    /// True if the request may delete a part of the data set, or end its sender's login.
    pub is_destructive: bool,
    /// True if the call may wait for other clients, and thus never end.
    is_open_ended: bool,
    http_method: &'static str,
    /// The path with its query.
    target: String,
    body: Bytes,
}

impl Request {
    /// Returns the number of bytes without the headers.
    fn len(&self) -> usize {
        self.target.len() + self.body.len()
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({} bytes)", self.name, self.len())
    }
}

/// The interface of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interface {
    /// gRPC over HTTP/2.
    Grpc,
    /// etcd's JSON gateway over HTTP/1.
    Gateway,
    /// The HTTP routes over HTTP/1. etcd has only the probes.
    Rest,
}

/// The inputs from which requests are built.
#[derive(Clone, Copy)]
struct Generator<'a> {
    data: &'a DataSet,
    /// The size that a request should approach.
    bytes: usize,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn generate(seed: u64) -> Vec<Request> {
        requests(&DataSet::new(Scale::SMALL, seed), &[2048, 8192])
    }

    #[test]
    fn the_seed_determines_the_requests() {
        assert!(generate(1) == generate(1));
        assert!(generate(1) != generate(2));
    }

    #[test]
    fn only_a_request_that_can_grow_appears_in_each_size() {
        let requests = generate(1);
        let count = |name: &str| requests.iter().filter(|request| request.name == name).count();

        assert_eq!(count("gRPC Txn: deep puts"), 2);
        assert_eq!(count("gRPC Range: sorted values"), 1);
    }
}
