//! Runs the transcripts in `tests/scripts/<topic>/<behaviour>.txt`.
//!
//! A script starts with a comment that describes the behaviour. Each block after it has commands, a
//! line `---`, and the expected output. To regenerate the outputs, run the command below and review
//! the diff.
//!
//! `UPDATE_TRANSCRIPTS=1 cargo test --test raft transcripts`
//!
//! `Script::command` lists the commands. Output lines for member 1 start with `1 <` (received
//! message), `1 >` (sent message), `1 |` (event or result) or `1 #` (disk).

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_raft::{
    Append, HardState, Input, Instant, LeaseConfig, Membership, MembershipChange, Message, NodeId,
    Run, VoteResult,
};

use crate::rig::{self, Cluster, SEED, entry, index, node, render, term};

/// The disk mode. Fast disks persist all writes after each command.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Disks {
    Fast,
    Slow,
}

struct Script {
    cluster: Cluster,
    disks: Disks,
}

impl Script {
    fn new() -> Self {
        let mut cluster = Cluster::with_membership(&Membership::of_voters([node(1)]), SEED);
        cluster.transcript = Some(Vec::new());
        Self { cluster, disks: Disks::Fast }
    }

    fn make_founders(&mut self, count: u64) {
        self.cluster = Cluster::blank(count, SEED);
        self.cluster.transcript = Some(Vec::new());
    }

    fn show_members(&mut self, words: &[&str]) {
        self.for_each(words, |cluster, id| {
            let raft = cluster.raft(id);
            let at = raft.membership_index();
            let text = render::membership(raft.membership());
            let pending = if raft.is_change_pending() { ", pending" } else { "" };
            cluster.record(format!("{id} | membership at {at}: {text}{pending}"));
        });
    }

    /// Runs one command.
    fn command(&mut self, line: &str) {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (name, words) = words.split_first().expect("a command");
        match *name {
            // cluster <voters> [learners <count>] [spares <count>] [seed <n>]: none of them started
            "cluster" => self.make_cluster(words),
            // founders <count>: members with blank logs, none of them started
            "founders" => self.make_founders(number(words[0])),
            // disks fast|slow: slow disks need explicit `persist` commands
            "disks" => {
                self.disks = if words == ["slow"] { Disks::Slow } else { Disks::Fast };
            }
            // disk <member> term <t> [vote <v>] log <term,term,...>: sets the initial state
            "disk" => self.prepare(words),
            // lose <member>...: restarts them with empty data directories
            "lose" => self.for_each(words, |cluster, id| {
                let next = cluster.lose(id);
                cluster.start(next);
            }),
            // lease <member>...|all: enables leases of 800 ms, with a drift bound of 10 %
            "lease" => self.for_each(words, |cluster, id| {
                let duration = Duration::from_millis(800);
                let lease = LeaseConfig { duration, clock_drift_max: 100 };
                cluster.member(id).config.lease = Some(lease);
            }),
            // start <member>... or start all
            "start" => self.for_each(words, |cluster, id| cluster.start(id)),
            // crash <member>...: loses all writes that are not durable
            "crash" => self.for_each(words, |cluster, id| cluster.crash(id)),
            // elect <member>: makes it time out first and win
            "elect" => {
                self.cluster.elect(number(words[0]));
            }
            // timeout <member>: time passes until its deadline
            "timeout" => self.for_each(words, Cluster::time_out),
            // wait <ms>: advances the time and runs all timers, writes and messages
            "wait" => self.cluster.advance(Duration::from_millis(number(words[0]))),
            // pass <ms>: advances the time without running anything
            "pass" => {
                let now = self.cluster.now;
                self.cluster.now = now.after(Duration::from_millis(number(words[0])));
            }
            // tick <member>...: runs their due timers
            "tick" => self.for_each(words, |cluster, id| cluster.input(id, Input::Timeout)),
            "propose" => drop(self.cluster.propose(node(number(words[0])), number(words[1]))),
            // compact <member> <index>: creates a snapshot and compacts the log
            "compact" => {
                let base = usize::try_from(number(words[1])).expect("small");
                self.cluster.compact(node(number(words[0])), base);
            }
            // fetch <member>: installs the snapshot that it needs
            "fetch" => self.for_each(words, |cluster, id| {
                assert!(cluster.fetch(id), "nobody has a snapshot for {id}");
            }),
            // transfer <member> [<to>]: the default is the most up-to-date voter
            "transfer" => {
                let to = words.get(1).map(|word| node(number(word)));
                self.cluster.transfer(node(number(words[0])), to);
            }
            // change <member> voters <id,id,...> [learners <id,...>] [expected <index>]
            "change" => self.change(words),
            // members <member>...: prints their current membership
            "members" => self.show_members(words),
            "read" => self.for_each(words, |cluster, id| {
                cluster.read(id);
            }),
            "persist" => self.for_each(words, |cluster, id| {
                cluster.persist_all(id);
            }),
            // persist-one <member>: the oldest write only
            "persist-one" => self.for_each(words, |cluster, id| {
                cluster.persist(id, 1);
            }),
            "settle" => self.cluster.settle(),
            // deliver|drop|double [<from> [<to>]] [<kind>]: selects messages in flight
            "deliver" => self.deliver(words),
            "double" => self.double(words),
            "drop" => {
                let (taken, left) = self.split(words);
                self.cluster.network = left;
                assert!(!taken.is_empty(), "nothing to drop");
            }
            // reverse: reverses the order of the messages in flight
            "reverse" => self.cluster.network.reverse(),
            "connect" | "disconnect" => {
                let id = node(number(words[0]));
                let peer = node(number(words[1]));
                let input = if *name == "connect" {
                    Input::Connected(peer)
                } else {
                    Input::Disconnected(peer)
                };
                self.cluster.input(id, input);
            }
            // cut <members> | <members>: partitions the network until `heal`
            "cut" => {
                let groups = words.split(|word| *word == "|");
                let groups: Vec<Vec<NodeId>> =
                    groups.map(|group| group.iter().map(|id| node(number(id))).collect()).collect();
                self.cluster.partition(&groups);
            }
            "heal" => self.cluster.heal(),
            // forge <from> <to> <term> <message>: injects a message
            "forge" => {
                let message = forged(&words[3..]);
                let [from, to, sent_in] = [0, 1, 2].map(|position| number(words[position]));
                self.cluster.forge(node(from), node(to), term(sent_in), message);
            }
            "status" => self.status(),
            // quietly <command>: runs a command without recording its output
            "quietly" => {
                let kept = self.cluster.transcript.take();
                self.command(&words.join(" "));
                self.cluster.transcript = kept;
            }
            unknown => panic!("unknown command {unknown}"),
        }
        if self.disks == Disks::Fast {
            for id in self.cluster.up() {
                self.cluster.persist_all(id);
            }
        }
    }

