//! Liveness with slow disks, slow networks and absent peers. Unlike the other tests, these model
//! the latency of writes and messages.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_raft::{Envelope, Input, Instant, Message, NodeId, VoteResult};

use crate::rig::rng::Seed;
use crate::rig::{Cluster, Packet, SEED, ms, node, term};

/// A cluster whose messages and writes have latency.
struct Slow {
    cluster: Cluster,
    /// The one-way latency of a message.
    latency: Duration,
    /// Bytes of entries that a link delivers in a second. Other messages do not wait for them.
    bandwidth: u64,
    /// The time at which each link has transmitted all its entries.
    free_at: BTreeMap<(NodeId, NodeId), Instant>,
    /// The number of entries that were sent over each link.
    entries: BTreeMap<(NodeId, NodeId), u64>,
    /// The latency of each member's writes, which run sequentially.
    writes: BTreeMap<NodeId, Duration>,
    /// The messages in flight, ordered by arrival time.
    in_flight: Vec<(Instant, Packet)>,
    /// The completion time of each member's oldest write.
    durable_at: BTreeMap<NodeId, Instant>,
}

impl Slow {
    /// Wraps a cluster. Each message needs `latency`, and each write needs `write`.
    fn new(cluster: Cluster, latency: Duration, write: Duration) -> Self {
        let writes = cluster.members.keys().map(|&id| (id, write)).collect();
        let mut slow = Self {
            cluster,
            latency,
            bandwidth: u64::MAX,
            free_at: BTreeMap::new(),
            entries: BTreeMap::new(),
            writes,
            in_flight: Vec::new(),
            durable_at: BTreeMap::new(),
        };
        slow.collect();
        slow
    }

    /// Schedules the members' new messages and writes.
    fn collect(&mut self) {
        let now = self.cluster.now;
        for packet in std::mem::take(&mut self.cluster.network) {
            let arrival = self.delivered_at(&packet).after(self.latency);
            let position = self.in_flight.partition_point(|&(at, _)| at <= arrival);
            self.in_flight.insert(position, (arrival, packet));
        }

        for id in self.cluster.up() {
            if self.cluster.members[&id].queue.is_empty() {
                self.durable_at.remove(&id);
            } else {
                self.durable_at.entry(id).or_insert_with(|| now.after(self.writes[&id]));
            }
        }
    }

    /// Returns the time at which the link has transmitted a message.
    fn delivered_at(&mut self, packet: &Packet) -> Instant {
        let now = self.cluster.now;
        let Envelope { from, to, message: Message::Append(_), .. } = packet.envelope else {
            return now;
        };
        let count = u64::try_from(packet.payloads.len()).expect("small");
        *self.entries.entry((from, to)).or_default() += count;

        let bytes = count * self.cluster.members[&from].entry_bytes;
        let duration = Duration::from_micros(bytes.saturating_mul(1_000_000) / self.bandwidth);
        let free_at = self.free_at.entry((from, to)).or_default();
        *free_at = now.max(*free_at).after(duration);
        *free_at
    }

    /// Runs the next event. Returns `false` if no event is due before `end`.
    fn step(&mut self, end: Instant) -> bool {
        let arrival = self.in_flight.first().map(|&(at, _)| at);
        let durable = self.durable_at.iter().map(|(&id, &at)| (at, id)).min();
        let deadline = self.cluster.next_deadline();
        let due = [arrival, durable.map(|(at, _)| at), deadline.map(|(at, _)| at)];
        let Some(next) = due.into_iter().flatten().min().filter(|&next| next < end) else {
            self.cluster.now = self.cluster.now.max(end);
            return false;
        };

        self.cluster.now = self.cluster.now.max(next);
        if let Some((_, id)) = durable.filter(|&(at, _)| at == next) {
            self.durable_at.remove(&id);
            self.cluster.persist(id, 1);
        } else if arrival == Some(next) {
            let (_, packet) = self.in_flight.remove(0);
            self.cluster.deliver(packet);
        } else if let Some((_, id)) = deadline {
            self.cluster.input(id, Input::Timeout);
        }

        self.collect();
        true
    }

    fn run(&mut self, duration: Duration) {
        let end = self.cluster.now.after(duration);
        while self.step(end) {}
    }

