//! The sentences about a leader's nextIndex and matchIndex.
//!
//! Each names the old value, the inputs and the new value.
//! `page/index.html` states the rules, and `tests/page/figure_2.rs` compares them with a run.

use std::collections::BTreeMap;

use quorate_raft::{
    EntryId, Event as Core, Index, Message, NodeId, PeerView, ProbeCause, ReplicationState,
};
use quorate_replica::{Body, PeerMessage};
use quorate_sim::manual::Observation;

use super::{Level, Narrator, Rule, Sentence, list, range};

/// The course of one peer's progress in one event.
struct Change {
    old: PeerView,
    /// The value of nextIndex after the event's input, and before the leader sends any entry.
    next_index: Index,
    new: PeerView,
}

impl Change {
    /// Separates the effect of the input from that of pipelining, which the core does in one event.
    fn new(old: PeerView, new: PeerView) -> Self {
        let next_index = if new.state == ReplicationState::Replicating {
            old.next_index.max(new.match_index.next()).min(new.next_index)
        } else {
            new.next_index
        };
        Self { old, next_index, new }
    }

    /// Describes the effect of the input, as in `nextIndex[n2] falls from 7 to 5`.
    fn next_text(&self) -> String {
        let name = format!("nextIndex[n{}]", self.new.id.value());
        change_text(&name, self.old.next_index, self.next_index)
    }
}

