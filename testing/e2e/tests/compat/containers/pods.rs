//! Containers that imitate Kubernetes pods. Each runs the start script of the chart, has its
//! pod's DNS name on a peer network, and stores its data in a volume. Clients use a second network.

use std::time::{Duration, Instant};

use quorate_client::message::StatusResponse;
use quorate_client::{Client, Endpoint, Options, RangeOptions};
use quorate_harness::ports;
use quorate_harness::process::WAIT_MAX;
use tokio::runtime::Runtime;

use super::engine::{Ended, Engine, deploy};

/// The number of founding members. Later pods join the cluster.
pub(crate) const FOUNDERS: usize = 3;
const NAMESPACE: &str = "test";
/// The grace period for a clean shutdown.
const GRACE_SECONDS: &str = "30";
/// The polling interval. The state of a container can only be polled.
const PAUSE: Duration = Duration::from_millis(100);

/// The pods of one cluster.
#[derive(Debug)]
pub(crate) struct Pods<'a> {
    engine: &'a Engine,
    runtime: &'a Runtime,
    members: String,
    clients: String,
    pub(crate) ports: Vec<u16>,
}

impl<'a> Pods<'a> {
    /// Creates networks, volumes and ports for `count` pods, without starting any.
    pub(crate) fn new(engine: &'a Engine, runtime: &'a Runtime, count: usize) -> Self {
        for pod in 0..count {
            engine.make("volume", &format!("data-quorate-{pod}"));
        }
        Self {
            engine,
            runtime,
            members: engine.make("network", "members"),
            clients: engine.make("network", "clients"),
            ports: (0..count).map(|_| ports::free()).collect(),
        }
    }

    pub(crate) fn name(pod: usize) -> String {
        format!("quorate-{pod}")
    }

    fn dns_name(pod: usize) -> String {
        format!("quorate-{pod}.quorate-peers.{NAMESPACE}.svc")
    }

    pub(crate) fn peer_url(pod: usize) -> String {
        format!("http://{}:2380", Self::dns_name(pod))
    }

    fn container(&self, pod: usize) -> String {
        format!("{}-quorate-{pod}", self.engine.prefix)
    }

    fn volume(&self, pod: usize) -> String {
        format!("{}-data-quorate-{pod}", self.engine.prefix)
    }

    /// Starts a pod in a new container with its existing volume.
    pub(crate) fn start(&self, pod: usize) {
        let script = format!("{}:/etc/quorate:ro", deploy().join("helm/quorate/files").display());
        let volume = format!("{}:/var/lib/quorate", self.volume(pod));
        let port = format!("127.0.0.1:{}:2379", self.ports[pod]);
        let variables = [
            format!("QUORATE_NAME={}", Self::name(pod)),
            format!("QUORATE_ADVERTISE_CLIENT_URLS=http://{}:2379", Self::dns_name(pod)),
            format!("DOMAIN=quorate-peers.{NAMESPACE}.svc"),
            format!("MEMBERS={FOUNDERS}"),
            "NAME=quorate".to_owned(),
            "PEER_SCHEME=http".to_owned(),
            // The history of the load must contain every compaction.
            "QUORATE_AUTO_COMPACTION_RETENTION=0".to_owned(),
        ];
        let alias = Self::dns_name(pod);
        let mut arguments = vec!["--read-only", "--cap-drop", "ALL", "--publish", &port];
        arguments.extend(["--volume", &volume, "--volume", &script]);
        arguments.extend(["--network", &self.members, "--network-alias", &alias]);
        for variable in &variables {
            arguments.extend(["--env", variable]);
        }
        arguments.extend(["--entrypoint", "/bin/sh", &self.engine.image, "/etc/quorate/start.sh"]);
        let container = self.container(pod);
        self.engine.create(&container, &arguments);
        self.engine.must(&["network", "connect", &self.clients, &container]);
        self.engine.must(&["start", &container]);
    }

    /// Returns the log output of a member.
    pub(crate) fn log(&self, pod: usize) -> String {
        self.engine.try_to(&["logs", &self.container(pod)]).stderr
    }

    /// Waits until a member serves.
    pub(crate) fn wait_until_ready(&self, pod: usize) {
        let client = self.client(pod, Duration::from_secs(2));
        let reads = || self.runtime.block_on(client.get("any", RangeOptions::new())).is_ok();
        self.wait_until(&format!("quorate-{pod} serves"), reads);
    }

    pub(crate) fn wait_until(&self, what: &str, condition: impl Fn() -> bool) {
        self.wait_for(what, || condition().then_some(()));
    }

