//! Invalid settings cause a one-line error before anything is written.

use std::fs;
use std::net::TcpListener;

use quorate_harness::ports;
use quorate_harness::process::{Outcome, quorate, run_command};
use tempfile::TempDir;

/// The flags of a member, which each test makes invalid in one way.
struct Settings {
    directory: TempDir,
    flags: Vec<(&'static str, String)>,
}

impl Settings {
    fn valid() -> Self {
        let client = ports::free();
        let peer = ports::free();
        let flags = vec![
            ("--name", "n1".into()),
            ("--listen-client-urls", format!("http://127.0.0.1:{client}")),
            ("--listen-peer-urls", format!("http://127.0.0.1:{peer}")),
        ];
        Self { directory: tempfile::tempdir().unwrap(), flags }
    }

    /// Sets a flag, or replaces it.
    fn with(mut self, flag: &'static str, value: impl Into<String>) -> Self {
        self.flags.retain(|(known, _)| *known != flag);
        self.flags.push((flag, value.into()));
        self
    }

    fn value(&self, flag: &str) -> String {
        self.flags.iter().find(|(known, _)| *known == flag).unwrap().1.clone()
    }

    fn run(&self) -> Outcome {
        let data_dir = self.directory.path().join("data");
        let mut command = quorate(&["serve"]);
        command.current_dir(self.directory.path()).arg("--data-dir").arg(&data_dir);
        for (flag, value) in &self.flags {
            command.arg(format!("{flag}={value}"));
        }
        run_command(&mut command)
    }

    /// Asserts that the start writes nothing and fails with one line that contains all of `texts`.
    fn is_rejected(&self, texts: &[&str]) {
        let Outcome { code, stdout, stderr } = self.run();
        let case = format!("{:?}: {stderr}", self.flags);
        assert_eq!(code, Some(1), "{case}");
        assert_eq!(stdout, "", "{case}");
        assert!(
            stderr.starts_with("Error: ") && stderr.lines().count() == 1,
            "not one line: {case}"
        );
        for text in texts {
            assert!(stderr.contains(text), "'{text}' is missing: {case}");
        }
        assert!(!self.directory.path().join("data").exists(), "something was written: {case}");
    }
}

#[test]
fn wrong_usage_is_explained_with_status_2() {
    for (arguments, named) in [
        (&["serve", "--no-such-flag"][..], "--no-such-flag"),
        (&["no-such-command"][..], "no-such-command"),
        (&["serve", "--election-timeout", "soon"][..], "--election-timeout"),
        (&["serve", "--initial-cluster-state", "old"][..], "--initial-cluster-state"),
        (&["serve", "--auto-compaction-mode", "daily"][..], "periodic, revision"),
        (&["serve", "--auto-compaction-retention", "1d"][..], "use a duration such as 30m"),
        (&["dev", "--auto-compaction-retention=-1"][..], "use a duration such as 30m"),
        (&["dev", "--members", "0"][..], "--members"),
        (&["dev", "--members", "7"][..], "--members"),
        (&["get"][..], "<KEY>"),
        (&["get", "k", "--write-out", "xml"][..], "--write-out"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let outcome = run_command(quorate(arguments).current_dir(directory.path()));
        assert_eq!(outcome.code, Some(2), "{arguments:?}: {outcome:?}");
        assert!(outcome.stderr.starts_with("Error: "), "{arguments:?}: {outcome:?}");
        assert!(outcome.stderr.contains(named), "{arguments:?}: {outcome:?}");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0, "{arguments:?}");
    }
}

#[test]
fn a_variable_is_validated_like_its_flag() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = quorate(&["serve"]);
    command.current_dir(directory.path()).env("QUORATE_ELECTION_TIMEOUT", "soon");
    let outcome = run_command(&mut command);
    assert_eq!(outcome.code, Some(2), "{outcome:?}");
    assert!(
        outcome.stderr.contains("Error: QUORATE_ELECTION_TIMEOUT: invalid value 'soon'"),
        "{outcome:?}"
    );
}