impl Narrator<'_> {
    /// Explains the effect of the input on a leader's peers. `before` is empty for a new leader.
    pub(super) fn on_peers(&mut self, before: &[PeerView]) {
        let mut added = self.raft.peer_views();
        added.retain(|peer| before.iter().all(|old| old.id != peer.id));
        self.on_added(&added);

        for change in self.changes(before) {
            self.on_change(&change);
        }
    }

    /// Explains the appends that have raised nextIndex. Peers with equal values share a sentence.
    pub(super) fn on_pipelined(&mut self, before: &[PeerView]) {
        let mut receivers: BTreeMap<[Index; 2], Vec<NodeId>> = BTreeMap::new();
        for change in self.changes(before) {
            let Change { next_index, new, .. } = change;
            let unsent = self.first_unsent(&change);

            if next_index < unsent {
                self.on_probe_counted(new.id, next_index, unsent);
            }
            if unsent < new.next_index {
                receivers.entry([unsent, new.next_index]).or_default().push(new.id);
            }
        }

        for ([old, new], ids) in receivers {
            step!(
                self,
                Normal,
                Pipeline,
                "has sent {} to {}. It expects success (pipelining†), so {} before any reply",
                range(old.previous(), new.previous()),
                list(ids.into_iter()),
                change_text("nextIndex", old, new)
            );
        }
    }

    /// Returns the value of nextIndex before the leader sends a new append in this event.
    ///
    /// A probe can succeed before the peer has synced its entries. nextIndex then skips them.
    fn first_unsent(&self, change: &Change) -> Index {
        let Change { old, next_index, new } = *change;
        if old.state != ReplicationState::Probing {
            return next_index;
        }

        let first_sent = self.observations.iter().find_map(|observation| {
            let Observation::Sent(PeerMessage { to, body: Body::Append(append), .. }) = observation
            else {
                return None;
            };
            (*to == new.id).then_some(append.previous.index.next())
        });

        // A new append may still wait for a read of the disk. The probe has at most one entry,
        // except in a generated run.
        let after_probe = old.next_index.next().max(next_index).min(new.next_index);
        first_sent.unwrap_or(after_probe)
    }

    fn on_probe_counted(&mut self, id: NodeId, old: Index, new: Index) {
        let peer = id.value();
        step!(
            self,
            Normal,
            Pipeline,
            "does not send {} again, because the accepted AppendEntries already had that. So {}",
            range(old.previous(), new.previous()),
            change_text(&format!("nextIndex[n{peer}]"), old, new)
        );
    }

    fn changes(&self, before: &[PeerView]) -> Vec<Change> {
        let change = |new: PeerView| {
            let old = before.iter().find(|old| old.id == new.id)?;
            Some(Change::new(*old, new))
        };
        self.raft.peer_views().into_iter().filter_map(change).collect()
    }

    fn on_added(&mut self, added: &[PeerView]) {
        let Some(&PeerView { next_index, .. }) = added.first() else { return };

        step!(
            self,
            Normal,
            FirstProbe,
            "begins to search for the last entry that it shares with {} (probing†). It sets \
             nextIndex to {next_index} and matchIndex to 0, because its log ended at entry {}",
            list(added.iter().map(|peer| peer.id)),
            next_index.previous()
        );
    }

    fn on_change(&mut self, change: &Change) {
        let Change { old, new, .. } = *change;
        let peer = new.id.value();
        let has_new_mode = old.state != new.state;

        match self.probe_cause(new.id) {
            Some(ProbeCause::Rejected { .. }) => self.on_rejected(change),
            Some(ProbeCause::Connection) if has_new_mode => step!(
                self,
                Normal,
                Reprobe,
                "compares its log with that of n{peer} again (probing†), from matchIndex {}, \
                 because their link was interrupted. {}",
                new.match_index,
                change.next_text()
            ),
            Some(ProbeCause::NoProgress) => step!(
                self,
                Normal,
                Reprobe,
                "compares its log with that of n{peer} again (probing†), because a reply is \
                 overdue. {}",
                change.next_text()
            ),
            None if old.match_index < new.match_index => self.on_success(change),
            None if has_new_mode && new.state == ReplicationState::Replicating => step!(
                self,
                Normal,
                Match,
                "has found the last entry that it shares with n{peer}, and now sends the later \
                 ones (pipelining†)"
            ),
            Some(ProbeCause::Connection) | None => {}
        }
    }

    /// Returns the reason for which the leader has begun to probe a peer in this event.
    fn probe_cause(&self, id: NodeId) -> Option<ProbeCause> {
        self.observations.iter().find_map(|observation| {
            let Observation::Core(Core::PeerProbed { peer, cause, .. }) = *observation else {
                return None;
            };
            (peer == id).then_some(cause)
        })
    }

    fn on_rejected(&mut self, change: &Change) {
        let body = self.message.map(|message| &message.body);
        let Some(&Body::Raft(Message::AppendRejected { hint, .. })) = body else { return };
        let EntryId { index, term } = hint;

        let agreed = change.next_index.previous();
        let reason = match self.raft.term_at(agreed) {
            Some(own_term) if agreed <= index && own_term <= term => format!(
                "Its own last entry with index ≤ {index} and term ≤ {term} is entry {agreed}"
            ),
            Some(_) => format!("But matchIndex is already {agreed}"),
            None => {
                format!("It has deleted those entries for a snapshot, so it tries entry {agreed}")
            }
        };

        step!(
            self,
            Key,
            Backtrack,
            "receives a rejection from n{} with hintIndex {index} and hintTerm {term}. {reason}. \
             So {} = {agreed} + 1",
            change.new.id.value(),
            change.next_text()
        );
    }

    fn on_success(&mut self, change: &Change) {
        let Change { old, next_index, new } = *change;
        let peer = new.id.value();

        let reason = if next_index == old.next_index {
            ""
        } else if next_index == new.match_index.next() {
            " = matchIndex + 1"
        } else {
            ", past the end of its own log, because the snapshot may reach further"
        };

        step!(
            self,
            Normal,
            Match,
            "learns that n{peer} has synced the log up to entry {}. {}, and {}{reason}",
            new.match_index,
            change_text(&format!("matchIndex[n{peer}]"), old.match_index, new.match_index),
            change.next_text()
        );
    }
}

fn change_text(name: &str, old: Index, new: Index) -> String {
    if old == new {
        return format!("{name} stays {new}");
    }

    let verb = if old < new { "rises" } else { "falls" };
    format!("{name} {verb} from {old} to {new}")
}
