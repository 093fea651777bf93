//! Tests of the verdict of the benchmark `growth`, with samples that it must refuse.

#![cfg(test)]

#[path = "../benches/growth/verdict.rs"]
mod verdict;

use self::verdict::{CPU_SECONDS_FLOOR, Cost, MEMORY_MIB_FLOOR, Round, Sample, Work, figures};

/// The number of figures of a row with a command.
const FIGURES: usize = 4;

/// Returns a sample whose costs are these multiples of their floors.
fn sample(floors: [f64; FIGURES]) -> Sample {
    let cost = |cpu: f64, memory: f64| Cost {
        cpu_seconds: cpu * CPU_SECONDS_FLOOR,
        memory_mib: memory * MEMORY_MIB_FLOOR,
    };
    Sample { member: cost(floors[0], floors[1]), command: Some(cost(floors[2], floors[3])) }
}

#[test]
fn each_cost_is_refused_on_its_own_if_it_grows_more_than_its_work_allows() {
    for (work, usual, large, is_refused) in [
        (Work::Tenfold, 4.0, 79.0, false),
        (Work::Tenfold, 4.0, 81.0, true),
        (Work::Same, 4.0, 11.0, false),
        (Work::Same, 4.0, 13.0, true),
        (Work::Exempt, 4.0, 400.0, false),
        // A cost below the floor counts as the floor, which hides noise, but no large cost.
        (Work::Tenfold, 0.1, 19.0, false),
        (Work::Tenfold, 0.1, 21.0, true),
        (Work::Same, 0.0, 0.0, false),
        (Work::Same, 0.0, 2.9, false),
        (Work::Same, 0.0, 3.1, true),
    ] {
        for grown in 0..FIGURES {
            let mut floors = [usual; FIGURES];
            floors[grown] = large;

            let figures =
                figures(&[Round { usual: sample([usual; FIGURES]), large: sample(floors) }]);

            let refused = Vec::from_iter(figures.iter().map(|figure| figure.is_excessive(work)));
            let mut expected = [false; FIGURES];
            expected[grown] = is_refused;
            assert_eq!(refused, expected, "from {usual} to {large}");
        }
    }
}

#[test]
fn one_round_of_three_neither_refuses_nor_saves_a_row() {
    let round = |large| Round { usual: sample([2.0; FIGURES]), large: sample([large; FIGURES]) };

    for (costs, is_refused) in [([90.0, 20.0, 22.0], false), ([90.0, 20.0, 50.0], true)] {
        for figure in figures(&costs.map(round)) {
            assert_eq!(figure.is_excessive(Work::Tenfold), is_refused, "{costs:?}");
        }
    }
}
