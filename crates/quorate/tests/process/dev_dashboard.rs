//! The ports of `quorate dev` that the dashboard uses: its buttons, its events and its restarts.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use quorate_harness::clients::http::{Answer, Request};
use quorate_harness::clients::login::{auth_call, bearer, login};
use quorate_harness::process::{Process, quorate, run};
use quorate_harness::{ports, wait_for};
use quorate_server::report::{Event, EventKind, Events};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

const PASSWORD: &str = "first secret";

#[test]
fn only_a_current_administrator_can_press_a_button() {
    let directory = tempfile::tempdir().unwrap();
    let dev = Dev::start(directory.path(), &[ports::free_pair()]);
    let controls = dev.controls("");
    assert_eq!(controls.press("", "dev1/running").status, 200, "users are off");

    dev.enable_users(&["ann", "former"]);
    let root = dev.log_in("root");
    dev.change(&root, "user/grant", &json!({ "user": "former", "role": "root" }));
    let former = dev.log_in("former");
    let ended = dev.log_in("root");
    for token in [&root, &former, &ended] {
        assert_eq!(controls.press(token, "dev1/running").status, 200);
    }

    dev.change(&root, "user/revoke", &json!({ "name": "former", "role": "root" }));
    dev.succeed(&Request::new("POST", "/logout").header("authorization", &ended));
    for (token, status) in [("", 401), (&ended, 401), (&dev.log_in("ann"), 403), (&former, 403)] {
        assert_eq!(controls.press(token, "dev1/stopped").status, status, "{token}");
    }
    assert_eq!(dev.command(&["start"]), "no member has changed\n");
}

#[test]
fn a_member_that_has_missed_a_logout_does_not_accept_its_token() {
    let directory = tempfile::tempdir().unwrap();
    let dev = Dev::start(directory.path(), &[(); 3].map(|()| ports::free_pair()));
    dev.enable_users(&[]);
    let ended = dev.log_in("root");
    let controls = dev.controls(&ended);

    dev.command(&["isolate", "dev1"]);
    until("the logout", || {
        let logout = Request::new("POST", "/logout").header("authorization", &ended);
        logout.send(dev.port).ok().filter(|answer| [200, 401].contains(&answer.status))
    });

    for fault in ["isolate", "stop"] {
        dev.command(&[fault, "dev2"]);
        dev.command(&[fault, "dev3"]);
        assert_ne!(controls.press(&ended, "dev1/stopped").status, 200, "{fault}");
    }
}

#[test]
fn root_has_a_way_on_without_a_majority_and_without_any_member() {
    let directory = tempfile::tempdir().unwrap();
    let dev = Dev::start(directory.path(), &[ports::free_pair(), ports::free_pair()]);
    dev.enable_users(&[]);
    let root = dev.log_in("root");
    let controls = dev.controls(&root);
    for change in ["dev2/stopped", "dev2/running", "dev2/stopped", "dev1/stopped"] {
        assert_eq!(controls.press(&root, change).status, 200, "{change}");
    }

    let command = format!("quorate dev start --data-dir {}", directory.path().display());
    let says_command = |answer: Answer| {
        let (status, text) = answer.parts();
        assert!(status == 503 && text.contains(&command), "{answer:?}");
    };
    says_command(controls.press(&root, "dev1/running"));
    for path in ["/", "/cluster"] {
        says_command(Request::to("127.0.0.1", "GET", path).send(dev.port).unwrap());
    }

    // A member that has restarted learns its users only from a leader.
    assert_eq!(dev.command(&["start", "dev1"]), "dev1 is running\n");
    let status = Request::new("GET", "/cluster").header("authorization", &root);
    let leaderless = until("a member without a leader", || {
        let answer = status.send(dev.port).ok()?;
        (answer.header("quorate-error-kind") == Some("NoLeader")).then_some(answer)
    });
    says_command(leaderless);

    assert_eq!(dev.command(&["start"]), "dev2 is running\n");
    dev.log_in("root");
}

#[test]
fn a_page_survives_a_kill_and_then_shows_the_outage() {
    let directory = tempfile::tempdir().unwrap();
    let client_ports = [ports::free_pair()];
    let mut dev = Dev::start(directory.path(), &client_ports);
    until("a saved election", || {
        let file = directory.path().join("dev1/member/snap/db/events.json");
        fs::read_to_string(file).ok()?.contains("leader").then_some(())
    });
    dev.process.kill();

    // The test cannot wait for long, so the member's last sign of life moves into the past.
    let minute_ago = SystemTime::now() - Duration::from_mins(1);
    let events = fs::File::open(directory.path().join("dev1/member/snap/db/events.json"));
    events.unwrap().set_modified(minute_ago).unwrap();

    // The system may give the last port to another test, so this one names a reserved port.
    let port_file = directory.path().join("dashboard-port");
    assert_eq!(fs::read_to_string(&port_file).unwrap(), dev.port.to_string());
    let last_port = ports::free();
    fs::write(port_file, last_port.to_string()).unwrap();

    let dev = Dev::start(directory.path(), &client_ports);
    assert_eq!(dev.port, last_port);
    assert!(dev.get("/?again").parts().1.contains("<title>"));

    let is_outage =
        |event: &Event| event.kind == EventKind::Leader && event.duration_ms >= Some(59_000);
    until("the outage", || dev.events().into_iter().find(is_outage));
    until("its red area", || {
        let figures = dev.get("/figures").json();
        let points = figures["points"].as_array()?.iter();
        (points.filter(|point| point["tolerated_failures"] == -1).count() >= 6).then_some(())
    });
}

