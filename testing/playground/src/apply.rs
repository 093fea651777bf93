//! The effects of the visitor's actions. An impossible action changes nothing, and has a reason.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use quorate_proto::v1::{AppendRequest, CreateTopicRequest, TakeRequest};
use quorate_raft::{Membership, MembershipChange, NodeId};
use quorate_replica::Members;
use quorate_state::{Entry, Operation, Principal};

use super::action::{self, Action, Verb};
use super::explain::{Level, Observation, list};
use super::{NEVER, Rule, Run};
use crate::checkers::{ChangeRequest, has_number};
use crate::faults::membership::context;
use crate::schedule::MEMBERS_MAX;
use crate::workload::Request;
use crate::workloads::requests;
use crate::workloads::server::{Command, Query};
use crate::world::{Event, Health, NORMAL_RATE, Time, id, slot_of};

/// The time by which the visitor delays a message.
const DELAY: Time = 150_000;

/// The description of an action, or the reason why it is impossible.
type Applied = Result<(String, Rule), String>;

impl Run {
    pub(super) fn apply(&mut self, action: &Action) {
        if let Err(reason) = self.try_apply(action) {
            self.note(Level::Refused, None, reason, Rule::Faults);
        }
    }

    /// Performs the first of some random actions that is possible.
    pub(super) fn act_randomly(&mut self) {
        self.random_at = self.world.now + self.random.between(100_000, 500_000);
        let members = Vec::from_iter(self.present().map(|slot| slot + 1));
        for _ in (0..8).filter(|_| !members.is_empty()) {
            let action = action::draw(&mut self.random, &members).parse();
            if action.and_then(|action| self.try_apply(&action)).is_ok() {
                return;
            }
        }
    }

    fn try_apply(&mut self, action: &Action) -> Result<(), String> {
        let (text, rule) = match *action {
            Action::Member(verb, member) => self.change_member(verb, self.existing(member)?),
            Action::Ask(member, ref words) => self.ask(self.existing(member)?, words),
            Action::Retry(member, operation) => self.retry(self.existing(member)?, operation),
            Action::Link { from, to, is_cut } => {
                let link = (self.existing(from)?, self.existing(to)?);
                self.set_links(is_cut, |from, to| (from, to) == link)?;
                let state = if is_cut { "loses all messages" } else { "works again" };
                Ok((format!("The link from n{} to n{} {state}.", from + 1, to + 1), Rule::Faults))
            }
            Action::Message { from, to, position, is_dropped } => {
                let (at, number) = *(self.messages(from, to).get(position))
                    .ok_or("That message has already arrived.")?;
                let event = self.world.queue.take(number).filter(|_| !is_dropped);
                event.into_iter().for_each(|event| self.world.queue.push(at + DELAY, event));
                let result = if is_dropped { "is lost" } else { "is delayed by 150 ms" };
                Ok((format!("A message from n{} to n{} {result}.", from + 1, to + 1), Rule::Faults))
            }
            Action::Partition(ref group) => {
                self.set_links(true, |from, to| group.contains(&from) != group.contains(&to))?;
                let names = list(group.iter().map(|slot| id(*slot)));
                Ok((format!("A partition separates {names} from the others."), Rule::Faults))
            }
            Action::Heal => {
                self.set_links(false, |_, _| true)?;
                Ok(("All links work again.".to_owned(), Rule::Faults))
            }
            Action::Add => self.add(),
            Action::Random(is_on) => {
                self.random_at = if is_on { self.world.now + 1 } else { NEVER };
                let text = format!("Random faults {}.", if is_on { "begin" } else { "end" });
                Ok((text, Rule::Faults))
            }
        }?;
        self.note(Level::Action, None, text, rule);
        Ok(())
    }

    /// Returns the members that have been added, and have not left.
    pub(super) fn present(&self) -> impl Iterator<Item = usize> {
        let members = self.world.members.iter().enumerate();
        members.filter_map(|(slot, here)| {
            let is_added = slot < self.world.schedule.settings.members || here.joined.is_some();
            (is_added && here.health != Health::Removed).then_some(slot)
        })
    }

