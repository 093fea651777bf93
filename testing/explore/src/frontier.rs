//! The enumeration of histories, shortest first.
//!
//! The network never forgets a message, so each may arrive at any time, any number of times, or
//! never. Between two facts, members then affect each other only by adding messages. One set of
//! states for each member therefore represents all their combinations.
//!
//! Runs with the same history are merged. This loses no run, but may add impossible ones, so
//! `witness.rs` confirms every finding with a real run.

use std::collections::BTreeMap;
use std::rc::Rc;

use crate::bounds::MEMBERS;
use crate::history::{Fact, Output};
use crate::space::{Closure, Id, Map, Set, Space, joined, unite};

/// The histories that are found but not explored yet, by their length.
///
/// Each step between histories adds facts. All entries to a history are therefore known once the
/// shorter histories are explored.
#[derive(Debug)]
pub(crate) struct Frontier(BTreeMap<usize, Map<Vec<Id>, Entries>>);

/// The merged ends of all runs that have just reached one history.
#[derive(Debug, Default)]
struct Entries {
    roots: [Vec<Set>; MEMBERS],
    outputs: Vec<Id>,
}

/// All states of a cluster that share one history.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) history: Vec<Id>,
    /// The messages and observations.
    pub(crate) outputs: Vec<Id>,
    closures: [Rc<Closure>; MEMBERS],
}

impl Group {
    /// Returns the states of each member.
    pub(crate) fn states(&self) -> [Set; MEMBERS] {
        self.closures.each_ref().map(|closure| closure.states)
    }
}

impl Frontier {
    pub(crate) fn new(history: Vec<Id>, roots: [Set; MEMBERS], outputs: Vec<Id>) -> Self {
        let entries = Entries { roots: roots.map(|root| vec![root]), outputs };
        Self(BTreeMap::from([(history.len(), Map::from_iter([(history, entries)]))]))
    }

    pub(crate) fn len(&self) -> usize {
        self.0.values().map(Map::len).sum()
    }

    /// Removes a shortest history. Runs all its steps without new facts, until no member sends a
    /// new message.
    pub(crate) fn pop(&mut self, space: &mut Space) -> Option<Group> {
        let mut shortest = self.0.first_entry()?;
        let (history, Entries { mut roots, mut outputs }) = shortest.get_mut().pop()?;
        if shortest.get().is_empty() {
            shortest.remove();
        }
        let own: [_; MEMBERS] = std::array::from_fn(|slot| space.own_actions(slot, &history));
        let mut done: [Option<(Set, Rc<Closure>)>; MEMBERS] = Default::default();
        let mut slot = 0;
        let mut settled = 0;
        while settled < MEMBERS {
            let actions = space.all_actions(slot, &own[slot], &outputs);
            if done[slot].as_ref().is_none_or(|(used, _)| *used != actions) {
                let closure = space.close(slot, std::mem::take(&mut roots[slot]), actions);
                unite(&mut outputs, space.ids(closure.others));
                roots[slot].push(closure.states);
                done[slot] = Some((actions, closure));
                settled = 0;
            }
            // No member sends to itself, so its own new messages leave it settled.
            slot = (slot + 1) % MEMBERS;
            settled += 1;
        }
        let closures = done.map(|done| done.expect("each member has run").1);
        Some(Group { history, outputs, closures })
    }

    /// Adds the results of all steps from `group` whose new facts are wanted.
    pub(crate) fn expand(
        &mut self,
        space: &mut Space,
        group: &Group,
        is_wanted: impl Fn(&Space, &[Id]) -> bool,
    ) {
        let mut steps = Vec::new();
        for (slot, closure) in group.closures.iter().enumerate() {
            for &(effect, targets) in &closure.exits {
                let mut roots = group.states();
                roots[slot] = targets;
                steps.push((effect.facts, effect.others, roots));
            }
        }
        if space.bound.can_jump(&space.facts(&group.history)) {
            let jump = space.add_output(Output::Fact(Fact::ClocksJumped));
            let roots = std::array::from_fn(|slot| space.pause(slot, group.states()[slot]));
            steps.push((space.add_set(vec![jump]), Set::EMPTY, roots));
        }
        steps.retain(|&(facts, ..)| is_wanted(space, space.ids(facts)));
        for (facts, others, roots) in steps {
            let history = joined(&group.history, space.ids(facts));
            let entries = self.0.entry(history.len()).or_default().entry(history).or_default();
            unite(&mut entries.outputs, &group.outputs);
            unite(&mut entries.outputs, space.ids(others));
            for (known, root) in entries.roots.iter_mut().zip(roots) {
                if let Err(at) = known.binary_search(&root) {
                    known.insert(at, root);
                }
            }
        }
    }
}
