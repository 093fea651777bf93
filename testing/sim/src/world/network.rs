//! The simulated links and connections between members.
//!
//! A link leads from one member to another. A message may be lost, duplicated, delayed, damaged or
//! held back, and an old message may arrive again. The schedule determines whether messages stay in
//! order. Real connections preserve the order, but correctness must not depend on it.
//!
//! Each link has a data connection and a control connection. On a slow link, they share a limited
//! bandwidth. Large messages queue on the data connection, and small control messages bypass them.

use quorate_raft::{Message, NodeId, Term};
use quorate_replica::{Body, ConnectionClass, PeerMessage};

use crate::runner::{Mark, Marks};
use crate::schedule::{Random, Rates, Settings};
use crate::workload::Workload;
use crate::world::{Event, SECOND, Time, World};

/// The number of old messages kept for replay.
const REMEMBERED: usize = 128;

/// The factor by which a delayed message is slower.
const DELAY_FACTOR: u64 = 40;

#[derive(Debug)]
pub(crate) struct Network {
    members: usize,
    links: Vec<Link>,
    rates: Rates,
    latency: Time,
    jitter: Time,
    even: bool,
    in_order: bool,
    random: Random,
    /// Messages kept for replay, each with its receiver's incarnation when it was sent.
    old: Vec<(PeerMessage, u32)>,
    next_old: usize,
}

#[derive(Clone, Debug)]
struct Link {
    /// The number of faults that currently cut the link.
    cuts: u32,
    clogged_until: Time,
    /// The extra delay for new messages.
    lag: Time,
    /// The time from which new messages are dropped.
    ends: Time,
    /// The bandwidth in bytes per second, until `slow_until`.
    bandwidth: u64,
    slow_until: Time,
    control: Connection,
    data: Connection,
    /// The number of resets. Messages sent before a reset never arrive.
    connection: u32,
    /// True if faults no longer affect the link.
    is_healed: bool,
    latency: Time,
    /// The highest term of a message that has arrived.
    arrived_term: Term,
}

/// One of the two connections on a link.
#[derive(Clone, Copy, Debug, Default)]
struct Connection {
    /// The time at which all queued messages have been transmitted.
    free_at: Time,
    /// The latest arrival time of any message sent.
    last_arrival: Time,
}

impl Link {
    /// Transmits `bytes` bytes over a slow link, and returns the completion time.
    fn transmit(
        &mut self,
        now: Time,
        bytes: u64,
        class: ConnectionClass,
        marks: &mut Marks,
    ) -> Time {
        let duration = bytes * SECOND / self.bandwidth.max(1);
        self.data.free_at = self.data.free_at.max(now);
        if class == ConnectionClass::Data && now < self.data.free_at {
            marks.hit(Mark::Queued);
        }

        // The bandwidth is shared, so control messages also delay the data connection.
        self.data.free_at += duration;
        match class {
            ConnectionClass::Control => {
                self.control.free_at = self.control.free_at.max(now) + duration;
                self.control.free_at
            }
            ConnectionClass::Data => self.data.free_at,
        }
    }
}

/// A scheduled delivery of a message.
#[derive(Debug)]
pub(crate) struct Delivery {
    pub(crate) at: Time,
    pub(crate) message: PeerMessage,
    /// The connection that carries the message, or `None` for a replayed message.
    pub(crate) connection: Option<u32>,
    /// The receiver's incarnation when the message was sent.
    pub(crate) incarnation: u32,
}

/// The result of sending a message.
#[derive(Debug)]
pub(crate) enum SendResult {
    /// The network has handled the message. It may be lost, but any copy that arrives is intact.
    Sent,
    /// The caller must corrupt the message.
    Damaged(PeerMessage),
}

