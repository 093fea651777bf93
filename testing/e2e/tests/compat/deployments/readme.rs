//! Runs the sections "Try it" and "Replace etcd" of `README.md`, and `docs/using/tour.md`, on
//! loopback and free ports.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};

use quorate_cluster::ports;
use quorate_cluster::process::{Process, run_command, without_settings};
use quorate_cluster::programs::{program, require, require_etcdctl, require_success};

use super::{READY, Site};

const README: &str = include_str!("../../../../../README.md");
const TOUR: &str = include_str!("../../../../../docs/using/tour.md");

/// Returns the indented blocks of a section, with continued lines joined.
fn blocks(document: &str, title: &str) -> Vec<String> {
    let section = document.split("\n## ").find(|text| text.starts_with(title)).unwrap();
    let blocks = section.split("\n\n").filter(|block| block.starts_with("    "));
    blocks.map(|block| block.replace("\\\n", "").replace("\n    ", "\n").trim().into()).collect()
}

fn install_clients(directory: &Path) {
    let etcdctl = require_etcdctl();
    symlink(etcdctl.canonicalize().unwrap(), directory.join("etcdctl")).unwrap();
    symlink(program(), directory.join("quorate")).unwrap();
}

/// Replaces the default client ports of `quorate dev`.
fn with_ports(text: &str, ports: [u16; 3]) -> String {
    let port = |rest: &str| {
        let mut known = ["2379", "22379", "32379"].into_iter().zip(ports);
        let found = known.find_map(|(old, new)| Some(format!("{new}{}", rest.strip_prefix(old)?)));
        found.unwrap_or_else(|| rest.to_owned())
    };
    text.split(':').map(port).collect::<Vec<_>>().join(":")
}

#[test]
#[ignore = "needs etcdctl, curl, and Python with urllib3"]
fn the_commands_of_try_it_and_the_tour_work() {
    let python = require("QUORATE_TEST_PYTHON", &["python3"], "install it");
    let need = "Python with urllib3; install it with pip";
    require_success(Command::new(&python).args(["-c", "import urllib3"]), need);
    require_success(Command::new("curl").arg("--version"), "curl; install it");

    let directory = tempfile::tempdir().unwrap();
    install_clients(directory.path());
    // With this file, curl reports an HTTP error in its exit status.
    fs::write(directory.path().join(".curlrc"), "fail\nnoproxy = *\n").unwrap();
    let ports = [(); 3].map(|()| ports::free_pair());
    let path = format!("{}:{}", directory.path().display(), std::env::var("PATH").unwrap());
    let shell = |line: &str| {
        let mut shell = Command::new("/bin/sh");
        without_settings(&mut shell);
        shell.arg("-c").arg(format!("exec {line}")).stdin(Stdio::null()).current_dir(&directory);
        shell.env("PATH", &path).env("CURL_HOME", directory.path());
        shell.env("PYTHONPATH", concat!(env!("CARGO_MANIFEST_DIR"), "/../../python/src"));
        shell.env("PYTHONDONTWRITEBYTECODE", "1");
        shell.env("QUORATE_ENDPOINTS", format!("127.0.0.1:{}", ports[0]));
        shell
    };
    let succeeds = |line: &str| {
        let outcome = run_command(&mut shell(line));
        assert_eq!(outcome.code, Some(0), "{line}: {outcome:?}");
        outcome.stdout
    };
    let list = ports.map(|port| port.to_string()).join(",");
    let dev = Process::spawn(&mut shell(&format!("quorate dev --client-ports {list}")));
    dev.stdout.wait_for("ready after");

    let mut output = String::new();
    let mut watch = None;
    let script = [blocks(README, "Try it"), blocks(TOUR, "Commands")].concat();
    for block in script.iter().map(|block| with_ports(block, ports)) {
        if !block.starts_with("from quorate import") {
            for line in block.lines() {
                if line.ends_with("# in another terminal") {
                    watch = Some(Process::spawn(&mut shell(line)));
                } else {
                    output += &succeeds(line);
                }
            }
        } else {
            fs::write(directory.path().join("example.py"), block).unwrap();
            succeeds(&format!("'{}' example.py", python.display()));
            assert_eq!(succeeds("quorate get a"), "a\nb\n");
        }
    }
    watch.expect("the tour has a watch").stdout.wait_for("services/web");
    assert_eq!(output.matches("greeting\nhello\n").count(), 2, "{output}");
    for text in ["one at a time\n", "Snapshot saved", "build main\n", "Ada", "\"role\""] {
        assert!(output.contains(text), "{text}: {output}");
    }
}

const HOSTS: [&str; 3] = ["10.0.0.1", "10.0.0.2", "10.0.0.3"];

/// Starts the program `etcd` on each host, as an unchanged unit file does.
fn start_units(site: &Site) -> Vec<Process> {
    let start = |(host, number)| {
        let line = format!(
            "etcd --name n{number} --data-dir /var/lib/etcd \
             --listen-client-urls http://{host}:2379 --advertise-client-urls http://{host}:2379 \
             --listen-peer-urls http://{host}:2380 \
             --initial-advertise-peer-urls http://{host}:2380 --initial-cluster \
             n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380,n3=http://10.0.0.3:2380"
        );
        site.start(host, &line, &[])
    };
    let members: Vec<_> = HOSTS.into_iter().zip(1..).map(start).collect();
    for member in &members {
        member.stderr.wait_for(READY);
    }
    members
}

#[test]
#[ignore = "needs etcd and etcdctl"]
fn the_commands_of_replace_etcd_yield_one_cluster() {
    let site = Site::etcd();
    install_clients(site.directory.path());
    let succeeds = |host: &str, line: &str| {
        let outcome = run_command(&mut site.command(host, line, &[]));
        assert_eq!(outcome.code, Some(0), "{line}: {outcome:?}");
        outcome.stdout
    };
    let script = blocks(README, "Replace etcd").join("\n");
    let [save, restore] = script.lines().collect::<Vec<_>>()[..] else { panic!("{script}") };
    let old = start_units(&site);
    site.assert_one_store(&HOSTS);
    succeeds(HOSTS[0], save);
    drop(old);

    let installed = site.directory.path().join("etcd");
    fs::remove_file(&installed).unwrap();
    symlink(program(), installed).unwrap();
    let snapshot = fs::read(site.home(HOSTS[0]).join("etcd.db")).unwrap();
    for (host, number) in HOSTS.into_iter().zip(1..) {
        fs::write(site.home(host).join("etcd.db"), &snapshot).unwrap();
        succeeds(host, &restore.replace("--name n1", &format!("--name n{number}")));
    }
    let _new = start_units(&site);
    succeeds(HOSTS[2], "quorate put owner n3 --endpoints http://10.0.0.3:2379");
    for host in HOSTS {
        site.assert_has_key(host);
        assert_eq!(site.client(host, 2379, &["get", "owner"]).stdout, "owner\nn3\n");
    }
}
