//! The summary of a sweep.

use super::judge::Judge;
use super::mutant::Mutant;
use super::results::State;

/// Returns the line for one mutant.
pub(super) fn line(mutant: &Mutant, state: State) -> String {
    format!("{:<13} line {:<4} {}\n", state.label(), mutant.lines.start, mutant.name)
}

/// Returns the survivors, and a table with one row for each crate.
pub(super) fn summary(crates: &[&'static str], states: &[(&Mutant, State)]) -> String {
    let mut text = String::from("\n");
    for (mutant, state) in states {
        if matches!(state, State::Survived | State::Pending(Judge::Simulator)) {
            text += &line(mutant, *state);
        }
    }
    text +=
        "crate    unviable   viable    tests      sim explained survived  not reached  caught\n";
    for name in crates {
        let count = |wanted| {
            let states = states.iter().filter(|(mutant, _)| mutant.crate_name == *name);
            states.filter(|(_, state)| *state == wanted).count()
        };
        let judges = [Judge::Tests(name), Judge::Simulator];
        let [tests, sim] = judges.map(|judge| count(State::Caught(judge)));
        let [untested, unsimulated] = judges.map(|judge| count(State::Pending(judge)));
        let [unviable, explained, survived] =
            [State::Unviable, State::Explained, State::Survived].map(count);
        // A mutant that passed the tests lowers the rate until the simulator catches it.
        let viable = tests + sim + explained + survived + unsimulated;
        let rate = match ((tests + sim) * 1000).checked_div(viable) {
            Some(permille) => format!("{}.{} %", permille / 10, permille % 10),
            None => "-".to_owned(),
        };
        text += &format!(
            "{name:<8} {unviable:>8} {viable:>8} {tests:>8} {sim:>8} {explained:>9} {survived:>8} \
             {:>12} {rate:>7}\n",
            untested + unsimulated
        );
    }
    text
}
