//! Runs the examples as real processes, and kills and restarts them.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

use quorate_harness::ports;
use quorate_harness::programs::profile_folder;

/// On a slow, busy machine, SQLite needs over a minute to reach its limit of steps.
const TIMEOUT: Duration = Duration::from_secs(240);

/// Returns the path of an example's binary. `cargo test` builds it, but not with `--test`.
fn program(example: &str) -> PathBuf {
    let target = profile_folder().expect("cargo has built this test");
    let program = target.join("examples").join(example);
    assert!(program.exists(), "build it: cargo build --workspace --examples");
    program
}

/// Returns addresses that stay reserved across restarts.
pub(crate) fn addresses(count: usize) -> Vec<String> {
    (0..count).map(|_| ports::free_address()).collect()
}

/// A running example; killed when dropped.
pub(crate) struct Process {
    child: Child,
    input: ChildStdin,
    lines: Receiver<String>,
}

impl Process {
    pub(crate) fn start(example: &str, dir: &Path, arguments: &[String]) -> Self {
        let mut child = Command::new(program(example))
            .args(arguments)
            .current_dir(dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("it starts");
        let output = BufReader::new(child.stdout.take().expect("it is piped"));
        let (line, lines) = channel();
        thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|l| line.send(l)));
        Self { input: child.stdin.take().expect("it is piped"), child, lines }
    }

    /// Sends a line and returns the response.
    fn ask(&mut self, line: &str) -> String {
        writeln!(self.input, "{line}").expect("it reads its input");
        self.lines.recv_timeout(TIMEOUT).expect("it answers in time")
    }
}

impl Drop for Process {
    /// Kills the process, as a crash would.
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

fn arguments(id: usize, addresses: &[String]) -> Vec<String> {
    [&[id.to_string()], addresses].concat()
}

#[test]
fn a_counter_outlives_any_one_of_its_members() {
    let dir = tempfile::tempdir().unwrap();
    let addresses = addresses(3);
    let start = |id| Process::start("counter", dir.path(), &arguments(id, &addresses));
    let mut members: Vec<_> = (1..=3).map(start).collect();
    assert_eq!(members[0].ask("5"), "5");
    assert_eq!(members[1].ask("-2"), "3");
    assert_eq!(members[2].ask("?"), "3");
    for (killed, value) in [(0, "4"), (1, "5"), (2, "6")] {
        drop(members.remove(killed));
        assert_eq!(members[0].ask("1"), value);
        members.insert(killed, start(killed + 1));
        assert_eq!(members[killed].ask("?"), value);
    }
}

#[test]
fn a_feed_reports_a_change_at_every_member_with_one_index() {
    let dir = tempfile::tempdir().unwrap();
    let addresses = addresses(2);
    let start = |id| Process::start("change_feed", dir.path(), &arguments(id, &addresses));
    let [mut first, second] = [1, 2].map(start);
    for member in [&first, &second] {
        assert_eq!(member.lines.recv_timeout(TIMEOUT).unwrap(), "all: {}");
    }

    let change = first.ask("ann 3");

    assert!(change.starts_with("\"ann\" has 3, since index "), "{change}");
    assert_eq!(second.lines.recv_timeout(TIMEOUT).unwrap(), change);
}

/// A client of the lock service.
struct Client(BufReader<TcpStream>);

impl Client {
    /// Connects, retrying until the server listens.
    fn connect(address: &str) -> Self {
        let begun = Instant::now();
        let stream = std::iter::repeat_with(|| TcpStream::connect(address))
            .inspect(|_| thread::yield_now())
            .take_while(|_| begun.elapsed() < TIMEOUT)
            .find_map(Result::ok)
            .expect("somebody listens in time");
        stream.set_read_timeout(Some(TIMEOUT)).expect("it can be set");
        Self(BufReader::new(stream))
    }