    /// Polls until the closure returns a value.
    fn wait_for<T>(&self, what: &str, look: impl Fn() -> Option<T>) -> T {
        let deadline = Instant::now() + 2 * WAIT_MAX;
        loop {
            if let Some(seen) = look() {
                return seen;
            }
            if deadline < Instant::now() {
                let log = |pod| format!("quorate-{pod}:\n{}", self.log(pod));
                let logs: Vec<_> = (0..self.ports.len()).map(log).collect();
                panic!("timed out waiting until {what}\n{}", logs.join("\n"));
            }
            std::thread::sleep(PAUSE);
        }
    }

    /// Kills a member and removes its container.
    pub(crate) fn kill(&self, pod: usize) {
        self.engine.must(&["kill", &self.container(pod)]);
        self.engine.must(&["rm", &self.container(pod)]);
    }

    /// Stops a pod with the signal, as Kubernetes does. Asserts a clean shutdown.
    pub(crate) fn stop(&self, pod: usize) {
        let container = self.container(pod);
        self.engine.must(&["stop", "--time", GRACE_SECONDS, &container]);
        let code = self.engine.must(&["inspect", "--format", "{{.State.ExitCode}}", &container]);
        assert_eq!(code, "0", "{}", self.log(pod));
        self.engine.must(&["rm", &container]);
    }

    /// Removes a pod and replaces its volume with an empty one.
    pub(crate) fn lose(&self, pod: usize) {
        self.engine.must(&["rm", "--force", &self.container(pod)]);
        self.engine.must(&["volume", "rm", &self.volume(pod)]);
        self.engine.make("volume", &format!("data-quorate-{pod}"));
    }

    /// Runs a client command in a pod.
    pub(crate) fn exec(&self, pod: usize, arguments: &[&str]) -> Ended {
        let container = self.container(pod);
        self.engine.try_to(&[&["exec", &container, "quorate"], arguments].concat())
    }

    /// Disconnects a member from the peer network and returns its address. Another container then
    /// occupies that address, so the member gets a new one when it reconnects.
    pub(crate) fn cut_off(&self, pod: usize) -> String {
        let container = self.container(pod);
        let address = self.address(pod);
        self.engine.must(&["network", "disconnect", &self.members, &container]);
        let squatter = format!("{}-squatter", self.engine.prefix);
        let sleep =
            ["--entrypoint", "sleep", "--network", &self.members, &self.engine.image, "600"];
        self.engine.create(&squatter, &sleep);
        self.engine.must(&["start", &squatter]);
        address
    }

    /// Reconnects a member to the peer network.
    pub(crate) fn connect(&self, pod: usize) {
        let alias = Self::dns_name(pod);
        let container = self.container(pod);
        self.engine.must(&["network", "connect", "--alias", &alias, &self.members, &container]);
    }

    /// Returns the current address of a member on the peer network.
    pub(crate) fn address(&self, pod: usize) -> String {
        let network =
            format!("{{{{(index .NetworkSettings.Networks \"{}\").IPAddress}}}}", self.members);
        self.engine.must(&["inspect", "--format", &network, &self.container(pod)])
    }

    /// Returns a client that connects only to this member.
    pub(crate) fn client(&self, pod: usize, timeout: Duration) -> Client {
        let options = Options::new().connect_timeout(timeout).request_timeout(timeout);
        Client::connect([format!("http://{}", self.endpoint(pod))], options).unwrap()
    }

    fn endpoint(&self, pod: usize) -> Endpoint {
        format!("127.0.0.1:{}", self.ports[pod]).parse().unwrap()
    }

    /// Returns the status of a member, or `None` if it does not respond.
    pub(crate) fn status(&self, pod: usize) -> Option<StatusResponse> {
        let client = self.client(pod, Duration::from_secs(2));
        let status = async { client.status(&self.endpoint(pod)).await };
        self.runtime.block_on(status).ok()
    }

    /// Waits until these pods agree that one of them is the leader, and returns it.
    pub(crate) fn leader(&self, pods: &[usize]) -> usize {
        self.wait_for("they agree on a leader", || {
            let states: Option<Vec<_>> = pods.iter().map(|pod| self.status(*pod)).collect();
            let states = states?;
            let leader = states.first()?.leader;
            let agree = leader != 0 && states.iter().all(|state| state.leader == leader);
            let is_leader = |state: &StatusResponse| {
                state.header.as_ref().is_some_and(|header| header.member_id == leader)
            };
            states.iter().position(is_leader).filter(|_| agree).map(|index| pods[index])
        })
    }
}
