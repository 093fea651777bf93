use super::*;
use crate::checkers::Violation;
use crate::wish::{context, founders};

fn ids(slots: &[usize]) -> BTreeSet<NodeId> {
    slots.iter().map(|slot| id(*slot)).collect()
}

/// Returns the successor of `before` with a new membership.
fn then(before: &Members, membership: Membership) -> Members {
    let all: BTreeSet<NodeId> = membership.members().collect();
    let contexts = all.iter().map(|id| (*id, context(*id, 0))).collect();
    let gone = before.membership.members().filter(|id| !all.contains(id));
    let removed = before.removed.iter().copied().chain(gone).collect();
    Members { membership, contexts, removed, fork: None }
}

fn joint(incoming: &[usize], outgoing: &[usize]) -> Membership {
    Membership { incoming: ids(incoming), outgoing: ids(outgoing), ..Membership::default() }
}

fn with_learners(voters: &[usize], learners: &[usize]) -> Membership {
    let (incoming, learners) = (ids(voters), ids(learners));
    Membership { incoming, learners, ..Membership::default() }
}

const AT: Key = (Index::new(5), Term::new(2));
const FIRST: Key = (Index::ZERO, Term::ZERO);

/// A leader with commit index 4 whose term starts at index 3.
const LEADS: (Index, Option<Index>) = (Index::new(4), Some(Index::new(3)));

/// Returns the checker's result for appending `membership` after `before`.
fn seen(before: Membership, membership: Membership) -> Result<Step, String> {
    let before = Members { removed: Vec::new(), ..then(&founders(5), before) };
    let mut memberships = MembershipChecker::new(before.clone(), 5);
    rejection(move || memberships.on_appended(AT, FIRST, &then(&before, membership), LEADS))
}

fn rejection<T>(act: impl FnOnce() -> T) -> Result<T, String> {
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(act));
    result.map_err(|payload| match payload.downcast::<Violation>() {
        Ok(violation) => violation.message,
        Err(_) => "another panic".to_owned(),
    })
}

#[test]
fn the_steps_of_a_joint_change_are_known() {
    let before = with_learners(&[0, 1, 2], &[3]);
    let mut begun = joint(&[0, 1, 3], &[0, 1, 2]);
    begun.learners_next = ids(&[2]);
    assert_eq!(seen(before.clone(), begun.clone()), Ok(Step::Begun));
    assert_eq!(seen(begun, with_learners(&[0, 1, 3], &[2])), Ok(Step::Ended));
    assert_eq!(seen(before.clone(), with_learners(&[0, 1, 2], &[3, 4])), Ok(Step::Other));
    assert_eq!(seen(before.clone(), before), Ok(Step::Other));
}

#[test]
fn a_step_without_overlapping_quorums_is_rejected() {
    let before = with_learners(&[0, 1, 2], &[3, 4]);
    let mut begun = joint(&[0, 1, 3], &[0, 1, 2]);
    begun.learners_next = ids(&[2]);
    let bad = [
        // The outgoing half is missing or wrong, or a new voter was not a learner.
        (before.clone(), with_learners(&[0, 3, 4], &[])),
        (before.clone(), joint(&[0, 1, 3], &[0, 1])),
        (before.clone(), joint(&[0, 1, 2, 5], &[0, 1, 2])),
        // The change ends with the wrong voters, drops a learner, or begins again.
        (begun.clone(), with_learners(&[0, 1, 2], &[])),
        (begun.clone(), with_learners(&[0, 1, 3], &[])),
        (begun, joint(&[0, 1], &[0, 1, 3])),
        // No voter remains.
        (before, Membership { outgoing: ids(&[0, 1, 2]), ..Membership::default() }),
    ];
    for (before, after) in bad {
        let message = seen(before, after.clone()).expect_err("it must be rejected");
        assert!(message.contains("that is not a valid transition"), "{after:?}: {message}");
    }
}