    fn make_cluster(&mut self, words: &[&str]) {
        let option = |name| {
            let position = words.iter().position(|word| *word == name)?;
            Some(number(words[position + 1]))
        };
        let voters = number(words[0]);
        let mut membership = Membership::of_voters((1..=voters).map(node));
        let learners = option("learners").unwrap_or(0);
        membership.learners = (voters + 1..=voters + learners).map(node).collect();
        self.cluster = Cluster::with_membership(&membership, option("seed").unwrap_or(1));
        self.cluster.add_spares(option("spares").unwrap_or(0), option("seed").unwrap_or(1));
        self.cluster.transcript = Some(Vec::new());
    }

    fn change(&mut self, words: &[&str]) {
        let mut change = MembershipChange::default();
        for pair in words[1..].chunks(2) {
            let ids = || pair[1].split(',').map(|id| node(number(id))).collect();
            match pair[0] {
                "voters" => change.voters = ids(),
                "learners" => change.learners = ids(),
                "expected" => change.expected = Some(index(number(pair[1]))),
                unknown => panic!("change: {unknown}"),
            }
        }
        // The transcript records the result.
        match self.cluster.change(node(number(words[0])), &change) {
            Ok(_) | Err(_) => {}
        }
    }

    fn prepare(&mut self, words: &[&str]) {
        let mut hard_state = HardState::default();
        let mut terms = Vec::new();
        for pair in words[1..].chunks(2) {
            match *pair {
                ["term", value] => hard_state.term = term(number(value)),
                ["vote", value] => hard_state.voted_for = Some(node(number(value))),
                ["log", value] => terms = value.split(',').map(number).collect(),
                _ => panic!("disk: {pair:?}"),
            }
        }
        self.cluster.prepare(number(words[0]), hard_state, &terms);
    }

