//! Membership changes in a running in-process cluster.

use std::io::{self, Read};
use std::net::TcpListener;
use std::time::Duration;

use quorate_harness::ports;
use quorate_node::internal::{
    Change, Command, NodeId, RawNode, RawStateMachine, ReplyMode, StartRaw,
};
use quorate_node::{
    ChangeErrorKind, Halted, MemberInfo, MemberKind, NodeBuilder, RoleName, SnapshotPolicy, Timing,
    Tls, TlsConfig, WriteSnapshot,
};
use quorate_raft::Index;
use quorate_tls::pki::{Directory, LIFETIME};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::transfer;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Joins the commands into a text, without the zeros at their ends.
#[derive(Default)]
struct Text(String);

impl RawStateMachine for Text {
    type Reply = usize;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<usize>) {
        for command in commands {
            self.0.push_str(String::from_utf8_lossy(&command.body).trim_end_matches('\0'));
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

/// Returns a free address and its listener.
fn listener() -> (String, TcpListener) {
    let address = ports::free_address();
    let listener = TcpListener::bind(&address).expect("the port is free");
    (address, listener)
}

/// Returns the settings of the member `id`. It takes a snapshot after 8 MiB of log, and keeps no
/// entries before a snapshot.
fn builder(dir: &TempDir, id: u64) -> NodeBuilder {
    let timing = Timing::new(Duration::from_millis(50), Duration::from_secs(1));
    let mut snapshots = SnapshotPolicy::default();
    snapshots.log_bytes = 8 << 20;
    snapshots.trailing_bytes = 0;
    let node = NodeBuilder::new(id, dir.path().join(id.to_string()));
    node.timing(timing).snapshots(snapshots)
}

/// Starts the members 1 to 3, and returns them with their addresses.
async fn cluster(dir: &TempDir) -> (Vec<RawNode<Text>>, Vec<String>) {
    let (addresses, listeners): (Vec<_>, Vec<_>) = (0..3).map(|_| listener()).unzip();
    let mut nodes = Vec::new();
    for (id, listener) in (1..).zip(listeners) {
        let node = builder(dir, id).members((1..).zip(addresses.clone())).listener(listener);
        nodes.push(node.start_raw(Text::default()).await.expect("it starts"));
    }
    (nodes, addresses)
}

/// Starts an added member with an empty data directory.
async fn join(
    dir: &TempDir,
    id: u64,
    (address, listener): (String, TcpListener),
    contacts: &[String],
) -> RawNode<Text> {
    let node = builder(dir, id).members([(id, address)]).join(contacts).listener(listener);
    node.start_raw(Text::default()).await.expect("it joins")
}

async fn propose(node: &RawNode<Text>, command: &'static str) -> usize {
    timeout(TIMEOUT, node.propose(command)).await.expect("in time").expect("it is accepted")
}

async fn text(node: &RawNode<Text>) -> String {
    timeout(TIMEOUT, node.read(|text| text.0.clone())).await.expect("in time").expect("it reads")
}

/// Promotes a learner as soon as it has caught up.
async fn promote(node: &RawNode<Text>, id: u64) {
    let promoted = async {
        loop {
            match node.promote(id).await {
                Ok(()) => return,
                Err(error) if error.kind == ChangeErrorKind::NotReady => {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                Err(error) => panic!("{error}"),
            }
        }
    };
    timeout(TIMEOUT, promoted).await.expect("it catches up");
}

/// Waits until a member that started with a new data directory has the given kind.
async fn await_kind(node: &RawNode<Text>, kind: MemberKind) {
    let reached = async {
        while node.status().member_kind != kind
            || node.membership().await.expect("it runs").is_joint()
        {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, reached).await.expect("the leader adds the data directory");
}

/// Returns the ids of all members, as `node` knows them.
async fn ids(node: &RawNode<Text>) -> Vec<u64> {
    let members = node.members().await.expect("it runs");
    members.iter().map(|member| member.id).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn all_members_are_replaced_and_nothing_is_lost() {
    let dir = tempfile::tempdir().unwrap();
    let (mut nodes, mut addresses) = cluster(&dir).await;
    let mut expected = String::new();

    // Member 4 replaces member 1, then 5 replaces 2, and 6 replaces 3.
    for id in 4..=6 {
        propose(&nodes[0], "a").await;

        // Add a new voter.
        let (address, listener) = listener();
        timeout(TIMEOUT, nodes[1].add_learner(id, &address)).await.unwrap().unwrap();
        let node = join(&dir, id, (address.clone(), listener), &addresses).await;
        promote(&nodes[2], id).await;

        // Remove the oldest member.
        let old = nodes.remove(0);
        addresses.remove(0);
        timeout(TIMEOUT, node.remove(id - 3)).await.unwrap().unwrap();
        let halted = timeout(TIMEOUT, old.stopped()).await.expect("it learns of it");
        assert_eq!(halted, Halted::Removed);

        nodes.push(node);
        addresses.push(address);
        propose(&nodes[0], "b").await;
        expected.push_str("ab");
    }

    for node in &nodes {
        assert_eq!(text(node).await, expected);
        assert_eq!(ids(node).await, [4, 5, 6]);
        assert_eq!(node.status().member_kind, MemberKind::Voter);
    }

    let expected_urls: Vec<_> =
        addresses.iter().map(|address| vec![format!("http://{address}")]).collect();
    let members = nodes[0].members().await.unwrap();
    let urls: Vec<_> = members.into_iter().map(|MemberInfo { urls, .. }| urls).collect();
    assert_eq!(urls, expected_urls);
}

/// Starts the member `id` with these addresses of all members.
async fn start_at(dir: &TempDir, id: u64, addresses: &[String]) -> RawNode<Text> {
    let node = builder(dir, id).members((1..).zip(addresses));
    node.start_raw(Text::default()).await.expect("it starts")
}

#[tokio::test(flavor = "multi_thread")]
async fn members_find_each_other_at_the_addresses_of_their_settings() {
    let dir = tempfile::tempdir().unwrap();
    let (mut nodes, old) = cluster(&dir).await;
    propose(&nodes[0], "a").await;
    let listed = nodes[0].members().await.unwrap();

    // The whole cluster restarts twice: at new addresses, and then at each other's old ones.
    let all_new = [(); 3].map(|()| ports::free_address());
    let rotated = [1, 2, 0].map(|position| old[position].clone());
    for addresses in [all_new, rotated] {
        for node in nodes.drain(..) {
            node.stop().await;
        }
        for id in 1..=3 {
            nodes.push(start_at(&dir, id, &addresses).await);
        }

        for node in &nodes {
            assert_eq!(text(node).await, "a");
            assert_eq!(node.members().await.unwrap(), listed);
        }
    }

    // Request a change at each member. A follower must forward the change to the leader's current
    // address, and not to the member that now has the leader's former address.
    for (id, node) in (1..).zip(&nodes) {
        timeout(TIMEOUT, node.update(id, &ports::free_address())).await.unwrap().unwrap();
    }
}

/// Each member restarts at a new address. Its settings still have the old addresses of the members
/// that move later.
#[tokio::test(flavor = "multi_thread")]
async fn members_move_one_after_another() {
    let dir = tempfile::tempdir().unwrap();
    let (mut nodes, mut addresses) = cluster(&dir).await;
    propose(&nodes[0], "a").await;

    for (position, id) in (1..=3).enumerate() {
        nodes[position].stop().await;
        addresses[position] = ports::free_address();
        nodes[position] = start_at(&dir, id, &addresses).await;
    }

    for node in &nodes {
        assert_eq!(text(node).await, "a");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn members_that_have_moved_use_certificates_for_their_new_hosts() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Directory::create(dir.path().join("pki"), &[], LIFETIME).unwrap();

    // Members 1 and 2 first run at `localhost`. They then restart at `127.0.0.1`, with a
    // certificate for only that host.
    for (name, host) in [("old", "localhost"), ("new", "127.0.0.1")] {
        pki.add_member(name, &[host.to_owned()], LIFETIME).unwrap();
        let tls = Tls::load(TlsConfig::peer_port_folder(pki.folder(name))).unwrap();
        let members = [1, 2].map(|id| (id, format!("{host}:{}", ports::free())));

        let mut nodes = Vec::new();
        for id in [1, 2] {
            let node = builder(&dir, id).members(members.clone()).tls(tls.clone());
            nodes.push(node.start_raw(Text::default()).await.unwrap());
        }

        // Read at both members. The leader answers the follower's read only if it accepts the
        // follower's certificate.
        for node in &nodes {
            text(node).await;
        }
        for node in nodes {
            node.stop().await;
        }
    }
}

/// Replaces members 2 and 3 with members 4 and 5, and then proposes "b". Returns the two new
/// members.
async fn replace_two(
    dir: &TempDir,
    nodes: Vec<RawNode<Text>>,
    contacts: &[String],
) -> Vec<RawNode<Text>> {
    let mut newcomers: Vec<RawNode<Text>> = Vec::new();
    for (id, old) in [(4, 2), (5, 3)] {
        let (address, listener) = listener();
        let contact = newcomers.first().unwrap_or(&nodes[2]);
        let added = timeout(TIMEOUT, contact.add_learner(id, &address)).await;
        added.expect("in time").expect("it is added");

        let node = join(dir, id, (address, listener), contacts).await;
        promote(&node, id).await;

        let removed = timeout(TIMEOUT, node.remove(old)).await;
        removed.expect("in time").expect("it is removed");
        newcomers.push(node);
    }

    propose(&newcomers[1], "b").await;
    newcomers
}

/// Member 1 loses its data directory after both of its configured peers were replaced. It must
/// catch up from a leader that it does not know.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_without_data_rejoins_after_all_its_peers_were_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let (nodes, addresses) = cluster(&dir).await;
    propose(&nodes[0], "a").await;
    let first = nodes[0].clone();
    let newcomers = replace_two(&dir, nodes, &addresses).await;

    // Member 1 restarts with an empty data directory. `stop` has released its peer port.
    first.stop().await;
    std::fs::remove_dir_all(dir.path().join("1")).unwrap();
    let first = builder(&dir, 1)
        .members((1..).zip(addresses.clone()))
        .start_raw(Text::default())
        .await
        .unwrap();

    assert_eq!(text(&first).await, "ab");
    assert_eq!(ids(&first).await, [1, 4, 5]);

    // Stop member 4. A commit then needs members 1 and 5, which proves that member 1 votes again.
    await_kind(&first, MemberKind::Voter).await;
    newcomers[0].stop().await;
    propose(&first, "c").await;
    assert_eq!(text(&newcomers[1]).await, "abc");
}

/// Member 1 is down while both of its peers are replaced and the entries it needs are compacted. It
/// must catch up from a leader that it does not know.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_catches_up_after_all_its_peers_were_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let (nodes, addresses) = cluster(&dir).await;
    propose(&nodes[0], "a").await;

    // Let each member catch up once, because it cannot vote for a new leader before that.
    for node in &nodes {
        assert_eq!(text(node).await, "a");
    }

    nodes[0].stop().await;
    let newcomers = replace_two(&dir, nodes, &addresses).await;
    for node in &newcomers {
        // Compaction removes only whole segments of 32 MiB, so propose large commands until a
        // segment is removed.
        while node.detail(0).await.unwrap().base_index == 0 {
            timeout(TIMEOUT, node.propose(vec![0; 8 << 20])).await.unwrap().unwrap();
        }
    }

    // Member 1 restarts with the addresses of its former peers.
    let first = builder(&dir, 1)
        .members((1..).zip(addresses.clone()))
        .start_raw(Text::default())
        .await
        .unwrap();
    assert_eq!(text(&first).await, "ab");

    // Stop member 4. A commit then needs members 1 and 5, which proves that member 1 takes part
    // again.
    newcomers[0].stop().await;
    propose(&first, "c").await;
    assert_eq!(text(&newcomers[1]).await, "abc");
}

/// Starts a proxy to `to` and returns its address. Requests are delayed by `delay`, responses are
/// not.
async fn delaying_proxy(to: String, delay: Duration) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let address = listener.local_addr().expect("it is bound").to_string();
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let Ok(far) = TcpStream::connect(&to).await else { continue };
            let (mut from_near, mut to_near) = near.into_split();
            let (mut from_far, mut to_far) = far.into_split();
            tokio::spawn(async move { tokio::io::copy(&mut from_far, &mut to_near).await });
            tokio::spawn(async move {
                let mut bytes = vec![0; 64 * 1024];
                while let Ok(count @ 1..) = from_near.read(&mut bytes).await {
                    tokio::time::sleep(delay).await;
                    if to_far.write_all(&bytes[..count]).await.is_err() {
                        return;
                    }
                }
            });
        }
    });
    address
}

