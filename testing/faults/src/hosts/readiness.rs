//! Probes `/readyz`, and checks that a member that stays ready finishes requests.

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, bail};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::MEMBERS;
use super::clients::{Call, Method};
use super::host::PROBE_PORT;
use super::network::address;
use crate::cluster::name;

/// The default timeout of a probe in Kubernetes.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

const PROBE_INTERVAL: Duration = Duration::from_millis(200);

/// The time for which the requests of a ready member may fail. A client may need a part of it to
/// connect again.
const UNNOTICED_MAX: Duration = Duration::from_secs(6);

/// The times at which each member was not ready.
#[derive(Debug, Default)]
pub(super) struct Probes(RefCell<[Vec<Instant>; MEMBERS]>);

impl Probes {
    pub(super) async fn run(self: Rc<Self>, member: usize) {
        loop {
            if !is_ready(member).await {
                self.0.borrow_mut()[member].push(Instant::now());
            }
            sleep(PROBE_INTERVAL).await;
        }
    }

    /// Fails if a member passed all probes, while all puts or all reads of its own client failed.
    pub(super) fn check(&self, calls: &[Call]) -> Result<()> {
        for (member, unready) in self.0.borrow().iter().enumerate() {
            for method in [Method::Put, Method::Get] {
                let own = calls.iter().filter(|it| (it.client, it.method) == (member, method));
                let longest = longest_unnoticed_failure(own, unready);
                if UNNOTICED_MAX < longest {
                    let member = name(member);
                    bail!("{member} stayed ready, but each {method:?} failed for {longest:.1?}");
                }
            }
        }
        Ok(())
    }
}

/// Returns the longest time in which only failing calls began, and no probe failed.
fn longest_unnoticed_failure<'a>(
    calls: impl Iterator<Item = &'a Call>,
    unready: &[Instant],
) -> Duration {
    let mut calls: Vec<_> = calls.collect();
    calls.sort_by_key(|call| call.begun);

    let mut longest = Duration::ZERO;
    let mut failing: Option<Range<Instant>> = None;
    for call in calls {
        let earlier = failing.take();
        if call.succeeded {
            continue;
        }
        let is_noticed =
            |it: &Range<Instant>| unready.iter().any(|at| (it.end..call.begun).contains(at));
        let start = earlier.filter(|it| !is_noticed(it)).map_or(call.begun, |it| it.start);
        longest = longest.max(call.begun - start);
        failing = Some(start..call.begun);
    }
    longest
}

/// Returns true if a member passes a probe.
pub(super) async fn is_ready(member: usize) -> bool {
    probe(member).await.is_some_and(|response| response.split(' ').nth(1) == Some("200"))
}

/// Returns the response to a probe, with its headers.
pub(super) async fn probe(member: usize) -> Option<String> {
    let exchange = async {
        let host = address(member);
        let mut stream = TcpStream::connect((host, PROBE_PORT)).await?;
        stream
            .write_all(format!("GET /readyz HTTP/1.0\r\nHost: {host}\r\n\r\n").as_bytes())
            .await?;

        let mut response = String::new();
        stream.read_to_string(&mut response).await.map(|_| response)
    };
    timeout(PROBE_TIMEOUT, exchange).await.ok()?.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_failures_without_a_success_or_a_failed_probe_count() {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let check = |success: u64, unready: Vec<Instant>| {
            let call = |second| Call {
                client: 1,
                method: Method::Put,
                begun: at(second),
                succeeded: second == success,
            };
            let calls: Vec<_> = (0..=10).rev().map(call).collect();
            Probes(RefCell::new([Vec::new(), unready, Vec::new()])).check(&calls)
        };

        let error = check(0, Vec::new()).unwrap_err();
        assert_eq!(error.to_string(), "n2 stayed ready, but each Put failed for 9.0s");
        assert!(check(5, Vec::new()).is_ok());
        assert!(check(0, vec![at(5)]).is_ok());
        assert!(check(0, vec![at(2)]).is_err(), "the member was ready again too early");
    }
}