    fn existing(&self, member: usize) -> Result<usize, String> {
        let found = self.present().find(|slot| *slot == member);
        found.ok_or_else(|| format!("There is no member n{}.", member + 1))
    }

    pub(super) fn is_paused(&self, member: usize) -> bool {
        self.world.now < self.world.members[member].paused_until
    }

    fn change_member(&mut self, verb: Verb, member: usize) -> Applied {
        let (name, now) = (format!("n{}", member + 1), self.world.now);
        let (is_up, is_paused) = (self.world.members[member].is_up(), self.is_paused(member));
        let (text, rule) = match verb {
            Verb::Stop | Verb::Power | Verb::Pause | Verb::Timeout | Verb::Snapshot if !is_up => {
                return Err(format!("{name} is not running."));
            }
            Verb::Pause | Verb::Timeout | Verb::Snapshot if is_paused => {
                return Err(format!("{name} is paused."));
            }
            Verb::Start if is_up => return Err(format!("{name} is already running.")),
            Verb::Resume if !is_paused => return Err(format!("{name} is not paused.")),
            Verb::Stop => {
                self.resume(member);
                self.world.stop(member, NEVER);
                ("syncs its disk and stops", Rule::Persist)
            }
            Verb::Power => {
                self.resume(member);
                self.world.cut_power(member, NEVER);
                ("loses power, and everything that it had not synced", Rule::Persist)
            }
            Verb::Wipe => {
                self.wipe(member)?;
                ("loses its disk, with its log, its term and its vote", Rule::LostDisk)
            }
            Verb::Start => {
                let is_own =
                    |it: &Event| matches!(it, Event::Start { member: m, .. } if *m == member);
                self.world.queue.remove_where(|_, event| is_own(event));
                self.world.members[member].down_until = now;
                self.world.start_later(member, 0);
                ("is switched on", Rule::Faults)
            }
            Verb::Pause => {
                let here = &mut self.world.members[member];
                here.paused_until = NEVER;
                here.clock.run_at(now, 0);
                ("freezes with its clock, like a suspended virtual machine", Rule::Faults)
            }
            Verb::Resume => {
                self.resume(member);
                ("resumes, and does not know that it was paused", Rule::Faults)
            }
            Verb::Timeout => {
                self.expire_timer(member)?;
                ("has its election timer run out early", Rule::Timeout)
            }
            Verb::Snapshot => {
                self.world.request_snapshot(member);
                self.wake(member);
                ("is asked to take a snapshot", Rule::Compact)
            }
            Verb::Isolate | Verb::Reconnect => {
                let is_cut = verb == Verb::Isolate;
                self.set_links(is_cut, |from, to| from == member || to == member)?;
                (
                    if is_cut { "loses all its links" } else { "has all its links again" },
                    Rule::Faults,
                )
            }
            Verb::Promote => return self.promote(member),
            Verb::Remove => return self.remove(member),
        };
        Ok((format!("{name} {text}."), rule))
    }

    /// Schedules an event in which a member executes the effects of an action.
    fn wake(&mut self, member: usize) {
        let incarnation = self.world.members[member].incarnation;
        self.world.queue.push(self.world.now, Event::Continue { member, incarnation });
    }

    /// Ends a pause, if any, and releases the events that have waited for it.
    fn resume(&mut self, member: usize) {
        if !self.is_paused(member) {
            return;
        }
        let world = &mut self.world;
        let events = world.queue.list().into_iter();
        let waiting =
            events.filter(|(at, _, event)| *at == NEVER && event.member() == Some(member));
        for number in Vec::from_iter(waiting.map(|(_, number, _)| number)) {
            let event = world.queue.take(number).expect("the event is listed");
            world.queue.push(world.now, event);
        }
        world.members[member].paused_until = 0;
        world.members[member].clock.run_at(world.now, NORMAL_RATE);
        world.reset_timer(member);
    }

    fn wipe(&mut self, member: usize) -> Result<(), String> {
        if self.world.members[member].incarnation == 0 || !self.world.may_lose(member) {
            return Err("Raft needs the disks of a majority, so this disk must stay.".to_owned());
        }
        self.resume(member);
        self.world.cut_power(member, NEVER);
        self.world.lose_disk(member);
        Ok(())
    }

