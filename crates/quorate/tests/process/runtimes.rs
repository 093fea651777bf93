//! The two runtimes of a member, and the variable that selects one.

use std::fs;

use quorate_client::{PutOptions, RangeOptions};
use quorate_harness::Cluster;
use quorate_harness::process::{Process, WAIT_MAX, WORKERS_VARIABLE, run_command};

/// Returns the number of threads whose name begins with `prefix`, as Linux lists them.
fn count_threads(process: &Process, prefix: &str) -> usize {
    let threads = fs::read_dir(format!("/proc/{}/task", process.id())).unwrap();
    let names = threads.flat_map(|thread| fs::read_to_string(thread.unwrap().path().join("comm")));
    names.filter(|name| name.starts_with(prefix)).count()
}

/// Starts a member with TLS and this number of workers, and checks that it serves.
async fn start_with_workers(workers: &str) -> Cluster {
    let mut cluster = Cluster::start_tls(1);
    let member = &mut cluster.members[0];
    member.kill();
    member.process = Some(Process::spawn(member.command().env(WORKERS_VARIABLE, workers)));
    member.wait_until_ready();

    let client = member.client(WAIT_MAX);
    client.put("k", "v", PutOptions::new()).await.unwrap();
    let found = client.get("k", RangeOptions::new()).await.unwrap();
    assert_eq!(found.kvs[0].value, "v");
    cluster
}

#[tokio::test]
async fn the_variable_sizes_the_runtime_and_the_handshake_threads() {
    // The clients get one such thread for every two workers, and the peers always get one.
    for (workers, handshake_threads) in [("1", 1 + 1), ("12", 6 + 1)] {
        let mut cluster = start_with_workers(workers).await;

        // Only Linux lists the threads of a process in `/proc`.
        if cfg!(target_os = "linux") {
            let process = cluster.members[0].process();
            assert_eq!(count_threads(process, "quorate-accept"), handshake_threads, "{workers}");
        }
    }
}

#[test]
fn an_invalid_number_of_workers_is_refused() {
    let cluster = Cluster::new(1);
    for value in ["0", "two", "-1", "1025"] {
        let outcome = run_command(cluster.members[0].command().env(WORKERS_VARIABLE, value));

        assert_eq!(outcome.code, Some(1), "{outcome:?}");
        assert!(
            outcome.stderr.contains(&format!("{WORKERS_VARIABLE} is '{value}'")),
            "{outcome:?}"
        );
    }
}
