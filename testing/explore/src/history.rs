//! The outputs of members, and the invariants of a whole cluster.
//!
//! A *fact* is an irreversible event, such as a stored vote. A *history* is the set of facts of a
//! run. The search keeps different histories apart, and checks the invariants on each of them.

use quorate_raft::{EntryId, Envelope, Index, Membership, NodeId, ReadTicket, Term};

use crate::bounds::Situation;

/// One output of a member's step.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Output {
    Message(Envelope),
    Fact(Fact),
    Observation(Observation),
}

/// An irreversible event. A correct run has each fact at most once.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Fact {
    /// The member's durable term has reached `term`.
    TermStored {
        member: NodeId,
        term: Term,
    },
    VoteStored {
        member: NodeId,
        term: Term,
        candidate: NodeId,
    },
    /// The entry reached the disk, whose term was then `term`.
    EntryStored {
        member: NodeId,
        term: Term,
        entry: EntryId,
    },
    EntryDeleted {
        member: NodeId,
        term: Term,
        entry: EntryId,
    },
    /// The member became the leader, with entries of these terms.
    Elected {
        member: NodeId,
        term: Term,
        log: Vec<Term>,
    },
    /// A leader appended an entry.
    Created {
        link: Link,
        cause: Cause,
    },
    /// The leader of `term` committed the entry, which needs a quorum of `membership`.
    Committed {
        term: Term,
        entry: EntryId,
        membership: Membership,
    },
    /// A read started while the entries up to `committed` were committed.
    ReadStarted {
        member: NodeId,
        term: Term,
        ticket: ReadTicket,
        committed: Index,
    },
    RoundStarted {
        term: Term,
        round: u64,
    },
    /// The member replied to a heartbeat that was sent after this number of jumps.
    Promised {
        member: NodeId,
        term: Term,
        jumps: u64,
    },
    /// The leader started its first transfer.
    LeaseReleased {
        term: Term,
    },
    DiskLost {
        term: Term,
        successor: NodeId,
    },
    /// All clocks jumped together.
    ClocksJumped,
}

/// An entry, its content and the term of its predecessor. Equal links imply equal logs (§5.3).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Link {
    pub(crate) entry: EntryId,
    pub(crate) previous: Term,
    pub(crate) membership: Option<Membership>,
}

/// The reason that a leader appended an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Cause {
    Proposal,
    Change,
    /// The core's own decision: the start of a term, a founding, or the end of a change.
    Core,
}

/// An event that is checked against the history, but that no member can react to.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Observation {
    /// A follower appended an entry.
    Received(Link),
    /// A follower's commit index reached this entry.
    Learned(EntryId),
    /// A leader's match index for `peer` reached this entry.
    Counted {
        peer: NodeId,
        entry: EntryId,
    },
    ReadConfirmed {
        member: NodeId,
        ticket: ReadTicket,
        index: Index,
    },
    Reached(Situation),
    /// A member violated an invariant of its own state, or the core panicked.
    Failed(String),
}

impl Fact {
    /// Returns the term in which the event happened.
    pub(crate) const fn term(&self) -> Term {
        match self {
            Self::TermStored { term, .. }
            | Self::VoteStored { term, .. }
            | Self::EntryStored { term, .. }
            | Self::EntryDeleted { term, .. }
            | Self::Elected { term, .. }
            | Self::Committed { term, .. }
            | Self::ReadStarted { term, .. }
            | Self::RoundStarted { term, .. }
            | Self::LeaseReleased { term }
            | Self::Promised { term, .. }
            | Self::DiskLost { term, .. } => *term,
            Self::Created { link, .. } => link.entry.term,
            Self::ClocksJumped => Term::ZERO,
        }
    }
}

/// Returns the highest committed index.
pub(crate) fn committed(history: &[&Fact]) -> Index {
    let indexes = history.iter().filter_map(|fact| {
        if let Fact::Committed { entry, .. } = fact { Some(entry.index) } else { None }
    });
    indexes.max().unwrap_or_default()
}

/// Checks the invariants of a history.
pub(crate) fn check(history: &[&Fact]) -> Result<(), String> {
    for (at, &fact) in history.iter().enumerate() {
        for &other in &history[..at] {
            check_pair(fact, other)?;
            check_pair(other, fact)?;
        }
        check_founding(history, fact)?;
        if let Fact::Committed { entry, membership, .. } = fact {
            // The core's own quorum calculation is under test, so this check does not use it.
            for half in [&membership.incoming, &membership.outgoing] {
                let copies = half.iter().filter(|&&id| is_stored(history, id, *entry)).count();
                if !half.is_empty() && 2 * copies <= half.len() {
                    return Err(format!(
                        "durability: entry {entry} is committed, but only {copies} of {} voters \
                         have it on disk",
                        half.len()
                    ));
                }
            }
        }
    }
    Ok(())
}

