//! Tests of partial network partitions, each described by a directed graph.
//!
//! A network seldom splits into clean halves. A cable, a switch or a firewall rule cuts single
//! links, often in one direction only. That is enough to break elections. A member that cannot
//! reach the leader may depose it (Cloudflare 2020). The only electable member may never campaign
//! (OmniPaxos, EuroSys 2023).
//!
//! Each test elects a leader and then cuts all links outside a digraph. These rules must hold:
//!
//! - If a majority is fully connected, a stable leader exists within ten maximum election timeouts
//!   and serves writes.
//! - A leader that is still connected to a majority keeps its leadership.
//! - If no member has two-way links to a majority, there is no leader.
//! - Terms stop rising at all members.
//! - After all links are restored, all members converge.
//!
//! A member with two-way links to a majority is called a hub. If that majority is not fully
//! connected, a leader is possible but not guaranteed. The hub wins only if its log is at least as
//! up to date as those of its voters. That depends on the messages in transit at the cut.

mod case;
mod digraph;
mod named;

use std::collections::BTreeSet;

use case::{Case, Mode, Report, TIMEOUT};
use digraph::Digraph;

use crate::schedule::{MILLION, Random};
use crate::world::Time;

/// The length of a short observation, in election timeouts.
const SHORT: Time = 40;

/// Ten minutes.
const LONG: Time = 600_000_000 / TIMEOUT;

fn all_of_three() -> impl Iterator<Item = Digraph> {
    (0_u32..64).map(|set| {
        let mut arc = 0;
        Digraph::of(3, |_, _| {
            arc += 1;
            set >> (arc - 1) & 1 == 1
        })
    })
}

#[test]
fn three_members_have_sixteen_digraphs_up_to_renaming() {
    let all: BTreeSet<Digraph> = all_of_three().collect();
    assert_eq!(all.len(), 64);

    let classes: BTreeSet<Digraph> = all.iter().map(|digraph| digraph.class()).collect();
    assert_eq!(classes.len(), 16);

    // With three members, a hub and one of its peers are a fully connected majority.
    assert!(all.iter().all(|digraph| digraph.has_quorum() == digraph.has_hub()));
    assert_eq!(all.iter().filter(|digraph| digraph.has_quorum()).count(), 37);
}

#[test]
fn forbidden_observations_are_rejected() {
    let check = |links: &str, seen: Report| {
        let digraph = Digraph::parse(3, links);
        assert_eq!(digraph.to_string(), links);
        let case = Case {
            name: String::new(),
            preceding: Vec::new(),
            digraph,
            mode: Mode::Near,
            seed: 0,
            lasting: SHORT,
        };
        case.check(&seen)
    };

    let good =
        Report { has_leader: true, is_electable: true, committed: SHORT, ..Report::default() };
    assert_eq!(check("1-2 3>1", good.clone()), Ok(()));

    let bad = [
        Report { has_leader: false, ..good.clone() },
        Report { has_leader: false, is_electable: false, ..good.clone() },
        Report { leaderless: 11 * TIMEOUT, ..good.clone() },
        Report { terms_after: 1, ..good.clone() },
        Report { committed: 1, ..good.clone() },
    ];
    for seen in bad {
        assert!(check("1>3 2-3", seen.clone()).is_err(), "{seen:?}");
    }

    for seen in
        [Report { leaderless: 1, ..good.clone() }, Report { terms_before: 1, ..good.clone() }]
    {
        assert_eq!(check("1>3 2-3", seen.clone()), Ok(()));
        assert!(check("1-2 3>1", seen.clone()).is_err(), "{seen:?}");
    }

    let nobody = Report::default();
    assert_eq!(check("1>2 2>3 3>1", nobody.clone()), Ok(()));
    let rising = Report { terms_after: 1, ..nobody };
    for seen in [good, rising] {
        assert!(check("1>2 2>3 3>1", seen.clone()).is_err(), "{seen:?}");
    }
}

#[test]
fn all_partitions_of_three() {
    let cases = all_of_three().zip(0..).flat_map(|(digraph, number)| {
        Mode::ALL.map(|mode| Case {
            name: "three".to_owned(),
            preceding: Vec::new(),
            digraph,
            mode,
            seed: number,
            lasting: SHORT,
        })
    });
    try_all("three", cases);
}