#[test]
fn urls_to_listen_on() {
    for flag in ["--listen-client-urls", "--listen-peer-urls"] {
        for (url, reason) in [
            ("127.0.0.1:2379", "it does not begin with https:// or http://; use http://host:port"),
            (
                "ftp://127.0.0.1:2379",
                "it does not begin with https:// or http://; use http://host:port",
            ),
            ("http://127.0.0.1", "it has no port; use http://host:port"),
            ("unix:", "it has no valid path of a socket"),
            ("http://127.0.0.1:99999", "its port is not a number from 0 to 65535"),
            ("http://127.0.0.1:2379/path", "it has a path"),
            ("http://::1:2379", "its IPv6 address is not in brackets; use http://host:port"),
            ("http://192.0.2.1:2379", "cannot listen there"),
        ] {
            // The advertised URL defaults to the listen URL, so set a valid one explicitly.
            let settings = Settings::valid();
            let advertised = settings.value("--listen-peer-urls");
            let settings = settings.with("--initial-advertise-peer-urls", advertised);
            settings.with(flag, url).is_rejected(&[flag, url, reason]);
        }
    }
    Settings::valid()
        .with("--listen-client-urls", "")
        .is_rejected(&["--listen-client-urls is empty"]);
}

#[test]
fn advertised_urls() {
    for (url, reason) in [
        ("127.0.0.1:2380", "it does not begin with https:// or http://"),
        ("http://127.0.0.1", "it has no port"),
        ("http://127.0.0.1:x", "its port is not a number from 0 to 65535"),
    ] {
        let settings = Settings::valid().with("--initial-advertise-peer-urls", url);
        settings.is_rejected(&[url, reason, "use http://host:port"]);
    }
    for url in ["nonsense", "127.0.0.1:2379", "http://127.0.0.1"] {
        // Clients must be able to connect to an advertised URL.
        let settings = Settings::valid().with("--advertise-client-urls", url);
        settings.is_rejected(&["--advertise-client-urls", url, "use http://host:port"]);
    }
}

#[test]
fn ports_in_use() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", taken.local_addr().unwrap());
    for flag in ["--listen-client-urls", "--listen-peer-urls"] {
        let settings = Settings::valid().with(flag, &url);
        settings.is_rejected(&[flag, &url, "the port is already in use", "choose another"]);
    }
    // Clients and peers cannot share a port.
    let settings = Settings::valid();
    let own = settings.value("--listen-peer-urls");
    settings.with("--listen-client-urls", &own).is_rejected(&[&own, "the port is already in use"]);
}

#[test]
fn initial_clusters() {
    let member = |text: &str| Settings::valid().with("--initial-cluster", text);
    member("n1").is_rejected(&["'n1' in the initial cluster is not name=URL"]);
    member("=http://a:1").is_rejected(&["is not name=URL"]);
    member(",").is_rejected(&["the initial cluster has no members"]);
    member("n1=http://a:1,n2=http://a:1").is_rejected(&["http://a:1 appears twice"]);
    member("n2=http://a:1,n3=http://b:1")
        .is_rejected(&["'n1' is not in the initial cluster", "n2, n3"]);
    member("n1=http://elsewhere:1").is_rejected(&[
        "--initial-cluster lists n1 at http://elsewhere:1",
        "--initial-advertise-peer-urls is http://127.0.0.1:",
        "set both to",
    ]);
    Settings::valid().with("--initial-cluster-state", "existing").is_rejected(&[
        "--initial-cluster-state is existing",
        "is empty",
        "list running members",
    ]);
}

#[test]
fn timers_and_limits() {
    let with = |flag, value: &str| Settings::valid().with(flag, value);
    with("--election-timeout", "9")
        .is_rejected(&["--election-timeout is 9 ms", "between 10 and 50000"]);
    with("--election-timeout", "1m").is_rejected(&["--election-timeout is 60000 ms"]);
    with("--election-timeout", "50001").is_rejected(&["between 10 and 50000"]);
    with("--heartbeat-interval", "0").is_rejected(&["--heartbeat-interval is 0", "at least 1 ms"]);
    with("--heartbeat-interval", "400")
        .is_rejected(&["less than three times --heartbeat-interval"]);
    with("--lease-duration", "999").is_rejected(&["must be below --election-timeout"]);
    with("--clock-drift-max", "5").is_rejected(&["set --lease-duration too"]);
}

