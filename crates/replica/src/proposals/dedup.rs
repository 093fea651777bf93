//! The two tables that prevent a resent proposal from being applied twice. [`ForwardDedup`] works
//! within a term, and [`AppliedProposals`] works across a snapshot installation.

use std::collections::BTreeMap;

use quorate_raft::{NodeId, Term};

/// The last sequence number that this leader accepted from each incarnation in its term.
///
/// Forwarded batches may be lost, duplicated or delayed. A batch is accepted only directly after
/// its predecessor. The proposals of an incarnation therefore enter the log in order, without gaps
/// or duplicates. Leader and sender both restart the chain in each term. Only the member that first
/// used an incarnation in the term may use it again.
#[derive(Debug, Default)]
pub(crate) struct ForwardDedup {
    term: Term,
    accepted: BTreeMap<u64, (NodeId, u64)>,
}

/// The classification of a forwarded batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BatchOrder {
    /// The batch is the next one in order.
    New,
    /// The batch is already in the log.
    Duplicate,
    /// The incarnation belongs to another member.
    WrongSender,
    /// An earlier batch is missing, so all proposals after `through` must be resent.
    Gap {
        /// The last accepted sequence number, or 0.
        through: u64,
    },
}

impl ForwardDedup {
    /// Classifies the batch that follows sequence number `previous` and ends at `last`. `term` is
    /// this leader's term. After appending a new batch, the caller must call [`Self::accept`].
    pub(crate) fn classify(
        &mut self,
        term: Term,
        from: NodeId,
        incarnation: u64,
        previous: u64,
        last: u64,
    ) -> BatchOrder {
        if self.term != term {
            self.term = term;
            self.accepted.clear();
        }
        let (owner, through) = self.accepted.get(&incarnation).copied().unwrap_or((from, 0));
        if owner != from {
            BatchOrder::WrongSender
        } else if last <= through {
            BatchOrder::Duplicate
        } else if previous == through {
            BatchOrder::New
        } else {
            BatchOrder::Gap { through }
        }
    }

    /// Records that the batch was appended to the log.
    pub(crate) fn accept(&mut self, from: NodeId, incarnation: u64, last: u64) {
        let before = self.accepted.insert(incarnation, (from, last));
        assert!(before.is_none_or(|(_, before)| before < last), "a batch was accepted twice");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId::new(1);
    const B: NodeId = NodeId::new(2);

    #[test]
    fn a_batch_is_accepted_once_and_in_order() {
        let mut dedup = ForwardDedup::default();
        let term = Term::new(4);
        assert_eq!(dedup.classify(term, A, 7, 0, 2), BatchOrder::New);
        dedup.accept(A, 7, 2);
        assert_eq!(dedup.classify(term, A, 7, 0, 2), BatchOrder::Duplicate);
        assert_eq!(dedup.classify(term, A, 7, 5, 9), BatchOrder::Gap { through: 2 });
        assert_eq!(dedup.classify(term, A, 7, 2, 5), BatchOrder::New);
        assert_eq!(dedup.classify(term, A, 8, 0, 1), BatchOrder::New, "a separate chain");
        assert_eq!(dedup.classify(term, B, 7, 5, 6), BatchOrder::WrongSender, "it is another member's");
    }

    #[test]
    fn a_new_term_begins_a_new_chain() {
        let mut dedup = ForwardDedup::default();
        assert_eq!(dedup.classify(Term::new(4), A, 7, 0, 2), BatchOrder::New);
        dedup.accept(A, 7, 2);
        assert_eq!(dedup.classify(Term::new(5), A, 7, 0, 1), BatchOrder::New);
        assert_eq!(dedup.classify(Term::new(5), A, 7, 2, 3), BatchOrder::Gap { through: 0 });
    }
}
