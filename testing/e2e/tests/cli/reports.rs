//! Log lines, supervisor notifications and terminal output.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use quorate_harness::clients::screen::Screen;
use quorate_harness::process::{Process, WAIT_MAX, quorate};
use quorate_harness::{Cluster, READY, ports};
use rustix::process::Signal;
use tokio::runtime::Runtime;

/// The survivor of three members logs the loss of the quorum and its recovery.
#[test]
fn a_lost_quorum_is_in_the_log() {
    let runtime = Runtime::new().unwrap();
    let mut cluster = Cluster::start(3);
    let leader = runtime.block_on(cluster.leader());
    let survivor = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    let lost = cluster.members[leader].name.clone();
    let log = cluster.members[survivor].process().stderr.clone();
    log.wait_for(&format!("following {lost}"));

    // A slow start may have logged the same texts already. This line follows all of those.
    log.wait_for("published local member");
    let skipped = log.lines().len();
    let wait_for = |text| log.wait_after(skipped, &[text]);

    cluster.members[other].kill();
    let dead = format!("peer={}", cluster.members[other].name);
    let line = wait_for("lost the connection to a peer");
    assert!(line.contains(&dead), "{line}");
    cluster.members[leader].kill();
    let line = wait_for("lost the leader");
    assert!(line.contains("WARN") && line.contains(&format!("lost the leader {lost}")), "{line}");
    let line = wait_for("no leader for");
    let reach = "1 of 3 voters reachable, 2 needed; writes and linearizable reads time out";
    assert!(line.contains("WARN") && line.contains(reach), "{line}");

    cluster.members[other].start();
    let line = wait_for("without a leader");
    assert!(line.contains("INFO") && line.contains(" leads, after "), "{line}");
}

/// systemd needs these notifications for `Type=notify`.
#[test]
fn the_supervisor_is_notified_of_readiness_and_shutdown() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("notify");
    let supervisor = UnixDatagram::bind(&path).unwrap();
    supervisor.set_read_timeout(Some(WAIT_MAX)).unwrap();
    let hear = || {
        let mut buffer = [0; 64];
        let length = supervisor.recv(&mut buffer).unwrap();
        String::from_utf8_lossy(&buffer[..length]).into_owned()
    };
    let port = ports::free_pair();
    let client = format!("http://127.0.0.1:{port}");
    let peer = format!("http://127.0.0.1:{}", port + 1);
    let ports = port.to_string();
    for arguments in [
        &["serve", "--listen-client-urls", &client, "--listen-peer-urls", &peer][..],
        &["dev", "--members", "1", "--client-ports", &ports],
    ] {
        let mut command = quorate(arguments);
        let mut process =
            Process::spawn(command.env("NOTIFY_SOCKET", &path).current_dir(directory.path()));
        assert_eq!(hear(), "READY=1", "{arguments:?}");
        process.signal(Signal::TERM);
        assert_eq!(hear(), "STOPPING=1", "{arguments:?}");
        assert!(process.wait(WAIT_MAX).success());
    }
}

/// Container platforms often set variables to the empty string.
#[test]
fn an_empty_variable_is_not_set() {
    let help = quorate_harness::process::run(&["serve", "--help"]).stdout;
    // Undo the line wrapping.
    let help = help.split_whitespace().collect::<Vec<_>>().join(" ");
    let variables = help.split("[env: ").skip(1).map(|rest| rest.split('=').next().unwrap());
    let variables: Vec<_> = variables.collect();
    assert!(20 < variables.len() && variables.contains(&"QUORATE_MEMBER"), "{variables:?}");
    let directory = tempfile::tempdir().unwrap();
    let port = ports::free_pair();
    let mut command = quorate(&["serve"]);
    command.arg(format!("--listen-client-urls=http://127.0.0.1:{port}"));
    command.arg(format!("--listen-peer-urls=http://127.0.0.1:{}", port + 1));
    command.envs(variables.iter().map(|variable| (variable, "")));
    let process = Process::spawn(command.current_dir(directory.path()));
    let line = process.stderr.wait_for(READY);
    assert!(line.contains(&format!("urls=\"http://127.0.0.1:{port}\"")), "{line}");
    assert!(directory.path().join("default.quorate").exists());

    let endpoint = format!("--endpoints=127.0.0.1:{port}");
    let mut client = quorate(&["put", "k", "v", &endpoint]);
    client.envs(["QUORATE_LOG_LEVEL", "QUORATE_LOG_FORMAT"].map(|variable| (variable, "")));
    assert_eq!(quorate_harness::process::run_command(&mut client).stdout, "OK\n");
}

/// On a terminal, lists are tables and a missing key is reported.
#[test]
#[ignore = "needs util-linux's script"]
fn a_terminal_gets_tables_and_hints() {
    let cluster = Cluster::start(1);
    let endpoint = format!("127.0.0.1:{}", cluster.members[0].client_port);
    let shows = |arguments: &[&str], texts: &[&str]| {
        let screen = Screen::start(&[arguments, &["--endpoints", &endpoint]].concat(), 150, 24);
        for text in texts {
            screen.wait_for(text, |shown| shown.contains(text));
        }
        assert!(screen.end().success(), "{arguments:?}");
    };
    shows(&["status"], &["| n1 ", "| leader |", env!("CARGO_PKG_VERSION")]);
    let address = format!("--endpoints={endpoint}");
    quorate_harness::process::run(&["put", "web1", "up", "--ttl", "600", &address]);
    shows(&["lease", "list"], &["| 600s |", "| web1 |"]);
    shows(&["member", "list"], &["| PEER ADDRS ", "| n1 "]);
    shows(&["get", "nokey"], &["key not found"]);
    shows(&["get", "nokey", "--prefix"], &["no keys found"]);
    shows(&["status", "-w", "simple"], &[&format!("{endpoint}, ")]);
}

