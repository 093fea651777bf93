//! The output: a line for each mutant, and a summary.

use std::fmt;
use std::time::Duration;

use super::hunt::{Found, Limit, SCRIPT_SEEDS, Share, Violation};
use super::patch::Mutant;

/// The result for one mutant.
#[derive(Clone, Debug)]
pub(super) struct Outcome {
    pub(super) name: String,
    pub(super) verdict: Verdict,
    pub(super) building: Duration,
    pub(super) hunting: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// An expected checker detected the mutant.
    Caught {
        seeds: u64,
        simulated: String,
        seed: String,
        checker: String,
    },
    /// The mutant crashed the simulator.
    Died {
        how: String,
    },
    /// The simulator exceeded this limit before a checker failed.
    Exceeded(Limit),
    /// The failure rate is as expected.
    Seldom(Share),
    /// Expected checkers detected the mutant in most seeds of its script.
    SeenByScript(Share),
    /// The tests of a package detected the mutant.
    SeenByTests {
        package: String,
    },
    /// An upgrade of real members failed with the expected text.
    SeenByUpgrade,
    /// An unexpected checker failed, so either the header or the checker is wrong.
    SeenByAnother {
        checker: String,
        expected: String,
        message: String,
    },
    /// Nothing detected the mutant.
    Survived {
        seeds: u64,
    },
    /// The failure rate is too low or too high.
    OtherShare(Share),
    Error(String),
}

impl Verdict {
    /// Returns the verdict for a mutant that the simulator must detect.
    pub(super) fn of(mutant: &Mutant, found: Found) -> Self {
        match found {
            Found::Caught { seed, seeds, simulated, checker, message: _ }
                if mutant.allows(&checker) =>
            {
                Self::Caught { seeds, simulated, seed, checker }
            }
            Found::Caught { checker, message, .. } => {
                Self::SeenByAnother { checker, expected: mutant.checkers.join(" | "), message }
            }
            Found::Survived { seeds } => Self::Survived { seeds },
            Found::Died { how } => Self::Died { how },
            Found::Exceeded(limit) => Self::Exceeded(limit),
        }
    }

    /// Returns the verdict for a mutant whose script has failed with `violations`.
    pub(super) fn of_script(mutant: &Mutant, violations: Vec<Violation>) -> Self {
        let mut share = Share { failed: 0, seeds: SCRIPT_SEEDS };
        for Violation { checker, message } in violations {
            if !mutant.allows(&checker) {
                let expected = mutant.checkers.join(" | ");
                return Self::SeenByAnother { checker, expected, message };
            }
            share.failed += 1;
        }

        // A script that needs a lucky seed would stop working after some unrelated change.
        if share.seeds < 2 * share.failed {
            Self::SeenByScript(share)
        } else {
            Self::OtherShare(share)
        }
    }

    /// Returns the verdict for a mutant that the tests of `package` must detect.
    pub(super) fn of_tests(package: &str, passed: bool) -> Self {
        if passed {
            Self::Survived { seeds: 0 }
        } else {
            Self::SeenByTests { package: package.to_owned() }
        }
    }

    /// Returns the verdict for an expected failure rate of 1 in `seldom`. It tolerates a factor of
    /// five.
    pub(super) fn of_share(seldom: u32, share: Share) -> Self {
        let failed = u128::from(share.failed);
        let seldom = u128::from(seldom);
        let seeds = u128::from(share.seeds);
        if failed * seldom * 5 >= seeds && failed * seldom <= seeds * 5 {
            Self::Seldom(share)
        } else {
            Self::OtherShare(share)
        }
    }
}

impl Outcome {
    pub(super) fn is_good(&self) -> bool {
        match &self.verdict {
            Verdict::Caught { .. }
            | Verdict::Died { .. }
            | Verdict::Seldom(_)
            | Verdict::SeenByTests { .. }
            | Verdict::SeenByScript(_)
            | Verdict::SeenByUpgrade => true,
            Verdict::SeenByAnother { .. }
            | Verdict::Survived { .. }
            | Verdict::Exceeded(_)
            | Verdict::OtherShare(_)
            | Verdict::Error(_) => false,
        }
    }