    fn for_each(&mut self, words: &[&str], action: impl Fn(&mut Cluster, NodeId)) {
        let ids: Vec<NodeId> = if words == ["all"] {
            self.cluster.members.keys().copied().collect()
        } else {
            words.iter().map(|word| self.cluster.current_id(number(word))).collect()
        };
        for id in ids {
            action(&mut self.cluster, id);
        }
    }

    /// Splits the packets in flight into those that match `words` and the rest.
    fn split(&self, words: &[&str]) -> (Vec<rig::Packet>, Vec<rig::Packet>) {
        let numbers: Vec<u64> = words.iter().filter_map(|word| word.parse().ok()).collect();
        let kind = words.iter().find(|word| word.parse::<u64>().is_err());
        let packets = self.cluster.network.iter().cloned();
        packets.partition(|packet| {
            let envelope = &packet.envelope;
            numbers.first().is_none_or(|&from| envelope.from.value() == from)
                && numbers.get(1).is_none_or(|&to| envelope.to.value() == to)
                && kind.is_none_or(|kind| kind_of(&envelope.message) == *kind)
        })
    }

    fn deliver(&mut self, words: &[&str]) {
        let (taken, left) = self.split(words);
        self.cluster.network = left;
        assert!(!taken.is_empty(), "nothing to deliver");
        for packet in taken {
            self.cluster.deliver(packet);
        }
    }

    fn double(&mut self, words: &[&str]) {
        let (taken, _) = self.split(words);
        self.cluster.network.extend(taken);
    }

    fn status(&mut self) {
        let ids: Vec<NodeId> = self.cluster.members.keys().copied().collect();
        for id in ids {
            let line = if self.cluster.is_up(id) {
                let status = self.cluster.raft(id).status();
                let leader = status.leader.map_or("none".to_owned(), |leader| leader.to_string());
                let terms = self.cluster.terms(id.value());
                format!(
                    "{id} | {:?} in term {}, leader {leader}, log {terms:?}, durable {}, commit {}",
                    status.role, status.term, status.durable_index, status.commit_index
                )
            } else {
                format!("{id} | is down")
            };
            self.cluster.record(line);
        }
    }

    /// Returns the output since the last call.
    fn take_output(&mut self) -> String {
        let lines = self.cluster.transcript.replace(Vec::new()).expect("a transcript is kept");
        if lines.is_empty() { "nothing\n".to_owned() } else { lines.join("\n") + "\n" }
    }
}

fn number(word: &str) -> u64 {
    word.parse().unwrap_or_else(|_| panic!("{word} is not a number"))
}

fn kind_of(message: &Message) -> &'static str {
    match message {
        Message::Append(_) => "append",
        Message::AppendAccepted { .. } => "accepted",
        Message::AppendRejected { .. } => "rejected",
        Message::InstallSnapshot { .. } => "install-snapshot",
        Message::Heartbeat { .. } => "heartbeat",
        Message::Commit { .. } => "commit",
        Message::HeartbeatReply { .. } => "heartbeat-reply",
        Message::PreVote { .. } => "pre-vote",
        Message::PreVoteReply { .. } => "pre-vote-reply",
        Message::Vote { .. } => "vote",
        Message::VoteReply { .. } => "vote-reply",
        Message::ReadIndex { .. } => "read-index",
        Message::ReadIndexReply { .. } => "read-index-reply",
        Message::TimeoutNow => "timeout-now",
        Message::HigherTerm => "higher-term",
    }
}