/// Starts three members. `far` lists member ids with the delay of their inbound messages, in
/// milliseconds. The delays are far below the election timeout.
async fn cluster_with_delays(dir: &TempDir, far: &[(usize, u64)]) -> Vec<RawNode<Text>> {
    let (mut addresses, listeners): (Vec<_>, Vec<_>) = (0..3).map(|_| listener()).unzip();
    for (id, delay) in far {
        let address = &mut addresses[id - 1];
        *address = delaying_proxy(address.clone(), Duration::from_millis(*delay)).await;
    }
    let mut nodes = Vec::new();
    for (id, listener) in (1..).zip(listeners) {
        let node = builder(dir, id).members((1..).zip(addresses.clone())).listener(listener);
        nodes.push(node.start_raw(Text::default()).await.expect("it starts"));
    }
    nodes
}

/// The delays keep the first change uncommitted until the second one arrives.
#[tokio::test(flavor = "multi_thread")]
async fn two_concurrent_changes_both_succeed() {
    let dir = tempfile::tempdir().unwrap();
    let delay_ms = 40;
    let nodes = cluster_with_delays(&dir, &[(2, delay_ms), (3, delay_ms)]).await;
    propose(&nodes[0], "a").await;

    // Make member 1 the leader.
    for (id, node) in (2..).zip(&nodes[1..]) {
        if node.status().leader == Some(id) {
            timeout(TIMEOUT, transfer(node, 1)).await.unwrap().unwrap();
        }
    }
    propose(&nodes[0], "b").await;

    let first = nodes[0].add_learner(8, "127.0.0.1:1");
    let second = nodes[0].add_learner(9, "127.0.0.1:2");
    let (first, second) = timeout(TIMEOUT, async { tokio::join!(first, second) }).await.unwrap();

    first.unwrap();
    second.unwrap();
    assert_eq!(ids(&nodes[0]).await, [1, 2, 3, 8, 9]);
}

