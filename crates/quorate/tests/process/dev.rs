//! `quorate dev` and the client commands, as a new user runs them.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use quorate_harness::clients::http::Request;
use quorate_harness::process::{Outcome, Process, WAIT_MAX, quorate, run};
use quorate_harness::{ports, wait_for};
use rustix::process::Signal;
use tokio::runtime::Runtime;

/// Three members in one process.
struct Dev {
    process: Process,
    endpoints: Vec<String>,
}

impl Dev {
    /// Starts the cluster and waits until it is ready.
    fn start(ports: &[u16], data_dir: &Path) -> Self {
        Self::start_with(ports, data_dir, &[])
    }

    fn start_with(ports: &[u16], data_dir: &Path, flags: &[&str]) -> Self {
        let list: Vec<_> = ports.iter().map(u16::to_string).collect();
        let mut command = quorate(&["dev", "--client-ports", &list.join(",")]);
        let process = Process::spawn(command.args(flags).arg("--data-dir").arg(data_dir));
        process.stdout.wait_for("ready after");

        // The suggested setting must let a command survive the loss of any member.
        let endpoints: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        process.stdout.wait_for(&format!("export QUORATE_ENDPOINTS={}", endpoints.join(",")));
        Self { process, endpoints }
    }

    /// Runs a command against one member.
    fn at(&self, member: usize, arguments: &[&str]) -> Outcome {
        let mut all = arguments.to_vec();
        all.extend(["--endpoints", &self.endpoints[member]]);
        run(&all)
    }

    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    fn prints(&self, member: usize, arguments: &[&str]) -> String {
        let outcome = self.at(member, arguments);
        assert_eq!((outcome.code, &*outcome.stderr), (Some(0), ""), "{arguments:?}: {outcome:?}");
        outcome.stdout
    }

    /// Sends SIGINT and asserts a clean shutdown.
    fn stop(mut self) {
        self.process.signal(Signal::INT);
        let status = self.process.wait(WAIT_MAX);
        assert!(status.success(), "{status}: {}", self.process.stderr.text());
        self.process.stdout.wait_for("stopped; data kept in ");

        // A busy machine can pause the process for an election timeout, which is rightly logged.
        let mut warnings = self.process.stderr.lines();
        warnings.retain(|line| !line.contains("no heartbeat for an election timeout"));
        assert!(warnings.is_empty(), "something went wrong: {warnings:?}");
    }
}

fn three_ports() -> Vec<u16> {
    (0..3).map(|_| ports::free_pair()).collect()
}

#[test]
fn free_ports_are_those_of_the_last_run_unless_one_is_in_use() {
    let directory = tempfile::tempdir().unwrap();
    let [kept, taken] = [(); 2].map(|()| ports::free_pair());
    let _occupant = std::net::TcpListener::bind(("127.0.0.1", taken + 1)).unwrap();
    let file = directory.path().join("free-ports");
    std::fs::write(&file, format!("{kept},{taken}")).unwrap();

    let mut command = quorate(&["dev", "--members", "2", "--free-ports", "--data-dir"]);
    let process = Process::spawn(command.arg(directory.path()));
    let line = process.stdout.wait_for("export QUORATE_ENDPOINTS=");

    let saved = std::fs::read_to_string(file).unwrap();
    let (first, second) = saved.split_once(',').unwrap();
    assert!(first == kept.to_string() && second != taken.to_string(), "{saved}");
    assert!(line.trim_end().ends_with(&format!("=127.0.0.1:{first},127.0.0.1:{second}")), "{line}");
}