#[test]
fn isolated_members_are_named_and_do_not_recover_before_they_run() {
    let directory = tempfile::tempdir().unwrap();
    let dev = Dev::start(directory.path(), &[(); 3].map(|()| ports::free_pair()));
    let status = || dev.get("/cluster").json();
    let leader = until("a leader", || {
        let mut members = status()["members"].as_array()?.clone().into_iter();
        members.find(|member| member["status"]["role"] == "Leader")
    });
    let mut followers = vec!["dev1", "dev2", "dev3"];
    followers.retain(|name| leader["name"] != *name);

    let has_event = |kind, name: &str| {
        let events = dev.events();
        events.iter().any(|event| event.kind == kind && event.member.as_deref() == Some(name))
    };

    // The second one costs the leader its majority, after which it sends no more heartbeats.
    for name in &followers {
        dev.command(&["isolate", name]);
        until("an outage", || has_event(EventKind::Unreachable, name).then_some(()));
    }
    until("no leader", || dev.events().into_iter().find(|event| event.kind == EventKind::NoLeader));

    // A busy machine can cause other outages, so only each member's last event counts.
    for name in &followers {
        let mut events = dev.events();
        events.retain(|event| event.member.as_deref() == Some(name));
        let last = events
            .iter()
            .rfind(|event| matches!(event.kind, EventKind::Unreachable | EventKind::Reachable));
        assert_eq!(last.unwrap().kind, EventKind::Unreachable, "{events:#?}");
    }

    dev.command(&["start"]);
    for name in &followers {
        until("a recovery", || has_event(EventKind::Reachable, name).then_some(()));
    }
}

/// Repeats `attempt` until it has a result.
fn until<T>(what: &str, attempt: impl Fn() -> Option<T>) -> T {
    Runtime::new().unwrap().block_on(wait_for(what, async || attempt()))
}

/// Returns the port and the path of a URL on this host.
fn port_and_path(url: &str) -> (u16, &str) {
    let (_, rest) = url.split_once("127.0.0.1:").unwrap();
    let (port, path) = rest.split_once('/').unwrap();
    (port.parse().unwrap(), path)
}

/// A running `quorate dev`.
struct Dev<'a> {
    process: Process,
    data_dir: &'a Path,
    /// The dashboard's port.
    port: u16,
}

impl<'a> Dev<'a> {
    fn start(data_dir: &'a Path, client_ports: &[u16]) -> Self {
        let members = client_ports.len().to_string();
        let list = Vec::from_iter(client_ports.iter().map(u16::to_string)).join(",");
        let mut command = quorate(&["dev", "--members", &members, "--client-ports", &list]);
        let process = Process::spawn(command.arg("--data-dir").arg(data_dir));

        let (port, _) = port_and_path(&process.stdout.wait_for(" in a browser"));
        Self { process, data_dir, port }
    }

    /// Runs a subcommand of `dev` that must succeed, and returns its output.
    fn command(&self, arguments: &[&str]) -> String {
        let data_dir = self.data_dir.to_str().unwrap();
        let outcome = run(&[&["dev"], arguments, &["--data-dir", data_dir]].concat());
        assert_eq!(outcome.code, Some(0), "{outcome:?}");
        outcome.stdout
    }

    fn get(&self, path: &str) -> Answer {
        Request::new("GET", path).send(self.port).unwrap()
    }

    /// Repeats a request to the dashboard's port during an election or a change of its member.
    fn succeed(&self, request: &Request) -> Answer {
        let answer = until("an answer", || {
            request.send(self.port).ok().filter(|answer| answer.status != 503)
        });
        assert_eq!(answer.status, 200, "{answer:?}");
        answer
    }

    fn change(&self, token: &str, path: &str, body: &Value) {
        self.succeed(&auth_call(token, path, body));
    }

    /// Enables users, with root and these users without a role.
    fn enable_users(&self, others: &[&str]) {
        let change = |path: &str, body: Value| {
            self.succeed(&Request::new("POST", &format!("/v3/auth/{path}")).body(body.to_string()));
        };

        for name in others.iter().chain(&["root"]) {
            change("user/add", json!({ "name": name, "password": PASSWORD }));
        }
        change("role/add", json!({ "name": "root" }));
        change("user/grant", json!({ "user": "root", "role": "root" }));
        change("enable", json!({}));
    }

    fn log_in(&self, name: &str) -> String {
        bearer(&self.succeed(&login(name, PASSWORD)))
    }

    fn events(&self) -> Vec<Event> {
        // An isolation may move the dashboard's port to another member, and so close this call.
        let Ok(answer) = Request::new("GET", "/events").send(self.port) else { return Vec::new() };
        let body = answer.json();
        serde_json::from_value::<Events>(body).unwrap().events
    }

    fn controls(&self, token: &str) -> Controls {
        let status = self.succeed(&with_token(Request::new("GET", "/status"), token)).json();
        Controls { url: status["controls_url"].as_str().unwrap().to_owned() }
    }
}

/// The controls, as a page knows them.
struct Controls {
    url: String,
}

impl Controls {
    /// Requests a change of the form `NAME/STATE`.
    fn press(&self, token: &str, change: &str) -> Answer {
        let (port, path) = port_and_path(&self.url);
        with_token(Request::new("POST", &format!("/{path}/{change}")), token).send(port).unwrap()
    }
}

/// Adds a token to a request, unless it is empty.
fn with_token(request: Request, token: &str) -> Request {
    if token.is_empty() { request } else { request.header("authorization", token) }
}
