//! The states of single members, and the steps between them.
//!
//! States, actions, outputs and sets of them are numbered. The core runs once for each pair of a
//! state and an action, however many cluster states contain that pair.

use std::hash::Hash;
use std::rc::Rc;

use foldhash::fast::FixedState;
use indexmap::{IndexMap, IndexSet};

use crate::bounds::{self, Bound, MEMBERS};
use crate::history::{Fact, Output};
use crate::member::{Action, Member};

pub(crate) type Map<K, V> = IndexMap<K, V, FixedState>;
pub(crate) type Table<T> = IndexSet<T, FixedState>;

/// The number of a member state, an action or an output.
pub(crate) type Id = u32;

/// The number of a sorted list of ids.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Set(Id);

/// The limit on member states, which need about 3 KiB each. A broken core may have no end of them.
const STATES_MAX: usize = 2_000_000;

/// The outputs of a step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Effect {
    pub(crate) facts: Set,
    /// The messages and observations.
    pub(crate) others: Set,
}

/// The result of an action in a state. An impossible action leads to the same state, silently.
#[derive(Clone, Copy, Debug)]
struct Edge {
    to: Id,
    effect: Id,
}

const UNKNOWN: Edge = Edge { to: Id::MAX, effect: 0 };

/// The states that a member can reach without a new fact.
#[derive(Debug)]
pub(crate) struct Closure {
    pub(crate) states: Set,
    /// The messages and observations of all steps between these states.
    pub(crate) others: Set,
    /// The steps that add facts, grouped by those facts, with the states that they lead to.
    pub(crate) exits: Vec<(Effect, Set)>,
}

#[derive(Debug)]
pub(crate) struct Space {
    pub(crate) bound: Bound,
    /// The first member that was found with each encoding.
    states: Map<Box<[u8]>, Member>,
    /// The edges by state and action.
    edges: Vec<Vec<Edge>>,
    actions: [Table<Action>; MEMBERS],
    outputs: Table<Output>,
    /// The slot and the action that receive each output, if it is a message.
    deliveries: Vec<Option<(usize, Id)>>,
    effects: Table<Effect>,
    sets: Table<Box<[Id]>>,
    /// The closures by their roots and their actions.
    closures: Map<(Vec<Set>, Set), Rc<Closure>>,
    /// The number of the last closure that visited each state.
    visits: Vec<usize>,
    /// The number of times that the core has run.
    pub(crate) steps: u64,
}

fn id(index: usize) -> Id {
    Id::try_from(index).expect("memory ends before the ids do")
}

fn intern<T: Hash + Eq>(table: &mut Table<T>, value: T) -> Id {
    id(table.insert_full(value).0)
}

impl Set {
    pub(crate) const EMPTY: Self = Self(0);
}

impl Space {
    pub(crate) fn new(bound: Bound) -> Self {
        Self {
            bound,
            states: Map::default(),
            edges: Vec::new(),
            actions: Default::default(),
            outputs: Table::default(),
            deliveries: Vec::new(),
            effects: Table::from_iter([Effect::default()]),
            sets: Table::from_iter([Box::default()]),
            closures: Map::default(),
            visits: Vec::new(),
            steps: 0,
        }
    }

    pub(crate) fn state_count(&self) -> usize {
        self.states.len()
    }

    /// Returns whether the limit on states has cut a closure short.
    pub(crate) fn is_full(&self) -> bool {
        STATES_MAX < self.states.len()
    }

    pub(crate) fn add_state(&mut self, member: Member) -> Id {
        let encoding = member.encode(&self.bound);
        if let Some(known) = self.states.get_index_of(&encoding[..]) {
            return id(known);
        }
        self.edges.push(Vec::new());
        self.visits.push(usize::MAX);
        id(self.states.insert_full(encoding[..].into(), member).0)
    }

    pub(crate) fn add_output(&mut self, output: Output) -> Id {
        let (index, is_new) = self.outputs.insert_full(output);
        if is_new {
            let delivery = if let Output::Message(envelope) = self.outputs[index].clone() {
                let slot = bounds::slot(envelope.to);
                Some((slot, self.add_action(slot, Action::Receive(envelope))))
            } else {
                None
            };
            self.deliveries.push(delivery);
        }
        id(index)
    }

    pub(crate) fn add_action(&mut self, slot: usize, action: Action) -> Id {
        intern(&mut self.actions[slot], action)
    }

    pub(crate) fn add_set(&mut self, mut ids: Vec<Id>) -> Set {
        ids.sort_unstable();
        ids.dedup();
        Set(intern(&mut self.sets, ids.into()))
    }

    pub(crate) fn ids(&self, set: Set) -> &[Id] {
        &self.sets[set.0 as usize]
    }

    pub(crate) fn output(&self, output: Id) -> &Output {
        &self.outputs[output as usize]
    }

    pub(crate) fn action(&self, slot: usize, action: Id) -> &Action {
        &self.actions[slot][action as usize]
    }

    pub(crate) fn is_message(&self, output: Id) -> bool {
        self.deliveries[output as usize].is_some()
    }

    pub(crate) fn facts(&self, ids: &[Id]) -> Vec<&Fact> {
        let outputs = ids.iter().map(|&id| self.output(id));
        outputs
            .filter_map(|it| if let Output::Fact(fact) = it { Some(fact) } else { None })
            .collect()
    }

