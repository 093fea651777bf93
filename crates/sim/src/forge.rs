//! Messages that nobody sent, in the name of a member.
//!
//! The members do not prove yet who they are, so anybody who reaches them can send one. It must
//! change nothing: a term far above all others, and an append that contradicts what is committed.

use quorate_raft::{EntryId, Index, Message, NodeId, Term};
use quorate_replica::{Append, Body, PeerMessage};

use crate::checkers::ensure;
use crate::runner::marks::Mark;
use crate::schedule::random::mix;
use crate::workload::Workload;
use crate::world::World;

/// The amount by which a forged term exceeds the receiver's term.
const LEAP: u64 = 1 << 40;

impl<W: Workload> World<W> {
    /// Occasionally delivers a message forged in the name of `from`, which must have no effect.
    ///
    /// Members do not authenticate each other yet, so anyone on the network can send such a
    /// message. It has either an extremely high term or an append that contradicts committed
    /// entries.
    pub(crate) fn maybe_forge(&mut self, member: usize, from: NodeId) {
        let is_append = match mix(self.now) % 8 {
            0 => true,
            1 => false,
            _ => return,
        };
        let now = self.local(member);
        let here = &mut self.members[member];
        let Some(replica) = &mut here.replica else { return };
        let raft = replica.raft();
        let (commit, last) = (raft.commit(), raft.last());
        if commit == Index::ZERO {
            return;
        }
        let (term, body) = if is_append {
            // No entry in the receiver's log has this term.
            let term = raft.term().next();
            let previous = EntryId::new(term, commit);
            (term, Body::Append(Append { previous, blocks: Vec::new(), commit }))
        } else {
            let term = Term::new(raft.term().value() + LEAP);
            (term, Body::Raft(Message::Vote { last, by_transfer: true }))
        };
        let before = replica.status();
        replica.receive(now, PeerMessage { from, to: here.id, term, body });
        let after = replica.status();
        ensure!(
            before == after,
            Assertion,
            "a forged message changed member {} from {before:?} to {after:?}",
            member + 1
        );
        self.marks.hit(if is_append { Mark::ForgedAppend } else { Mark::ForgedTerm });
        self.is_forged = true;
        self.process_effects(member);
        self.is_forged = false;
    }
}
