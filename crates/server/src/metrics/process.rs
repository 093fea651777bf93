//! The standard Prometheus process metrics. Values that `/proc` does not provide are omitted.

use procfs::process::Process;
use procfs::{ProcResult, WithCurrentSystemInfo, boot_time_secs, ticks_per_second};

use super::page::{Page, number};

/// Adds the process metrics to the page.
pub(super) fn add(page: &mut Page) {
    if let Err(error) = try_add(page) {
        tracing::debug!(%error, "some metrics of the process are missing");
    }
}

fn try_add(page: &mut Page) -> ProcResult<()> {
    let process = Process::myself()?;
    let stat = process.stat()?;
    let seconds = |ticks: u64| number(ticks) / number(ticks_per_second());
    page.counter(
        "process_cpu_seconds_total",
        "The processor time that the process has used.",
        seconds(stat.utime + stat.stime),
    );
    page.gauge(
        "process_resident_memory_bytes",
        "The memory that the process has.",
        number(stat.rss_bytes().get()),
    );
    page.gauge(
        "process_virtual_memory_bytes",
        "The address space that the process has.",
        number(stat.vsize),
    );
    page.gauge(
        "process_threads",
        "The threads of the process.",
        number(u64::try_from(stat.num_threads).unwrap_or(0)),
    );
    page.gauge(
        "process_start_time_seconds",
        "When the process began, in seconds since 1970.",
        number(boot_time_secs()?) + seconds(stat.starttime),
    );
    page.gauge("process_open_fds", "The files it has open.", number(process.fd_count()? as u64));
    if let procfs::process::LimitValue::Value(most) = process.limits()?.max_open_files.soft_limit {
        page.gauge("process_max_fds", "The files it may have open.", number(most));
    }
    Ok(())
}
