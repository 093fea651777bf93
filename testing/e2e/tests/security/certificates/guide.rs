//! Runs the section "Secure a cluster" of `docs/operating/operations.md`, on loopback and free
//! ports.

use std::path::Path;
use std::process::{Command, Stdio};

use quorate_cluster::process::{Process, run_command};
use quorate_cluster::programs::program;
use quorate_cluster::{READY, ports};

const GUIDE: &str = include_str!("../../../../../docs/operating/operations.md");

fn script() -> String {
    let section = GUIDE.split("\n## ").find(|text| text.starts_with("Secure a cluster")).unwrap();
    let blocks = section.split("```sh\n").skip(1).map(|rest| rest.split_once("```").unwrap().0);
    let mut script = blocks.collect::<String>().replace("\\\n", "");
    for host in ["10.0.0.1", "10.0.0.2", "10.0.0.3"] {
        for port in [2379, 2380] {
            let local = format!("127.0.0.1:{}", ports::free());
            script = script.replace(&format!("{host}:{port}"), &local);
        }
        script = script.replace(host, "127.0.0.1");
    }
    assert!(script.split("://").skip(1).all(|rest| rest.starts_with("127.0.0.1:")), "{script}");
    script
}

#[test]
fn the_guide_leads_from_nothing_to_mutual_tls_and_users() {
    let directory = tempfile::tempdir().unwrap();
    let mut exports = String::new();
    let mut members = Vec::new();
    let mut refusals = 0;
    for line in script().lines() {
        let mut shell = Command::new("/bin/sh");
        shell.arg("-c").arg(format!("{exports}exec {line}")).stdin(Stdio::null());
        shell
            .current_dir(&directory)
            .env_clear()
            .env("PATH", Path::new(program()).parent().unwrap());
        if line.starts_with("export ") {
            exports += &format!("{line}\n");
        } else if line.starts_with("quorate serve ") {
            members.push(Process::spawn(&mut shell));
        } else {
            for member in &members {
                member.stderr.wait_for(READY);
            }
            let outcome = run_command(&mut shell);
            let is_expected = if let Some((_, text)) = line.split_once("# fails: ") {
                refusals += 1;
                outcome.code != Some(0) && outcome.stderr.contains(text)
            } else {
                let (_, text) = line.split_once("# prints: ").unwrap_or_default();
                outcome.code == Some(0) && outcome.stdout.contains(text)
            };
            assert!(is_expected, "{line}: {outcome:?}");
        }
    }
    assert_eq!((members.len(), refusals), (3, 2));
}