#[test]
fn keys_are_replicated_and_survive_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let ports = three_ports();
    let dev = Dev::start(&ports, directory.path());
    for member in 0..3 {
        let key = format!("colour/{member}");
        assert_eq!(dev.prints(member, &["put", &key, "blue"]), "OK\n");
        // The write is immediately visible on another member.
        assert_eq!(dev.prints((member + 1) % 3, &["get", &key]), format!("{key}\nblue\n"));
    }
    let all = "colour/0\nblue\ncolour/1\nblue\ncolour/2\nblue\n";
    for member in 0..3 {
        assert_eq!(dev.prints(member, &["get", "colour/", "--prefix"]), all);
        // The read above brought this member up to date, so a read that allows stale data must also
        // return all keys.
        let aged = ["get", "colour/", "--prefix", "--max-staleness", "1h"];
        assert_eq!(dev.prints(member, &aged), all);
    }
    assert_eq!(dev.prints(1, &["del", "colour/1"]), "1\n");
    assert_eq!(dev.prints(2, &["del", "colour/1"]), "0\n");
    assert_eq!(dev.prints(0, &["get", "colour/1"]), "");
    dev.stop();

    // The data survives a restart.
    let dev = Dev::start(&ports, directory.path());
    let rest = "colour/0\nblue\ncolour/2\nblue\n";
    for member in 0..3 {
        assert_eq!(dev.prints(member, &["get", "colour/", "--prefix"]), rest);
    }
    assert_eq!(dev.prints(0, &["del", "colour/", "--prefix"]), "2\n");
    dev.stop();
}

#[test]
fn clients_survive_a_leader_that_a_command_stops_or_isolates() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().to_str().unwrap();
    let control =
        |arguments: &[&str]| run(&[&["dev"], arguments, &["--data-dir", data_dir]].concat());
    fails(&control(&["stop", "leader"]), &["no 'quorate dev' runs"]);

    let too_long = run(&["dev", "--lease-duration", "5s", "--data-dir", data_dir]);
    fails(&too_long, &["must be below --election-timeout"]);

    let dev = Dev::start_with(&three_ports(), directory.path(), &["--lease-duration", "800ms"]);
    let all = dev.endpoints.join(",");
    let client = |arguments: &[&str]| {
        run(&[arguments, &["--endpoints", &all, "--command-timeout", "60s"]].concat())
    };
    fails(&control(&["stop", "dev 9"]), &["there is no member 'dev 9'; use dev1, dev2, dev3"]);
    assert_eq!(client(&["put", "k", "v"]).stdout, "OK\n");

    for (command, state) in [("stop", "stopped"), ("isolate", "isolated")] {
        // A busy machine may be in an election.
        let change =
            async || Some(control(&[command, "leader"])).filter(|outcome| outcome.code == Some(0));
        let changed = Runtime::new().unwrap().block_on(wait_for("a leader", change)).stdout;
        let name = changed.strip_suffix(&format!(" is {state}\n")).expect("one member changes");

        assert_eq!(client(&["get", "k"]).stdout, "k\nv\n");
        assert_eq!(control(&["start"]).stdout, format!("{name} is running\n"));
    }
    assert_eq!(control(&["start"]).stdout, "no member has changed\n");

    // The dashboard's port leaves an isolated member, at which no read could succeed.
    let advice = dev.process.stdout.wait_for(" in a browser");
    let (_, rest) = advice.split_once("127.0.0.1:").unwrap();
    let dashboard_port = rest.split_once('/').unwrap().0.parse().unwrap();
    let shown_member = || {
        let status = Request::new("GET", "/status").send(dashboard_port).ok()?;
        Some(status.json()["name"].as_str()?.to_owned())
    };
    let runtime = Runtime::new().unwrap();
    let isolated = runtime.block_on(wait_for("the dashboard", async || shown_member()));
    assert_eq!(control(&["isolate", &isolated]).code, Some(0));
    let other_member = async || shown_member().filter(|name| *name != isolated);
    runtime.block_on(wait_for("another member", other_member));

    // Stopped members lock nothing, but a second cluster must not take over the controls.
    for name in ["dev1", "dev2", "dev3"] {
        assert_eq!(control(&["stop", name]).code, Some(0));
    }
    let ports = all.replace("127.0.0.1:", "");
    fails(&control(&["--client-ports", &ports]), &["another 'quorate dev' uses"]);
    assert_eq!(control(&["start", "dev1"]).stdout, "dev1 is running\n");
}