impl Network {
    pub(crate) fn new(settings: &Settings, rates: Rates, seed: u64) -> Self {
        let mut random = Random::new(seed, 3);
        let latency = settings.latency;
        let link = |latency| Link {
            cuts: 0,
            clogged_until: 0,
            lag: 0,
            ends: Time::MAX,
            bandwidth: 0,
            slow_until: 0,
            control: Connection::default(),
            data: Connection::default(),
            connection: 0,
            is_healed: false,
            latency,
            arrived_term: Term::ZERO,
        };
        let links = (0..settings.all() * settings.all())
            .map(|_| link(if settings.even { latency } else { latency + random.below(latency) }))
            .collect();

        Self {
            members: settings.all(),
            links,
            rates,
            latency,
            jitter: settings.jitter,
            even: settings.even,
            in_order: settings.in_order,
            random,
            old: Vec::new(),
            next_old: 0,
        }
    }

    fn link(&mut self, from: usize, to: usize) -> &mut Link {
        &mut self.links[from * self.members + to]
    }

    /// Returns the base latency.
    pub(crate) fn latency(&self) -> Time {
        self.latency
    }

    /// Adds a cut to a link.
    pub(crate) fn cut(&mut self, from: usize, to: usize) {
        self.link(from, to).cuts += 1;
    }

    pub(crate) fn restore_link(&mut self, from: usize, to: usize) {
        let link = self.link(from, to);
        link.cuts = link.cuts.saturating_sub(1);
    }

    pub(crate) fn clog(&mut self, from: usize, to: usize, until: Time) {
        let link = self.link(from, to);
        link.clogged_until = link.clogged_until.max(until);
    }

    /// Limits a link to `bandwidth` bytes per second until `until`.
    pub(crate) fn slow_down(&mut self, from: usize, to: usize, bandwidth: u64, until: Time) {
        let link = self.link(from, to);
        link.bandwidth = bandwidth;
        link.slow_until = until;
    }

    /// Adds `lag` to the latency of a link.
    pub(crate) fn slow(&mut self, from: usize, to: usize, lag: Time) {
        self.link(from, to).lag = lag;
    }

    /// Drops all messages sent at or after `at`.
    pub(crate) fn end(&mut self, from: usize, to: usize, at: Time) {
        self.link(from, to).ends = at;
    }

    /// Breaks the connection in both directions.
    pub(crate) fn reset(&mut self, one: usize, other: usize) {
        for (from, to) in [(one, other), (other, one)] {
            let link = self.link(from, to);
            link.connection += 1;
            // Queued messages are lost.
            link.control = Connection::default();
            link.data = Connection::default();
        }
    }

    /// Disables all faults on the links between `members`.
    pub(crate) fn heal(&mut self, members: &[usize]) {
        for from in members {
            for to in members {
                let link = self.link(*from, *to);
                link.cuts = 0;
                link.clogged_until = 0;
                link.is_healed = true;
            }
        }
    }

    /// Stops the replay of old messages on all links.
    pub(crate) fn end_replays(&mut self) {
        self.rates.replay = 0;
    }

    /// Makes the latencies of healed links constant, so that their messages stay in order.
    pub(crate) fn keep_order(&mut self) {
        self.even = true;
    }

    /// Keeps the messages between `members` in order, and cuts off all other members.
    pub(crate) fn stabilize(&mut self, members: &[usize]) {
        self.keep_order();
        for (position, link) in self.links.iter_mut().enumerate() {
            let ends = [position / self.members, position % self.members];
            link.cuts = u32::from(!ends.iter().all(|end| members.contains(end)));
            link.is_healed = true;
        }
    }

    /// Returns whether a link has no cuts.
    pub(crate) fn is_open(&self, from: usize, to: usize) -> bool {
        self.links[from * self.members + to].cuts == 0
    }

    /// Returns whether a message is delivered. A cut stops replayed messages, but not messages
    /// already in transit.
    pub(crate) fn arrives(&self, from: usize, to: usize, connection: Option<u32>) -> bool {
        let link = &self.links[from * self.members + to];
        connection.map_or(link.cuts == 0, |connection| connection == link.connection)
    }

