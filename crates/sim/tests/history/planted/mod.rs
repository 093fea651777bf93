//! Plants known anomalies in valid histories.

mod reads;
mod times;
mod writes;

use quorate_sim::history::{Operation, Verdict, by_revision, search};

use crate::BUDGET;
use crate::operations::Shown;
use crate::random::Random;
use crate::truth::{Kinds, Plan, Truth};

/// The number of times that each kind of anomaly is planted.
const PLANTED: u64 = 20;

#[test]
fn planted_anomalies_are_found() {
    let lies: Vec<&Lie> = [reads::LIES, writes::LIES, times::LIES].into_iter().flatten().collect();
    for Lie { what, seen_by, plant } in &lies {
        let mut planted = 0;
        for seed in 0.. {
            assert!(seed < 3_000, "{what}: planted only {planted} times");
            let mut random = Random(seed);
            // Without unknown outcomes, the search cannot find another explanation for the anomaly.
            let kinds = if *seen_by == SeenBy::Both { Kinds::Certain } else { Kinds::All };
            let plan = Plan { kinds, ..Plan::small(&mut random) };
            let truth = Truth::new(&plan, &mut random);
            let mut lie = truth.operations.clone();
            if plant(&mut lie, &truth, &mut random).is_none() {
                continue;
            }
            let found = by_revision(&lie);
            assert!(found.is_err(), "{what}, seed {seed}: {}", Shown(&lie));
            if *seen_by == SeenBy::Both {
                let verdict = search(&lie, BUDGET);
                let text = format!("{what}, seed {seed}: {found:?} {}", Shown(&lie));
                assert_eq!(verdict, Verdict::NotLinearizable, "{text}");
            }
            planted += 1;
            if planted == PLANTED {
                break;
            }
        }
    }
    assert!(lies.len() >= 25, "fewer than 500 anomalies were planted");
}

/// A change that makes a valid history invalid.
struct Lie {
    what: &'static str,
    seen_by: SeenBy,
    plant: Plant,
}

/// A function that plants an anomaly. It returns `None` if the history has no suitable operation.
type Plant = fn(&mut [Operation], &Truth, &mut Random) -> Option<()>;

#[derive(PartialEq, Eq)]
enum SeenBy {
    /// The answers are enough to detect the anomaly.
    Both,
    /// The anomaly involves a serializable read or the logged effect of an unknown write. The
    /// search ignores both.
    RevisionAlone,
}

const fn lie(what: &'static str, plant: Plant) -> Lie {
    Lie { what, seen_by: SeenBy::Both, plant }
}

const fn hidden(what: &'static str, plant: Plant) -> Lie {
    Lie { what, seen_by: SeenBy::RevisionAlone, plant }
}
