//! Plants known anomalies in valid histories.

mod reads;
mod times;
mod writes;

use quorate_sim::history::{Operation, Verdict, by_revision, search};

use crate::history::BUDGET;
use crate::history::operations::Shown;
use crate::history::oracle::{Kinds, Oracle, Plan};
use crate::history::random::Random;

/// The number of times that each kind of anomaly is planted.
const PLANTED: u64 = 20;

#[test]
fn planted_anomalies_are_found() {
    let corruptions: Vec<&Corruption> =
        [reads::ALL, writes::ALL, times::ALL].into_iter().flatten().collect();
    for Corruption { what, seen_by, plant } in &corruptions {
        let mut planted = 0;
        for seed in 0.. {
            assert!(seed < 3_000, "{what}: planted only {planted} times");
            let mut random = Random(seed);
            // If the search must find the anomaly too, generate no unknown writes. The search could
            // use one to explain the corrupted answer.
            let kinds = if *seen_by == SeenBy::Both { Kinds::Certain } else { Kinds::All };
            let plan = Plan { kinds, ..Plan::small(&mut random) };
            let oracle = Oracle::new(&plan, &mut random);
            let mut corrupted = oracle.operations.clone();
            if plant(&mut corrupted, &oracle, &mut random).is_none() {
                continue;
            }
            let found = by_revision(&corrupted);
            assert!(found.is_err(), "{what}, seed {seed}: {}", Shown(&corrupted));
            if *seen_by == SeenBy::Both {
                let verdict = search(&corrupted, BUDGET);
                let text = format!("{what}, seed {seed}: {found:?} {}", Shown(&corrupted));
                assert_eq!(verdict, Verdict::NotLinearizable, "{text}");
            }
            planted += 1;
            if planted == PLANTED {
                break;
            }
        }
    }
    assert!(corruptions.len() >= 25, "fewer than 500 anomalies were planted");
}

/// A change that makes a valid history invalid.
struct Corruption {
    what: &'static str,
    seen_by: SeenBy,
    plant: Plant,
}

/// A function that plants an anomaly. It returns `None` if the history has no suitable operation.
type Plant = fn(&mut [Operation], &Oracle, &mut Random) -> Option<()>;

#[derive(PartialEq, Eq)]
enum SeenBy {
    /// The answers are enough to detect the anomaly.
    Both,
    /// The anomaly involves a serializable read or the logged effect of an unknown write. The
    /// search ignores both.
    RevisionOnly,
}

const fn visible(what: &'static str, plant: Plant) -> Corruption {
    Corruption { what, seen_by: SeenBy::Both, plant }
}

const fn hidden(what: &'static str, plant: Plant) -> Corruption {
    Corruption { what, seen_by: SeenBy::RevisionOnly, plant }
}
