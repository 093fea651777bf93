//! Compares the two checkers on randomly corrupted histories, for which the right verdict is
//! unknown.

use quorate_sim::history::{
    Operation, Outcome, Pair, Request, Response, Verdict, by_revision, search,
};

use crate::history::BUDGET;
use crate::history::operations::{
    Shown, any, effect, is_range, is_serializable, makes, response, response_mut, returned,
    revision_mut, seen,
};
use crate::history::oracle::{Kinds, Oracle, Plan};
use crate::history::random::Random;

/// The search accepts every history that `by_revision` accepts. Without unknown writes and
/// serializable reads, they agree exactly. Otherwise `by_revision` is stricter, because it uses the
/// logged effects and checks serializable reads.
#[test]
fn both_checkers_agree_on_random_corruptions() {
    let mut accepted = 0;
    let mut rejected = 0;
    let mut rejected_by_revision = 0;
    for seed in 0..8_000 {
        let mut random = Random(seed);
        let kinds = if seed % 2 == 0 { Kinds::Certain } else { Kinds::All };
        let plan = Plan { kinds, ..Plan::small(&mut random) };
        let oracle = Oracle::new(&plan, &mut random);
        let mut corrupted = oracle.operations.clone();
        for _ in 0..=random.below(3) {
            mutate(&mut corrupted, &oracle, &mut random);
        }
        let is_certain = corrupted.iter().all(|operation| {
            let is_compaction = matches!(operation.request, Request::Compact { .. });
            let is_unknown = matches!(operation.outcome, Outcome::Unknown { .. });
            (is_compaction || !is_unknown) && !is_serializable(operation)
        });
        let text = || format!("seed {seed}: {:?} {}", by_revision(&corrupted), Shown(&corrupted));
        match (by_revision(&corrupted), search(&corrupted, BUDGET)) {
            (_, Verdict::OutOfBudget) => panic!("a small history took too long, {}", text()),
            (Ok(()), Verdict::Linearizable) => accepted += 1,
            (Err(_), Verdict::NotLinearizable) => rejected += 1,
            (Err(_), Verdict::Linearizable) => {
                assert!(!is_certain, "only rejected by revision, {}", text());
                rejected_by_revision += 1;
            }
            (Ok(()), Verdict::NotLinearizable) => panic!("only rejected by search, {}", text()),
        }
    }
    println!("{accepted} accepted, {rejected} rejected, {rejected_by_revision} by revision alone");
    assert!(accepted > 500 && rejected > 500, "{accepted} accepted, {rejected} rejected");
    assert!(
        rejected_by_revision * 5 < rejected,
        "{rejected_by_revision} rejected by revision alone"
    );
}

/// Makes a random change, which usually invalidates the history.
fn mutate(history: &mut [Operation], oracle: &Oracle, random: &mut Random) {
    let at = random.index(history.len());
    match random.below(10) {
        0 => change_invocation(&mut history[at], random),
        1 => change_return(&mut history[at], random),
        2 => change_outcome(&mut history[at], random),
        3 => change_request(&mut history[at], random),
        4 => change_pairs(&mut history[at], oracle, random),
        5 => change_revision(&mut history[at], random),
        6 => change_verdict(&mut history[at], oracle, random),
        7 => {
            let other = random.index(history.len());
            if let (Some(one), Some(another)) = (response(&history[at]), response(&history[other]))
                && std::mem::discriminant(one) == std::mem::discriminant(another)
            {
                let one = one.clone();
                let another = another.clone();
                *response_mut(&mut history[at]).unwrap() = another;
                *response_mut(&mut history[other]).unwrap() = one;
            }
        }
        // Replace a read's answer with the correct answer for a nearby revision. The history stays
        // valid only if the read could have run at that revision.
        _ => {
            let Some(read) = any(history, random, is_range) else { return };
            let seen = seen(&history[read]).unwrap();
            let last = oracle.uncompacted.revision();
            let now = random.between((seen - 3).max(1), (seen + 3).min(last));
            if let Request::Range { at: Some(at), .. } = &mut history[read].request {
                *at = (*at).min(now);
            }
            let answer = oracle.answer(&history[read].request, now);
            *response_mut(&mut history[read]).unwrap() = answer;
        }
    }
}