    /// Returns the number of seeds up to the first failure, if known.
    fn seeds(&self) -> Option<u64> {
        match &self.verdict {
            Verdict::Caught { seeds, .. } => Some(*seeds),
            Verdict::Died { .. }
            | Verdict::Seldom(_)
            | Verdict::SeenByTests { .. }
            | Verdict::SeenByScript(_)
            | Verdict::SeenByUpgrade
            | Verdict::SeenByAnother { .. }
            | Verdict::Survived { .. }
            | Verdict::Exceeded(_)
            | Verdict::OtherShare(_)
            | Verdict::Error(_) => None,
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, verdict, building, hunting } = self;
        let word = if self.is_good() { "ok    " } else { "FAILED" };
        write!(f, "{word} {name:<34} {verdict}")?;
        let building = building.as_secs_f32();
        let hunting = hunting.as_secs_f32();
        write!(f, " (build {building:.1} s, hunt {hunting:.1} s)")
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Caught { seeds, simulated, seed, checker } => {
                write!(f, "{seeds} seeds, {simulated} simulated seconds: {checker} (seed {seed})")
            }
            Self::Died { how } => write!(f, "process died: it {how}"),
            Self::Exceeded(limit) => write!(f, "exceeded {limit}"),
            Self::Seldom(Share { failed, seeds }) => write!(f, "{failed} of {seeds} seeds"),
            Self::SeenByScript(Share { failed, seeds }) => {
                write!(f, "{failed} of {seeds} seeds of its script")
            }
            Self::SeenByTests { package } => write!(f, "seen by the tests of {package}"),
            Self::SeenByUpgrade => f.write_str("seen by an upgrade of real members"),
            Self::SeenByAnother { checker, expected, message } => {
                write!(f, "seen by {checker}, not by {expected}: {message}")
            }
            Self::Survived { seeds } => write!(f, "survived {seeds} seeds"),
            Self::OtherShare(Share { failed, seeds }) => {
                write!(f, "seen in {failed} of {seeds} seeds, which is not what is expected")
            }
            Self::Error(error) => write!(f, "error: {error}"),
        }
    }
}

/// Returns a summary with the median and the maximum number of seeds.
pub(super) fn summary(results: &[Outcome]) -> String {
    let mut seeds: Vec<u64> = results.iter().filter_map(Outcome::seeds).collect();
    seeds.sort_unstable();
    let good = results.iter().filter(|result| result.is_good()).count();
    let mut text = format!("{good} of {} mutants as expected", results.len());
    if let (Some(median), Some(worst)) = (seeds.get(seeds.len() / 2), seeds.last()) {
        text += &format!("; seeds to the first failure: median {median}, worst {worst}");
        let slowest = results.iter().find(|result| result.seeds() == Some(*worst));
        text += &slowest.map(|result| format!(" ({})", result.name)).unwrap_or_default();
    }
    text + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::patch;

    fn mutant(name: &str, group: &str) -> Mutant {
        let text = format!(
            "rule: of {name}\nchecker: liveness | one vote\ngroup: {group}\n\n\
             --- a/x.rs\n+++ b/x.rs\n"
        );
        patch::parse(name, &text).expect("a header")
    }

    fn seen_by(checker: &str) -> Found {
        Found::Caught {
            seed: "9".to_owned(),
            seeds: 4,
            simulated: "240".to_owned(),
            checker: checker.to_owned(),
            message: "it went wrong".to_owned(),
        }
    }

    fn result(name: &str, verdict: Verdict) -> Outcome {
        let building = Duration::from_secs(2);
        let hunting = Duration::from_secs(3);
        Outcome { name: name.to_owned(), verdict, building, hunting }
    }

    fn caught(seeds: u64) -> Verdict {
        let simulated = "60".to_owned();
        let seed = "1".to_owned();
        let checker = "liveness".to_owned();
        Verdict::Caught { seeds, simulated, seed, checker }
    }

    #[test]
    fn only_a_checker_of_the_header_may_see_it() {
        let mutant = mutant("a", "read");
        let good = result("a", Verdict::of(&mutant, seen_by("one vote")));
        assert!(good.is_good());
        assert!(good.to_string().contains("4 seeds, 240 simulated seconds: one vote (seed 9)"));
        let other = result("a", Verdict::of(&mutant, seen_by("durability")));
        assert!(!other.is_good());
        assert!(other.to_string().contains("seen by durability, not by liveness | one vote"));
        assert!(!result("a", Verdict::of(&mutant, Found::Survived { seeds: 7 })).is_good());
        let died = Found::Died { how: "overflowed".to_owned() };
        assert!(result("a", Verdict::of(&mutant, died)).is_good());
    }

    #[test]
    fn a_script_must_fail_in_most_seeds_and_with_a_checker_of_the_header() {
        let is_good = |checker: &str, failed| {
            let violation = Violation { checker: checker.to_owned(), message: String::new() };
            let verdict = Verdict::of_script(&mutant("a", "read"), vec![violation; failed]);
            result("a", verdict).is_good()
        };

        assert!(is_good("liveness", 6));
        assert!(!is_good("liveness", 5));
        assert!(!is_good("liveness", 0));
        assert!(!is_good("durability", 10));
    }

    #[test]
    fn the_canary_dies_in_about_one_seed_of_a_hundred() {
        let is_good = |failed| {
            let share = Share { failed, seeds: 1000 };
            result("canary", Verdict::of_share(100, share)).is_good()
        };
        let shares = [0, 1, 2, 10, 50, 51, 1000].map(is_good);
        assert_eq!(shares, [false, false, true, true, true, false, false]);
    }

    #[test]
    fn the_summary_has_the_median_and_the_worst() {
        let results = [
            result("a", caught(1)),
            result("b", caught(30)),
            result("c", caught(2)),
            result("d", Verdict::Survived { seeds: 200 }),
        ];
        let expected = "3 of 4 mutants as expected; seeds to the first failure: median 2, worst 30 \
                        (b)\n";
        assert_eq!(summary(&results), expected);
        assert_eq!(summary(&[]), "0 of 0 mutants as expected\n");
    }
}
