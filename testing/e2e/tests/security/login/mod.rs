//! The tests of logins that need a browser or a process. `compat/etcdctl/users.rs` tests JWT.

mod dashboard;
mod restored;

use quorate_harness::clients::login::{auth_call, bearer, login, read};
use quorate_harness::process::run_command;
use quorate_harness::{Cluster, Member};
use serde_json::Value;

const PASSWORD: &str = "first secret";

/// Configures members that enable users at their first start.
fn configure(count: usize, password: &str) -> Cluster {
    let mut cluster = Cluster::new(count);
    for member in &mut cluster.members {
        let file = member.data_dir.with_extension("password");
        std::fs::write(&file, password).unwrap();
        member.flags.push(format!("--root-password-file={}", file.display()));
        member.flags.push("--bcrypt-cost=4".into());
    }
    cluster
}

fn start(count: usize) -> Cluster {
    let mut cluster = configure(count, PASSWORD);
    cluster.start_all();
    cluster
}

fn token(member: &Member, name: &str, password: &str) -> String {
    bearer(&login(name, password).send(member.client_port).unwrap())
}

fn status(member: &Member, token: &str) -> u16 {
    read(token).send(member.client_port).unwrap().status
}

fn change(member: &Member, token: &str, path: &str, body: &Value) {
    let answer = auth_call(token, path, body).send(member.client_port).unwrap().json();
    assert!(answer["header"].is_object(), "{path}: {answer}");
}

#[test]
fn a_root_password_above_72_bytes_prevents_the_start() {
    let outcome = run_command(&mut configure(1, &"x".repeat(73)).members[0].command());
    assert!(outcome.stderr.contains("72 bytes"), "{}", outcome.stderr);
}
