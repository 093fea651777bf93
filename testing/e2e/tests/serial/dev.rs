//! The speed of `quorate dev`. Its other tests are in `crates/quorate/tests/process`.

use std::time::{Duration, Instant};

use quorate_cluster::process::{Process, WAIT_MAX, quorate};
use quorate_cluster::{exclusive, ports};
use rustix::process::Signal;

/// The maximum time from the start until the cluster is ready.
const READY_MAX: Duration = Duration::from_secs(3);

/// The maximum time from Ctrl-C until the process exits.
const STOP_MAX: Duration = Duration::from_secs(2);

#[test]
fn dev_starts_and_stops_quickly() {
    let _guard = exclusive();
    let directory = tempfile::tempdir().unwrap();
    let ports = [(); 3].map(|()| ports::free_pair().to_string());
    let mut command = quorate(&["dev", "--client-ports", &ports.join(",")]);
    command.current_dir(directory.path());

    for run in ["first", "second"] {
        let begun = Instant::now();
        let mut process = Process::spawn(&mut command);
        process.stdout.wait_for("ready after");
        assert!(begun.elapsed() <= READY_MAX, "the {run} start took {:?}", begun.elapsed());

        let begun = Instant::now();
        process.signal(Signal::INT);
        assert!(process.wait(WAIT_MAX).success(), "{}", process.stderr.text());
        assert!(begun.elapsed() <= STOP_MAX, "the {run} stop took {:?}", begun.elapsed());
    }
}
