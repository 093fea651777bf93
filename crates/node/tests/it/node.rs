//! Tests of the embedding API, with all members in one process.

use std::io::{self, Read};
use std::net::TcpListener;
use std::path::Path;
use std::sync::Barrier;
use std::time::Duration;

use quorate_harness::ports;
use quorate_node::internal::{
    Command, EntryKind, NodeId, RawNode, RawStateMachine, ReplyMode, StartRaw,
};
use quorate_node::{
    COMMAND_BYTES_MAX, ConfigError, Error, Halted, LeadershipTransferError, NodeBuilder, RoleName,
    StartError, TransferError, WriteSnapshot,
};
use tempfile::TempDir;
use tokio::time::timeout;

use crate::transfer;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A barrier that lets a test pause the state machine. The command `block` waits at it twice: to
/// show that it has begun, and then for the test's permission to end.
static GATE: Barrier = Barrier::new(2);

/// Joins the commands into a text; the word `panic` makes it panic.
#[derive(Default)]
struct Text(String);

impl RawStateMachine for Text {
    type Reply = usize;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<usize>) {
        for command in commands {
            assert!(command.body != "panic", "a deliberate panic");
            if command.body == "block" {
                GATE.wait();
                GATE.wait();
            }
            self.0.push_str(&String::from_utf8_lossy(&command.body));
            if command.reply_mode == ReplyMode::Reply {
                replies.push(self.0.len());
            }
        }
    }

    fn snapshot(&self) -> WriteSnapshot {
        let text = self.0.clone();
        Box::new(move |out| out.write_all(text.as_bytes()))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut text = String::new();
        from.read_to_string(&mut text)?;
        self.0 = text;
        Ok(())
    }
}

/// Returns free addresses and their listeners.
fn listeners(count: usize) -> Vec<(String, TcpListener)> {
    let listeners = (0..count).map(|_| {
        let address = ports::free_address();
        let listener = TcpListener::bind(&address).expect("the port is free");
        (address, listener)
    });
    listeners.collect()
}

fn directory(dir: &TempDir, id: u64) -> std::path::PathBuf {
    dir.path().join(id.to_string())
}

fn single(dir: &Path, address: &str) -> NodeBuilder {
    NodeBuilder::new(1, dir).members([(1, address)])
}

/// Starts a cluster of one member at a free address.
async fn start_single(dir: &TempDir) -> RawNode<Text> {
    let (address, listener) = listeners(1).remove(0);
    let builder = single(dir.path(), &address).listener(listener);
    builder.start_raw(Text::default()).await.expect("it starts")
}

/// Starts the members 1 to 3.
async fn cluster(dir: &TempDir) -> Vec<RawNode<Text>> {
    let listeners = listeners(3);
    let addresses: Vec<_> = listeners.iter().map(|(address, _)| address.clone()).collect();
    let mut nodes = Vec::new();
    for (id, (_, listener)) in (1..).zip(listeners) {
        let node = NodeBuilder::new(id, directory(dir, id))
            .members((1..).zip(addresses.clone()))
            .listener(listener)
            .start_raw(Text::default())
            .await;
        nodes.push(node.expect("it starts"));
    }
    nodes
}

async fn text(node: &RawNode<Text>) -> String {
    timeout(TIMEOUT, node.read(|text| text.0.clone())).await.expect("in time").expect("it reads")
}

async fn propose(node: &RawNode<Text>, command: &'static str) -> Result<usize, Error> {
    timeout(TIMEOUT, node.propose(command)).await.expect("in time")
}

#[tokio::test(flavor = "multi_thread")]
async fn any_member_accepts_commands_and_serves_reads() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = cluster(&dir).await;

    // Each member proposes one command. The reply is the new length of the text.
    for (node, (command, length)) in nodes.iter().zip([("ab", 2), ("c", 3), ("def", 6)]) {
        assert_eq!(propose(node, command).await, Ok(length));
    }

    for node in &nodes {
        assert_eq!(text(node).await, "abcdef");
    }

    let ids: Vec<_> = nodes[0].membership().await.unwrap().members().collect();
    assert_eq!(ids, [1, 2, 3].map(NodeId::new));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clean_stop_takes_a_snapshot_if_the_log_is_long() {
    let dir = tempfile::tempdir().unwrap();
    let part = "x".repeat(1 << 20);
    let part_count = 3;

    let node = start_single(&dir).await;
    assert_eq!(node.detail(0).await.unwrap().snapshot_index, 0);
    assert_eq!(text(&node).await, "");

    for _ in 0..part_count {
        node.propose(part.clone().into_bytes()).await.unwrap();
    }
    assert_eq!(node.stop().await, Halted::Requested);

    // The next start finds a snapshot with these commands.
    let node = start_single(&dir).await;
    let snapshot_index = node.detail(0).await.unwrap().snapshot_index;
    assert!((part_count as u64) < snapshot_index, "{snapshot_index}");
    assert_eq!(text(&node).await, part.repeat(part_count));

    // A member that started from a snapshot also stops cleanly with a long log.
    for _ in 0..part_count {
        node.propose(part.clone().into_bytes()).await.unwrap();
    }
    assert_eq!(node.stop().await, Halted::Requested);
}

