//! Partitions known from published failures, and extreme cases.
//!
//! Member 1 leads when the links are cut. `1-2` is a two-way link, and `1>2` leads only from 1 to
//! 2.

use super::case::{Case, Mode};
use super::digraph::Digraph;
use crate::world::Time;

/// A partition and its expected result.
pub(super) struct Named {
    pub(super) name: &'static str,
    members: usize,
    /// An optional partition that briefly precedes this one.
    before: Option<&'static str>,
    links: &'static str,
    /// True if the cluster must have a leader at the end.
    has_leader: bool,
    /// True if the partition is also tested for ten minutes.
    pub(super) is_long: bool,
}

const fn named(name: &'static str, members: usize, links: &'static str, has_leader: bool) -> Named {
    Named { name, members, before: None, links, has_leader, is_long: false }
}

/// Adds a partition to the ten-minute test.
const fn long(named: Named) -> Named {
    Named { is_long: true, ..named }
}

pub(super) const ALL: &[Named] = &[
    // The Cloudflare outage of 2020, and the "chained" scenario of the OmniPaxos paper. Two members
    // cannot reach each other. They would depose each other in turn if the third member voted for
    // them.
    long(named("chain of three, an end leads", 3, "1-3 2-3", true)),
    long(named("chain of three, the middle leads", 3, "1-2 1-3", true)),
    long(named("circle of three in one direction", 3, "1>2 2>3 3>1", false)),
    named("circle of three, all but one link", 3, "1-2 2-3 3>1", true),
    long(named("the leader of three can only send", 3, "1>2 1>3 2-3", true)),
    named("the leader of three can only receive", 3, "2>1 3>1 2-3", true),
    long(named("one follower of three can only send", 3, "1-2 3>1 3>2", true)),
    named("one follower of three can only receive", 3, "1-2 1>3 2>3", true),
    long(named("no link at all", 5, "", false)),
    // From the OmniPaxos paper: only member 2 reaches a quorum. It still receives heartbeats, so it
    // campaigns only after the leader has stepped down.
    long(named("quorum loss: only one follower is connected, to all", 5, "1-2 2-3 2-4 2-5", true)),
    named("only the leader is connected, to all", 5, "1-2 1-3 1-4 1-5", true),
    // From the OmniPaxos paper: only member 2, the hub, reaches a majority. It lacks entries that
    // all others have, so it correctly receives no votes.
    long(Named {
        before: Some("1-3 1-4 1-5 2-3 2-4 2-5 3-4 3-5 4-5"),
        ..named("constrained: the only hub lacks entries", 5, "2-3 2-4 2-5", false)
    }),
    // As above, but members 3 and 4 have the entries and also reach a majority.
    Named {
        before: Some("1-3 1-4 1-5 2-3 2-4 2-5 3-4 3-5 4-5"),
        ..named("one hub lacks entries, another has them", 5, "2-3 2-4 2-5 3-4", true)
    },
    named("chain of five, an end leads", 5, "1-2 2-3 3-4 4-5", true),
    named("chain of five, the middle leads", 5, "2-3 3-1 1-4 4-5", true),
    // Each member reaches a different majority.
    long(named("ring of majorities", 5, "1-2 2-3 3-4 4-5 5-1", true)),
    long(named("ring in one direction", 5, "1>2 2>3 3>4 4>5 5>1", false)),
    named("tournament", 5, "1>2 1>3 2>3 2>4 3>4 3>5 4>5 4>1 5>1 5>2", false),
    long(named("bridge, a side leads", 5, "1-2 1-3 2-3 3-4 3-5 4-5", true)),
    named("bridge, the middle leads", 5, "1-2 1-3 2-3 1-4 1-5 4-5", true),
    named("the leader is with one other", 5, "1-2 3-4 3-5 4-5", true),
    named("the leader is alone", 5, "2-3 2-4 2-5 3-4 3-5 4-5", true),
    named("two pairs and one alone", 5, "1-2 3-4", false),
    long(named("the leader can only send", 5, "1>2 1>3 1>4 1>5 2-3 2-4 2-5 3-4 3-5 4-5", true)),
    named("the leader can only receive", 5, "2>1 3>1 4>1 5>1 2-3 2-4 2-5 3-4 3-5 4-5", true),
    named(
        "the leader sends to all and receives from one",
        5,
        "1-2 1>3 1>4 1>5 2-3 2-4 2-5 3-4 3-5 4-5",
        true,
    ),
    long(named(
        "a majority, and two members that can only send to it",
        5,
        "2-3 2-4 3-4 1>2 1>3 1>4 1>5 5>1 5>2 5>3 5>4",
        true,
    )),
    named(
        "two majorities that share one member, with one-way links between them",
        5,
        "1-2 1-3 2-3 3-4 3-5 4-5 1>4 1>5 2>4 2>5",
        true,
    ),
];

impl Named {
    /// Returns whether the cluster must have a leader at the end. In `Quiet` mode, nothing is
    /// written during the preceding partition, so the hub lacks no entries and can be elected.
    pub(super) fn has_leader(&self, mode: Mode) -> bool {
        self.has_leader || self.before.is_some() && matches!(mode, Mode::Quiet)
    }

    pub(super) fn case(&self, mode: Mode, seed: u64, lasting: Time) -> Case {
        let before = self.before.map(|links| Digraph::parse(self.members, links));
        Case {
            name: self.name.to_owned(),
            preceding: before.map(|digraph| (digraph, 1_000_000)).into_iter().collect(),
            digraph: Digraph::parse(self.members, self.links),
            mode,
            seed,
            lasting,
        }
    }
}
