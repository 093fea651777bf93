//! The standard Prometheus process metrics. Values that the system does not provide are omitted.

use quorate_node::internal::metrics::Sample;
use rustix::process::{Resource, getrlimit};

use crate::metrics::page::Page;

/// Adds the process metrics to the page.
pub(crate) fn add(page: &mut Page) {
    let Some(usage) = quorate_os::usage() else { return };

    let cpu = Sample::Counter(usage.cpu_seconds);
    page.add("process_cpu_seconds_total", "Total user and system CPU time.", &[], cpu);

    page.gauge("process_resident_memory_bytes", "Resident memory size.", usage.resident_bytes);
    page.gauge("process_virtual_memory_bytes", "Virtual memory size.", usage.virtual_bytes);
    if let Some(threads) = usage.threads {
        page.gauge("process_threads", "The number of threads.", threads);
    }

    let help = "The start time of the process, in seconds since the Unix epoch.";
    page.add("process_start_time_seconds", help, &[], Sample::Gauge(usage.started));

    // Each of these numbers has the standard name, and etcd's own.
    for name in ["process_open_fds", "os_fd_used"] {
        page.gauge(name, "Open file descriptors.", usage.open_files);
    }
    if let Some(limit) = getrlimit(Resource::Nofile).current {
        for name in ["process_max_fds", "os_fd_limit"] {
            page.gauge(name, "The limit on open file descriptors.", limit);
        }
    }
}
