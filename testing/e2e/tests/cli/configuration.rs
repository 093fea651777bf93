//! Clusters that start from a cluster file, and the errors for invalid files.

use std::fs;
use std::path::Path;
use std::process::Command;

use quorate_client::{Client, MemberListOptions, Options, PutOptions, RangeOptions};
use quorate_harness::process::{Outcome, Process, WAIT_MAX, quorate, run};
use quorate_harness::{READY, ports};

/// Starts a member from a file, in the file's directory.
fn serve(file: &Path, member: &str) -> Process {
    let mut command = quorate(&["serve", "--member", member, "--config"]);
    Process::spawn(command.arg(file).current_dir(file.parent().expect("it is in a directory")))
}

fn client(port: u16) -> Client {
    let options = Options::new().request_timeout(WAIT_MAX);
    Client::connect([format!("127.0.0.1:{port}")], options).expect("the endpoint is valid")
}

/// Asserts that three members started from one file form one cluster.
async fn is_one_cluster(file: &Path, members: [&str; 3], clients: [u16; 3]) {
    let processes = members.map(|member| serve(file, member));
    for process in &processes {
        process.stderr.wait_for(READY);
    }
    client(clients[0])
        .put("greeting", "hello", PutOptions::new())
        .await
        .expect("the member responds");
    let read =
        client(clients[2]).get("greeting", RangeOptions::new()).await.expect("the member responds");
    assert_eq!(read.kvs[0].value, "hello");
    let listed = client(clients[1])
        .member_list(MemberListOptions::new())
        .await
        .expect("the member responds");
    assert_eq!(listed.members.len(), 3);
}

#[tokio::test]
async fn three_members_come_from_one_json_file() {
    let dir = tempfile::tempdir().unwrap();
    let clients: [u16; 3] = std::array::from_fn(|_| ports::free());
    let addresses: Vec<_> = clients
        .iter()
        .map(|port| {
            let peer = ports::free();
            format!(r#"{{"ip": "127.0.0.1", "port": {port}, "internal_port": {peer}}}"#)
        })
        .collect();
    let file = dir.path().join("cluster.json");
    fs::write(&file, format!(r#"{{"addresses": [{}]}}"#, addresses.join(", "))).unwrap();
    is_one_cluster(&file, ["0", "1", "2"], clients).await;

    // The default data directory is named after the member.
    assert!(dir.path().join("1.quorate").exists());
}

/// Asserts that a listen URL set by `configure` overrides the file.
async fn comes_before_the_file(configure: impl Fn(&mut Command, &str)) {
    let dir = tempfile::tempdir().expect("the directory is writable");
    let [in_file, overridden, peer] = std::array::from_fn(|_| ports::free());
    let file = dir.path().join("cluster.toml");
    let text = format!(
        "[[member]]\nname = 'a'\npeer = '127.0.0.1:{peer}'\nclient = '127.0.0.1:{in_file}'\n"
    );
    fs::write(&file, text).expect("the directory is writable");
    let mut command = quorate(&["serve", "--member", "0", "--config"]);
    command.arg(&file).current_dir(dir.path());
    configure(&mut command, &format!("http://127.0.0.1:{overridden}"));
    let process = Process::spawn(&mut command);
    process.stderr.wait_for(READY);
    client(overridden).put("a", "b", PutOptions::new()).await.expect("the member responds");
}

#[tokio::test]
async fn flags_and_environment_come_before_the_file() {
    let by_flag = |command: &mut Command, url: &str| {
        command.args(["--listen-client-urls", url]);
    };
    comes_before_the_file(by_flag).await;
    let by_environment = |command: &mut Command, url: &str| {
        command.env("QUORATE_LISTEN_CLIENT_URLS", url);
    };
    comes_before_the_file(by_environment).await;
}

#[test]
fn a_file_is_checked_without_starting_anything() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("cluster.json");
    let path = file.to_str().unwrap();
    fs::write(&file, r#"{"addresses": [{"ip": "10.1.2.3", "port": 7000}]}"#).unwrap();
    let Outcome { code, stdout, .. } = run(&["config", "check", path]);
    assert_eq!(code, Some(0));
    for text in [": OK", "http://10.1.2.3:7000", "http://10.1.2.3:17000", "1000 to 2000 ms"] {
        assert!(stdout.contains(text), "'{text}' is missing: {stdout}");
    }
    let Outcome { stdout, .. } = run(&["config", "check", path, "--json"]);
    let report: serde_json::Value = serde_json::from_str(&stdout).unwrap();
    assert_eq!(report["members"][0]["name"], "0");
    assert_eq!(report["election_timeout_ms"], serde_json::json!([1000, 2000]));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "something was written");
}

#[test]
fn a_file_error_is_one_line() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("cluster.toml");
    let path = file.to_str().unwrap();
    let text = "[[member]]\nname = 'a'\npeer = 'h:1'\nclient = 'h:2'\n\
                [[member]]\nname = 'b'\npeer = 'h:3'\nclient = 'h:1'\n";
    fs::write(&file, text).unwrap();
    for arguments in [&["config", "check", path][..], &["serve", "--config", path, "--member", "b"]]
    {
        let Outcome { code, stdout, stderr } = run(arguments);
        assert_eq!((code, stdout.as_str()), (Some(1), ""), "{arguments:?}: {stderr}");
        let expected = format!(
            "Error: {path}, line 5: b has the address h:1, which a already uses (line 1); \
             addresses must be unique\n"
        );
        assert_eq!(stderr, expected, "{arguments:?}");
    }
    let Outcome { code, stderr, .. } = run(&["config", "check", "/no/such/file"]);
    assert_eq!(code, Some(1));
    assert!(stderr.contains("/no/such/file cannot be read"), "{stderr}");
    // --member requires --config.
    assert_eq!(run(&["serve", "--member", "a"]).code, Some(2));
}

#[test]
fn a_member_listens_for_the_others_at_several_urls() {
    let dir = tempfile::tempdir().unwrap();
    let [client, one, two] = std::array::from_fn(|_| ports::free_address());
    let mut command = quorate(&["serve"]);
    command.arg(format!("--listen-client-urls=http://{client}"));
    command.arg(format!("--listen-peer-urls=http://{one},http://{two}"));
    let process = Process::spawn(command.current_dir(dir.path()));
    process.stderr.wait_for(READY);
    for address in [one, two] {
        std::net::TcpStream::connect(&address).expect("the member listens there");
    }
}
