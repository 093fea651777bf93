//! The sentences about the reports of the simulator's checkers.

use quorate_sim::Checker;
use quorate_sim::manual::{SECOND, Violation};

use super::Step;

/// The findings of the checkers that are no property of the paper, in the paper's words.
const RISKS: [(Checker, &str); 7] = [
    (Checker::Durability, "something that the cluster relies on is not on enough disks"),
    (Checker::Monotonicity, "a member's currentTerm, commitIndex or lastApplied has decreased"),
    (Checker::OneVote, "a member has voted for two candidates in one term"),
    (Checker::Promise, "a member has told another something that its own disk does not confirm"),
    (Checker::DiskEqualsMemory, "a member's disk differs from what it believes to have synced"),
    (Checker::AtMostOnce, "the members disagree about the entry that executes a command"),
    (Checker::Membership, "the members do not follow one sequence of membership changes"),
];

/// The finding of any other checker.
const OTHER_RISK: &str = "a member has reached a state that a correct one never has";

/// Explains the report of a checker whose violation does not end the run.
pub(crate) fn warning(checker: Checker) -> String {
    let known = RISKS.iter().find(|(other, _)| *other == checker);
    let risk = known.map_or(OTHER_RISK, |(_, text)| text);
    format!("No safety property has failed yet, but {risk}.")
}

/// Explains a violation to a student. `breach` is the last step that has broken the rule.
pub(crate) fn for_student(violation: &Violation, breach: Option<&Step>) -> String {
    let Violation { checker, message } = violation;
    let plain = message.split_once(" [").map_or(message.as_str(), |(plain, _details)| plain);
    let text = format!("This violates {checker}: {}.", named(plain));

    // That step may have left the list long ago, so this one repeats it.
    let Some(Step { at, text: cause, .. }) = breach else { return text };
    let millis = (at + SECOND / 2000) / (SECOND / 1000);
    format!("{text} The rule was last broken at {}.{:03} s: {cause}", millis / 1000, millis % 1000)
}

/// Explains a violation in a seed of the simulator, with the details that its developer needs.
pub(crate) fn for_developer(Violation { checker, message }: &Violation) -> String {
    format!("This violates {checker}: {}.", named(message))
}

/// Gives the members in a message of the simulator or the core their names in the playground.
pub(crate) fn named(message: &str) -> String {
    let mut parts = message.split("member ");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let is_number = part.starts_with(|first: char| first.is_ascii_digit());
        text += if is_number { "n" } else { "member " };
        text += part;
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_developer_gets_the_details_of_a_violation() {
        let message = "member 2 has other data [digest 00ff]".to_owned();
        let violation = Violation { checker: Checker::StateMachineSafety, message };

        let plain = "This violates state machine safety: n2 has other data";
        assert_eq!(for_student(&violation, None), format!("{plain}."));
        assert_eq!(for_developer(&violation), format!("{plain} [digest 00ff]."));
    }
}
