//! AppendEntries as a follower receives it (§5.3).
//!
//! The rules that keep logs equal: the entry before the new ones must be here with the same term,
//! for a message without entries too; entries that are here already are left alone, so that a late
//! or doubled message never cuts the log; what is acknowledged or committed is what *this* message
//! verified, never merely what this log happens to hold.

use crate::common::Core;
use crate::config::NUMBER_MAX;
use crate::event::{Event, Misbehaviour};
use crate::follower::Follower;
use crate::message::{Append, Message};
use crate::log_terms::LogTerms;
use crate::types::{EntryId, Index, Term};

impl Follower {
    /// Handles a validated AppendEntries from the current leader (§5.3).
    ///
    /// The follower acknowledges and commits only the entries that *this* message verifies. Later
    /// entries in its log may still conflict with the leader's.
    pub(crate) fn on_append(&mut self, core: &mut Core, append: &Append) {
        let (previous, base) = (append.previous, core.log_terms.base());
        // Figure 2, AppendEntries 2: reject unless the log has `previous` (prevLogIndex,
        // prevLogTerm). Entries before the base are committed, so they match the leader's.
        if base.index <= previous.index && core.log_terms.term_at(previous.index) != Some(previous.term)
        {
            self.reject_append(core, previous);
            return;
        }
        let last = append.last();
        if let Some(first) = core.log_terms.find_conflict(previous.index, &append.runs) {
            let own_last = core.log_terms.last();
            if first <= own_last.index {
                core.emit(Event::Truncated { first, last: own_last });
            }
            core.splice(append, first);
        }
        assert!(last <= core.log_terms.last_index(), "the log now has all entries of the append");
        core.commit_to(append.commit_index.min(last));
        if core.commit_index <= last {
            self.following_mut().is_disputed = false;
        }
        self.acknowledge(core, last);
    }

    /// Rejects an append because the log does not contain `previous`.
    fn reject_append(&self, core: &mut Core, previous: EntryId) {
        let hint = core.log_terms.last_at_or_below(previous.index, previous.term);
        let hint = hint.expect("the leader's terms do not fall below that of a committed entry");
        assert!(hint != previous, "the hint differs from the rejected entry");
        core.emit(Event::AppendRejected { previous, hint });
        let leader = self.leader().expect("an append comes from the current leader");
        core.send(leader, Message::AppendRejected { rejected: previous.index, hint });
    }
}

impl LogTerms {
    /// Returns the index of an entry up to `settled` that the sender of `append` cannot have.
    /// Entries before the base are not compared.
    pub(crate) fn contradicted_by(&self, append: &Append, settled: Index) -> Option<Index> {
        if self.is_contradicted_by(append.previous, settled) {
            return Some(settled.min(append.previous.index));
        }
        let base = self.base();
        if append.term_at(base.index).is_some_and(|term| term != base.term) {
            return Some(base.index);
        }
        let first = self.find_conflict(append.previous.index, &append.runs);
        first.filter(|first| *first <= settled)
    }

    /// Returns whether a log that contains `entry` must lack one of the entries up to `settled`.
    /// Terms never decrease along a log, so a later entry bounds the terms of all earlier ones.
    pub(crate) fn is_contradicted_by(&self, entry: EntryId, settled: Index) -> bool {
        if settled < entry.index {
            entry.term < self.entry(settled).term
        } else {
            self.term_at(entry.index).is_some_and(|term| term != entry.term)
        }
    }
}

/// Checks that an append from the leader of `term` is well-formed.
pub(crate) fn check(term: Term, append: &Append) -> Result<(), Misbehaviour> {
    check_entry(term, append.previous)?;
    check_number(append.commit_index.value())?;
    let mut last = append.previous;
    for run in &append.runs {
        if run.count == 0 {
            return Err(Misbehaviour::RunEmpty);
        }
        if run.term < last.term || run.term == Term::ZERO {
            return Err(Misbehaviour::TermsDecrease);
        }
        let Some(index) = last.index.value().checked_add(run.count) else {
            return Err(Misbehaviour::NumberTooLarge);
        };
        last = EntryId::new(run.term, Index::new(index));
        check_entry(term, last)?;
    }
    let mut earlier = append.previous.index;
    for (index, membership) in &append.memberships {
        if *index <= earlier || last.index < *index || !membership.is_valid() {
            return Err(Misbehaviour::MembershipInvalid);
        }
        earlier = *index;
    }
    Ok(())
}

/// Checks that the log of a member in `term` can contain `entry`.
pub(crate) fn check_entry(term: Term, entry: EntryId) -> Result<(), Misbehaviour> {
    check_number(entry.index.value())?;
    if term < entry.term {
        return Err(Misbehaviour::TermAboveSender);
    }
    if (entry.index == Index::ZERO) != (entry.term == Term::ZERO) {
        return Err(Misbehaviour::PositionImpossible);
    }
    Ok(())
}

/// Checks that a term or an index does not exceed [`NUMBER_MAX`].
pub(crate) const fn check_number(number: u64) -> Result<(), Misbehaviour> {
    if NUMBER_MAX < number { Err(Misbehaviour::NumberTooLarge) } else { Ok(()) }
}
