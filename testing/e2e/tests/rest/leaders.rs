//! Leader loss: each term has at most one leader, and requests without a quorum fail in bounded
//! time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use quorate_cluster::clients::http::{Request, retry};
use quorate_cluster::process::WAIT_MAX;
use quorate_cluster::{Cluster, ELECTION_MS};

use crate::client::{DONE, ask, check, leader, ports};

/// The members that claimed to be the leader, by term.
type Leaders = BTreeMap<u64, BTreeSet<String>>;

/// A thread that polls the status of all members.
struct Watcher {
    stopping: Arc<AtomicBool>,
    leaders: Arc<(Mutex<Leaders>, Condvar)>,
    thread: JoinHandle<()>,
}

impl Watcher {
    fn start(ports: Vec<u16>) -> Self {
        let stopping = Arc::new(AtomicBool::new(false));
        let leaders = Arc::new((Mutex::new(Leaders::new()), Condvar::new()));
        let (stop, seen) = (stopping.clone(), leaders.clone());
        let thread = thread::spawn(move || {
            while !stop.load(Ordering::Relaxed) {
                for (term, id) in ports.iter().filter_map(|port| claim(*port)) {
                    seen.0.lock().unwrap().entry(term).or_default().insert(id);
                    seen.1.notify_all();
                }
                thread::sleep(Duration::from_millis(5));
            }
        });
        Self { stopping, leaders, thread }
    }

    /// Waits until a leader was seen in `terms` different terms.
    fn wait_for_terms(&self, terms: usize) {
        let leaders = self.leaders.0.lock().unwrap();
        let lacks = |leaders: &mut Leaders| leaders.len() < terms;
        let (leaders, outcome) =
            self.leaders.1.wait_timeout_while(leaders, WAIT_MAX, lacks).unwrap();
        assert!(!outcome.timed_out(), "not {terms} terms: {leaders:?}");
    }

    fn end(self) -> Leaders {
        self.stopping.store(true, Ordering::Relaxed);
        self.thread.join().unwrap();
        self.leaders.0.lock().unwrap().clone()
    }
}

/// Returns the term and id of a member if it responds and claims to be the leader.
fn claim(port: u16) -> Option<(u64, String)> {
    let request = Request::new("GET", "/status").timeout(Duration::from_secs(1));
    let answer = request.send(port).ok().filter(|answer| answer.status == 200)?;
    let status = answer.json();
    let (term, id) = (status["term"].as_u64(), status["id"].as_str());
    (status["role"] == "Leader").then(|| (term.unwrap(), id.unwrap().to_owned()))
}

#[test]
fn five_members_serve_across_the_loss_of_two_leaders_in_a_row() {
    lose_two_leaders(5);
}

#[test]
fn three_members_serve_across_the_loss_of_two_leaders_in_a_row() {
    lose_two_leaders(3);
}

/// Kills two leaders in a row. With three members, the first is restarted before the second is
/// killed, to keep a quorum.
fn lose_two_leaders(members: usize) {
    let mut cluster = Cluster::start(members);
    let mut lost: Option<usize> = None;
    let watcher = Watcher::start(ports(&cluster));
    check(cluster.members[0].client_port, "PUT /topic", Some(r#"{"topic":"t"}"#), DONE);
    for loss in 0..3 {
        let append = Request::new("PUT", "/message")
            .header("idempotency-key", &format!("loss-{loss}"))
            .body(format!(r#"{{"topic":"t","message":{loss}}}"#));
        retry(&ports(&cluster), loss, &append);
        watcher.wait_for_terms(loss + 1);
        if members == 3
            && let Some(lost) = lost.take()
        {
            let member = &mut cluster.members[lost];
            member.start();
            member.wait_until_ready();
        }
        if loss < 2 {
            let leader = leader(&cluster);
            cluster.members[leader].kill();
            lost = Some(leader);
        }
    }
    let left = ports(&cluster);
    assert_eq!(left.len(), 3);
    // Each remaining member serves the next message, and no message is delivered twice.
    for (number, port) in left.iter().enumerate() {
        let taken = format!(r#"{{"success":true,"message":{number}}}"#);
        check(*port, "GET /message/t", None, (200, &taken));
    }
    for (term, led) in &watcher.end() {
        assert_eq!(led.len(), 1, "two leaders in term {term}: {led:?}");
    }
}

#[test]
fn without_a_quorum_requests_fail_in_time_and_status_works() {
    let mut cluster = Cluster::start(3);
    let port = cluster.members[0].client_port;
    check(port, "PUT /kv", Some(r#"{"before":1}"#), DONE);
    for member in &mut cluster.members[1..] {
        member.kill();
    }
    // Allow the default client timeout, plus a margin for a busy machine.
    let timeout = Duration::from_secs(5) + Duration::from_millis(2 * ELECTION_MS);
    let margin = Duration::from_secs(5);
    let calls = [
        ("PUT /kv", Some(r#"{"after":1}"#)),
        ("GET /kv/before", None),
        ("PUT /topic", Some(r#"{"topic":"t"}"#)),
        ("GET /message/t", None),
        ("POST /executeCommand", Some(r#"{"command":"SET after 1"}"#)),
    ];
    let pending = calls.map(|(call, body)| {
        thread::spawn(move || {
            let begun = Instant::now();
            let (method, path) = call.split_once(' ').unwrap();
            (call, ask(port, method, path, body), begun.elapsed())
        })
    });
    for pending in pending {
        let (call, answer, took) = pending.join().unwrap();
        assert_eq!(answer.status, 503, "{call}: {answer:?}");
        assert_eq!(answer.json()["success"], false);
        assert!(took < timeout + margin, "{call}: {took:?}");
    }
    let status = ask(port, "GET", "/status", None).json();
    assert_ne!(status["role"], "Leader");
    assert_eq!(status["leader"], serde_json::Value::Null);
    assert_eq!(ask(port, "GET", "/livez", None).parts(), (200, "ok"));
    let unready = "[+]data_corruption ok\n[+]serializable_read ok\n\
                   [-]linearizable_read failed: no leader is known\n[+]non_learner ok\n\
                   [+]space ok\n\
                   [-]serving failed: the member cannot serve, because it has no leader";
    assert_eq!(ask(port, "GET", "/readyz", None).parts(), (503, unready));
    assert_eq!(ask(port, "GET", "/health", None).status, 503);
}
