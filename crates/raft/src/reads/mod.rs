//! Linearizable reads without a write: ReadIndex (§8, thesis 6.4).
//!
//! A leader confirms a read under two conditions:
//!
//! - Its commit index covers all acknowledged writes. This holds once an entry of its own term is
//!   committed.
//! - It is still the leader. A quorum confirms this by replying to a heartbeat sent *after* the
//!   read arrived.
//!
//! Each such exchange of heartbeats is a numbered *round*. Reads that arrive during a round wait
//! for the next one, so one round serves many reads under load. Followers request a read index from
//! the leader; see `roles/follower.rs`.
//!
//! Two rules save messages:
//!
//! - A follower sends its request after its reads have arrived, so the request itself confirms
//!   that this follower still follows the leader. If the two members form a quorum, those reads
//!   need no round.
//! - If a round closely follows another, the leader first asks only the voters that confirmed the
//!   previous round. It asks the other voters after [`Config::linger`](crate::Config::linger).

pub(crate) mod lease;

use alloc::vec::Vec;

use crate::core::{Core, Outbox};
use crate::membership::quorum;
use crate::roles::leader::Leader;
use crate::{Index, Instant, Message, NodeId, ReadReady, ReadTicket};

impl Leader {
    /// Queues this member's reads for confirmation.
    pub(crate) fn on_local_read(&mut self, core: &mut Core, ticket: ReadTicket) {
        self.rounds.join_local(ticket);
        self.maybe_begin_round(core);
    }

    /// Confirms the reads of a follower, or queues them for a round.
    pub(crate) fn on_remote_read(&mut self, core: &mut Core, from: NodeId, ticket: ReadTicket) {
        let is_quorum = quorum::agrees(core.membership(), |id| id == from || id == core.id());
        if is_quorum && self.term_start <= core.commit_index {
            return self.confirm_remote(core, core.commit_index, (from, ticket));
        }

        self.rounds.join_remote(from, ticket);
        self.maybe_begin_round(core);
    }

    /// Starts a round if reads are waiting and an entry of this term is committed. Until then, the
    /// commit index may miss writes that an earlier leader acknowledged (§8). With a lease, all
    /// waiting reads are confirmed without a round.
    pub(crate) fn maybe_begin_round(&mut self, core: &mut Core) {
        if self.rounds.has_readers() && self.term_start <= core.commit_index && self.has_lease(core)
        {
            let readers = self.rounds.take_readers();
            self.confirm(core, core.commit_index, readers);
            return;
        }

        while self.rounds.is_due() && self.term_start <= core.commit_index {
            self.rounds.begin(core.commit_index);

            let is_busy = core.now < self.rounds.busy_until;
            self.rounds.widen_at = is_busy.then(|| core.now.after(core.config.linger));
            self.ask_voters(core, |was_prompt| was_prompt || !is_busy);

            // If the leader is the only voter, the round finishes without any replies.
            self.maybe_finish_round(core);
        }
    }

    /// Sends heartbeats to the voters that the current round has not asked yet, if the voters that
    /// it asked first have not confirmed it within `linger`.
    pub(crate) fn maybe_widen_round(&mut self, core: &mut Core) {
        if self.rounds.deadline() <= core.now {
            self.rounds.widen_at = None;
            self.ask_voters(core, |was_prompt| !was_prompt);
        }
    }

    /// Sends a heartbeat to each voter for which `selects` returns true. The argument of `selects`
    /// is whether that voter confirmed the previous round.
    fn ask_voters(&mut self, core: &mut Core, selects: impl Fn(bool) -> bool) {
        for slot in 0..self.peers.len() {
            let id = self.peers[slot].id;
            if core.membership().is_voter(id) && selects(self.rounds.prompt.contains(&id)) {
                self.send_heartbeat(core, slot);
            }
        }
    }

    /// Confirms the reads of the current round if a quorum has replied to it.
    pub(crate) fn maybe_finish_round(&mut self, core: &mut Core) {
        if !self.rounds.is_in_progress() {
            return;
        }

        let number = self.rounds.number;
        let confirmed = quorum::agrees(core.membership(), |id| match self.slot(id) {
            Some(slot) => number <= self.peers[slot].round,
            None => id == core.id(),
        });
        if !confirmed {
            return;
        }

        if !core.config.linger.is_zero() {
            let prompt = self.peers.iter().filter(|peer| number <= peer.round);
            self.rounds.prompt.clear();
            self.rounds.prompt.extend(prompt.map(|peer| peer.id));
            self.rounds.busy_until = core.now.after(core.config.linger);
        }

        let (index, readers) = self.rounds.finish();
        self.confirm(core, index, readers);
    }

    /// Notifies the readers that they may serve their reads once `index` is applied.
    fn confirm(&mut self, core: &mut Core, index: Index, readers: Readers) {
        if let Some(ticket) = readers.local {
            core.reads.confirm(ticket, index, &mut core.outbox);
        }
        for reader in readers.remote {
            self.confirm_remote(core, index, reader);
        }
    }

    /// Sends a follower its read index. The follower can serve the reads only once it knows that
    /// this index is committed. If it holds entries up to the index without knowing that they are
    /// committed, it therefore also receives the commit index now. Otherwise the reads would wait
    /// until the follower has synced the append in flight.
    fn confirm_remote(
        &mut self,
        core: &mut Core,
        index: Index,
        (to, ticket): (NodeId, ReadTicket),
    ) {
        self.on_awaited(core, to, index);
        if let Some(slot) = self.slot(to)
            && self.peers[slot].sent_commit < index.min(self.peers[slot].held_index())
        {
            self.send_commit(core, slot);
        }

        core.send(to, Message::ReadIndexReply { ticket, index });
    }
}