#[test]
fn the_backup_has_the_last_write_before_a_stop() {
    let directory = tempfile::tempdir().unwrap();
    let ports = three_ports();
    let list: Vec<_> = ports.iter().map(u16::to_string).collect();
    let mut command = quorate(&["dev", "--client-ports", &list.join(","), "--backup-url", "b"]);
    let mut process = Process::spawn(command.current_dir(directory.path()));
    process.stdout.wait_for("ready after");
    let verify = || run(&["snapshot", "status", directory.path().join("b").to_str().unwrap()]);
    let is_intact = async || (verify().code == Some(0)).then_some(());
    Runtime::new().unwrap().block_on(wait_for("the first checkpoint", is_intact));
    let endpoint = format!("127.0.0.1:{}", ports[0]);
    assert_eq!(run(&["put", "k", "v", "--endpoints", &endpoint]).stdout, "OK\n");
    process.signal(Signal::INT);
    assert!(process.wait(WAIT_MAX).success(), "{}", process.stderr.text());
    let report = verify();
    assert!(report.code == Some(0) && report.stdout.contains("to revision 2 "), "{report:?}");
}

#[test]
fn the_cluster_survives_the_removal_of_members() {
    let directory = tempfile::tempdir().unwrap();
    let ports = three_ports();
    let list: Vec<_> = ports.iter().map(u16::to_string).collect();
    let endpoints: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let start = || {
        let mut command = quorate(&["dev", "--client-ports", &list.join(",")]);
        let process = Process::spawn(command.arg("--data-dir").arg(directory.path()));
        let ready = process.stdout.wait_for("ready after");
        (Dev { process, endpoints: endpoints.clone() }, ready)
    };
    let stop = |mut dev: Dev| {
        dev.process.signal(Signal::INT);
        assert!(dev.process.wait(WAIT_MAX).success(), "{}", dev.process.stderr.text());
    };
    let (dev, ready) = start();
    let names = ["dev1", "dev2", "dev3"];
    let leader = names.iter().position(|name| ready.contains(name)).expect("it names the leader");
    let second = (leader + 1) % 3;
    let last = (leader + 2) % 3;
    let remove = |dev: &Dev, member: usize| {
        let outcome = dev.at(last, &["member", "remove", names[member]]);
        assert_eq!(outcome.code, Some(0), "{outcome:?}");
        dev.process.stdout.wait_for(&format!("{} was removed", names[member]));
    };
    remove(&dev, leader);
    dev.prints(second, &["put", "k", "v"]);
    stop(dev);

    let (dev, _) = start();
    assert!(!dev.process.stdout.text().contains(names[leader]));
    remove(&dev, second);
    // A new member that never starts must not prevent the next start.
    let url = format!("http://127.0.0.1:{}", ports[leader] + 1);
    assert_eq!(dev.at(last, &["member", "add", "new", "--peer-urls", &url]).code, Some(0));
    stop(dev);

    // This is the state after a process that ended before it had noticed the removal.
    let data_dir = directory.path().join(names[second]);
    std::fs::rename(data_dir.with_extension("removed"), &data_dir).unwrap();
    let (dev, _) = start();
    dev.process.stdout.wait_for(&format!("{} was removed", names[second]));
    assert_eq!(dev.prints(last, &["get", "k"]), "k\nv\n");
    stop(dev);
}

#[test]
fn status_has_labels_the_release_and_the_leader_leases_also_in_a_pipe() {
    for (flag, leases) in
        [("--election-timeout=1s", "off"), ("--lease-duration=800ms", "on (800 ms)")]
    {
        let directory = tempfile::tempdir().unwrap();
        let dev = Dev::start_with(&[ports::free_pair()], directory.path(), &["--members=1", flag]);

        let status = dev.at(0, &["status"]);
        for text in ["| MEMBER ", "| VERSION ", env!("CARGO_PKG_VERSION")] {
            assert!(status.stdout.contains(text), "{status:?}");
        }
        assert!(status.stderr.contains(&format!("Leader leases are {leases}.")), "{status:?}");
    }
}

