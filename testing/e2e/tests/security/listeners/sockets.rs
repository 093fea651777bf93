//! Unix sockets, port 0, both schemes on one port, and the source address of calls to peers.

use std::fs;
use std::net::UdpSocket;
use std::path::Path;
use std::process::Command;

use quorate_harness::clients::http::Request;
use quorate_harness::pki::Port;
use quorate_harness::process::{Process, WAIT_MAX, quorate, run_command};
use quorate_harness::{READY, ports};
use quorate_tls::Tls;
use rustix::process::Signal;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::{HOST, send, start};

fn command(directory: &Path, line: &str) -> Command {
    let mut command = quorate(&line.split_whitespace().collect::<Vec<_>>());
    command.current_dir(directory);
    command
}

fn succeeds(directory: &Path, line: &str) -> String {
    let outcome = run_command(&mut command(directory, line));
    assert_eq!(outcome.code, Some(0), "{line}: {outcome:?}");
    outcome.stdout
}

#[test]
fn a_member_starts_with_the_flags_of_the_integration_tests_of_kubernetes() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    let socket = directory.path().join("etcd.sock");
    let url = format!("unix://{}", socket.display());
    let line = format!(
        "--data-dir data --listen-client-urls {url} --advertise-client-urls http://127.0.0.111:0 \
         --listen-peer-urls http://127.0.0.1:0 --listen-metrics-urls unix:m --audit-log audit"
    );
    let mut member = Process::spawn(&mut command(path, &line));
    member.stderr.wait_for(READY);
    succeeds(path, &format!("put k v --endpoints {url}"));
    succeeds(path, "probe unix://m");
    let second = run_command(&mut command(path, &line));
    assert!(second.stderr.contains("the socket is already in use"), "{second:?}");
    member.kill();
    assert!(socket.exists());

    let mut member = Process::spawn(&mut command(path, &line));
    member.stderr.wait_for(READY);
    assert!(succeeds(path, "get k --endpoints unix:etcd.sock").contains('v'));
    succeeds(path, "role add r --endpoints unix:etcd.sock");
    member.signal(Signal::TERM);
    assert!(member.wait(WAIT_MAX).success());
    assert!(!socket.exists());
    let audit = fs::read_to_string(path.join("audit")).unwrap();
    assert!(audit.contains(r#""address":"unix:"#), "{audit}");
}

#[test]
fn the_log_has_the_port_that_was_chosen_for_port_0() {
    let directory = tempfile::tempdir().unwrap();
    let line = "serve --listen-client-urls http://127.0.0.1:0 --listen-peer-urls unix://p:1";
    let member = Process::spawn(&mut command(directory.path(), line));
    member.stderr.wait_for(READY);
    let line = member.stderr.wait_for("listening");
    let address = line.split_once("address=").unwrap().1;
    succeeds(directory.path(), &format!("put k v --endpoints {address}"));
}

#[test]
fn members_form_a_cluster_on_unix_sockets_with_and_without_tls() {
    for (scheme, certs) in [("unix", ""), ("unixs", "--certs certs/NAME")] {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        succeeds(path, "certs create n1=n1 n2=n2");
        let members = ["n1", "n2"].map(|name| {
            let line = format!(
                "serve --name NAME --listen-client-urls {scheme}://NAME:1 {certs} \
                 --listen-peer-urls {scheme}://NAME:2 \
             --initial-cluster n1={scheme}://n1:2,n2={scheme}://n2:2"
            );
            Process::spawn(&mut command(path, &line.replace("NAME", name)))
        });
        for member in &members {
            member.stderr.wait_for(READY);
        }
        let root = certs.replace("NAME", "root");
        succeeds(path, &format!("put k value {root} --endpoints {scheme}://n1:1"));
        assert!(
            succeeds(path, &format!("get k {root} --endpoints {scheme}:n2:1")).contains("value")
        );
        succeeds(path, &format!("status {root} --endpoints {scheme}://n1:1"));
        let anonymous = format!("get k --endpoints {scheme}://n1:1 --cacert certs/root/ca.crt");
        assert_ne!(run_command(&mut command(path, &anonymous)).code, Some(0));
    }
}

#[tokio::test]
async fn one_port_serves_both_schemes_and_still_verifies_certificates() {
    let port = ports::free();
    let cluster =
        start(&format!("--listen-client-http-urls http://{HOST}:{port},https://{HOST}:{port}"));
    let pki = cluster.pki();
    let request = || Request::new("GET", "/version");
    let _silent = TcpStream::connect((HOST, port)).await.unwrap();
    assert_eq!(request().send(port).unwrap().status, 200);
    assert_eq!(send(&pki.root, port, request()).await.unwrap().status, 200);
    for (label, config) in pki.refused(Port::Client) {
        send(&Tls::load(config).unwrap(), port, request()).await.expect_err(label);
    }
    assert_eq!(request().send(cluster.members[0].client_port).unwrap().status, 400);
}

#[tokio::test]
#[ignore = "needs a default route"]
async fn a_feature_gate_makes_a_member_call_from_its_advertised_address() {
    // Connecting selects an address of this host, and sends nothing.
    let route = UdpSocket::bind("0.0.0.0:0").unwrap();
    route.connect("192.0.2.1:1").expect("this test needs a default route; connect to a network");
    let own = route.local_addr().unwrap().ip().to_string();
    for (is_set, expected) in [(false, HOST), (true, own.as_str())] {
        let directory = tempfile::tempdir().unwrap();
        let peer = TcpListener::bind((HOST, 0)).await.unwrap();
        let line = format!(
            "--name a --listen-client-urls unix:c --listen-peer-urls unix:p \
             --initial-cluster a=http://{own}:1,b=http://{} \
             --feature-gates SetMemberLocalAddr={is_set}",
            peer.local_addr().unwrap()
        );
        let _member = Process::spawn(&mut command(directory.path(), &line));
        let (_, caller) = timeout(WAIT_MAX, peer.accept()).await.unwrap().unwrap();
        assert_eq!(caller.ip().to_string(), expected);
    }
}