/// Checks that no entry follows a founding entry before all founders have stored that entry.
/// A later founding may still replace both.
fn check_founding(history: &[&Fact], fact: &Fact) -> Result<(), String> {
    let Fact::Created { link: Link { entry, membership: Some(founders), .. }, .. } = fact else {
        return Ok(());
    };
    let follows = |fact: &&Fact| {
        matches!(fact, Fact::Created { link, .. }
            if (link.previous, link.entry.index) == (entry.term, Index::new(2)))
    };
    if entry.index == Index::new(1)
        && history.iter().any(follows)
        && let Some(id) = founders.members().find(|&id| !was_stored(history, id, *entry))
    {
        return Err(format!("founding: an entry follows {entry}, which n{id} has not stored"));
    }
    Ok(())
}

fn check_pair(one: &Fact, other: &Fact) -> Result<(), String> {
    Err(match (one, other) {
        (Fact::Elected { term, .. }, Fact::Elected { term: second, .. }) if term == second => {
            format!("election safety: term {term} has two leaders")
        }
        (
            Fact::VoteStored { member, term, .. },
            Fact::VoteStored { member: id, term: second, .. },
        ) if (member, term) == (id, second) => {
            format!("one vote: n{member} voted twice in term {term}")
        }
        (Fact::Created { link, .. }, Fact::Created { link: second, .. })
            if link.entry == second.entry =>
        {
            format!("log matching: entry {} was created twice", link.entry)
        }
        (Fact::Committed { entry, .. }, Fact::Committed { entry: second, .. })
            if entry.index == second.index && entry != second =>
        {
            format!("state machine safety: both {entry} and {second} are committed")
        }
        (Fact::Committed { term, entry, .. }, Fact::Elected { member, term: later, log })
            if term < later && log.get(position(entry.index) - 1) != Some(&entry.term) =>
        {
            format!("leader completeness: n{member} leads term {later} without entry {entry}")
        }
        // Equal facts have one address. A run that could repeat them would have no end.
        _ if std::ptr::eq(one, other) => format!("monotonicity: this happened twice: {one:?}"),
        _ => return Ok(()),
    })
}

/// Returns whether `id` has ever stored an entry.
fn was_stored(history: &[&Fact], id: NodeId, wanted: EntryId) -> bool {
    history.iter().any(|fact| {
        matches!(fact, Fact::EntryStored { member, entry, .. } if (*member, *entry) == (id, wanted))
    })
}

/// Returns whether `id` has stored an entry and has not deleted it since. Lost disks are included.
fn is_stored(history: &[&Fact], id: NodeId, wanted: EntryId) -> bool {
    let mut stored = None;
    let mut deleted = None;
    for fact in history {
        if let Fact::EntryStored { member, term, entry } = fact
            && (*member, *entry) == (id, wanted)
        {
            stored = stored.max(Some(term));
        } else if let Fact::EntryDeleted { member, term, entry } = fact
            && (*member, *entry) == (id, wanted)
        {
            deleted = deleted.max(Some(term));
        }
    }
    deleted < stored
}

impl Observation {
    /// Checks that this event may happen in `history`.
    pub(crate) fn check(&self, history: &[&Fact]) -> Result<(), String> {
        let has = |is_wanted: &dyn Fn(&Fact) -> bool| history.iter().any(|fact| is_wanted(fact));
        Err(match self {
            Self::Received(own)
                if !has(&|fact| matches!(fact, Fact::Created { link, .. } if link == own)) =>
            {
                format!("log matching: a follower's log differs from the leader's at {}", own.entry)
            }
            Self::Learned(own)
                if !has(&|fact| matches!(fact, Fact::Committed { entry, .. } if entry == own)) =>
            {
                format!("state machine safety: a follower committed {own}, but no leader did")
            }
            Self::ReadConfirmed { member: id, ticket: own, index }
                if has(&|fact| {
                    matches!(fact, Fact::ReadStarted { member, ticket, committed, .. }
                        if (member, ticket) == (id, own) && index < committed)
                }) =>
            {
                format!(
                    "linearizability: n{id} reads at index {index} and misses a committed entry"
                )
            }
            Self::Counted { peer, entry } if !was_stored(history, *peer, *entry) => {
                format!("durability: a leader counts {entry} on n{peer}, which never stored it")
            }
            Self::Failed(reason) => reason.clone(),
            Self::Received(_)
            | Self::Learned(_)
            | Self::Counted { .. }
            | Self::ReadConfirmed { .. }
            | Self::Reached(_) => return Ok(()),
        })
    }
}

/// Returns the number of entries up to `index`.
pub(crate) fn position(index: Index) -> usize {
    usize::try_from(index.value()).expect("logs are short")
}