    /// Records the arrival of a message of `term`.
    pub(crate) fn on_arrival(&mut self, from: usize, to: usize, term: Term) {
        let link = self.link(from, to);
        link.arrived_term = link.arrived_term.max(term);
    }

    /// Returns whether a message of `term` or a later one has arrived over a link.
    pub(crate) fn has_delivered(&self, from: usize, to: usize, term: Term) -> bool {
        term <= self.links[from * self.members + to].arrived_term
    }

    /// Sends a message and appends the resulting deliveries to `deliveries`.
    pub(crate) fn send(
        &mut self,
        now: Time,
        message: PeerMessage,
        incarnation: u32,
        marks: &mut Marks,
        deliveries: &mut Vec<Delivery>,
    ) -> SendResult {
        let from = slot_of(message.from.value());
        let to = slot_of(message.to.value());
        let mut link = self.links[from * self.members + to].clone();

        if link.is_healed && link.cuts > 0 {
            return SendResult::Sent;
        }
        if link.is_healed {
            let more = if self.even { 0 } else { self.random.below(link.latency) };
            let at = now + link.latency + more;
            deliveries.push(Delivery {
                at,
                message,
                connection: Some(link.connection),
                incarnation,
            });
            return SendResult::Sent;
        }

        self.remember(now, &message, incarnation, deliveries);
        if link.cuts > 0 || link.ends <= now {
            marks.hit(Mark::CutOff);
            return SendResult::Sent;
        }

        if self.random.chance(self.rates.loss) {
            marks.hit(Mark::Lost);
            return SendResult::Sent;
        }
        if self.random.chance(self.rates.damage) {
            return SendResult::Damaged(message);
        }

        if self.random.chance(self.rates.duplicate) {
            marks.hit(Mark::Duplicated);
            let at = now + self.travel(&link);
            let message = message.clone();
            let connection = Some(link.connection);
            deliveries.push(Delivery { at, message, connection, incarnation });
        }

        let class = message.connection_class();
        let left_at = if now < link.slow_until {
            let bytes = u64::try_from(quorate_wire::to_bytes(&message).len()).expect("small");
            link.transmit(now, bytes, class, marks)
        } else {
            now
        };
        let mut at = left_at + self.travel(&link) + link.lag;
        if now < link.clogged_until {
            at = at.max(link.clogged_until);
            marks.hit(Mark::Clogged);
        }

        let carrier = match class {
            ConnectionClass::Control => &mut link.control,
            ConnectionClass::Data => &mut link.data,
        };
        if at < carrier.last_arrival {
            if self.in_order {
                at = carrier.last_arrival;
            } else {
                marks.hit(Mark::Overtaken);
            }
        }
        carrier.last_arrival = carrier.last_arrival.max(at);

        let connection = Some(link.connection);
        self.links[from * self.members + to] = link;
        deliveries.push(Delivery { at, message, connection, incarnation });
        SendResult::Sent
    }

    fn travel(&mut self, link: &Link) -> Time {
        let time = link.latency + self.random.exponential(self.jitter);
        if self.random.chance(self.rates.delay) { time * DELAY_FACTOR } else { time }
    }

    /// May keep a message for replay, and may replay an older one.
    fn remember(
        &mut self,
        now: Time,
        message: &PeerMessage,
        incarnation: u32,
        deliveries: &mut Vec<Delivery>,
    ) {
        if self.rates.replay == 0 {
            return;
        }

        if self.random.chance(self.rates.replay) && !self.old.is_empty() {
            let which = self.random.index(self.old.len());
            let (message, incarnation) = self.old[which].clone();
            let from = slot_of(message.from.value());
            let to = slot_of(message.to.value());
            if !self.links[from * self.members + to].is_healed {
                let at = now + self.random.exponential(self.latency * 4);
                deliveries.push(Delivery { at, message, connection: None, incarnation });
            }
        }

        // Keep only a sample, so that the kept messages vary in age. Read confirmations are rare,
        // so keep more of them.
        let is_rare = matches!(message.body, Body::Raft(Message::ReadIndexReply { .. }));
        if self.random.below(if is_rare { 2 } else { 8 }) > 0 {
            return;
        }

        if self.old.len() < REMEMBERED {
            self.old.push((message.clone(), incarnation));
        } else {
            self.next_old = self.random.index(REMEMBERED);
            self.old[self.next_old] = (message.clone(), incarnation);
        }
    }
}