#[test]
fn compaction_and_progress_notifications() {
    let by_revision = Settings::valid().with("--auto-compaction-mode", "revision");
    let advice = ["set --auto-compaction-retention to a number"];
    by_revision.is_rejected(&advice);
    by_revision.with("--auto-compaction-retention", "1h").is_rejected(&advice);
    for flag in
        ["--watch-progress-notify-interval", "--experimental-watch-progress-notify-interval"]
    {
        Settings::valid().with(flag, "25h").is_rejected(&["is 90000000 ms", "at most 86400000"]);
    }
}

#[test]
fn a_negative_retention_is_rejected() {
    for (mode, retention) in [("periodic", "-1"), ("periodic", "-1h"), ("revision", "-1")] {
        let settings = Settings::valid().with("--auto-compaction-mode", mode);
        let outcome = settings.with("--auto-compaction-retention", retention).run();
        assert_eq!(outcome.code, Some(2), "{outcome:?}");
        assert!(outcome.stderr.contains("use a duration such as 30m"), "{outcome:?}");
    }
}

#[test]
fn a_yaml_file_exhausts_neither_the_stack_nor_the_memory() {
    let doubled = (0..16).map(|level| format!("- &a{} [*a{level}, *a{level}]\n", level + 1));
    let aliases = format!("- &a0 x\n{}", String::from_iter(doubled));
    for (text, error) in [("- ".repeat(100_000), "nested too deeply"), (aliases, "too large")] {
        let settings = Settings::valid();
        fs::write(settings.directory.path().join("etcd.yml"), text).unwrap();
        settings.with("--config-file", "etcd.yml").is_rejected(&[error]);
    }
}

#[test]
fn numbers_out_of_range() {
    let most = u64::MAX.to_string();
    Settings::valid().with("--heartbeat-interval", &most).is_rejected(&["--heartbeat-interval"]);
    // A request that exceeds the size of a peer message could never be replicated.
    Settings::valid().with("--max-request-bytes", &most).is_rejected(&["--max-request-bytes"]);
    Settings::valid()
        .with("--max-request-bytes", "1000000000")
        .is_rejected(&["--max-request-bytes"]);
}

#[test]
fn configuration_files() {
    let settings = Settings::valid();
    let file = settings.directory.path().join("quorate.toml");
    let path = file.display().to_string();
    let settings = settings.with("--config", &path);
    settings.is_rejected(&[&path, "cannot be read", "No such file"]);
    fs::write(&file, "election-timeout = 500").unwrap();
    settings.is_rejected(&[&path, "is not a cluster file"]);
    fs::write(&file, b"# caf\xe9").unwrap();
    settings.is_rejected(&[&path, "cannot be read", "line 1 is not UTF-8"]);
}

#[test]
fn data_directories_that_are_files() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("file");
    fs::write(&file, "precious").unwrap();
    for data_dir in [file.clone(), file.join("below")] {
        let client = ports::free();
        let peer = ports::free();
        let mut command = quorate(&["serve", "--data-dir"]);
        command.arg(&data_dir);
        command.args(["--listen-client-urls", &format!("http://127.0.0.1:{client}")]);
        command.args(["--listen-peer-urls", &format!("http://127.0.0.1:{peer}")]);
        let Outcome { code, stderr, .. } = run_command(&mut command);
        assert_eq!((code, stderr.lines().count()), (Some(1), 1), "{stderr}");
        let reason = format!("{} is not a directory", file.display());
        assert!(stderr.contains(&reason), "{stderr}");
        assert_eq!(fs::read(&file).unwrap(), b"precious");
    }
}