    /// Advances a member's clock to the end of its election timeout.
    fn expire_timer(&mut self, member: usize) -> Result<(), String> {
        let (now, local) = (self.world.now, self.world.local(member));
        let here = &mut self.world.members[member];
        let timer = here.replica.as_ref().and_then(|replica| replica.raft().election_timer());
        let timer = timer.ok_or_else(|| format!("n{} has no election timer.", member + 1))?;
        let left = timer.due_at.since(local).as_nanos().div_ceil(1000);
        here.clock.jump(now, i64::try_from(left).expect("a timeout is short"));
        self.world.reset_timer(member);
        Ok(())
    }

    /// Returns the arrival time and the event number of each message on a link.
    fn messages(&self, from: usize, to: usize) -> Vec<(Time, u64)> {
        let is_on_link = |event: &Event| {
            let Event::Arrive { message, .. } = event else { return false };
            [message.from, message.to].map(|it| slot_of(it.value())) == [from, to]
        };
        let events = self.world.queue.list().into_iter();
        events.filter(|it| it.0 < NEVER && is_on_link(it.2)).map(|it| (it.0, it.1)).collect()
    }

    /// Cuts or restores the selected links. A cut also drops the messages in flight.
    fn set_links(
        &mut self,
        is_cut: bool,
        is_selected: impl Fn(usize, usize) -> bool,
    ) -> Result<(), String> {
        let (count, mut has_changed) = (self.world.members.len(), false);
        for (from, to) in (0..count * count).map(|link| (link / count, link % count)) {
            if from == to
                || !is_selected(from, to)
                || self.world.network.is_open(from, to) != is_cut
            {
                continue;
            }
            has_changed = true;
            if is_cut {
                self.world.network.cut(from, to);
                self.messages(from, to).iter().for_each(|it| drop(self.world.queue.take(it.1)));
            } else {
                self.world.restore_link(from, to);
            }
        }
        has_changed.then_some(()).ok_or_else(|| "That changes no link.".to_owned())
    }

    fn ask(&mut self, member: usize, words: &[String]) -> Applied {
        let word = |position: usize| words.get(position).cloned().unwrap_or_default();
        let (key, topic, value) = (Bytes::from(word(1)), word(1), Bytes::from(word(2)));
        let command = |operation| Request::Command(Command::from(Entry::from(operation)));
        let request = match word(0).as_str() {
            "put" => command(Operation::Put(PutRequest { key, value, ..Default::default() })),
            "del" => {
                command(Operation::DeleteRange(DeleteRangeRequest { key, ..Default::default() }))
            }
            "create" => command(Operation::CreateTopic(CreateTopicRequest { topic })),
            "send" => command(Operation::Append(AppendRequest { topic, messages: vec![value] })),
            "take" => command(Operation::Take(TakeRequest { topic, max: 1, ack_within_ms: 0 })),
            _ => Request::Query(range(RangeRequest { key, ..Default::default() })),
        };
        let clients = &mut self.world.clients;
        // Each command has a session of its own, so an unanswered one restricts no other.
        let ticket = matches!(request, Request::Command(_)).then(|| {
            clients.clients[0].sessions.open_session();
            clients.clients[0].sessions.next_ticket(None)
        });
        let operation = clients.record(self.world.now, 0, request, ticket);
        self.requests.push(words.to_vec());
        self.send(operation, member);
        Ok((format!("The client sends “{}” to n{}.", words.join(" "), member + 1), Rule::Propose))
    }

    fn retry(&mut self, member: usize, operation: usize) -> Applied {
        if !self.can_retry(operation) {
            return Err("Only a write without an answer can be sent again.".to_owned());
        }
        self.send(operation, member);
        let (request, number) = (self.requests[operation].join(" "), member + 1);
        let text = format!("The client sends “{request}” to n{number} again, with the same id.");
        Ok((text, Rule::Session))
    }

