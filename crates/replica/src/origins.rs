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
pub(crate) struct Origins {
    term: Term,
    taken: BTreeMap<u64, (NodeId, u64)>,
}

/// The classification of a forwarded batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Intake {
    /// The batch is the next one in order.
    New,
    /// The batch is already in the log.
    Double,
    /// The incarnation belongs to another member.
    Foreign,
    /// An earlier batch is missing, so all proposals after `through` must be resent.
    Gap {
        /// The last accepted sequence number, or 0.
        through: u64,
    },
}

impl Origins {
    /// Classifies the batch that follows sequence number `previous` and ends at `last`. `term` is
    /// this leader's term. After appending a new batch, the caller must call [`Self::accept`].
    pub(crate) fn examine(
        &mut self,
        term: Term,
        from: NodeId,
        origin: u64,
        previous: u64,
        last: u64,
    ) -> Intake {
        if self.term != term {
            self.term = term;
            self.taken.clear();
        }
        let (owner, through) = self.taken.get(&origin).copied().unwrap_or((from, 0));
        if owner != from {
            Intake::Foreign
        } else if last <= through {
            Intake::Double
        } else if previous == through {
            Intake::New
        } else {
            Intake::Gap { through }
        }
    }

    /// Records that the batch was appended to the log.
    pub(crate) fn take(&mut self, from: NodeId, origin: u64, last: u64) {
        let before = self.taken.insert(origin, (from, last));
        assert!(before.is_none_or(|(_, before)| before < last), "a batch was accepted twice");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId::new(1);
    const B: NodeId = NodeId::new(2);

    #[test]
    fn a_batch_is_taken_once_and_in_order() {
        let mut origins = Origins::default();
        let term = Term::new(4);
        assert_eq!(origins.examine(term, A, 7, 0, 2), Intake::New);
        origins.take(A, 7, 2);
        assert_eq!(origins.examine(term, A, 7, 0, 2), Intake::Double);
        assert_eq!(origins.examine(term, A, 7, 5, 9), Intake::Gap { through: 2 });
        assert_eq!(origins.examine(term, A, 7, 2, 5), Intake::New);
        assert_eq!(origins.examine(term, A, 8, 0, 1), Intake::New, "a separate chain");
        assert_eq!(origins.examine(term, B, 7, 5, 6), Intake::Foreign, "it is another member's");
    }

    #[test]
    fn a_new_term_begins_a_new_chain() {
        let mut origins = Origins::default();
        assert_eq!(origins.examine(Term::new(4), A, 7, 0, 2), Intake::New);
        origins.take(A, 7, 2);
        assert_eq!(origins.examine(Term::new(5), A, 7, 0, 1), Intake::New);
        assert_eq!(origins.examine(Term::new(5), A, 7, 2, 3), Intake::Gap { through: 0 });
    }
}