    /// Returns the time needed to elect a leader, at most `limit`.
    fn run_to_leader(&mut self, limit: Duration) -> Duration {
        let begin = self.cluster.now;
        let end = begin.after(limit);
        while self.cluster.leader().is_none() && self.step(end) {}
        self.cluster.now.since(begin)
    }
}

/// One of three members is down, and the other follower's disk stalls for almost two election
/// timeouts. That follower still replies to heartbeats, so the leader does not step down.
#[test]
fn a_leader_keeps_its_quorum_while_the_disk_of_a_follower_stalls() {
    for seed in 0..20 {
        let _guard = Seed(seed);
        let mut cluster = Cluster::tuned(3, seed, |config| config.inflight_appends_max = 1_000);
        cluster.elect(1);
        cluster.crash(node(3));
        let term = cluster.raft(node(1)).term();

        let mut slow = Slow::new(cluster, ms(1), ms(1));
        slow.run(ms(500));

        slow.writes.insert(node(2), ms(1_900));
        for _ in 0..50 {
            slow.cluster.must_propose(node(1), 1);
            slow.collect();
            slow.run(ms(80));
        }

        assert_eq!(slow.cluster.raft(node(1)).term(), term);
    }
}

/// A single voter becomes leader after one write, even if the write outlasts its election timer.
#[test]
fn a_single_voter_with_a_slow_disk_leads() {
    for seed in 0..20 {
        let write = ms(1_500);
        let wait_for_peers = ms(1_250);
        let mut slow = Slow::new(Cluster::new(1, seed), ms(1), write);

        let time = slow.run_to_leader(ms(60_000));

        assert!(time <= wait_for_peers + write, "seed {seed}");
        assert_eq!(slow.cluster.raft(node(1)).term().value(), 1);
    }
}

/// Returns the median and the maximum time of the first election among three members.
fn elections(latency: Duration, write: Duration) -> [Duration; 2] {
    let times = (0..100).map(|seed| {
        let mut slow = Slow::new(Cluster::new(3, seed), latency, write);
        slow.run_to_leader(ms(120_000))
    });
    let mut times: Vec<Duration> = times.collect();
    times.sort_unstable();
    [times[times.len() / 2], times[times.len() - 1]]
}

/// On a slow network, fast elections must back off, yet their median time must stay below that of
/// plain Raft.
#[test]
fn fast_elections_back_off_on_a_slow_network() {
    // Each case has the latency and the election time of plain Raft, in milliseconds.
    for (latency, plain) in [(75, 1_500), (100, 1_600), (150, 1_800)] {
        let [median, slowest] = elections(ms(latency), ms(1));

        assert!(median < ms(plain), "{latency} ms: half of them took {median:?} or more");
        assert!(slowest < ms(5_000), "{latency} ms: the slowest took {slowest:?}");
    }
}

/// Fast elections also back off if votes wait for slow disks.
#[test]
fn fast_elections_back_off_with_slow_disks() {
    // Each case has the time of a write and the election time of plain Raft, in milliseconds.
    for (write, plain) in [(100, 1_400), (300, 1_800), (900, 12_000)] {
        let [median, slowest] = elections(ms(1), ms(write));

        assert!(median < ms(plain), "{write} ms: half of them took {median:?} or more");
        assert!(slowest < ms(30_000), "{write} ms: the slowest took {slowest:?}");
    }
}

/// A write lasts longer than every election timeout, so each vote arrives after its candidate's
/// timer has expired. The candidate may have a fast disk itself.
#[test]
fn a_majority_of_slow_disks_elects_a_leader() {
    for (seed, size) in (0..40).zip([3, 5].into_iter().cycle()) {
        let mut slow = Slow::new(Cluster::new(size, seed), ms(1), ms(5_000));
        let has_one_fast_disk = seed % 4 < 2;
        if has_one_fast_disk {
            slow.writes.insert(node(1), ms(1));
        }

        let time = slow.run_to_leader(ms(120_000));

        assert!(time < ms(100_000), "seed {seed}: {size} members needed {time:?}");
    }
}