#[test]
fn the_table_of_a_cluster_names_each_member_within_100_columns() {
    let mut cluster = Cluster::start(3);
    let endpoint = format!("--endpoints={}", cluster.members[0].client_url());
    let run = |line: &str| {
        quorate_harness::process::run(&Vec::from_iter(line.split(' ').chain([&*endpoint])))
    };
    assert_eq!(run("member add n4 --learner --peer-urls http://127.0.0.1:1").code, Some(0));
    cluster.members[2].kill();
    let table = run("status --cluster -w table").stdout;
    let has_row =
        |cells: [&str; 2]| table.lines().any(|row| cells.iter().all(|it| row.contains(it)));
    assert!(has_row(["| n2 ", "/"]) && has_row(["| n3 ", "| no answer"]), "{table}");
    assert!(has_row(["| - ", "| unstarted"]), "{table}");
    let given = run("status -w table").stdout;
    assert!(given.contains("| n1 ") && given.lines().all(|row| row.len() <= 100), "{given}");
}

#[test]
#[ignore = "needs util-linux's script"]
fn the_repl_completes_and_recalls_lines() {
    let cluster = Cluster::start(1);
    let mut screen =
        Screen::start(&["repl", "--endpoints", &cluster.members[0].client_url()], 80, 24);
    for (keys, expected) in [
        ("", "quorate>"),
        ("SET pasted 1\rSET colour blue\r", "blue\nOK\nquorate>"),
        ("ge\t", "quorate> get"),
        (" c\t", "get colour"),
        ("\r", "get colour\nblue\nquorate>"),
        ("\x1b[A\r", "blue\nquorate> get colour\nblue\nquorate>"),
        ("inc\t", "quorate> incr"),
        (" p\t", "incr pasted"),
        ("\r", "incr pasted\n2\nquorate>"),
    ] {
        screen.press(keys);
        screen.wait_for(expected, |text| text.contains(expected));
    }
    screen.press("\x04");
    assert!(screen.end().success());
}

#[test]
fn the_help_is_grouped_and_names_the_shared_options_once() {
    let run = |line: &str| quorate_harness::process::run(&Vec::from_iter(line.split(' ')));
    assert!(run("--help").stdout.contains("Coordination:\n  lease "));
    for line in ["--help", "get --help", "user add --help", "snapshot restore --help"] {
        let help = run(line).stdout;
        assert!(help.contains("Examples:") && help.contains("'quorate options'"), "{help}");
        assert!(!help.contains("--dial-timeout"), "{help}");
    }
    assert!(run("options").stdout.contains("--dial-timeout"));
    let unknown = run("check perf");
    assert!(unknown.code == Some(2) && unknown.stderr.contains("'quorate doctor'"), "{unknown:?}");
}

#[test]
fn a_hangup_stops_a_member_cleanly() {
    let mut cluster = Cluster::start(1);
    let process = cluster.members[0].process();
    // A test that runs under `nohup` passes the ignored signal on to the member.
    let is_ignored = quorate_os::is_ignored(Signal::HUP);
    process.signal(if is_ignored { Signal::TERM } else { Signal::HUP });
    assert!(process.wait(WAIT_MAX).success());
}

#[test]
fn a_misspelled_variable_causes_a_warning() {
    let mut command = quorate(&["serve", "--heartbeat-interval=0"]);
    let variables =
        [("QUORATE_DATADIR", "x"), ("QUORATE_PORT", "tcp://a:1"), ("QUORATE_HOST", "c")];
    let log = quorate_harness::process::run_command(command.envs(variables)).stderr;
    assert!(log.contains("QUORATE_DATA_DIR?") && log.matches("did you mean").count() == 1, "{log}");
}

#[test]
fn the_version_names_the_commit_except_in_a_debug_build() {
    let version = quorate_harness::process::run(&["--version"]).stdout;
    let prefix = concat!("quorate ", env!("CARGO_PKG_VERSION"), " (");
    let (commit, _) = version.strip_prefix(prefix).and_then(|rest| rest.split_once(")\n")).unwrap();

    let is_debug = quorate_harness::programs::program().ends_with("/debug/quorate");
    // A copy of the sources may belong to no commit.
    let is_checkout = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../.git").exists();
    if is_debug && is_checkout {
        assert_eq!(commit, "debug build with test features");
    } else {
        assert!(!is_checkout || u64::from_str_radix(commit, 16).is_ok(), "{version}");
    }
}

#[test]
fn nested_commands_have_man_pages_and_completions() {
    let directory = tempfile::tempdir().unwrap();
    let pages = directory.path().join("man1");
    let man = |path: &Path| quorate_harness::process::run(&["man", path.to_str().unwrap()]);
    assert_eq!(man(&pages).code, Some(0));
    let page = pages.join("quorate-member-add.1");
    assert!(fs::read_to_string(&page).unwrap().contains(r"\-\-peer\-urls"));
    assert!(man(&page).stderr.contains("cannot write the pages to"));
    for shell in ["bash", "fish", "zsh"] {
        let script = quorate_harness::process::run(&["completion", shell]);
        assert!(script.code == Some(0) && script.stdout.contains("peer-urls"), "{}", script.stderr);
    }
}