fn change_invocation(operation: &mut Operation, random: &mut Random) {
    let by = random.below(8);
    let latest = returned(operation).unwrap_or(u64::MAX);
    let later = (operation.invoked + by).min(latest);
    operation.invoked =
        if random.percent(50) { later } else { operation.invoked.saturating_sub(by) };
}

fn change_return(operation: &mut Operation, random: &mut Random) {
    let by = random.below(8);
    if let Outcome::Returned { at, .. } = &mut operation.outcome {
        *at = if random.percent(50) {
            *at + by
        } else {
            at.saturating_sub(by).max(operation.invoked)
        };
    }
}

fn change_outcome(operation: &mut Operation, random: &mut Random) {
    let effect = makes(operation).or_else(|| effect(operation));
    operation.outcome = match random.below(4) {
        0 => Outcome::Rejected,
        1 => Outcome::Unknown { effect: None },
        _ => Outcome::Unknown { effect: effect.map(|effect| effect + random.between(-1, 1)) },
    };
}

fn change_request(operation: &mut Operation, random: &mut Random) {
    let by = random.between(-2, 2);
    match &mut operation.request {
        Request::Put { key, .. } => *key ^= 1,
        Request::Range { at: Some(revision), .. }
        | Request::Compact { revision }
        | Request::Swap { expected: revision, .. } => *revision += by,
        Request::Range { end, .. } | Request::Delete { end, .. } => *end += 1,
    }
}

fn change_pairs(operation: &mut Operation, oracle: &Oracle, random: &mut Random) {
    let by = random.between(-1, 1);
    let key = random.key(oracle.keys);
    let other = oracle.pair(key, random.between(1, oracle.uncompacted.revision()));
    let change = |pair: &mut Pair, random: &mut Random| match random.below(5) {
        0 => pair.key ^= 1,
        1 => pair.value ^= 1,
        2 => pair.created += by,
        3 => pair.modified += by,
        _ => pair.version += by,
    };
    match response_mut(operation) {
        Some(Response::Put { previous: pair, .. } | Response::Swap { found: pair, .. }) => {
            match pair {
                Some(pair) if random.percent(50) => change(pair, random),
                _ => *pair = other,
            }
        }
        Some(Response::Range { pairs, .. } | Response::Delete { deleted: pairs, .. }) => {
            if pairs.is_empty() || random.percent(20) {
                pairs.extend(other);
            } else {
                let at = random.index(pairs.len());
                if random.percent(50) {
                    pairs.remove(at);
                } else {
                    change(&mut pairs[at], random);
                }
            }
        }
        Some(Response::Compact { .. } | Response::Compacted | Response::FutureRevision) | None => {}
    }
}

fn change_revision(operation: &mut Operation, random: &mut Random) {
    let by = random.between(-2, 2);
    if let Some(revision) = response_mut(operation).and_then(revision_mut) {
        *revision += by;
    }
}

/// Turns a success into an error, or the reverse.
fn change_verdict(operation: &mut Operation, oracle: &Oracle, random: &mut Random) {
    let revision = random.between(1, oracle.uncompacted.revision());
    let error = random.percent(50);
    let error = if error { Response::Compacted } else { Response::FutureRevision };
    let answer = match (&operation.request, response(operation)) {
        (Request::Range { at: Some(_), .. }, Some(Response::Range { .. }))
        | (Request::Compact { .. }, Some(Response::Compact { .. })) => error,
        (Request::Range { at: Some(at), .. }, Some(_)) => {
            oracle.answer(&operation.request, revision.max(*at))
        }
        (Request::Compact { .. }, Some(_)) => Response::Compact { revision },
        (Request::Swap { .. }, Some(Response::Swap { succeeded, revision, found })) => {
            let revision = *revision;
            let found = found.clone().filter(|_| *succeeded);
            Response::Swap { revision, succeeded: !succeeded, found }
        }
        (_, _) => return,
    };
    *response_mut(operation).unwrap() = answer;
}