#[test]
fn the_banner_repeats_no_line_and_names_the_host_network_only_in_the_image() {
    let image = include_str!("../../../../deploy/Dockerfile");
    assert!(image.contains("ENV QUORATE_IN_CONTAINER=true"));

    for variable in [None, Some(("QUORATE_IN_CONTAINER", "true"))] {
        let directory = tempfile::tempdir().unwrap();
        let port = ports::free_pair().to_string();
        let mut command = quorate(&["dev", "--members=1", "--client-ports", &port, "--data-dir"]);
        let dev = Process::spawn(command.arg(directory.path()).envs(variable));
        dev.stdout.wait_for("Press Ctrl-C");

        let banner = dev.stdout.text();
        assert_eq!(banner.contains("--network host"), variable.is_some(), "{banner}");
        for line in banner.lines().filter(|line| !line.is_empty()) {
            assert_eq!(banner.lines().filter(|other| *other == line).count(), 1, "{banner}");
        }
    }
}

#[test]
fn status_commands_and_common_errors() {
    let directory = tempfile::tempdir().unwrap();
    let dev = Dev::start(&three_ports(), directory.path());
    let all = dev.endpoints.join(",");
    let status = run(&["endpoint", "status", "--endpoints", &all]);
    assert_eq!(status.code, Some(0), "{status:?}");
    assert_eq!(status.stdout.lines().count(), 3, "{status:?}");
    assert_eq!(status.stdout.matches("true, false").count(), 1, "one leads: {status:?}");
    let cluster = dev.prints(2, &["status", "--cluster", "-w", "simple"]);
    assert_eq!(cluster.lines().count(), 3, "{cluster}");
    let members = dev.prints(1, &["member", "list"]);
    for (index, endpoint) in dev.endpoints.iter().enumerate() {
        let line = members.lines().find(|line| line.contains(&format!("dev{}", index + 1)));
        assert!(line.is_some_and(|line| line.contains(endpoint)), "{members}");
    }

    for value in ["one", "two", "three"] {
        dev.prints(0, &["put", "k", value]);
    }
    assert_eq!(dev.prints(0, &["get", "k", "--rev", "2"]), "k\none\n");
    assert_eq!(dev.prints(1, &["compact", "4"]), "compacted revision 4\n");
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    fails(&dev.at(0, &["get", "k", "--rev", "2"]), &[compacted, "use a later revision"]);
    fails(&dev.at(1, &["compact", "4"]), &[compacted]);
    fails(&dev.at(2, &["get", "k", "--rev", "99"]), &["future revision", "an earlier revision"]);
    fails(&dev.at(2, &["get", ""]), &["key is not provided"]);
    fails(&dev.at(2, &["put", "", "x"]), &["the key is empty; use a key of at least one byte"]);
    let (host, port) = dev.endpoints[0].split_once(':').unwrap();
    let peer = format!("{host}:{}", port.parse::<u16>().unwrap() + 1);
    fails(&run(&["get", "k", "--endpoints", &peer]), &[&peer, "connect to its client port"]);
    let nobody = format!("127.0.0.1:{}", ports::free());
    fails(&run(&["get", "k", "--endpoints", &nobody]), &[&nobody, "is a member running there?"]);
    fails(&run(&["put", "k", "v", "--endpoints", "no/where"]), &["no/where"]);
    // A command needs only one working endpoint, but `status` reports the failed ones.
    let two = format!("{nobody},{}", dev.endpoints[0]);
    assert_eq!(run(&["get", "k", "--endpoints", &two]).stdout, "k\nthree\n");
    let status = run(&["endpoint", "status", "--endpoints", &two]);
    assert_eq!((status.code, status.stdout.lines().count()), (Some(1), 1), "{status:?}");
    assert!(status.stderr.contains(&nobody), "{status:?}");
    dev.stop();
}

#[test]
fn a_restart_accepts_other_ports_but_no_other_number_of_members() {
    let directory = tempfile::tempdir().unwrap();
    let ports = three_ports();
    Dev::start(&ports, directory.path()).stop();

    let six = Vec::from_iter(ports.iter().chain(&three_ports()).map(u16::to_string));
    for count in [1, 5] {
        let mut command = quorate(&["dev", "--client-ports", &six[..count].join(",")]);
        command.arg(format!("--members={count}")).arg("--data-dir").arg(directory.path());
        fails(&quorate_harness::process::run_command(&mut command), &["other --members"]);
    }

    Dev::start(&three_ports(), directory.path()).process.stderr.wait_for("peer URLs differ");
}

