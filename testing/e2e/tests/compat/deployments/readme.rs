//! Runs the section "Replace etcd" of `docs/operating/from-etcd.md` on loopback and free ports.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use quorate_harness::process::{Process, run_command};
use quorate_harness::programs::{program, require_etcdctl};

use super::{READY, Site};

const GUIDE: &str = include_str!("../../../../../docs/operating/from-etcd.md");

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
    let script = blocks(GUIDE, "Replace etcd").join("\n");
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
