//! The results of the checks of `/livez` and `/readyz`.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_node::internal::metric_table;

use super::page::Page;

metric_table! {
    /// The results of one check.
    struct Check {
        /// 1 if the check passed when it last ran.
        is_healthy: Gauge = "etcd_server_healthcheck",
        /// The number of runs of each check.
        successes: Counter = "etcd_server_healthchecks_total" {"status" = "success"},
        /// The number of runs of each check.
        failures: Counter = "etcd_server_healthchecks_total" {"status" = "error"},
    }
}

/// The identity of a check.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct CheckId {
    probe: &'static str,
    name: &'static str,
}

/// The results by probe and check.
#[derive(Debug, Default)]
pub(crate) struct Probes {
    checks: Mutex<BTreeMap<CheckId, Check>>,
}

impl Probes {
    /// Records one run of the check `name`.
    pub(crate) fn on_check(&self, probe: &'static str, name: &'static str, is_healthy: bool) {
        let mut checks = self.checks.lock();
        let check = checks.entry(CheckId { probe, name }).or_default();

        check.is_healthy.set(is_healthy.into());
        if is_healthy {
            check.successes.increment();
        } else {
            check.failures.increment();
        }
    }

    /// Adds the results of the checks that have run.
    pub(crate) fn add_to(&self, page: &mut Page) {
        let checks = self.checks.lock();
        for (id, check) in checks.iter() {
            page.table(check, &[("type", id.probe), ("name", id.name)]);
        }
    }
}