    /// Returns the actions that the bound allows a member after `history`, except for deliveries.
    pub(crate) fn own_actions(&mut self, slot: usize, history: &[Id]) -> Vec<Id> {
        let actions = self.bound.actions(slot, &self.facts(history));
        actions.into_iter().map(|action| self.add_action(slot, action)).collect()
    }

    /// Returns `own` and the deliveries of all messages for this member among `outputs`.
    pub(crate) fn all_actions(&mut self, slot: usize, own: &[Id], outputs: &[Id]) -> Set {
        let deliveries = outputs.iter().filter_map(|&output| self.deliveries[output as usize]);
        let deliveries = deliveries.filter(|&(to, _)| to == slot).map(|(_, action)| action);
        self.add_set(own.iter().copied().chain(deliveries).collect())
    }

    /// Returns the state after an action, and its outputs.
    pub(crate) fn step(&mut self, slot: usize, state: Id, action: Id) -> (Id, Effect) {
        let edge = self.edge(slot, state, action);
        (edge.to, self.effects[edge.effect as usize])
    }

    #[inline]
    fn edge(&mut self, slot: usize, state: Id, action: Id) -> Edge {
        match self.edges[state as usize].get(action as usize) {
            Some(edge) if edge.to != UNKNOWN.to => *edge,
            Some(_) | None => self.run_core(slot, state, action),
        }
    }

    #[cold]
    fn run_core(&mut self, slot: usize, state: Id, action: Id) -> Edge {
        let mut edge = Edge { to: state, effect: 0 };
        let next = self.states[state as usize].after(&self.bound, self.action(slot, action));
        if let Some((member, outputs)) = next {
            self.steps += 1;
            let ids = outputs.into_iter().map(|output| self.add_output(output)).collect::<Vec<_>>();
            let (facts, others) =
                ids.into_iter().partition(|&id| matches!(self.output(id), Output::Fact(_)));
            let effect = Effect { facts: self.add_set(facts), others: self.add_set(others) };
            edge = Edge { to: self.add_state(member), effect: intern(&mut self.effects, effect) };
        }
        let edges = &mut self.edges[state as usize];
        edges.resize(edges.len().max(action as usize + 1), UNKNOWN);
        edges[action as usize] = edge;
        edge
    }

    /// Returns the states after a jump of the clock.
    pub(crate) fn pause(&mut self, slot: usize, states: Set) -> Set {
        let pause = self.add_action(slot, Action::Pause);
        let states = self.ids(states).to_vec();
        let paused = states.into_iter().map(|state| self.edge(slot, state, pause).to).collect();
        self.add_set(paused)
    }

    /// Returns all that a member can do from the states in `roots`, with any sequence of `actions`,
    /// up to its next fact.
    pub(crate) fn close(&mut self, slot: usize, roots: Vec<Set>, actions: Set) -> Rc<Closure> {
        let key = (roots, actions);
        if let Some(known) = self.closures.get(&key) {
            return Rc::clone(known);
        }
        let visit = self.closures.len();
        let actions = self.ids(actions).to_vec();
        let mut states: Vec<Id> = key.0.iter().flat_map(|&set| self.ids(set)).copied().collect();
        states.retain(|&state| std::mem::replace(&mut self.visits[state as usize], visit) != visit);
        let mut is_seen = Vec::new();
        let mut exits: Map<Set, (Vec<Id>, Vec<Id>)> = Map::default();
        let mut next = 0;
        while let Some(&state) = states.get(next).filter(|_| !self.is_full()) {
            next += 1;
            for &action in &actions {
                let Edge { to, effect } = self.edge(slot, state, action);
                let Effect { facts, others } = self.effects[effect as usize];
                is_seen.resize(self.effects.len(), false);
                if !std::mem::replace(&mut is_seen[effect as usize], true) {
                    exits.entry(facts).or_default().0.extend(self.ids(others));
                }
                if facts != Set::EMPTY {
                    exits[&facts].1.push(to);
                } else if std::mem::replace(&mut self.visits[to as usize], visit) != visit {
                    states.push(to);
                }
            }
        }
        let (others, _) = exits.swap_remove(&Set::EMPTY).unwrap_or_default();
        let exits = exits.into_iter().map(|(facts, (others, targets))| {
            (Effect { facts, others: self.add_set(others) }, self.add_set(targets))
        });
        let exits = exits.collect();
        let states = self.add_set(states);
        let others = self.add_set(others);
        let closure = Rc::new(Closure { states, others, exits });
        self.closures.insert(key, Rc::clone(&closure));
        closure
    }
}

/// Adds `more` to a sorted list. Equal ids are all kept.
pub(crate) fn joined(ids: &[Id], more: &[Id]) -> Vec<Id> {
    let mut all = [ids, more].concat();
    // The stable sort merges sorted runs in linear time.
    all.sort();
    all
}

/// Adds `more` to a sorted list without duplicates.
pub(crate) fn unite(ids: &mut Vec<Id>, more: &[Id]) {
    if !is_subset(more, ids) {
        *ids = joined(ids, more);
        ids.dedup();
    }
}

/// Returns whether one sorted list is part of another.
pub(crate) fn is_subset(part: &[Id], whole: &[Id]) -> bool {
    let mut whole = whole.iter();
    part.iter().all(|id| whole.find(|&other| id <= other) == Some(id))
}
