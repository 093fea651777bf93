//! A shutdown signal during the start.

use quorate_harness::process::{Process, WAIT_MAX, quorate};
use quorate_harness::{in_time, ports, wait_for};
use rustix::process::Signal;
use tokio::net::TcpListener;

fn assert_terminates_cleanly(mut process: Process) {
    process.signal(Signal::TERM);
    let status = process.wait(WAIT_MAX);
    assert!(status.success(), "{status}: {}", process.stderr.text());
}

#[tokio::test]
async fn a_member_that_waits_for_its_cluster_stops_cleanly() {
    let directory = tempfile::tempdir().unwrap();
    let silent_peer = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let other = silent_peer.local_addr().unwrap();
    let own = ports::free_address();

    let mut command = quorate(&["serve", "--name=n2", "--initial-cluster-state=existing"]);
    command.arg(format!("--initial-cluster=n1=http://{other},n2=http://{own}"));
    command.arg(format!("--listen-peer-urls=http://{own}"));
    command.arg(format!("--listen-client-urls=http://{}", ports::free_address()));
    let process = Process::spawn(command.current_dir(directory.path()));

    let _connection = in_time(silent_peer.accept()).await.unwrap();
    assert_terminates_cleanly(process);
}

#[tokio::test]
async fn a_local_cluster_that_is_starting_stops_cleanly() {
    let directory = tempfile::tempdir().unwrap();
    let client_ports = [(); 3].map(|()| ports::free_pair().to_string()).join(",");

    let mut command = quorate(&["dev", "--client-ports", &client_ports, "--data-dir"]);
    let process = Process::spawn(command.arg(directory.path()));

    let first = directory.path().join("dev1");
    wait_for("the first member's directory", async || first.exists().then_some(())).await;
    assert_terminates_cleanly(process);
}
