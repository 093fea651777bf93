//! Tests of the image, the compose file and the pod start script in a container engine.
//!
//! Three members run under load on a private network. The test partitions one, kills one, restarts
//! all in turn, adds a fourth and replaces a lost volume, following
//! docs/operating/cluster.md#add-or-remove-a-member.

mod engine;
mod pods;

use std::process::Command;
use std::time::{Duration, Instant};

use quorate_client::{Client, Options, PutOptions, RangeOptions};
use quorate_faults::scenario::{Clients, WRITES_BETWEEN};
use quorate_harness::ports;
use quorate_harness::process::WAIT_MAX;
use quorate_harness::programs::require_success;
use tokio::runtime::{Builder, Runtime};

use self::engine::{Engine, deploy, print_line, require_base, run};
use self::pods::{FOUNDERS, Pods};

/// The request timeout of a read that must fail.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of one `docker-compose` command.
const COMPOSE_MAX: Duration = Duration::from_secs(180);

#[test]
#[ignore = "needs a container engine"]
fn members_in_containers() {
    let engine = Engine::with_image(&require_base());
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    pods_come_and_go(&engine, &runtime);
}

fn pods_come_and_go(engine: &Engine, runtime: &Runtime) {
    let begun = Instant::now();
    let print_line =
        |what: &str| print_line(&format!("{:>4} s: {what}", begun.elapsed().as_secs()));
    let founders: Vec<_> = (0..FOUNDERS).collect();
    let pods = Pods::new(engine, runtime, FOUNDERS + 1);
    founders.iter().for_each(|pod| pods.start(*pod));
    founders.iter().for_each(|pod| pods.wait_until_ready(*pod));
    let clients = Clients::start(pods.ports.clone(), 1);
    clients.wait_for_writes(WRITES_BETWEEN);
    print_line("founded");

    one_is_cut_off(&pods, runtime, &clients, &founders);
    print_line("a member was cut off, and is back with another address");

    let killed = pods.leader(&founders);
    pods.kill(killed);
    clients.wait_for_writes(WRITES_BETWEEN);
    pods.start(killed);
    pods.wait_until_ready(killed);
    print_line("a member was killed, and is back in a new container");

    for pod in &founders {
        pods.stop(*pod);
        clients.wait_for_writes(WRITES_BETWEEN);
        pods.start(*pod);
        pods.wait_until_ready(*pod);
    }
    print_line("all were restarted, one after the other");

    joins(&pods, FOUNDERS);
    print_line("a fourth one has joined");

    pods.lose(1);
    pods.start(1);
    votes(&pods, 1);
    clients.wait_for_writes(WRITES_BETWEEN);
    print_line("a member lost its volume, and votes again");
    clients.check();
}

/// Partitions the leader from its peers, but not from its clients.
fn one_is_cut_off(pods: &Pods<'_>, runtime: &Runtime, clients: &Clients, founders: &[usize]) {
    let cut = pods.leader(founders);
    let others: Vec<_> = founders.iter().copied().filter(|pod| *pod != cut).collect();
    let before = pods.status(cut).expect("the member responds");
    let address = pods.cut_off(cut);
    let leader = pods.leader(&others);
    assert_ne!(leader, cut);
    clients.wait_for_writes(WRITES_BETWEEN);
    let knows_none = || pods.status(cut).is_some_and(|status| status.leader == 0);
    pods.wait_until("the partitioned leader steps down", knows_none);
    let client = pods.client(cut, CLIENT_TIMEOUT);
    let read = runtime.block_on(client.get("any", RangeOptions::new()));
    read.expect_err("a partitioned member must not serve reads");
    // Pre-vote keeps the term of a partitioned member from growing.
    assert_eq!(pods.status(cut).expect("the member responds").raft_term, before.raft_term);

    let term = pods.status(leader).expect("the member responds").raft_term;
    pods.connect(cut);
    assert_ne!(pods.address(cut), address, "another container has the old address");
    pods.wait_until_ready(cut);
    clients.wait_for_writes(WRITES_BETWEEN);
    let after = pods.status(cut).expect("the member responds").raft_term;
    assert!(after <= term + 2, "its return causes no elections: {term}, then {after}");
}

/// Adds and starts a pod, and waits until it is a voter.
fn joins(pods: &Pods<'_>, pod: usize) {
    let name = Pods::name(pod);
    let url = Pods::peer_url(pod);
    let added = pods.exec(0, &["member", "add", &name, "--peer-urls", &url]);
    assert!(added.is_success, "{}", added.stderr);
    pods.start(pod);
    votes(pods, pod);
}

/// Waits until a pod is ready and is a voter.
fn votes(pods: &Pods<'_>, pod: usize) {
    pods.wait_until_ready(pod);
    let votes = || pods.status(pod).is_some_and(|status| !status.is_learner);
    pods.wait_until(&format!("{} has a vote", Pods::name(pod)), votes);
}

#[test]
#[ignore = "needs a container engine and docker-compose"]
fn the_compose_file_starts_three_members() {
    require_success(Command::new("docker-compose").arg("version"), "docker-compose; install it");
    let engine = Engine::with_image(&require_base());
    let runtime = Runtime::new().unwrap();

    let project = Project::new(&engine);
    project.must(&["up", "--detach", "--no-build"]);
    let urls = project.ports.iter().map(|port| format!("http://127.0.0.1:{port}"));
    let options = Options::new().connect_timeout(WAIT_MAX).request_timeout(2 * WAIT_MAX);
    let client = Client::connect(urls, options).unwrap();
    runtime.block_on(async {
        client.put("greeting", "hello", PutOptions::new()).await.expect("three members serve");
        let names = tokio::time::timeout(WAIT_MAX, names_of_all(&client)).await;
        assert_eq!(names.expect("all have started"), ["n1", "n2", "n3"]);
    });
}

/// Returns the member names once all have been published. The cluster may serve before that.
async fn names_of_all(client: &Client) -> Vec<String> {
    loop {
        let members = client.member_list(Default::default()).await.expect("they know each other");
        let mut names: Vec<_> = members.members.into_iter().map(|member| member.name).collect();
        names.sort();
        if !names.iter().any(String::is_empty) {
            return names;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// A compose project, which is removed on drop.
struct Project {
    name: String,
    image: String,
    ports: Vec<u16>,
}

impl Project {
    fn new(engine: &Engine) -> Self {
        let ports = (0..3).map(|_| ports::free()).collect();
        Self { name: format!("{}-compose", engine.prefix), image: engine.image.clone(), ports }
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("docker-compose");
        command.arg("--file").arg(deploy().join("compose.yaml"));
        command.args(["--project-name", &self.name]).args(arguments);
        command.env("QUORATE_IMAGE", &self.image);
        for (index, port) in self.ports.iter().enumerate() {
            command.env(format!("QUORATE_PORT_{}", index + 1), port.to_string());
        }
        command
    }

    fn must(&self, arguments: &[&str]) {
        let ended = run(&mut self.command(arguments), COMPOSE_MAX);
        assert!(ended.is_success, "docker-compose {arguments:?}: {}", ended.stderr);
    }
}

impl Drop for Project {
    fn drop(&mut self) {
        let down = ["down", "--volumes", "--timeout", "30"];
        let ended = run(&mut self.command(&down), COMPOSE_MAX);
        if !ended.is_success {
            print_line(&format!("docker-compose {down:?}: {}", ended.stderr));
        }
    }
}
