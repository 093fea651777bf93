//! Finds a real run for a history that the merged search has reported.
//!
//! A *plan* orders the facts and the messages of a run. This search merges nothing, so every plan
//! is possible. Each member then takes its shortest path through the plan, and new cores replay
//! the result.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::rc::Rc;

use quorate_raft::{Message, VoteResult};

use crate::bounds::MEMBERS;
use crate::frontier::Frontier;
use crate::history::{Fact, Output};
use crate::member::{Action, Member};
use crate::search::Start;
use crate::space::{Effect, Id, Map, Set, Space, Table, is_subset, joined, unite};

/// The number of partial plans after which the search for one goal stops.
const PLANS_MAX: usize = 1000;

/// The history that a run must have, and an observation that it must contain.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Goal<'a> {
    pub(crate) history: &'a [Id],
    pub(crate) observation: Option<Id>,
    /// True if all unnecessary messages must be removed.
    pub(crate) is_minimized: bool,
}

impl Goal<'_> {
    fn is_reached(&self, history: &[Id], outputs: &[Id]) -> bool {
        history == self.history && self.observation.is_none_or(|id| outputs.contains(&id))
    }
}

/// One step of a run, with its result.
#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) action: Action,
    pub(crate) member: Member,
    pub(crate) outputs: Vec<Output>,
}

pub(crate) type Run = Vec<Step>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Move {
    /// The member in this slot produces exactly these facts, and at least these other outputs.
    Produce(usize, Effect),
    Jump,
}

/// The result of a plan. Each combination of the members' states is reachable.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Position {
    history: Vec<Id>,
    outputs: Vec<Id>,
    /// The states of each member directly after its last move.
    roots: [Set; MEMBERS],
}

/// Returns a run that reaches the goal, if one is found.
pub(crate) fn find(space: &mut Space, start: &Start, goal: Goal<'_>) -> Option<Run> {
    let roots = start.states(space);
    let first = Position { history: start.history.clone(), outputs: start.messages.clone(), roots };
    let mut schedules = Vec::new();
    // No one order of the choices yields the shortest run, so a counterexample tries four.
    for is_direct in [false, true] {
        let mut planner = Planner {
            space,
            goal,
            is_direct,
            seen: Table::default(),
            has_failed: false,
            dead_ends: Map::default(),
        };
        let Some(plan) = planner.plan(first.clone()) else { continue };
        if !goal.is_minimized {
            schedules.push(planner.schedule(first.clone(), &plan));
            break;
        }
        for is_reversed in [false, true] {
            let mut plan = plan.clone();
            let mut before = Vec::new();
            while plan != before {
                before = plan;
                plan = planner.minimize(&first, &before, is_reversed);
            }
            schedules.push(planner.schedule(first.clone(), &plan));
        }
    }
    let actions = schedules.into_iter().min_by_key(Vec::len)?;
    Some(replay(space, start, goal, actions))
}

/// Runs the actions on new cores, without any cached step, and verifies that they reach the goal.
fn replay(space: &mut Space, start: &Start, goal: Goal<'_>, actions: Vec<(usize, Action)>) -> Run {
    let mut members = start.members.clone();
    let mut run = Run::new();
    let earlier = start.history.iter().chain(&start.messages);
    let mut seen: Vec<Output> = earlier.map(|&id| space.output(id).clone()).collect();
    for (slot, action) in actions {
        if let Action::Receive(envelope) = &action {
            assert!(seen.contains(&Output::Message(envelope.clone())), "only sent messages arrive");
        }
        let next = members[slot].after(&space.bound, &action);
        let (member, outputs) = next.expect("equal states allow the same actions");
        members[slot] = member.clone();
        seen.extend(outputs.iter().cloned());
        run.push(Step { action, member, outputs });
    }
    seen.push(Output::Fact(Fact::ClocksJumped));
    for &id in goal.history.iter().chain(&goal.observation) {
        assert!(seen.contains(space.output(id)), "equal states have the same outputs");
    }
    run
}

