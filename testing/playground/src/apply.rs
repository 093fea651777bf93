//! The effects of the visitor's actions. An impossible action changes nothing, and has a reason.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use quorate_proto::v1::{AppendRequest, CreateTopicRequest, TakeRequest};
use quorate_raft::{Membership, MembershipChange};
use quorate_replica::Members;
use quorate_sim::Request;
use quorate_sim::manual::{
    Command, Event, MEMBERS_MAX, NEVER, Query, StoreQuery, Time, has_number, id, slot_of,
};
use quorate_state::{Entry, Operation, Principal};

use crate::action::{self, Action, Verb};
use crate::explain::violation::named;
use crate::explain::{Level, list};
use crate::{Rule, Run};

/// The time by which the visitor delays a message.
const DELAY: Time = 150_000;

/// The bounds of the time between two random actions.
const RANDOM_INTERVAL_MIN: Time = 100_000;
const RANDOM_INTERVAL_MAX: Time = 500_000;

/// The number of random actions that are drawn in search of a possible one.
const DRAWS_MAX: usize = 8;

/// The description of an action's effect.
struct Effect {
    text: String,
    rule: Rule,
}

impl Effect {
    const fn fault(text: String) -> Self {
        Self { text, rule: Rule::Faults }
    }
}

/// The effect of an action, or the reason why it is impossible.
type Applied = Result<Effect, String>;

/// A message on a link.
struct Arrival {
    at: Time,
    /// The number of its event.
    number: u64,
}

impl Run {
    pub(super) fn apply(&mut self, action: &Action) {
        self.objection = self.try_apply(action).err();
        if let Some(reason) = self.objection.clone() {
            self.note(Level::Refused, None, reason, Rule::Faults);
        }
    }

    /// Performs the first of some random actions that is possible.
    pub(super) fn act_randomly(&mut self) {
        self.random_at = self.now() + self.random.between(RANDOM_INTERVAL_MIN, RANDOM_INTERVAL_MAX);

        let members: Vec<usize> = self.simulation.present().map(|slot| slot + 1).collect();
        if members.is_empty() {
            return;
        }

        for _ in 0..DRAWS_MAX {
            let action = action::draw(&mut self.random, &members).parse();
            let result = action.and_then(|action| self.try_apply(&action));
            if result.is_ok() {
                return;
            }
        }
    }

    fn try_apply(&mut self, action: &Action) -> Result<(), String> {
        let effect = match *action {
            Action::Member(verb, member) => self.change_member(verb, self.existing(member)?)?,
            Action::Ask(member, ref words) => self.ask(self.existing(member)?, words),
            Action::Retry(member, operation) => self.retry(self.existing(member)?, operation)?,
            Action::Link { from, to, is_cut } => {
                self.change_link(self.existing(from)?, self.existing(to)?, is_cut)?
            }
            Action::Message { from, to, position, is_dropped } => {
                self.disturb_message(from, to, position, is_dropped)?
            }
            Action::Partition(ref group) => self.partition(group)?,
            Action::Heal => {
                self.set_links(false, |_, _| true)?;
                Effect::fault("All links work again.".to_owned())
            }
            Action::Add => self.add()?,
            Action::Random(is_on) => {
                self.random_at = if is_on { self.now() + 1 } else { NEVER };
                Effect::fault(format!("Random faults {}.", if is_on { "begin" } else { "end" }))
            }
        };

        self.note(Level::Action, None, effect.text, effect.rule);
        Ok(())
    }

    fn existing(&self, member: usize) -> Result<usize, String> {
        let found = self.simulation.present().find(|slot| *slot == member);
        found.ok_or_else(|| format!("There is no member n{}.", member + 1))
    }

    /// Returns the state of a member that rules a verb out, if any.
    fn obstacle(&self, verb: Verb, member: usize) -> Option<&'static str> {
        let is_up = self.simulation.process(member).is_some();
        let is_paused = self.simulation.is_paused(member);

        let must_be_awake = matches!(verb, Verb::Pause | Verb::Timeout | Verb::Snapshot);
        let must_be_up = must_be_awake || matches!(verb, Verb::Stop | Verb::Power);