/// Unanswered pre-votes back off to about one round per election timeout. Any reply or new
/// connection resets the backoff.
#[test]
fn unanswered_pre_votes_back_off_until_a_peer_connects() {
    let mut cluster = Cluster::new(3, SEED);
    cluster.crash(node(2));
    cluster.crash(node(3));

    // For one minute, no peer answers.
    let end = cluster.now.after(ms(60_000));
    let mut requests = 0;
    while cluster.raft(node(1)).deadline() < end {
        cluster.time_out(node(1));
        requests += cluster.network.len();
        for packet in &cluster.network {
            assert!(matches!(packet.envelope.message, Message::PreVote { .. }), "{packet:?}");
        }
        cluster.network.clear();
    }
    assert!((100..250).contains(&requests), "two peers were asked {requests} times in a minute");

    // Even a refusal shortens the wait to a heartbeat interval.
    let next_term = term(1);
    let granted = VoteResult::Refused;
    cluster.forge(node(2), node(1), term(0), Message::PreVoteReply { next_term, granted });
    cluster.time_out(node(1));
    let wait = cluster.raft(node(1)).deadline().since(cluster.now);
    assert!(wait <= ms(100), "answered, it waits {wait:?}");

    // The member backs off again. After a new connection, it retries within a quarter of a
    // heartbeat interval, and then within a whole one.
    for _ in 0..10 {
        cluster.time_out(node(1));
    }
    cluster.input(node(1), Input::Connected(node(2)));
    for wait_max in [ms(25), ms(100)] {
        let wait = cluster.raft(node(1)).deadline().since(cluster.now);
        assert!(wait <= wait_max, "connected, it waits {wait:?}");
        cluster.time_out(node(1));
    }
}

/// Returns three members that use the production flow control limits and entries of `entry_bytes`
/// bytes. Member 1 is the leader.
fn with_large_entries(entry_bytes: u64) -> Slow {
    let mut cluster = Cluster::tuned(3, SEED, |config| {
        config.append_bytes_max = 1 << 20;
        config.inflight_appends_max = 16;
        config.inflight_bytes_max = 8 << 20;
    });
    cluster.elect(1);
    cluster.members.values_mut().for_each(|member| member.entry_bytes = entry_bytes);
    Slow::new(cluster, ms(10), ms(1))
}

/// Clients keep several megabytes in flight over links of 5 Mbit/s. Each entry is sent once, and
/// the links stay busy. A link can always transmit its backlog within an election timeout, unless a
/// single entry needs longer.
#[test]
fn a_slow_link_carries_each_entry_once() {
    /// The bytes per second of each link.
    const BANDWIDTH: u64 = 640_000;

    // Each case has the size of an entry, and the number of uncommitted entries that clients keep.
    for (entry_bytes, outstanding) in [(1_000, 2_400), (100_000, 24), (1_500_000, 3)] {
        let mut slow = with_large_entries(entry_bytes);
        slow.bandwidth = BANDWIDTH;
        let leader = node(1);
        let term = slow.cluster.raft(node(1)).term();
        let entry_time = Duration::from_micros(entry_bytes * 1_000_000 / BANDWIDTH);

        // For 40 seconds, the clients replace each committed entry by a new proposal.
        for _ in 0..4_000 {
            let raft = slow.cluster.raft(leader);
            let count = outstanding - raft.last().index.since(raft.commit_index());
            if count > 0 {
                slow.cluster.must_propose(leader, count);
            }
            slow.collect();

            for free_at in slow.free_at.values() {
                let backlog = free_at.since(slow.cluster.now);
                assert!(
                    backlog <= ms(1_000).max(entry_time),
                    "a link has a backlog of {backlog:?}"
                );
            }

            slow.run(ms(10));
        }

        let raft = slow.cluster.raft(leader);
        assert_eq!(raft.term(), term);
        for follower in [node(2), node(3)] {
            let sent = slow.entries[&(leader, follower)];
            assert!(sent <= raft.last().index.value(), "{sent} entries of {entry_bytes} bytes");
        }

        // The committed entries use at least 80 % of the bandwidth.
        let delivered = raft.commit_index().value() * entry_bytes;
        assert!(BANDWIDTH * 40 * 8 / 10 < delivered, "{delivered} bytes in 40 s");
    }
}