/// Unlike a change that meets another one in progress, an outdated change is not retried.
#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_expects_an_earlier_membership_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let (nodes, _addresses) = cluster(&dir).await;
    propose(&nodes[0], "a").await;
    timeout(TIMEOUT, nodes[0].add_learner(8, "127.0.0.1:1")).await.unwrap().unwrap();

    // The change expects the membership at index 1, which lacks the learner.
    let voters = [1, 2, 3].map(NodeId::new).into();
    let change = Change::Set { voters, learners: [].into(), expected: Some(Index::new(1)) };
    let rejected = timeout(TIMEOUT, nodes[0].change(change)).await.unwrap().unwrap_err();
    assert_eq!(rejected.kind, ChangeErrorKind::Outdated, "{rejected}");
}

/// Even a lagging follower must list a change once the request returns. etcd's clients look for the
/// new member in the response.
#[tokio::test(flavor = "multi_thread")]
async fn a_change_is_visible_on_the_member_that_requested_it() {
    let dir = tempfile::tempdir().unwrap();
    let delay_ms = 150;
    let nodes = cluster_with_delays(&dir, &[(3, delay_ms)]).await;

    // Make sure that member 3, which receives its messages late, is a follower.
    propose(&nodes[2], "a").await;
    if nodes[2].status().leader == Some(3) {
        timeout(TIMEOUT, transfer(&nodes[2], 1)).await.unwrap().unwrap();
    }
    propose(&nodes[2], "b").await;

    // A learner can be added even if it is unreachable.
    timeout(TIMEOUT, nodes[2].add_learner(9, "127.0.0.1:1")).await.unwrap().unwrap();
    assert_eq!(ids(&nodes[2]).await, [1, 2, 3, 9]);

    timeout(TIMEOUT, nodes[2].remove(9)).await.unwrap().unwrap();
    assert_eq!(ids(&nodes[2]).await, [1, 2, 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_has_joined_restarts_without_reachable_contacts() {
    let dir = tempfile::tempdir().unwrap();
    let (nodes, addresses) = cluster(&dir).await;

    let (address, listener) = listener();
    nodes[0].add_learner(9, &address).await.unwrap();
    let node = join(&dir, 9, (address.clone(), listener), &addresses).await;
    propose(&nodes[0], "a").await;
    assert_eq!(text(&node).await, "a");

    // Wait for the second change, which adds the learner's data directory id. The read above can
    // finish before that change is committed.
    await_kind(&node, MemberKind::Learner).await;

    // The learner restarts with a contact address at which no member listens.
    node.stop().await;
    propose(&nodes[0], "b").await;
    let again = builder(&dir, 9).members([(9, address)]).join(["127.0.0.1:1"]);
    let node = again.start_raw(Text::default()).await.expect("it knows all it needs");

    assert_eq!(text(&node).await, "ab");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_removed_while_down_stops_after_its_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (nodes, addresses) = cluster(&dir).await;
    propose(&nodes[0], "a").await;

    nodes[2].stop().await;

    // Wait for a commit, which proves that the leader reaches the remaining follower.
    propose(&nodes[0], "b").await;
    timeout(TIMEOUT, nodes[0].remove(3)).await.unwrap().unwrap();
    assert_eq!(ids(&nodes[0]).await, [1, 2]);

    let back = builder(&dir, 3).members((1..).zip(addresses.clone()));
    let back = back.start_raw(Text::default()).await.expect("it starts");
    let halted = timeout(TIMEOUT, back.stopped()).await.expect("it learns of its removal");
    assert_eq!(halted, Halted::Removed);

    // The cluster continues, and never accepts the removed id again.
    propose(&nodes[1], "c").await;
    let rejected = nodes[0].add_learner(3, &addresses[2]).await.unwrap_err();
    assert_eq!(rejected.kind, ChangeErrorKind::WasRemoved, "{rejected}");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_changes_are_rejected_at_any_member() {
    let dir = tempfile::tempdir().unwrap();
    let (nodes, addresses) = cluster(&dir).await;
    propose(&nodes[0], "a").await;

    for node in &nodes {
        let existing_id = node.add_learner(1, "h:1").await.unwrap_err();
        assert_eq!(existing_id.kind, ChangeErrorKind::Exists);

        let taken_address = node.add_learner(7, &addresses[0]).await.unwrap_err();
        assert_eq!(taken_address.kind, ChangeErrorKind::AddressTaken);

        let missing_port = node.add_learner(7, "h").await.unwrap_err();
        assert_eq!(missing_port.kind, ChangeErrorKind::Invalid);

        let unknown_removed = node.remove(7).await.unwrap_err();
        assert_eq!(unknown_removed.kind, ChangeErrorKind::NotFound);

        let voter_promoted = node.promote(1).await.unwrap_err();
        assert_eq!(voter_promoted.kind, ChangeErrorKind::NotALearner);

        let unknown_updated = node.update(7, "h:1").await.unwrap_err();
        assert_eq!(unknown_updated.kind, ChangeErrorKind::NotFound);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_that_never_starts_cannot_be_promoted() {
    let dir = tempfile::tempdir().unwrap();
    let (nodes, _addresses) = cluster(&dir).await;
    propose(&nodes[0], "a").await;

    let (address, _listener) = listener();
    nodes[0].add_learner(7, &address).await.unwrap();
    let rejected = nodes[1].promote(7).await.unwrap_err();
    assert_eq!(rejected.kind, ChangeErrorKind::NotReady, "{rejected}");

    // The learner remains a member. The read makes member 3 apply its addition first.
    nodes[2].linearize().await.unwrap();
    assert_eq!(ids(&nodes[2]).await, [1, 2, 3, 7]);
}

#[tokio::test(flavor = "multi_thread")]
async fn members_join_and_leave_with_tls() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Directory::create(dir.path().join("pki"), &[], LIFETIME).unwrap();
    let secure = |id: u64, (address, listener): (String, TcpListener)| {
        let name = format!("n{id}");
        pki.add_member(&name, &[], LIFETIME).unwrap();
        let tls = Tls::load(TlsConfig::peer_port_folder(pki.folder(&name))).unwrap();
        builder(&dir, id).members([(id, address)]).listener(listener).tls(tls)
    };

    let one = listener();
    let two = listener();
    let contact = one.0.clone();
    let address = two.0.clone();
    let first = secure(1, one).start_raw(Text::default()).await.unwrap();
    propose(&first, "a").await;

    // The second member joins and replaces the first.
    first.add_learner(2, &address).await.unwrap();
    let second = secure(2, two).join([contact]).start_raw(Text::default()).await.unwrap();
    promote(&second, 2).await;
    timeout(TIMEOUT, second.remove(1)).await.unwrap().unwrap();

    assert_eq!(timeout(TIMEOUT, first.stopped()).await.unwrap(), Halted::Removed);
    assert_eq!(text(&second).await, "a");
    assert_eq!(second.members().await.unwrap()[0].urls, [format!("https://{address}")]);
}

/// Member 1 listens at another address than the one that its peers know, so they reach it only
/// through tunnels in the connections that it has dialled.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_nobody_can_dial_serves_and_leads() {
    let dir = tempfile::tempdir().unwrap();
    let (mut addresses, listeners): (Vec<_>, Vec<_>) = (0..3).map(|_| listener()).unzip();
    addresses[0] = ports::free_address();

    let mut nodes = Vec::new();
    for (id, listener) in (1..).zip(listeners) {
        let node = builder(&dir, id).members((1..).zip(addresses.clone())).listener(listener);
        nodes.push(node.start_raw(Text::default()).await.expect("it starts"));
    }
    propose(&nodes[0], "a").await;

    // Make member 1 the leader, unless it already is.
    let leader = nodes[1..].iter().find(|node| node.status().role == RoleName::Leader);
    if let Some(leader) = leader {
        timeout(TIMEOUT, transfer(leader, 1)).await.expect("in time").expect("it leads");
    }

    propose(&nodes[1], "b").await;
    assert_eq!(text(&nodes[2]).await, "ab");
}

#[tokio::test(flavor = "multi_thread")]
async fn after_the_first_start_only_another_id_or_cluster_name_prevents_a_start() {
    let dir = tempfile::tempdir().unwrap();
    let own_address = ports::free_address();
    let start = async |id, name: &str, others: &[u64]| {
        let others = others.iter().map(|id| (*id, format!("127.0.0.1:{id}")));
        let node = NodeBuilder::new(id, dir.path()).cluster(name).members([(id, &own_address)]);
        let timing = Timing::new(Duration::from_millis(10), Duration::from_millis(100));
        node.members(others).timing(timing).start_raw(Text::default()).await
    };

    // The list of the other members changes with each start. Each start adds one letter to the
    // text.
    for (count, others) in (1..).zip([&[][..], &[2, 3], &[4], &[]]) {
        let node = start(1, "first", others).await.unwrap();
        assert_eq!(timeout(TIMEOUT, node.propose("a")).await.unwrap(), Ok(count));
        node.stop().await;
    }

    // The data directory refuses another member id, and another cluster name.
    let refusal = start(2, "first", &[1]).await.unwrap_err().to_string();
    assert!(refusal.contains("belongs to member 1"), "{refusal}");

    let refusal = start(1, "second", &[]).await.unwrap_err().to_string();
    assert!(refusal.contains("belongs to the cluster 'first'"), "{refusal}");
}