/// Waits until a member is the leader or has an election timer. A new member has no timer until it
/// has caught up.
async fn wait_until_caught_up(node: &RawNode<Text>) {
    let settled = async {
        loop {
            let detail = node.detail(0).await.expect("it runs");
            if detail.role == RoleName::Leader || detail.election_timer.is_some() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TIMEOUT, settled).await.expect("it catches up");
}

#[tokio::test(flavor = "multi_thread")]
async fn detail_shows_the_log_the_peers_and_the_timer() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = cluster(&dir).await;
    for command in ["a", "b", "c"] {
        propose(&nodes[0], command).await.unwrap();
    }

    let mut leaders = 0;
    for node in &nodes {
        // The read ensures that this member has applied all three commands.
        assert_eq!(text(node).await, "abc");
        wait_until_caught_up(node).await;
        let detail = timeout(TIMEOUT, node.detail(20)).await.expect("in time").expect("it runs");

        // The log has the three commands, and all entries are committed and applied.
        let commands = detail.entries.iter().filter(|entry| entry.kind == EntryKind::Command);
        let bodies: Vec<_> = commands.map(|entry| &entry.body[..]).collect();
        assert_eq!(bodies, [b"a", b"b", b"c"]);
        assert!(detail.entries.iter().all(|entry| entry.is_committed));
        assert_eq!(detail.entries.last().map(|entry| entry.index), Some(detail.last_index));
        assert_eq!(detail.commit_index, detail.last_index);
        assert_eq!(detail.applied_index, detail.last_index);

        // A limit of one entry returns the last one.
        let last = timeout(TIMEOUT, node.detail(1)).await.expect("in time").expect("it runs");
        assert_eq!(last.entries, detail.entries[detail.entries.len() - 1..]);

        // Only the leader has peers, and only the followers have election timers.
        let is_leader = detail.role == RoleName::Leader;
        assert_eq!(detail.election_timer.is_none(), is_leader);
        assert_eq!(detail.peers.len(), if is_leader { 2 } else { 0 });
        for peer in &detail.peers {
            assert!(peer.match_index < peer.next_index, "{peer:?}");
        }
        leaders += u32::from(is_leader);
    }
    assert_eq!(leaders, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_member_shows_no_detail() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_single(&dir).await;
    let entries_max = 2;

    node.stop().await;

    assert_eq!(node.detail(entries_max).await, Err(Error::Stopped));
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_transferred_to_the_target() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = cluster(&dir).await;
    propose(&nodes[0], "a").await.unwrap();
    let leader = nodes.iter().find(|node| node.status().role == RoleName::Leader).unwrap();
    let old_leader = leader.status().leader.unwrap();
    let follower = old_leader % 3 + 1;

    let new_leader = timeout(TIMEOUT, transfer(leader, follower)).await.unwrap();
    assert_eq!(new_leader, Ok(follower));
    assert_eq!(leader.status().leader, Some(follower));

    // The old leader rejects another transfer, and names its successor.
    let rejected = leader.transfer_leadership(None).await;
    let leader = Some(follower);
    assert_eq!(
        rejected,
        Err(LeadershipTransferError::Rejected(TransferError::NotLeader { leader }))
    );
    assert_eq!(text(&nodes[0]).await, "a");
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_commands_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_single(&dir).await;
    assert_eq!(propose(&node, "kept").await, Ok("kept".len()));

    // A stopped member rejects all requests.
    assert_eq!(node.stop().await, Halted::Requested);
    assert_eq!(propose(&node, "late").await, Err(Error::Stopped));
    assert_eq!(node.read(|_| ()).await, Err(Error::Stopped));
    assert_eq!(node.stale_read(|_| ()).await, Err(Error::Stopped));
    assert_eq!(node.membership().await, Err(Error::Stopped));

    // After a restart, even at another address, the text has only the acknowledged command.
    let node = start_single(&dir).await;
    assert_eq!(text(&node).await, "kept");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stale_read_needs_no_leader() {
    let dir = tempfile::tempdir().unwrap();
    let (address, listener) = listeners(1).remove(0);
    // The second member never starts.
    let node = NodeBuilder::new(1, dir.path())
        .members([(1, address.as_str()), (2, "127.0.0.1:1")])
        .listener(listener)
        .start_raw(Text::default())
        .await
        .unwrap();

    let stale = timeout(TIMEOUT, node.stale_read(|text| text.0.clone())).await;
    assert_eq!(stale.expect("in time"), Ok(String::new()));
    assert_eq!(node.status().leader, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_in_a_query_propagates_to_the_caller() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_single(&dir).await;

    let reader = node.clone();
    let read = tokio::spawn(async move { reader.read(|_| -> () { panic!("my own") }).await });

    let error = read.await.expect_err("the task panicked");
    assert_eq!(error.into_panic().downcast_ref::<&str>(), Some(&"my own"));

    // The member keeps running.
    assert_eq!(propose(&node, "on").await, Ok("on".len()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_in_the_state_machine_stops_the_member_and_fails_all_requests() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_single(&dir).await;

    assert_eq!(propose(&node, "panic").await, Err(Error::Stopped));

    let Halted::Failed(reason) = timeout(TIMEOUT, node.stopped()).await.unwrap() else {
        panic!("expected a failure");
    };
    assert!(reason.ends_with("panicked: a deliberate panic"), "{reason}");

    assert_eq!(propose(&node, "late").await, Err(Error::Stopped));
    assert_eq!(timeout(TIMEOUT, node.read(|_| ())).await.unwrap(), Err(Error::Stopped));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_is_too_long_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_single(&dir).await;
    let bytes = COMMAND_BYTES_MAX + 1;

    let result = node.propose(vec![0; bytes]).await;

    assert_eq!(result, Err(Error::TooLarge { bytes }));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_with_unusable_settings_creates_no_data_directory() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let (address, listener) = listeners(1).remove(0);

    let non_member = NodeBuilder::new(2, &data).members([(1, address.as_str())]);
    let error = non_member.start_raw(Text::default()).await.unwrap_err();
    assert!(matches!(error, StartError::Config(ConfigError::NotAMember { .. })), "{error}");

    let error = single(&data, "nowhere").start_raw(Text::default()).await.unwrap_err();
    assert!(matches!(error, StartError::Config(ConfigError::Address { .. })), "{error}");

    // The test's own listener still occupies the address.
    let error = single(&data, &address).start_raw(Text::default()).await.unwrap_err();
    assert!(matches!(&error, StartError::Listen { .. }), "{error}");
    assert!(error.to_string().starts_with(&format!("cannot listen on {address}")), "{error}");

    drop(listener);
    assert!(!data.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_of_another_member_or_in_use_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let mut listeners = listeners(3);
    let members = || [(1, "127.0.0.1:1"), (2, "127.0.0.1:2")];
    let mut builder = |id: u64| {
        let listener = listeners.pop().unwrap().1;
        let builder = NodeBuilder::new(id, dir.path());
        builder.members(members()).listener(listener)
    };

    // A second instance of member 1 cannot use the directory while the first one runs.
    let node = builder(1).start_raw(Text::default()).await.unwrap();
    let in_use = builder(1).start_raw(Text::default()).await.unwrap_err();
    assert!(matches!(in_use, StartError::Open(_) | StartError::DataDir { .. }), "{in_use}");

    // Member 2 cannot use the directory even when it is free.
    node.stop().await;
    let other = builder(2).start_raw(Text::default()).await.unwrap_err();
    assert!(matches!(other, StartError::Open(_)), "{other}");
}

#[tokio::test(flavor = "multi_thread")]
async fn entries_are_committed_while_the_state_machine_is_busy() {
    let dir = tempfile::tempdir().unwrap();
    let node = single(dir.path(), &ports::free_address()).start_raw(Text::default()).await.unwrap();
    let spawn = |command| {
        let node = node.clone();
        tokio::spawn(async move { propose(&node, command).await })
    };

    // Wait until the state machine is blocked in the first command.
    let blocked = spawn("block");
    GATE.wait();
    let before = timeout(TIMEOUT, node.detail(0)).await.expect("the driver replies").unwrap();

    // The second command is committed meanwhile.
    let next = spawn("ed");
    let commit =
        async { while node.detail(0).await.unwrap().commit_index == before.commit_index {} };
    timeout(TIMEOUT, commit).await.expect("the next entry is committed");
    assert!(!blocked.is_finished());

    // Release the state machine. The reply is the length of the whole text.
    GATE.wait();
    assert_eq!(next.await.unwrap(), Ok("blocked".len()));
    assert_eq!(text(&node).await, "blocked");
}