/// The reads that wait at this member, whatever its role. A newer ticket covers all older ones.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct LocalReads {
    /// The newest ticket issued.
    newest: u64,
    /// The newest ticket confirmed; never above `newest`.
    confirmed: u64,
}

impl LocalReads {
    /// Starts tickets at a random number, so that a late reply from before a restart matches no new
    /// read.
    pub(crate) const fn new(random: u64) -> Self {
        // Clear the top bits, so that tickets never overflow.
        let start = random >> 2;
        Self { newest: start, confirmed: start }
    }

    pub(crate) const fn issue(&mut self) -> ReadTicket {
        self.newest += 1;
        ReadTicket(self.newest)
    }

    /// Returns the newest ticket, unless it is confirmed.
    pub(crate) fn waiting(&self) -> Option<ReadTicket> {
        (self.confirmed < self.newest).then_some(ReadTicket(self.newest))
    }

    /// Returns whether `ticket` was issued and is not confirmed yet.
    pub(crate) const fn is_waiting(&self, ticket: ReadTicket) -> bool {
        self.confirmed < ticket.0 && ticket.0 <= self.newest
    }

    /// Reports that the reads up to `ticket` may be served once `index` is applied.
    pub(crate) fn confirm(&mut self, ticket: ReadTicket, index: Index, outbox: &mut Outbox) {
        assert!(self.is_waiting(ticket), "only a waiting ticket is confirmed");
        outbox.reads.push(ReadReady { ticket, index });
        self.confirmed = ticket.0;
    }
}

/// The read rounds of a leader. They are dropped when the leader steps down. Local reads remain in
/// [`LocalReads`], and other members retry with the next leader.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Rounds {
    /// The number of the newest round in this term, or 0 before the first.
    pub(crate) number: u64,
    /// The round in progress.
    current: Option<Round>,
    /// The readers waiting for the next round.
    next: Readers,
    /// The peers that confirmed the last finished round.
    prompt: Vec<NodeId>,
    /// The time until which a new round first asks only the peers in `prompt`.
    busy_until: Instant,
    /// The time at which the current round also asks the voters outside `prompt`, or `None` if it
    /// has asked all voters.
    widen_at: Option<Instant>,
}

/// A round in progress.
#[derive(Clone, Debug, Hash)]
struct Round {
    /// The commit index at the start of the round, which is after all its reads arrived.
    index: Index,
    readers: Readers,
}

/// The readers waiting for a round. One ticket per member is enough, because a newer ticket covers
/// all older ones.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Readers {
    /// The newest ticket of this member.
    pub(crate) local: Option<ReadTicket>,
    /// The newest tickets of other members.
    pub(crate) remote: Vec<(NodeId, ReadTicket)>,
}

impl Rounds {
    /// Adds a local read to the next round.
    pub(crate) const fn join_local(&mut self, ticket: ReadTicket) {
        self.next.local = Some(ticket);
    }

    /// Adds another member's read to the next round, unless a higher ticket of that member is
    /// waiting. A restarted member may have lower tickets than before, so its request may be
    /// dropped here. The member then resends the request, which joins a later round.
    pub(crate) fn join_remote(&mut self, from: NodeId, ticket: ReadTicket) {
        match self.next.remote.iter_mut().find(|(id, _)| *id == from) {
            Some((_, waiting)) => *waiting = ticket.max(*waiting),
            None => self.next.remote.push((from, ticket)),
        }
    }

    /// Returns whether a round should begin now.
    pub(crate) fn is_due(&self) -> bool {
        self.current.is_none() && (self.next.local.is_some() || !self.next.remote.is_empty())
    }

    /// Returns whether any reads are waiting for the current or the next round.
    pub(crate) const fn has_readers(&self) -> bool {
        self.current.is_some() || self.next.local.is_some() || !self.next.remote.is_empty()
    }

    /// Cancels the current round and returns all waiting readers, so that a lease can confirm them.
    pub(crate) fn take_readers(&mut self) -> Readers {
        let mut readers = core::mem::take(&mut self.next);
        if let Some(round) = self.current.take() {
            readers.local = readers.local.max(round.readers.local);
            readers.remote.extend(round.readers.remote);
        }
        readers
    }

    /// Returns the time at which the current round must ask the remaining voters.
    pub(crate) fn deadline(&self) -> Instant {
        self.widen_at.filter(|_| self.is_in_progress()).unwrap_or(Instant::NEVER)
    }

    pub(crate) const fn is_in_progress(&self) -> bool {
        self.current.is_some()
    }

    /// Starts a round for all waiting readers.
    pub(crate) fn begin(&mut self, index: Index) {
        assert!(self.is_due(), "reads are waiting and no round is in progress");
        self.number += 1;
        self.current = Some(Round { index, readers: core::mem::take(&mut self.next) });
    }

    /// Ends the current round and returns its read index and readers.
    pub(crate) fn finish(&mut self) -> (Index, Readers) {
        let round = self.current.take().expect("a round is in progress");
        (round.index, round.readers)
    }
}
