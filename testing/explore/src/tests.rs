//! Small bounds, and checks of the search itself.

use std::collections::BTreeMap;
use std::hash::BuildHasher;

use foldhash::fast::FixedState;
use quorate_raft::{EntryId, Index, Membership, NodeId, ReadTicket, Term};

use crate::bounds::{BOUNDS, Bound, MEMBERS, Situation};
use crate::history::{self, Cause, Fact, Link, Observation, Output};
use crate::member::{Action, Member};
use crate::report;
use crate::search::{Failure, Search, Start};
use crate::space::{Id, Set, Space, joined};

fn bound(name: &str) -> Bound {
    *BOUNDS.iter().find(|bound| bound.name == name).expect("the bound exists")
}

fn search(bound: Bound) -> Search {
    let mut space = Space::new(bound);
    let start = Start::new(&mut space).expect("the members start");
    Search::new(space, start)
}

/// Completes a bound. Then runs random schedules without caches, sets or merging, and checks that
/// the search has visited each of their states.
fn assert_covers_random_runs(bound: Bound) {
    let mut search = search(bound);
    let mut groups: BTreeMap<Vec<Id>, [Set; MEMBERS]> = BTreeMap::new();
    let result = search.run(|_, group| _ = groups.insert(group.history.clone(), group.states()));
    if let Err(failure) = result {
        panic!("{}", report::failure(&failure));
    }
    let Search { mut space, start, .. } = search;
    let mut commits = 0;
    for seed in 0..100_u64 {
        let Start { mut members, mut history, .. } = start.clone();
        let mut sent: [Vec<Action>; MEMBERS] = Default::default();
        for step in 0..400_u64 {
            let random = |purpose: u8, count: usize| {
                let number = FixedState::default().hash_one((seed, step, purpose));
                usize::try_from((number >> 16) % count as u64).expect("it is below count")
            };
            // Prefer recent messages and the disk, so that the runs make progress.
            let slot = random(0, MEMBERS);
            let actions = match random(1, 10) {
                0 => bound.actions(slot, &space.facts(&history)),
                1 => sent[slot].clone(),
                2..=4 => vec![Action::Persist(1)],
                _ => sent[slot].iter().rev().take(2).cloned().collect(),
            };
            let Some(action) = actions.get(random(2, actions.len().max(1))) else { continue };
            let Some((member, outputs)) = members[slot].after(&bound, action) else { continue };
            let mut facts = Vec::new();
            for output in outputs {
                if let Output::Message(envelope) = output {
                    sent[crate::bounds::slot(envelope.to)].push(Action::Receive(envelope));
                } else if let Output::Fact(_) = output {
                    facts.push(space.add_output(output));
                }
            }
            if space.facts(&facts).iter().any(|it| bound.is_mirrored(|| space.facts(&history), it))
            {
                break;
            }
            members[slot] = member;
            history = joined(&history, &facts);
            let sets = groups.get(&history).expect("the search has visited the history");
            for (member, &set) in members.iter().zip(sets) {
                let state = space.add_state(member.clone());
                assert!(space.ids(set).contains(&state), "seed {seed}, step {step}: {member:#?}");
            }
        }
        commits += usize::from(Index::ZERO < history::committed(&space.facts(&history)));
    }
    assert!(10 <= commits, "only {commits} random runs committed an entry");
}

#[test]
fn two_terms_of_elections_pass_and_cover_random_runs() {
    assert_covers_random_runs(bound("elections"));
}

#[test]
fn pauses_and_broken_connections_pass_and_cover_random_runs() {
    assert_covers_random_runs(Bound { proposals_max: 0, situations: &[], ..bound("timers") });
}

#[test]
fn a_bound_that_is_too_small_for_its_situation_fails() {
    let situations = &[Situation::QuorumLost, Situation::Truncation];
    let result = search(Bound { term_max: 1, situations, ..bound("elections") }).run(|_, _| {});
    assert!(matches!(result, Err(Failure::NotReached(it)) if it == [Situation::Truncation]));
}

#[test]
fn members_that_lose_their_disks_but_keep_their_ids_yield_a_short_counterexample() {
    let bound = Bound { prologue: crate::bounds::LEADER, situations: &[], ..bound("elections") };
    let mut space = Space::new(bound);
    let mut start = Start::new(&mut space).expect("the members start");
    for slot in [1, 2] {
        start.members[slot] = Member::new(&bound, slot);
    }
    let failure = Search::new(space, start).run(|_, _| {}).expect_err("votes are forgotten");
    let text = report::failure(&failure);
    assert!(matches!(&failure, Failure::Violation(_, run) if run.len() <= 4), "{text}");
    assert!(text.contains("1. n1 times out") && text.contains("is missing"), "{text}");
}

#[test]
fn each_invariant_rejects_a_sample() {
    let one = Term::new(1);
    let two = Term::new(2);
    let n1 = NodeId::new(1);
    let n2 = NodeId::new(2);
    let index = Index::new(1);
    let ticket = ReadTicket(1);
    let entry = EntryId::new(one, index);
    let other = EntryId::new(two, index);
    let link = Link { entry, previous: Term::ZERO, membership: None };
    let membership = Membership::of_voters([n1]);
    let valid = [
        Fact::VoteStored { member: n1, term: one, candidate: n1 },
        Fact::Elected { member: n1, term: one, log: vec![one] },
        Fact::Created { link: link.clone(), cause: Cause::Core },
        Fact::EntryStored { member: n1, term: one, entry },
        Fact::Committed { term: one, entry, membership: membership.clone() },
        Fact::ReadStarted { member: n1, term: one, ticket, committed: index },
    ];
    let valid: Vec<&Fact> = valid.iter().collect();
    assert_eq!(history::check(&valid), Ok(()));
    let joint = Membership { outgoing: [n1, n2].into(), ..membership.clone() };
    let facts = [
        ("one vote", &Fact::VoteStored { member: n1, term: one, candidate: n2 }),
        ("election safety", &Fact::Elected { member: n2, term: one, log: vec![one] }),
        ("leader completeness", &Fact::Elected { member: n2, term: two, log: vec![two] }),
        ("log matching", &Fact::Created { link: link.clone(), cause: Cause::Proposal }),
        ("state machine safety", &Fact::Committed { term: two, entry: other, membership }),
        ("durability", &Fact::EntryDeleted { member: n1, term: two, entry }),
        ("durability", &Fact::Committed { term: two, entry, membership: joint }),
        ("monotonicity", valid[3]),
    ];
    for (name, fact) in facts {
        let reason = history::check(&[&valid[..], &[fact]].concat()).expect_err(name);
        assert!(reason.starts_with(name), "{reason}");
    }
    let founding = Link { membership: Some(Membership::of_voters([n1, n2])), ..link.clone() };
    let second = Link { entry: EntryId::new(one, index.next()), previous: one, membership: None };
    let [founding, second] =
        [founding, second].map(|link| Fact::Created { link, cause: Cause::Core });
    assert_eq!(history::check(&[&founding, valid[3]]), Ok(()));
    let reason = history::check(&[&founding, valid[3], &second]).expect_err("n2 lacks the entry");
    assert!(reason.starts_with("founding"), "{reason}");
    let observations = [
        ("log matching", Observation::Received(Link { previous: one, ..link })),
        ("state machine safety", Observation::Learned(other)),
        ("durability", Observation::Counted { peer: n2, entry }),
        ("linearizability", Observation::ReadConfirmed { member: n1, ticket, index: Index::ZERO }),
    ];
    for (name, observation) in observations {
        assert!(observation.check(&valid).expect_err(name).starts_with(name));
    }
}