#[test]
fn a_sample_of_the_partitions_of_five() {
    let count = std::env::var("QUORATE_PARTITIONS").ok().and_then(|count| count.parse().ok());
    let cases = (0..count.unwrap_or(200)).map(|number| {
        let mut random = Random::new(number, 9);
        let digraph = draw(&mut random);
        let preceding = match number % 3 {
            0 => vec![(draw(&mut random), random.below(6 * TIMEOUT))],
            _ => Vec::new(),
        };
        let mode = Mode::ALL[random.index(Mode::ALL.len())];
        Case { name: "five".to_owned(), preceding, digraph, mode, seed: number, lasting: SHORT }
    });

    try_all("five", cases);
}

/// Returns a digraph of five members with a random density, which may be symmetric. Half of the
/// digraphs are made to contain a fully connected majority.
fn draw(random: &mut Random) -> Digraph {
    const MEMBERS: usize = 5;
    let density = MILLION / 10 * u32::try_from(random.between(1, 9)).expect("small");
    let is_symmetric = random.below(2) == 0;
    let planted = random.index(2 * MEMBERS);

    let mut links = Vec::new();
    Digraph::of(MEMBERS, |from, to| {
        let is_planted = |member: usize| (member + planted) % MEMBERS < 3;
        let is_open = if is_symmetric && to < from {
            links.contains(&(to, from))
        } else {
            random.chance(density)
        };
        if is_open {
            links.push((from, to));
        }
        is_open || planted < MEMBERS && is_planted(from) && is_planted(to)
    })
}

#[test]
fn partitions_with_a_name() {
    let cases = named::ALL.iter().zip(0..).flat_map(|(named, number)| {
        Mode::ALL.map(|mode| (named.case(mode, number, SHORT), named.has_leader(mode)))
    });

    let mut wrong = Vec::new();
    for (case, has_leader) in cases {
        match case.run() {
            Ok(seen) if seen.has_leader == has_leader => {}
            Ok(seen) => wrong.push(format!("{case}\nexpected has_leader = {has_leader}: {seen:?}")),
            Err(failure) => wrong.push(failure),
        }
    }

    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn partitions_of_ten_minutes() {
    let named = named::ALL.iter().filter(|named| named.is_long).zip(1000..);
    let modes = Mode::ALL.into_iter().cycle();
    let cases = named.zip(modes).map(|((named, seed), mode)| named.case(mode, seed, LONG));
    try_all("ten minutes", cases);
}

/// Runs all cases, then panics with the list of failures, if any.
fn try_all(name: &str, cases: impl Iterator<Item = Case>) {
    let mut summary = Summary::default();
    let mut failures = Vec::new();
    for case in cases {
        match case.run() {
            Ok(seen) => summary.add(&case, &seen),
            Err(failure) => failures.push(failure),
        }
    }

    summary.print(name);
    let count = failures.len();
    assert!(failures.is_empty(), "{count} partitions failed:\n{}", failures.join("\n"));
}

/// Statistics over many cases.
#[derive(Debug, Default)]
struct Summary {
    cases: usize,
    /// The number of cases with a fully connected majority.
    promised: usize,
    /// The number of cases without a fully connected majority in which some member could still
    /// lead.
    possible: usize,
    possible_led: usize,
    /// The last time without a leader, for each case with a fully connected majority.
    leaderless: Vec<Time>,
    terms_before: Vec<u64>,
    terms_after: Vec<u64>,
    committed: Vec<u64>,
    healed: Vec<Time>,
}

impl Summary {
    fn add(&mut self, case: &Case, seen: &Report) {
        self.cases += 1;
        if case.digraph.has_quorum() {
            self.promised += 1;
            self.leaderless.push(seen.leaderless);
            self.committed.push(seen.committed);
        } else if case.digraph.has_hub() {
            self.possible += 1;
            self.possible_led += usize::from(seen.has_leader);
        }

        self.terms_before.push(seen.terms_before);
        self.terms_after.push(seen.terms_after);
        self.healed.push(seen.healed);
    }

    /// Prints the statistics to the test output.
    fn print(&mut self, name: &str) {
        eprintln!(
            "{name}: {} cases; {} with a connected majority; {} of {} others with a hub had a \
             leader",
            self.cases, self.promised, self.possible_led, self.possible
        );

        for (what, numbers) in [
            ("without a leader, us", &mut self.leaderless),
            ("terms before the settling", &mut self.terms_before),
            ("terms after it", &mut self.terms_after),
            ("entries committed", &mut self.committed),
            ("healed after, us", &mut self.healed),
        ] {
            numbers.sort_unstable();
            let at = |share: usize| numbers.get((numbers.len().max(1) - 1) * share / 100);
            let at = |share| at(share).copied().unwrap_or_default();
            eprintln!("  {what}: 0 {}, 50 {}, 90 {}, 100 {}", at(0), at(50), at(90), at(100));
        }
    }
}
