//! The lineage: a summary of the log that outlives its compaction.
//!
//! If a cluster returns to older copies of its data directories, it uses indexes and terms again.
//! Those therefore cannot show whether an archive has the same log (`docs/internals/archive.md`).
//! The lineage gives each term an id, from the random incarnation of its first command.
//!
//! **Invariant:** if two lineages have the same id, their logs are equal as far as both have its
//! term. Both have it from the same leader, so the Log Matching Property applies (§5.3).

use bytes::{Buf, BufMut};
use quorate_raft::{Index, Term};
use quorate_replica::Command;

/// The maximum number of terms. Above it, the oldest one is dropped.
const TERMS_MAX: usize = 1 << 12;

/// The encoded size of a [`Span`]: three little-endian numbers of 64 bits.
const SPAN_BYTES: usize = 3 * size_of::<u64>();

/// The latest terms that have commands, oldest first. No result of an operation depends on them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage(Vec<Span>);

/// The commands of one term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The term.
    pub term: Term,
    /// The random id that this term has only in this log and its copies.
    pub id: u64,
    /// The index of the term's last command.
    pub last: Index,
}

impl Lineage {
    /// Returns the index of the last command, or zero if the lineage is empty.
    #[must_use]
    pub fn last_command(&self) -> Index {
        self.0.last().map_or(Index::ZERO, |span| span.last)
    }

    /// Returns the terms, oldest first.
    #[must_use]
    pub fn spans(&self) -> &[Span] {
        &self.0
    }

    /// Returns the term with an id, if this log has it.
    #[must_use]
    pub fn span(&self, id: u64) -> Option<Span> {
        self.0.iter().rfind(|span| span.id == id).copied()
    }

    /// Adds the next command of the log.
    pub(crate) fn record(&mut self, command: &Command) {
        let Command { index, term, incarnation, .. } = *command;
        if let Some(span) = self.0.last_mut()
            && span.term == term
        {
            span.last = index;
            return;
        }

        if self.0.len() == TERMS_MAX {
            self.0.remove(0);
        }

        // One incarnation can propose the first commands of several terms, whose ids must differ.
        let id = incarnation ^ term.value();
        self.0.push(Span { term, id, last: index });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns three numbers for each term: the term, its id, and the index of its last command.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.0.len() * SPAN_BYTES);
        for span in &self.0 {
            bytes.put_u64_le(span.term.value());
            bytes.put_u64_le(span.id);
            bytes.put_u64_le(span.last.value());
        }
        bytes
    }

    /// Parses the output of [`Self::encode`]. Returns `None` if it is invalid.
    #[must_use]
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let count = bytes.len() / SPAN_BYTES;
        if !bytes.len().is_multiple_of(SPAN_BYTES) || TERMS_MAX < count {
            return None;
        }

        let mut spans = Vec::with_capacity(count);
        for _ in 0..count {
            let term = Term::new(bytes.get_u64_le());
            let id = bytes.get_u64_le();
            let last = Index::new(bytes.get_u64_le());
            spans.push(Span { term, id, last });
        }
        Some(Self(spans))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_replica::ReplyMode;

    use super::*;

    /// An entry: its term, and the incarnation if it is a command.
    type Entry = (u64, Option<u64>);

    fn lineage(log: &[Entry]) -> Lineage {
        let mut lineage = Lineage::default();
        for (index, &(term, incarnation)) in (1..).zip(log) {
            let Some(incarnation) = incarnation else { continue };
            lineage.record(&Command {
                index: Index::new(index),
                term: Term::new(term),
                incarnation,
                body: Bytes::new(),
                reply_mode: ReplyMode::NoReply,
            });
        }
        lineage
    }

    /// Returns the id of the first term that has a command at or after `index`.
    fn id_at(lineage: &Lineage, index: Index) -> Option<u64> {
        Some(lineage.spans().iter().find(|span| index <= span.last)?.id)
    }

    /// Returns `log` with each sequence of up to `steps` elections, commands and other entries.
    fn continuations(log: &[Entry], incarnation: u64, steps: usize) -> Vec<Vec<Entry>> {
        let mut all = vec![log.to_vec()];
        let term = log[log.len() - 1].0;
        for entry in [(term + 1, None), (term, Some(incarnation)), (term, None)] {
            if 0 < steps {
                all.extend(continuations(&[log, &[entry]].concat(), incarnation, steps - 1));
            }
        }
        all
    }

    #[test]
    fn an_id_matches_exactly_if_the_log_up_to_its_command_is_shared() {
        for archived in continuations(&[(1, None)], 1 << 32, 5) {
            let end = archived.len();
            let theirs = lineage(&archived);

            for copied in 1..=end {
                // A copy begins with an election, and its members have new incarnations.
                let copy = [&archived[..copied], &[(archived[copied - 1].0 + 1, None)]].concat();
                for own in continuations(&copy, 2 << 32, 3) {
                    let ours = lineage(&own);

                    for index in 1..=end {
                        let Some(command) = (index..=end).find(|at| archived[at - 1].1.is_some())
                        else {
                            break;
                        };

                        let at = Index::new(index as u64);
                        let is_equal = id_at(&ours, at) == id_at(&theirs, at);
                        let is_shared = |end| own.get(..end) == archived.get(..end);
                        assert!(!is_equal || is_shared(index), "{index}: {archived:?} {own:?}");
                        assert!(is_equal || !is_shared(command), "{index}: {archived:?} {own:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn the_oldest_terms_are_dropped_and_then_match_no_longer() {
        let log: Vec<Entry> = (1..=TERMS_MAX as u64 + 1).map(|term| (term, Some(7))).collect();
        let old = lineage(&log[..2]);
        let new = lineage(&log);
        let is_kept = |position: usize| new.span(old.spans()[position].id).is_some();
        assert_eq!([0, 1].map(is_kept), [false, true]);

        let bytes = new.encode();
        assert_eq!(Lineage::decode(&bytes), Some(new));
        for invalid in [&bytes[1..], &bytes[8..], &bytes.repeat(2)] {
            assert_eq!(Lineage::decode(invalid), None);
        }
    }
}