/// Parses the message of a `forge` command. Examples:
///
/// - `accepted 5`, `rejected 5 3@2`, `install-snapshot 5@2`
/// - `heartbeat 5 1`, `heartbeat-reply 1`
/// - `heartbeat-reply 1 sent 700 support 880`, with times in milliseconds
/// - `pre-vote 5@2`, `pre-vote-granted 3`
/// - `vote 5@2`, `vote-by-transfer 5@2`, `vote-granted`
/// - `timeout-now`, `higher-term`
/// - `append 3@1 2x2,1x3 commit 4`: after entry 3@1, two entries of term 2 and one of term 3
fn forged(words: &[&str]) -> Message {
    let position = |word: &str| {
        let (at, of) = word.split_once('@').expect("index@term");
        entry(number(at), number(of))
    };
    match *words {
        ["accepted", match_index] => {
            Message::AppendAccepted { match_index: index(number(match_index)) }
        }
        ["rejected", rejected, hint] => {
            Message::AppendRejected { rejected: index(number(rejected)), hint: position(hint) }
        }
        ["install-snapshot", last] => Message::InstallSnapshot { last: position(last) },
        ["heartbeat", commit_index, round] => {
            let commit_index = index(number(commit_index));
            let round = number(round);
            Message::Heartbeat {
                commit_index,
                acknowledged: quorate_raft::EntryId::ZERO,
                round,
                sent_at: Instant::default(),
            }
        }
        ["heartbeat-reply", round] => heartbeat_reply(round, "0", "0"),
        ["heartbeat-reply", round, "sent", sent_at, "support", support] => {
            heartbeat_reply(round, sent_at, support)
        }
        ["pre-vote", last] => Message::PreVote { last: position(last) },
        ["pre-vote-granted", next_term] => {
            let next_term = term(number(next_term));
            Message::PreVoteReply { next_term, granted: VoteResult::Granted }
        }
        ["vote", last] => Message::Vote { last: position(last), by_transfer: false },
        ["vote-by-transfer", last] => Message::Vote { last: position(last), by_transfer: true },
        ["timeout-now"] => Message::TimeoutNow,
        ["vote-granted"] => Message::VoteReply { granted: VoteResult::Granted },
        ["higher-term"] => Message::HigherTerm,
        ["append", previous, runs, "commit", commit_index] => {
            let runs = runs.split(',').filter(|run| !run.is_empty() && *run != "-").map(|run| {
                let (count, of) = run.split_once('x').expect("<count>x<term>");
                Run { term: term(number(of)), count: number(count) }
            });
            Message::Append(Append {
                previous: position(previous),
                runs: runs.collect(),
                memberships: Vec::new(),
                commit_index: index(number(commit_index)),
            })
        }
        _ => panic!("no such message: {words:?}"),
    }
}

fn heartbeat_reply(round: &str, sent_at: &str, support: &str) -> Message {
    let [sent_at, support] = [sent_at, support].map(|ms| Duration::from_millis(number(ms)));
    Message::HeartbeatReply { round: number(round), sent_at: Instant::new(sent_at), support }
}

/// Runs a script and returns it with the actual outputs.
fn run_script(text: &str) -> String {
    let mut script = Script::new();
    let mut result = String::new();
    for block in text.split("\n\n") {
        let block = block.trim();
        if block.is_empty() {
            continue;
        }

        if !result.is_empty() {
            result.push('\n');
        }
        if block.lines().all(|line| line.starts_with('#')) {
            result += &format!("{block}\n");
            continue;
        }

        for line in block.lines().take_while(|line| *line != "---") {
            result += &format!("{line}\n");
            if !line.starts_with('#') {
                script.command(line);
            }
        }
        result += &format!("---\n{}", script.take_output());
    }
    result
}

fn scripts(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for file in fs::read_dir(folder).expect("the folder of scripts") {
        let path = file.expect("a file").path();
        if path.is_dir() {
            found.extend(scripts(&path));
        } else if path.extension().is_some_and(|extension| extension == "txt") {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// Describes the first line at which two transcripts differ.
fn first_difference(path: &Path, expected: &str, actual: &str) -> String {
    let line = actual.lines().zip(expected.lines()).position(|(a, b)| a != b);
    let line = line.unwrap_or_else(|| actual.lines().count().min(expected.lines().count()));
    format!(
        "{}:{}\n  expected: {}\n  actual:   {}",
        path.display(),
        line + 1,
        expected.lines().nth(line).unwrap_or("(the end)"),
        actual.lines().nth(line).unwrap_or("(the end)"),
    )
}

#[test]
fn every_script_produces_its_transcript() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    let is_update = std::env::var_os("UPDATE_TRANSCRIPTS").is_some();

    let mut differing = Vec::new();
    let all = scripts(&folder);
    assert!(30 <= all.len(), "only {} scripts were found", all.len());

    for path in all {
        let expected = fs::read_to_string(&path).expect("a script");
        assert!(expected.starts_with("# "), "{} must start with a comment", path.display());

        // Catch a panic, so that one run reports all scripts that fail.
        let actual = std::panic::catch_unwind(|| run_script(&expected));
        let Ok(actual) = actual else {
            differing.push(format!("{} panicked", path.display()));
            continue;
        };

        if is_update {
            fs::write(&path, &actual).expect("scripts can be written");
        } else if actual != expected {
            differing.push(first_difference(&path, &expected, &actual));
        }
    }

    assert!(differing.is_empty(), "transcripts differ:\n{}", differing.join("\n"));
}