#[test]
fn a_change_waits_for_the_one_before_and_for_its_term() {
    let append = |memberships: &mut MembershipChecker, at, before, leads| {
        let members = memberships.get(FIRST).expect("it is the first").members.clone();
        rejection(|| memberships.on_appended(at, before, &members, leads))
    };
    let mut memberships = MembershipChecker::new(founders(3), 3);
    assert_eq!(append(&mut memberships, AT, FIRST, LEADS), Ok(Step::Other));
    let next = (Index::new(6), Term::new(2));
    let message = append(&mut memberships, next, AT, LEADS).expect_err("4 is committed, not 5");
    assert!(message.contains("is not committed: the commit index is 4"), "{message}");
    let early = (Index::new(4), Some(Index::new(5)));
    let message = append(&mut memberships, next, FIRST, early).expect_err("its term begins at 5");
    assert!(message.contains("before an entry of its term"), "{message}");
    let unknown = (Index::new(3), Term::new(1));
    let message =
        append(&mut memberships, next, unknown, LEADS).expect_err("no leader appended it");
    assert!(message.contains("which no leader appended"), "{message}");
}

#[test]
fn removed_members_and_contexts_must_be_kept() {
    let before = founders(3);
    let append = |members: &Members| {
        let mut memberships = MembershipChecker::new(before.clone(), 3);
        rejection(|| memberships.on_appended(AT, FIRST, members, LEADS))
    };
    let good = then(&before, joint(&[0, 1], &[0, 1, 2]));
    assert_eq!(append(&good), Ok(Step::Begun));
    let mut bad = good.clone();
    bad.contexts.clear();
    assert!(append(&bad).expect_err("no contexts").contains("there is no context for member"));
    let mut first = then(&before, with_learners(&[0, 1, 2], &[3]));
    first.membership.learners.clear();
    first.removed.push(id(3));
    let mut memberships = MembershipChecker::new(first.clone(), 3);
    let mut bad = then(&first, with_learners(&[0, 1, 2], &[3]));
    let message =
        rejection(|| memberships.on_appended(AT, FIRST, &bad, LEADS)).expect_err("it is back");
    assert!(message.contains("it was removed"), "{message}");
    bad = first.clone();
    bad.removed.clear();
    let message =
        rejection(|| memberships.on_appended(AT, FIRST, &bad, LEADS)).expect_err("it is forgotten");
    assert!(message.contains("do not list all removed members"), "{message}");
}

#[test]
fn uncommitted_memberships_may_be_in_effect() {
    let mut memberships = MembershipChecker::new(founders(3), 3);
    let learner = then(&founders(3), with_learners(&[0, 1, 2], &[3]));
    memberships.on_appended(AT, FIRST, &learner, LEADS);
    let other = then(&founders(3), with_learners(&[0, 1, 2], &[4]));
    memberships.on_appended((AT.0, Term::new(3)), FIRST, &other, LEADS);
    assert_eq!((memberships.open().count(), memberships.last_committed()), (3, &founders(3)));
    assert_eq!(memberships.on_committed(AT.0, |_| AT.1), [AT]);
    assert_eq!((memberships.open().count(), memberships.last_committed()), (1, &learner));
    assert_eq!((memberships.key_at(AT.0.previous()), memberships.key_at(AT.0)), (FIRST, AT));
    assert_eq!(memberships.on_committed(Index::new(9), |_| AT.1), []);
}

#[test]
fn a_quorum_is_a_majority_of_each_half() {
    let both = joint(&[0, 1, 2], &[2, 3, 4]);
    let is_of = |slots: &[usize]| {
        let of = ids(slots);
        is_quorum(&both, |id| of.contains(&id))
    };
    assert!(is_of(&[1, 2, 3]));
    assert!(!is_of(&[0, 1, 2]) && !is_of(&[2, 3, 4]) && !is_of(&[0, 1, 3]));
    let even = with_learners(&[0, 1, 2, 3], &[4]);
    assert!(!is_quorum(&even, |member| id(1) < member), "half, and a learner");
}