    pub(super) fn can_retry(&self, operation: usize) -> bool {
        let clients = &self.world.clients;
        operation < self.requests.len()
            && clients.is_open(operation)
            && clients.may_retry(operation)
    }

    fn send(&mut self, operation: usize, member: usize) {
        let (attempt, _) = self.world.clients.send(operation);
        self.attempts.push(member);
        let at = self.world.now + self.world.network.latency();
        self.world.queue.push(at, Event::Request { attempt, member });
    }

    /// Returns the leader and its members.
    fn leader(&self) -> Result<(usize, Members), String> {
        let leader = self.world.leader().filter(|leader| !self.is_paused(*leader));
        let found = leader.and_then(|slot| {
            let replica = self.world.members[slot].replica.as_ref()?;
            let members =
                Members { version: replica.cluster_version(), ..replica.members().clone() };
            (!replica.raft().is_blank()).then_some((slot, members))
        });
        found.ok_or_else(|| "Only a running leader can change the membership.".to_owned())
    }

    fn add(&mut self) -> Applied {
        let ((leader, members), founders) = (self.leader()?, self.world.schedule.settings.members);
        let mut spares = founders..self.world.members.len();
        let spare = spares.find(|slot| self.world.members[*slot].joined.is_none());
        let spare = spare.filter(|_| self.present().count() < MEMBERS_MAX);
        let spare = spare.ok_or("This cluster cannot have more members.")?;
        let mut target = members.membership.clone();
        target.learners.insert(id(spare));
        self.change(leader, target, [(id(spare), context(id(spare), 0))].into())?;
        self.world.members[spare].joined = Some(members);
        self.world.start_later(spare, 0);
        Ok((format!("n{} is asked to add n{} as a learner.", leader + 1, spare + 1), Rule::Learner))
    }

    fn promote(&mut self, member: usize) -> Applied {
        let ((leader, Members { mut membership, .. }), own) = (self.leader()?, id(member).value());
        let learner = membership.learners.extract_if(.., |it| it.value() == own).next();
        membership.incoming.insert(learner.ok_or_else(|| format!("n{own} is not a learner."))?);
        self.change(leader, membership, BTreeMap::new())?;
        Ok((format!("n{} is asked to make n{own} a voter.", leader + 1), Rule::Joint))
    }

    fn remove(&mut self, member: usize) -> Applied {
        let ((leader, Members { mut membership, .. }), own) = (self.leader()?, id(member).value());
        if !has_number(&membership, id(member)) {
            let committed = &self.world.safety.memberships.last_committed().removed;
            if committed.iter().all(|gone| gone.value() != own) {
                return Err(format!("The membership without n{own} is not committed yet."));
            }
            self.resume(member);
            self.world.decommission(member);
            return Ok((
                format!("n{own} is no member, and is switched off for good."),
                Rule::Faults,
            ));
        }
        membership.incoming.retain(|it| it.value() != own);
        membership.learners.retain(|it| it.value() != own);
        self.change(leader, membership, BTreeMap::new())?;
        Ok((format!("n{} is asked to remove n{own}.", leader + 1), Rule::Joint))
    }

    fn change(
        &mut self,
        leader: usize,
        Membership { incoming: voters, learners, .. }: Membership,
        contexts: BTreeMap<NodeId, Bytes>,
    ) -> Result<(), String> {
        if voters.len() <= 2 * voters.iter().filter(|it| !self.world.keeps_disk(**it)).count() {
            return Err(
                "A cluster needs voters, and a majority of them needs its disks.".to_owned()
            );
        }
        let target = MembershipChange { voters, learners, expected: None };
        if self.world.submit(&ChangeRequest { member: leader, target, contexts }) {
            self.wake(leader);
            return Ok(());
        }
        match self.world.observations.as_mut().and_then(Vec::pop) {
            Some(Observation::ChangeRejected(reason)) => {
                Err(format!("The leader refuses: {reason}."))
            }
            _ => Err("The leader refuses.".to_owned()),
        }
    }
}

/// Returns the query for a range of keys.
pub(super) fn range(request: RangeRequest) -> Query {
    Query::Store(Principal::System, Box::new(requests::Query::Range(request)))
}