const fn is_refusal(output: &Output) -> bool {
    let Output::Message(envelope) = output else { return false };
    matches!(
        envelope.message,
        Message::HigherTerm
            | Message::PreVoteReply { granted: VoteResult::Refused, .. }
            | Message::VoteReply { granted: VoteResult::Refused }
    )
}

struct Planner<'a> {
    space: &'a mut Space,
    goal: Goal<'a>,
    /// True if steps with many facts are tried first, and no refusal is sent on purpose.
    is_direct: bool,
    seen: Table<Position>,
    /// True after the first dead end. Most plans have none, and so need no expensive pruning.
    has_failed: bool,
    dead_ends: Map<Position, bool>,
}

/// The actions of one member, newest first, each with the number of its move.
struct Path {
    last: (usize, Id),
    earlier: Option<Rc<Self>>,
}

/// The length and the actions of the shortest path to each state.
type Paths = Map<Id, (usize, Option<Rc<Path>>)>;

impl Planner<'_> {
    /// Returns the moves from `position` to the goal, by depth-first search.
    fn plan(&mut self, mut position: Position) -> Option<Vec<Move>> {
        if PLANS_MAX < self.seen.len()
            || !self.seen.insert(position.clone())
            || self.is_dead_end(&position)
        {
            return None;
        }
        let mut plan = Vec::new();
        // A message that excludes no state of its sender is harmless, so it needs no alternative.
        let mut costly = loop {
            let sent = plan.len();
            let mut costly = Vec::new();
            for it in self.messages(&position) {
                let (Move::Produce(slot, _), Some(next)) = (it, self.apply(&position, it)) else {
                    continue;
                };
                let old = self.states(&position, slot);
                let new = self.states(&next, slot);
                let old = self.space.ids(old);
                let new = self.space.ids(new);
                if is_subset(old, new) {
                    plan.push(it);
                    position = next;
                } else {
                    costly.push((old.len().saturating_sub(new.len()), it));
                }
            }
            if sent == plan.len() {
                break costly;
            }
        };
        if self.goal.is_reached(&position.history, &position.outputs) {
            return Some(plan);
        }
        costly.sort_by_key(|&(excluded, _)| excluded);
        for it in self.facts(&position).into_iter().chain(costly.into_iter().map(|(_, it)| it)) {
            if let Some(rest) = self.apply(&position, it).and_then(|next| self.plan(next)) {
                return Some([plan, vec![it], rest].concat());
            }
            if self.is_dead_end(&position) {
                break;
            }
        }
        self.has_failed = true;
        None
    }

    /// Returns whether even merged runs cannot reach the goal from `position`.
    fn is_dead_end(&mut self, position: &Position) -> bool {
        if !self.has_failed {
            return false;
        }
        if let Some(&known) = self.dead_ends.get(position) {
            return known;
        }
        let Position { history, outputs, roots } = position.clone();
        let goal = self.goal;
        let mut frontier = Frontier::new(history, roots, outputs);
        let mut is_dead_end = true;
        while let Some(group) = frontier.pop(self.space) {
            is_dead_end = !goal.is_reached(&group.history, &group.outputs);
            frontier.expand(self.space, &group, |_, new| {
                is_subset(&joined(&group.history, new), goal.history)
            });
        }
        self.dead_ends.insert(position.clone(), is_dead_end);
        is_dead_end
    }

    /// Removes each message that the plan does not need. Refusals are tried first, because runs
    /// that depend on them have long detours.
    fn minimize(&mut self, first: &Position, plan: &[Move], is_reversed: bool) -> Vec<Move> {
        let mut candidates = Vec::new();
        for (at, it) in plan.iter().enumerate() {
            if let Move::Produce(_, effect) = it {
                candidates.extend(self.space.ids(effect.others).iter().map(|&id| (at, id)));
            }
        }
        if is_reversed {
            candidates.reverse();
        }
        candidates.sort_by_key(|&(_, id)| !is_refusal(self.space.output(id)));
        let mut plan: Vec<Option<Move>> = plan.iter().copied().map(Some).collect();
        for (at, id) in candidates {
            let Some(old @ Move::Produce(slot, effect)) = plan[at] else { continue };
            let others = self.space.ids(effect.others).iter().copied().filter(|&it| it != id);
            let effect = Effect { others: self.space.add_set(others.collect()), ..effect };
            plan[at] = (effect != Effect::default()).then_some(Move::Produce(slot, effect));
            let end =
                plan.iter().flatten().try_fold(first.clone(), |from, &it| self.apply(&from, it));
            if !end.is_some_and(|end| self.goal.is_reached(&end.history, &end.outputs)) {
                plan[at] = Some(old);
            }
        }
        plan.into_iter().flatten().collect()
    }

    fn actions(&mut self, position: &Position, slot: usize) -> Set {
        let own = self.space.own_actions(slot, &position.history);
        self.space.all_actions(slot, &own, &position.outputs)
    }

    /// Returns the states that a member can reach before its next move.
    fn states(&mut self, position: &Position, slot: usize) -> Set {
        let actions = self.actions(position, slot);
        self.space.close(slot, vec![position.roots[slot]], actions).states
    }

    /// Returns the results of all steps that a member can take as its next move.
    fn steps(&mut self, position: &Position, slot: usize) -> Vec<(Id, Effect)> {
        let states = self.states(position, slot);
        let actions = self.actions(position, slot);
        let states = self.space.ids(states).to_vec();
        let actions = self.space.ids(actions).to_vec();
        let pairs = states.iter().flat_map(|&state| actions.iter().map(move |&it| (state, it)));
        pairs.map(|(state, action)| self.space.step(slot, state, action)).collect()
    }

    /// Returns the moves that send a new message, or show the goal's observation.
    fn messages(&mut self, position: &Position) -> Vec<Move> {
        let mut moves = Vec::new();
        for slot in 0..MEMBERS {
            let actions = self.actions(position, slot);
            let others = self.space.close(slot, vec![position.roots[slot]], actions).others;
            let mut new = self.space.ids(others).to_vec();
            new.retain(|&id| self.space.is_message(id) || Some(id) == self.goal.observation);
            new.retain(|&id| !(self.is_direct && is_refusal(self.space.output(id))));
            new.retain(|id| !position.outputs.contains(id));
            moves.extend(new.into_iter().map(|id| {
                Move::Produce(
                    slot,
                    Effect { facts: Set::EMPTY, others: self.space.add_set(vec![id]) },
                )
            }));
        }
        moves
    }

    /// Returns the moves that add facts of the goal, with those of early terms first.
    fn facts(&mut self, position: &Position) -> Vec<Move> {
        let mut effects = Table::default();
        for slot in 0..MEMBERS {
            let steps = self.steps(position, slot).into_iter();
            effects
                .extend(steps.filter(|(_, it)| it.facts != Set::EMPTY).map(|(_, it)| (slot, it)));
        }
        let space = &*self.space;
        effects.retain(|(_, it)| {
            is_subset(&joined(&position.history, space.ids(it.facts)), self.goal.history)
        });
        effects.sort_by_cached_key(|(_, it)| {
            let term = space.facts(space.ids(it.facts)).iter().map(|fact| fact.term()).max();
            let batch = if self.is_direct { space.ids(it.facts).len() } else { 0 };
            (term, Reverse(batch), Reverse(space.ids(it.others).len()))
        });
        let can_jump = space.bound.can_jump(&space.facts(&position.history))
            && space.facts(self.goal.history).contains(&&Fact::ClocksJumped);
        let moves = effects.into_iter().map(|(slot, effect)| Move::Produce(slot, effect));
        moves.chain(can_jump.then_some(Move::Jump)).collect()
    }

    fn produces(&self, effect: Effect, wanted: Effect) -> bool {
        effect.facts == wanted.facts
            && is_subset(self.space.ids(wanted.others), self.space.ids(effect.others))
    }

    /// Returns the position after a move, if the move is possible.
    fn apply(&mut self, position: &Position, it: Move) -> Option<Position> {
        let mut next = position.clone();
        let Move::Produce(slot, wanted) = it else {
            for (slot, root) in next.roots.iter_mut().enumerate() {
                let states = self.states(position, slot);
                *root = self.space.pause(slot, states);
            }
            let jump = self.space.add_output(Output::Fact(Fact::ClocksJumped));
            return Some(Position { history: joined(&position.history, &[jump]), ..next });
        };
        let steps = self.steps(position, slot).into_iter();
        let targets =
            steps.filter(|&(_, it)| self.produces(it, wanted)).map(|(to, _)| to).collect();
        next.roots[slot] = self.space.add_set(targets);
        next.history = joined(&position.history, self.space.ids(wanted.facts));
        unite(&mut next.outputs, self.space.ids(wanted.others));
        (next.roots[slot] != Set::EMPTY).then_some(next)
    }

    /// Returns the fewest actions that execute a plan.
    fn schedule(&mut self, mut position: Position, plan: &[Move]) -> Vec<(usize, Action)> {
        let mut paths =
            position.roots.map(|root| Paths::from_iter([(self.space.ids(root)[0], (0, None))]));
        for (number, &it) in plan.iter().enumerate() {
            for (slot, paths) in paths.iter_mut().enumerate() {
                if !matches!(it, Move::Produce(mover, _) if mover != slot) {
                    *paths = self.extend(std::mem::take(paths), &position, slot, (number, it));
                }
            }
            position = self.apply(&position, it).expect("the plan is possible");
        }
        let mut actions = Vec::new();
        for (slot, paths) in paths.iter().enumerate() {
            let (_, path) =
                paths.values().min_by_key(|(length, _)| *length).expect("a path exists");
            let path = std::iter::successors(path.as_deref(), |path| path.earlier.as_deref());
            actions.extend(path.map(|&Path { last: (number, action), .. }| (number, slot, action)));
        }
        actions.reverse();
        actions.sort_by_key(|&(number, slot, _)| (number, slot));
        actions
            .into_iter()
            .map(|(_, slot, it)| (slot, self.space.action(slot, it).clone()))
            .collect()
    }

    /// Extends a member's shortest paths by one move, with Dijkstra's algorithm.
    fn extend(
        &mut self,
        mut paths: Paths,
        position: &Position,
        slot: usize,
        (number, it): (usize, Move),
    ) -> Paths {
        let actions = self.actions(position, slot);
        let mut actions = self.space.ids(actions).to_vec();
        let pause = self.space.add_action(slot, Action::Pause);
        actions.extend((it == Move::Jump).then_some(pause));
        let mut queue: BinaryHeap<_> =
            paths.iter().map(|(&state, (length, _))| Reverse((*length, state))).collect();
        let mut ends = Paths::default();
        while let Some(Reverse((length, state))) = queue.pop() {
            let earlier = paths[&state].1.clone();
            for &action in &actions {
                let (to, effect) = self.space.step(slot, state, action);
                let path = || {
                    let path = Path { last: (number, action), earlier: earlier.clone() };
                    (length + 1, Some(Rc::new(path)))
                };
                let is_jump = it == Move::Jump && action == pause;
                if is_jump
                    || matches!(it, Move::Produce(_, wanted) if self.produces(effect, wanted))
                {
                    ends.entry(to).or_insert_with(path);
                }
                let is_shorter = paths.get(&to).is_none_or(|(known, _)| length + 1 < *known);
                if !is_jump && effect.facts == Set::EMPTY && is_shorter {
                    paths.insert(to, path());
                    queue.push(Reverse((length + 1, to)));
                }
            }
        }
        ends
    }
}
