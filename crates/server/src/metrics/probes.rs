//! The results of the checks of `/livez` and `/readyz`.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use quorate_node::metric_table;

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

/// The results by probe and check.
#[derive(Debug, Default)]
pub(crate) struct Probes(Mutex<BTreeMap<(&'static str, &'static str), Check>>);

impl Probes {
    pub(crate) fn on_check(&self, probe: &'static str, name: &'static str, is_healthy: bool) {
        let mut checks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let check = checks.entry((probe, name)).or_default();
        check.is_healthy.set(is_healthy.into());
        if is_healthy { &check.successes } else { &check.failures }.increment();
    }

    pub(crate) fn add_to(&self, page: &mut Page) {
        for (&(probe, name), check) in &*self.0.lock().unwrap_or_else(PoisonError::into_inner) {
            page.table(check, &[("type", probe), ("name", name)]);
        }
    }
}
