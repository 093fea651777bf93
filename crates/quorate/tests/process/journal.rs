//! The levels of the log's lines under systemd.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;

use quorate_harness::ports;
use quorate_harness::process::quorate;

/// Starts a member that logs a warning, and then fails. Returns its standard error, which is a
/// file. `JOURNAL_STREAM` names that file, or else another one.
fn log_of_failed_start(is_journal: bool, flags: &[&str]) -> String {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("log");
    let log = fs::File::create(&path).unwrap();
    let stream = fs::metadata(if is_journal { &path } else { directory.path() }).unwrap();

    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let client = format!("--listen-client-urls=http://{}", taken.local_addr().unwrap());
    let peer = format!("--listen-peer-urls=http://{}", ports::free_address());

    let mut command = quorate(&[&["serve", &client, &peer], flags].concat());
    command.env("JOURNAL_STREAM", format!("{}:{}", stream.dev(), stream.ino()));
    command.env("QUORATE_DATA_DIRE", "misspelled");
    assert!(!command.current_dir(directory.path()).stderr(log).status().unwrap().success());
    fs::read_to_string(path).unwrap()
}

#[test]
fn each_line_for_the_journal_begins_with_its_level() {
    for format in ["--log-format=text", "--log-format=json"] {
        let log = log_of_failed_start(true, &[format]);
        assert!(log.lines().all(|line| line.starts_with('<')), "{log}");

        let warning = log.lines().find(|line| line.contains("QUORATE_DATA_DIRE"));
        assert!(warning.is_some_and(|line| line.starts_with("<4>")), "{log}");
        assert!(log.lines().last().is_some_and(|line| line.starts_with("<3>")), "{log}");
    }

    let log = log_of_failed_start(true, &["--log-level=loud"]);
    assert!(log.starts_with("<3>Error: "), "{log}");
}

#[test]
fn a_redirected_log_has_no_prefixes_although_it_inherits_the_variable() {
    let log = log_of_failed_start(false, &[]);
    assert!(log.contains("Error: ") && !log.lines().any(|line| line.starts_with('<')), "{log}");
}
