//! The visitor's actions, and their text in a link: words with dots between them.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use quorate_sim::Random;

/// The number of members that can ever exist in one run.
pub(super) const SLOTS: usize = 12;

/// The maximum length of a key, a value, a topic or a message.
const WORD_MAX: usize = 12;

/// An action. Members are slots, which begin at 0. In the text, their numbers begin at 1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Changes one member.
    Member(Verb, usize),
    /// Sends a request, such as `put x 1`, to a member.
    Ask(usize, Vec<String>),
    /// Sends an unanswered operation to a member again.
    Retry(usize, usize),
    /// Cuts or restores the link from one member to another.
    Link { from: usize, to: usize, is_cut: bool },
    /// Drops or delays a message on a link. `position` orders the link's messages by arrival.
    Message { from: usize, to: usize, position: usize, is_dropped: bool },
    /// Separates these members from all others.
    Partition(BTreeSet<usize>),
    /// Restores all links.
    Heal,
    /// Adds a learner.
    Add,
    /// Starts or ends the random faults.
    Random(bool),
}

/// An action on one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    Stop,
    Start,
    Power,
    Wipe,
    Pause,
    Resume,
    Timeout,
    Snapshot,
    Isolate,
    Reconnect,
    Promote,
    Remove,
}

const VERBS: [(&str, Verb); 12] = [
    ("stop", Verb::Stop),
    ("start", Verb::Start),
    ("power", Verb::Power),
    ("wipe", Verb::Wipe),
    ("pause", Verb::Pause),
    ("resume", Verb::Resume),
    ("timeout", Verb::Timeout),
    ("snapshot", Verb::Snapshot),
    ("isolate", Verb::Isolate),
    ("reconnect", Verb::Reconnect),
    ("promote", Verb::Promote),
    ("remove", Verb::Remove),
];

impl FromStr for Action {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let slot = |text: &str| number("a member", text, 1, SLOTS).map(|number| number - 1);
        let unknown = || format!("the action “{text:.40}” is unknown");

        let words: Vec<&str> = text.split('.').collect();
        Ok(match words[..] {
            ["ask", member, ref words @ ..] => Self::Ask(slot(member)?, request(words)?),
            ["retry", member, operation] => {
                Self::Retry(slot(member)?, number("a request", operation, 0, 1 << 30)?)
            }
            [verb @ ("cut" | "restore"), from, to] => {
                Self::Link { from: slot(from)?, to: slot(to)?, is_cut: verb == "cut" }
            }
            [verb @ ("drop" | "delay"), from, to, position] => Self::Message {
                from: slot(from)?,
                to: slot(to)?,
                position: number("a message", position, 0, 1 << 30)?,
                is_dropped: verb == "drop",
            },
            ["partition", ref members @ ..] if !members.is_empty() => {
                let slots = members.iter().map(|member| slot(member));
                Self::Partition(slots.collect::<Result<_, _>>()?)
            }
            ["heal"] => Self::Heal,
            ["add"] => Self::Add,
            ["random", state @ ("on" | "off")] => Self::Random(state == "on"),
            [verb, member] => {
                let (_, verb) = VERBS.iter().find(|(name, _)| *name == verb).ok_or_else(unknown)?;
                Self::Member(*verb, slot(member)?)
            }
            _ => return Err(unknown()),
        })
    }
}

fn request(words: &[&str]) -> Result<Vec<String>, String> {
    let is_word = |word: &&str| {
        let is_alphanumeric = word.bytes().all(|byte| byte.is_ascii_alphanumeric());
        (1..=WORD_MAX).contains(&word.len()) && is_alphanumeric
    };

    match words {
        ["put" | "send", _, _] | ["get" | "del" | "create" | "take", _]
            if words.iter().all(is_word) =>
        {
            Ok(words.iter().map(|word| (*word).to_owned()).collect())
        }
        _ => Err(format!(
            "a request is put KEY VALUE, get KEY, del KEY, create TOPIC, send TOPIC MESSAGE or \
             take TOPIC; each word has up to {WORD_MAX} letters or digits"
        )),
    }
}

/// Returns the text of a random action on these members, whose numbers begin at 1.
pub(super) fn draw(random: &mut Random, members: &[usize]) -> String {
    let one = members[random.index(members.len())];
    let other = members[random.index(members.len())];
    let key = ["x", "y", "z"][random.index(3)];
    let value = random.below(100);

    match random.below(32) {
        0..6 => format!("ask.{one}.put.{key}.{value}"),
        6..8 => format!("ask.{one}.get.{key}"),
        8 => format!("ask.{one}.{}", ["create.q", "send.q.m", "take.q"][random.index(3)]),
        9 => format!("stop.{one}"),
        10 => format!("power.{one}"),
        11 => format!("pause.{one}"),
        12 => format!("{}.{one}", ["wipe", "timeout"][random.index(2)]),
        13 => format!("snapshot.{one}"),
        14 => format!("isolate.{one}"),
        15 => format!("partition.{one}.{other}"),
        16 => format!("cut.{one}.{other}"),
        17 => format!("{}.{one}.{other}.0", ["drop", "delay"][random.index(2)]),
        18..22 => "heal".to_owned(),
        22..26 => format!("resume.{one}"),
        _ => format!("start.{one}"),
    }
}

/// Parses a number from `first` to `last`.
pub(super) fn number<T>(name: &str, text: &str, first: T, last: T) -> Result<T, String>
where
    T: FromStr + PartialOrd + fmt::Display,
{
    let number = text.parse().ok().filter(|number| first <= *number && *number <= last);
    number.ok_or_else(|| format!("{name} is “{text:.40}”, but must be from {first} to {last}"))
}
