//! The results of the health probes.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::page::{Page, flag, number};

#[derive(Debug, Default)]
pub(crate) struct Probes(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    health: Results,
    /// The results by probe and check.
    checks: BTreeMap<(&'static str, &'static str), Results>,
}

#[derive(Debug, Default)]
struct Results {
    successes: u64,
    failures: u64,
    is_healthy: bool,
}

impl Results {
    fn add(&mut self, is_healthy: bool) {
        self.is_healthy = is_healthy;
        self.successes += u64::from(is_healthy);
        self.failures += u64::from(!is_healthy);
    }
}

impl Probes {
    pub(crate) fn on_health(&self, is_healthy: bool) {
        self.state().health.add(is_healthy);
    }

    pub(crate) fn on_check(&self, probe: &'static str, check: &'static str, is_healthy: bool) {
        self.state().checks.entry((probe, check)).or_default().add(is_healthy);
    }

    pub(super) fn add_to(&self, page: &mut Page) {
        let State { health, checks } = &*self.state();
        let checks = checks.iter().map(|(&(probe, check), results)| {
            (vec![("type", probe.to_owned()), ("name", check.to_owned())], results)
        });
        page.counter(
            "etcd_server_health_success",
            "The number of successful requests for /health.",
            number(health.successes),
        );
        page.counter(
            "etcd_server_health_failures",
            "The number of failed requests for /health.",
            number(health.failures),
        );
        page.gauges(
            "etcd_server_healthcheck",
            "1 if the check passed when it last ran.",
            checks.clone().map(|(labels, results)| (labels, flag(results.is_healthy))),
        );
        page.counters(
            "etcd_server_healthchecks_total",
            "The number of runs of each check.",
            checks.flat_map(|(labels, results)| {
                [("success", results.successes), ("error", results.failures)].map(
                    |(status, count)| {
                        ([&labels[..], &[("status", status.to_owned())]].concat(), number(count))
                    },
                )
            }),
        );
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