#[test]
fn the_directory_of_a_single_member_gets_no_empty_cluster() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(quorate_backup::data_dir::files(directory.path())).unwrap();

    let ports = three_ports().iter().map(u16::to_string).collect::<Vec<_>>().join(",");
    let path = directory.path().to_str().unwrap();
    fails(&run(&["dev", "--client-ports", &ports, "--data-dir", path]), &["serve --data-dir"]);
    assert!(!directory.path().join("dev1").exists());
}

/// Asserts exit status 1, empty standard output, and one error line that contains `texts`.
#[track_caller]
fn fails(outcome: &Outcome, texts: &[&str]) {
    let Outcome { code, stdout, stderr } = outcome;
    assert_eq!((*code, &**stdout, stderr.lines().count()), (Some(1), "", 1), "{outcome:?}");
    for text in texts {
        assert!(stderr.contains(text), "'{text}' is missing: {stderr}");
    }
}

/// Returns the port that the error suggests instead of `port`.
fn another(port: u16) -> u16 {
    if port < 64_535 { port + 1000 } else { port - 1000 }
}

#[test]
fn invalid_ports_are_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data").display().to_string();
    let dev = |arguments: &[&str]| {
        let mut all = vec!["dev", "--data-dir", &data_dir];
        all.extend(arguments);
        run(&all)
    };
    fails(
        &dev(&["--client-ports", "1,2"]),
        &["lists 2 ports for 3 members", "specify one per member"],
    );
    let port = ports::free_pair();
    let taken = std::net::TcpListener::bind(("127.0.0.1", port + 1)).unwrap();
    let outcome = dev(&["--members", "1", "--client-ports", &port.to_string()]);
    let in_use = format!("port {} is already in use", port + 1);
    let others = format!("quorate dev --client-ports {}", another(port));
    fails(&outcome, &[&in_use, &others]);
    drop(taken);
    assert!(!directory.path().join("data").exists(), "something was written");
}

/// A single member forms a cluster, prints the banner, and locks its data directory.
#[test]
fn one_member() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().display().to_string();
    let port = ports::free_pair().to_string();
    let mut command = quorate(&["dev", "--members", "1", "--client-ports", &port, "--data-dir"]);
    let mut process = Process::spawn(command.arg(directory.path()));
    process.stdout.wait_for("ready after");
    let banner = process.stdout.text();
    assert!(banner.starts_with("quorate dev: 1 member in this process"), "{banner}");
    // The tests and the program have the same profile.
    for text in ["unoptimised", "cargo run --release -p quorate -- dev"] {
        assert_eq!(banner.contains(text), cfg!(debug_assertions), "{banner}");
    }
    let other = ports::free_pair().to_string();
    let outcome =
        run(&["dev", "--members", "1", "--client-ports", &other, "--data-dir", &data_dir]);
    assert_eq!((outcome.code, outcome.stderr.lines().count()), (Some(1), 1), "{outcome:?}");
    assert!(outcome.stderr.contains("in use by another process"), "{outcome:?}");
    process.signal(Signal::TERM);
    assert!(process.wait(WAIT_MAX).success());
}

/// The client port also serves plain HTTP.
#[test]
fn version_and_health_over_plain_http() {
    let directory = tempfile::tempdir().unwrap();
    let dev = Dev::start(&three_ports(), directory.path());
    for endpoint in &dev.endpoints {
        let version = get(endpoint, "/version");
        assert!(version.starts_with("HTTP/1.1 200 "), "{version}");
        assert!(version.contains(r#""etcdserver":"3.7.5""#), "{version}");
        for path in ["/health", "/health?serializable=true"] {
            let health = get(endpoint, path);
            assert!(health.ends_with(r#"{"health":"true","reason":""}"#), "{path}: {health}");
        }
        assert!(get(endpoint, "/nothing").starts_with("HTTP/1.1 404 "));
    }
    dev.stop();
}

fn get(endpoint: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(endpoint).expect("the member listens");
    let head = format!("GET {path} HTTP/1.1\r\nhost: {endpoint}\r\nconnection: close\r\n\r\n");
    stream.write_all(head.as_bytes()).expect("the member reads");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("the member answers");
    answer
}