        if must_be_up && !is_up {
            Some("not running")
        } else if must_be_awake && is_paused {
            Some("frozen")
        } else if verb == Verb::Start && is_up {
            Some("already running")
        } else if verb == Verb::Resume && !is_paused {
            Some("not frozen")
        } else {
            None
        }
    }

    fn change_member(&mut self, verb: Verb, member: usize) -> Applied {
        let name = format!("n{}", member + 1);
        if let Some(state) = self.obstacle(verb, member) {
            return Err(format!("{name} is {state}."));
        }

        let effect = |rule, text: &str| Ok(Effect { text: format!("{name} {text}."), rule });
        match verb {
            Verb::Stop => {
                self.simulation.stop(member);
                effect(Rule::Persist, "syncs its disk and stops")
            }
            Verb::Power => {
                self.simulation.cut_power(member);
                effect(
                    Rule::Persist,
                    "loses power, and everything that it had not yet synced to its disk",
                )
            }
            Verb::Wipe => {
                self.wipe(member)?;
                effect(Rule::LostDisk, "loses its disk, with its log, its term and its vote")
            }
            Verb::Start => {
                self.simulation.start(member);
                effect(Rule::Faults, "is switched on")
            }
            Verb::Pause => {
                self.simulation.pause(member);
                effect(Rule::Faults, "freezes with its clock, like a suspended virtual machine")
            }
            Verb::Resume => {
                self.simulation.resume(member);
                effect(Rule::Faults, "resumes, and does not know that it was frozen")
            }
            Verb::Timeout => {
                self.expire_timer(member)?;
                effect(Rule::Timeout, "has its election timer run out early")
            }
            Verb::Snapshot => {
                self.simulation.request_snapshot(member);
                effect(Rule::Compact, "is asked to take a snapshot")
            }
            Verb::Isolate => {
                self.set_links(true, |from, to| from == member || to == member)?;
                effect(Rule::Faults, "loses all its links")
            }
            Verb::Reconnect => {
                self.set_links(false, |from, to| from == member || to == member)?;
                effect(Rule::Faults, "has all its links again")
            }
            Verb::Promote => self.promote(member),
            Verb::Remove => self.remove(member),
        }
    }

    fn wipe(&mut self, member: usize) -> Result<(), String> {
        if !self.simulation.can_lose_disk(member) {
            return Err("Raft needs the disks of a majority, so this disk must stay.".to_owned());
        }

        self.simulation.lose_disk(member);
        Ok(())
    }

    /// Advances a member's clock to the end of its election timeout.
    fn expire_timer(&mut self, member: usize) -> Result<(), String> {
        let no_timer = || format!("n{} has no election timer.", member + 1);
        let process = self.simulation.process(member).ok_or_else(no_timer)?;
        let timer = process.raft.election_timer().ok_or_else(no_timer)?;

        let micros = timer.due_at.since(process.now).as_nanos().div_ceil(1000);
        self.simulation.jump_clock(member, i64::try_from(micros).expect("a timeout is short"));
        Ok(())
    }

    /// Returns the messages on a link in their order, except those that wait for a paused member.
    fn messages(&self, from: usize, to: usize) -> Vec<Arrival> {
        let is_on_link = |event: &Event| {
            let Event::Arrive { message, .. } = event else { return false };
            slot_of(message.from.value()) == from && slot_of(message.to.value()) == to
        };

        self.simulation
            .events()
            .filter(|scheduled| scheduled.at < NEVER && is_on_link(scheduled.event))
            .map(|scheduled| Arrival { at: scheduled.at, number: scheduled.number })
            .collect()
    }

    /// Drops or delays the message at a position of a link.
    fn disturb_message(
        &mut self,
        from: usize,
        to: usize,
        position: usize,
        is_dropped: bool,
    ) -> Applied {
        let messages = self.messages(from, to);
        let message = messages.get(position).ok_or("That message has already arrived.")?;

        let result = if is_dropped {
            self.simulation.cancel(message.number);
            "is lost"
        } else {
            self.simulation.reschedule(message.number, message.at + DELAY);
            "is delayed by 150 ms"
        };
        Ok(Effect::fault(format!("A message from n{} to n{} {result}.", from + 1, to + 1)))
    }

    /// Cuts or restores one direction of a link. If both are then alike, the text names both.
    fn change_link(&mut self, from: usize, to: usize, is_cut: bool) -> Applied {
        self.set_links(is_cut, |sender, receiver| (sender, receiver) == (from, to))?;

        let state = if is_cut { "loses all messages" } else { "works again" };
        let is_cut_back = !self.simulation.is_link_open(to, from);
        let text = if is_cut == is_cut_back {
            format!("The link between n{} and n{} {state} in both directions.", to + 1, from + 1)
        } else {
            format!("The link from n{} to n{} {state}.", from + 1, to + 1)
        };
        Ok(Effect::fault(text))
    }

    /// Separates a group from all other members, including those that are added later.
    fn partition(&mut self, group: &BTreeSet<usize>) -> Applied {
        self.set_links(true, |from, to| group.contains(&from) != group.contains(&to))?;

        // The menu offers no such group, but a link or a random action can have one.
        let has_everyone = self.simulation.present().all(|slot| group.contains(&slot));
        if has_everyone {
            let text = "All members are on one side of a partition, so they still reach each \
                        other. A new member would be on the other side.";
            return Ok(Effect::fault(text.to_owned()));
        }

        let names = list(group.iter().map(|slot| id(*slot)));
        Ok(Effect::fault(format!("A partition separates {names} from the others.")))
    }

    /// Cuts or restores the selected links.
    fn set_links(
        &mut self,
        is_cut: bool,
        is_selected: impl Fn(usize, usize) -> bool,
    ) -> Result<(), String> {
        let slots = self.simulation.slots();
        let mut has_changed = false;
        for from in 0..slots {
            for to in (0..slots).filter(|to| from != *to && is_selected(from, *to)) {
                has_changed |= self.set_link(from, to, is_cut);
            }
        }

        if has_changed { Ok(()) } else { Err("That changes no link.".to_owned()) }
    }

    /// Cuts or restores a link, and returns whether it has changed. A cut drops its messages.
    fn set_link(&mut self, from: usize, to: usize, is_cut: bool) -> bool {
        let was_cut = !self.simulation.is_link_open(from, to);
        if was_cut == is_cut {
            return false;
        }

        if is_cut {
            self.simulation.cut_link(from, to);
            for message in self.messages(from, to) {
                self.simulation.cancel(message.number);
            }
        } else {
            self.simulation.restore_link(from, to);
        }
        true
    }

    fn ask(&mut self, member: usize, words: &[String]) -> Effect {
        let operation = self.simulation.begin_operation(request(words));
        self.requests.push(words.to_vec());
        self.send(operation, member);

        let text = format!("The client sends “{}” to n{}.", words.join(" "), member + 1);
        Effect { text, rule: Rule::Propose }
    }

    fn retry(&mut self, member: usize, operation: usize) -> Applied {
        if !self.can_retry(operation) {
            return Err("Only a write without an answer can be sent again.".to_owned());
        }
        self.send(operation, member);

        let request = self.request_text(operation);
        let number = member + 1;
        let text = format!("The client sends “{request}” to n{number} again, with the same id.");
        Ok(Effect { text, rule: Rule::Session })
    }

    pub(super) fn can_retry(&self, operation: usize) -> bool {
        operation < self.requests.len() && self.simulation.can_retry(operation)
    }

    fn send(&mut self, operation: usize, member: usize) {
        self.simulation.send(operation, member);
        self.attempts.push(member);
    }

    /// Returns the slot of a leader that can change the membership, and its members.
    fn leader(&self) -> Result<(usize, Members), String> {
        if let Some((slot, members)) = self.simulation.leader()
            && !self.simulation.is_paused(slot)
            && self.simulation.process(slot).is_some_and(|process| !process.raft.is_blank())
        {
            return Ok((slot, members));
        }
        Err("Only a running leader can change the membership.".to_owned())
    }

    fn add(&mut self) -> Applied {
        let (leader, members) = self.leader()?;

        let has_capacity = self.simulation.present().count() < MEMBERS_MAX;
        let spare = (0..self.simulation.slots()).find(|slot| self.simulation.is_spare(*slot));
        let spare =
            spare.filter(|_| has_capacity).ok_or("This cluster cannot have more members.")?;

        let mut target = members.membership.clone();
        target.learners.insert(id(spare));
        self.change(leader, target, Some(spare))?;
        self.simulation.join(spare, members);

        let text = format!(
            "n{} is asked to add n{} as a learner, which receives the log but has no vote.",
            leader + 1,
            spare + 1
        );
        Ok(Effect { text, rule: Rule::Learner })
    }

    fn promote(&mut self, member: usize) -> Applied {
        let (leader, members) = self.leader()?;
        let number = id(member).value();

        let mut target = members.membership;
        let learner = target.learners.extract_if(.., |learner| learner.value() == number).next();
        let learner = learner.ok_or_else(|| format!("n{number} is not a learner."))?;
        target.incoming.insert(learner);
        self.change(leader, target, None)?;

        let text = format!("n{} is asked to make n{number} a voter.", leader + 1);
        Ok(Effect { text, rule: Rule::Joint })
    }

    /// Removes a member from the membership. A second removal switches it off.
    fn remove(&mut self, member: usize) -> Applied {
        let (leader, members) = self.leader()?;
        let number = id(member).value();

        if !has_number(&members.membership, id(member)) {
            if !self.simulation.is_removed(member) {
                return Err(format!("The membership without n{number} is not committed yet."));
            }

            self.simulation.decommission(member);
            let text = format!("n{number} is no member, and is switched off for good.");
            return Ok(Effect::fault(text));
        }

        let mut target = members.membership;
        target.incoming.retain(|voter| voter.value() != number);
        target.learners.retain(|learner| learner.value() != number);
        self.change(leader, target, None)?;

        let text = format!("n{} is asked to remove n{number}.", leader + 1);
        Ok(Effect { text, rule: Rule::Joint })
    }

    /// Asks the leader for the membership `target`. `added` is the slot of a new member.
    fn change(
        &mut self,
        leader: usize,
        target: Membership,
        added: Option<usize>,
    ) -> Result<(), String> {
        let Membership { incoming: voters, learners, .. } = target;
        let lost = voters.iter().filter(|voter| !self.simulation.keeps_disk(**voter)).count();
        if voters.len() <= 2 * lost {
            let reason = "A cluster needs voters, and a majority of them needs its disks.";
            return Err(reason.to_owned());
        }

        let change = MembershipChange { voters, learners, expected: None };
        match self.simulation.change_membership(leader, change, added) {
            Ok(()) => Ok(()),
            Err(Some(reason)) => {
                let reason = named(&reason).replace("quorum", "majority");
                Err(format!("The leader refuses: {reason}."))
            }
            Err(None) => Err("The leader refuses.".to_owned()),
        }
    }
}

/// Returns the request for the words of an [`Action::Ask`].
fn request(words: &[String]) -> Request<Command, Query> {
    let word = |position: usize| words.get(position).cloned().unwrap_or_default();
    let key = Bytes::from(word(1));
    let topic = word(1);
    let value = Bytes::from(word(2));

    let operation = match word(0).as_str() {
        "put" => Operation::Put(PutRequest { key, value, ..Default::default() }),
        "del" => Operation::DeleteRange(DeleteRangeRequest { key, ..Default::default() }),
        "create" => Operation::CreateTopic(CreateTopicRequest { topic, settings: None }),
        "send" => Operation::Append(AppendRequest { topic, messages: vec![value], delay_ms: 0 }),
        "take" => {
            Operation::Take(TakeRequest { topic, max: 1, ack_within_ms: 0, is_shared: false })
        }
        _ => return Request::Query(range(RangeRequest { key, ..Default::default() })),
    };
    Request::Command(Command::from(Entry::from(operation)))
}

/// Returns the query for a range of keys.
pub(super) fn range(request: RangeRequest) -> Query {
    Query::Store(Principal::System, Box::new(StoreQuery::Range(request)))
}
