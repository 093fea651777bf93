//! The standard Prometheus process metrics. Values that `/proc` does not provide are omitted.

use procfs::process::Process;
use procfs::{ProcResult, WithCurrentSystemInfo, boot_time_secs, ticks_per_second};
use quorate_node::metrics::Sample;

use super::page::Page;

/// Adds the process metrics to the page.
pub(crate) fn add(page: &mut Page) {
    if let Err(error) = try_add(page) {
        tracing::debug!(%error, "cannot read all process metrics");
    }
}

fn try_add(page: &mut Page) -> ProcResult<()> {
    let process = Process::myself()?;
    let stat = process.stat()?;
    let seconds = |ticks: u64| ticks as f64 / ticks_per_second() as f64;
    let cpu = Sample::Counter(seconds(stat.utime + stat.stime));
    page.add("process_cpu_seconds_total", "Total user and system CPU time.", &[], cpu);
    page.gauge("process_resident_memory_bytes", "Resident memory size.", stat.rss_bytes().get());
    page.gauge("process_virtual_memory_bytes", "Virtual memory size.", stat.vsize);
    page.gauge(
        "process_threads",
        "The number of threads.",
        u64::try_from(stat.num_threads).unwrap_or(0),
    );
    let help = "The start time of the process, in seconds since the Unix epoch.";
    let started = Sample::Gauge(boot_time_secs()? as f64 + seconds(stat.starttime));
    page.add("process_start_time_seconds", help, &[], started);
    let open = process.fd_count()? as u64;
    for name in ["process_open_fds", "os_fd_used"] {
        page.gauge(name, "Open file descriptors.", open);
    }
    if let procfs::process::LimitValue::Value(most) = process.limits()?.max_open_files.soft_limit {
        for name in ["process_max_fds", "os_fd_limit"] {
            page.gauge(name, "The limit on open file descriptors.", most);
        }
    }
    Ok(())
}