    fn ask(&mut self, line: &str) -> String {
        let line = format!("{line}\n");
        self.0.get_mut().write_all(line.as_bytes()).expect("the member reads");
        let mut answer = String::new();
        self.0.read_line(&mut answer).expect("the member answers in time");
        answer.trim_end().to_owned()
    }
}

#[test]
fn locks_have_one_owner_and_growing_tokens() {
    let dir = tempfile::tempdir().unwrap();
    let peers = addresses(3);
    let clients = addresses(3);
    let start = |id: usize| {
        let arguments = [&[id.to_string(), clients[id - 1].clone()], &peers[..]].concat();
        Process::start("lock_service", dir.path(), &arguments)
    };
    let mut members: Vec<_> = (1..=3).map(start).collect();
    let mut first = Client::connect(&clients[0]);
    let mut second = Client::connect(&clients[1]);
    assert_eq!(first.ask("lock door ann 1000"), "granted 1");
    assert_eq!(second.ask("lock door bob 1000"), "taken ann");
    assert_eq!(second.ask("owner door"), "owner ann 1");
    assert_eq!(first.ask("lock door ann 1000"), "granted 1", "a retry is harmless");
    // Member 3 must hear from a leader once before it can vote for a new one.
    assert_eq!(Client::connect(&clients[2]).ask("owner door"), "owner ann 1");

    // The lock survives the loss of the member that granted it.
    drop(members.remove(0));
    assert_eq!(second.ask("lock door bob 1000"), "taken ann");
    assert_eq!(second.ask("renew door 1 1000"), "granted 1");
    assert_eq!(second.ask("unlock door 1"), "free");
    assert_eq!(second.ask("lock door bob 1000"), "granted 2");
    assert_eq!(second.ask("unlock door 1"), "lost", "an old token opens nothing");

    // An expired lock is granted to the next client.
    assert_eq!(second.ask("lock gate bob 0"), "granted 3");
    assert_eq!(second.ask("lock gate ann 1000"), "granted 4");
    assert_eq!(second.ask("renew gate 3 1000"), "lost");

    // A waiting client receives the lock after its release at another member, or after its expiry.
    let mut third = Client::connect(&clients[2]);
    let waiting = thread::spawn(move || third.ask("wait door ann 1"));
    assert_eq!(second.ask("unlock door 2"), "free");
    assert_eq!(waiting.join().unwrap(), "granted 5");
    assert_eq!(second.ask("wait door bob 1000"), "granted 6");

    assert!(second.ask("lock door").starts_with("error lock NAME OWNER SECONDS"));
    assert_eq!(second.ask("lock door bob soon"), "error a number is expected");

    // A restarted member recovers the locks.
    members.insert(0, start(1));
    assert_eq!(Client::connect(&clients[0]).ask("owner gate"), "owner ann 4");
}

#[test]
fn sqlite_keeps_its_file_across_a_restart_and_rebuilds_a_deleted_one() {
    let dir = tempfile::tempdir().unwrap();
    let addresses = addresses(3);
    let start = |id| Process::start("sqlite", dir.path(), &arguments(id, &addresses));
    let mut members: Vec<_> = (1..=3).map(start).collect();
    assert_eq!(members[0].ask("CREATE TABLE t (n)"), "ok");
    assert_eq!(members[0].ask("INSERT INTO t VALUES (1)"), "ok");

    // A restore or a new file would lose this row, which only the first member has.
    drop(members.remove(0));
    let state = dir.path().join("sqlite-1/state");
    let file = rusqlite::Connection::open(state.join("db")).unwrap();
    file.execute_batch("INSERT INTO t VALUES ('local')").unwrap();
    drop(file);

    assert_eq!(members[0].ask("INSERT INTO t VALUES (2)"), "ok");
    members.insert(0, start(1));
    assert_eq!(members[0].ask("SELECT n FROM t"), "1; \"local\"; 2");

    drop(members.remove(0));
    std::fs::remove_dir_all(state).unwrap();
    assert_eq!(start(1).ask("SELECT n FROM t"), "1; 2");
}

#[test]
fn sqlite_refuses_what_is_not_deterministic_and_a_member_joins() {
    let dir = tempfile::tempdir().unwrap();
    let [own, new] = <[_; 2]>::try_from(addresses(2)).unwrap();
    let mut first = Process::start("sqlite", dir.path(), &["1".into(), own.clone()]);
    assert_eq!(first.ask("CREATE TABLE t (name, born DEFAULT CURRENT_TIMESTAMP)"), "ok");
    assert_eq!(first.ask("INSERT INTO t VALUES ('ann', 1990) RETURNING rowid"), "1");
    for (sql, reason) in [
        ("INSERT INTO t (name) VALUES ('bob')", "not deterministic"),
        ("INSERT INTO t VALUES (random(), date('now'))", "not deterministic"),
        ("CREATE TABLE temp.u (n)", "not authorized"),
        ("PRAGMA foreign_keys = OFF", "not authorized"),
        ("ANALYZE", "not authorized"),
        ("CREATE TABLE u (n INTEGER PRIMARY KEY AUTOINCREMENT)", "not authorized"),
        ("WITH c AS (SELECT 1 UNION ALL SELECT * FROM c) SELECT count(*) FROM c", "interrupted"),
        ("BEGIN", "not authorized"),
        ("DELETE FROM raft", "not authorized"),
        ("DROP TABLE RAFT", "not authorized"),
        ("INSERT INTO t SELECT * FROM raft", "prohibited"),
        ("CREATE TABLE u AS SELECT count(*) FROM RAFT", "not authorized"),
        ("VACUUM", "within a transaction"),
        ("INSERT INTO missing VALUES (1)", "no such table"),
        ("nonsense", "syntax error"),
    ] {
        let reply = first.ask(sql);
        assert!(reply.starts_with("error: ") && reply.contains(reason), "{sql}: {reply}");
    }
    assert_eq!(first.ask(&format!(".add 2 {new}")), "ok");
    let mut second = Process::start("sqlite", dir.path(), &["2".into(), new, "--join".into(), own]);
    assert_eq!(second.ask("SELECT * FROM t"), "\"ann\", 1990");
}

#[test]
fn sqlite_keeps_every_acknowledged_row_through_fifty_kills() {
    let dir = tempfile::tempdir().unwrap();
    let addresses = addresses(3);
    let start = |id| Process::start("sqlite", dir.path(), &arguments(id, &addresses));
    let mut members: Vec<_> = (1..=3).map(start).collect();
    assert_eq!(members[0].ask("CREATE TABLE t (n)"), "ok");
    let mut numbers = 0..;
    let mut replies = Vec::new();
    for round in 0..50 {
        for member in &mut members {
            assert_eq!(member.ask("SELECT 1"), "1");
        }
        for (position, member) in members.iter_mut().enumerate() {
            if position == round % 4 {
                assert_eq!(member.ask(".snapshot"), "ok");
            }
            for number in numbers.by_ref().take(20) {
                writeln!(member.input, "INSERT INTO t VALUES ({number}) RETURNING n").unwrap();
            }
        }
        // Kill one member while all write, and every tenth time all of them.
        let receive = |member: &Process| member.lines.recv_timeout(TIMEOUT).expect("it answers");
        replies.extend((0..round % 7).map(|_| receive(&members[round % 3])));
        let is_killed = |position| position == round % 3 || round % 10 == 9;
        for position in (0..3).filter(|position| is_killed(*position)) {
            members[position].child.kill().unwrap();
        }
        for (position, member) in members.iter_mut().enumerate() {
            if is_killed(position) {
                member.child.wait().unwrap();
                replies.extend(member.lines.iter());
                *member = start(position + 1);
            } else {
                replies.extend((0..20).map(|_| receive(member)));
            }
        }
    }
    assert!(1800 <= replies.len());
    let tables: Vec<_> =
        members.iter_mut().map(|it| it.ask("SELECT n FROM t ORDER BY n")).collect();
    assert!(tables.iter().all(|table| *table == tables[0]));
    let rows: BTreeSet<_> = tables[0].split("; ").collect();
    assert_eq!(rows.len(), tables[0].split("; ").count(), "no row is inserted twice");
    assert_eq!(replies.iter().find(|reply| !rows.contains(reply.as_str())), None);
}