/// Returns the slot of a member: its number minus one.
pub fn slot_of(id: u64) -> usize {
    usize::try_from(id - 1).expect("members are few")
}

impl<W: Workload> World<W> {
    /// Connects a member to all peers that it can reach.
    pub(crate) fn connect(&mut self, member: usize) {
        for peer in (0..self.members.len()).filter(|peer| *peer != member) {
            self.maybe_connect(member, peer);
        }
    }

    /// Connects two running members that can reach each other, unless they are already connected.
    pub(crate) fn maybe_connect(&mut self, one: usize, other: usize) {
        for (member, peer) in [(one, other), (other, one)] {
            let incarnation = self.members[peer].incarnation;
            let is_known = self.members[member].connected.get(&peer) == Some(&incarnation);
            if !is_known && self.can_connect(member, peer) {
                let at = self.now + self.network.latency() * 2 + self.random.below(1000);
                let incarnation = self.members[member].incarnation;
                self.queue.push(at, Event::Connected { member, peer, incarnation });
            }
        }
    }

    fn can_connect(&self, one: usize, other: usize) -> bool {
        let is_open = self.network.is_open(one, other) && self.network.is_open(other, one);
        is_open && self.members[one].is_up() && self.members[other].is_up()
    }

    /// Notifies a member of a new connection, which identifies the peer's data directory.
    pub(crate) fn on_connected(&mut self, member: usize, peer: usize, incarnation: u32) {
        if self.members[member].incarnation != incarnation || !self.can_connect(member, peer) {
            return;
        }

        let now = self.local(member);
        let id = self.members[peer].id;
        let peer_incarnation = self.members[peer].incarnation;
        self.greet(member, peer);

        let here = &mut self.members[member];
        here.connected.insert(peer, peer_incarnation);
        if let Some(replica) = &mut here.replica {
            replica.connected(now, id);
        }
        self.process_effects(member);
    }

    /// Notifies a member of a broken connection.
    pub(crate) fn on_disconnected(&mut self, member: usize, peer: NodeId, incarnation: u32) {
        let now = self.local(member);
        let here = &mut self.members[member];
        let Some(replica) = here.replica.as_mut().filter(|_| here.incarnation == incarnation)
        else {
            return;
        };

        replica.disconnected(now, peer);
        self.promises.on_disconnected(member);
        self.timers.on_disconnected(member);
        here.connected.remove(&slot_of(peer.value()));

        self.process_effects(member);
    }

    /// Notifies both ends of a broken connection, at random times between `from` and `until`.
    pub(crate) fn disconnect(&mut self, one: usize, other: usize, from: u64, until: u64) {
        for (member, peer) in [(one, other), (other, one)] {
            let incarnation = self.members[member].incarnation;
            let peer = self.members[peer].id;
            let at = from + self.random.below(until - from);
            self.queue.push(at, Event::Disconnected { member, peer, incarnation });
        }
    }

    /// Notifies all peers that their connections to a member broke.
    pub(crate) fn break_connections(&mut self, member: usize) {
        let id = self.members[member].id;
        for peer in 0..self.members.len() {
            if peer != member && self.members[peer].is_up() {
                let at = self.now + self.network.latency() + self.random.below(1000);
                let incarnation = self.members[peer].incarnation;
                self.queue.push(at, Event::Disconnected { member: peer, peer: id, incarnation });
            }
        }
    }

    /// Removes one cut from a link. If the link is open again, connects its two members unless they
    /// are still connected.
    pub(crate) fn restore_link(&mut self, from: usize, to: usize) {
        self.network.restore_link(from, to);
        self.maybe_connect(from, to);
    }
}
