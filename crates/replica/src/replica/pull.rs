//! Appends for peers. Entries that have left the log's cache are read in the background.
//!
//! **Invariant.** A peer has at most one read in flight, and receives no later append meanwhile.

use quorate_log::{Block, Disk, Log, ReadError, ReadJob};
use quorate_raft::{EntryId, Envelope, Index, Instant, Message, NodeId, Sizes, Term};

use crate::error::Fatal;
use crate::message::{Append, Body, PeerMessage};
use crate::replica::Replica;
use crate::state_machine::RawStateMachine;

/// The result of [`Replica::pull`].
#[derive(Debug)]
pub enum Pulled<D: Disk> {
    /// A message to send.
    Message(PeerMessage),
    /// An append whose entries must first be read from disk.
    Read(AppendJob<D>),
}

/// A disk read for an append. Pass its result to [`Replica::append_read`].
#[derive(Debug)]
#[must_use = "the peer receives no entries until the job has run"]
pub struct AppendJob<D: Disk> {
    header: AppendHeader,
    read: ReadJob<D>,
}

/// The result of an [`AppendJob`].
#[derive(Debug)]
pub struct AppendRead {
    header: AppendHeader,
    blocks: Result<Vec<Block>, ReadError>,
}

/// An append without its entries.
#[derive(Debug)]
struct AppendHeader {
    to: NodeId,
    term: Term,
    previous: EntryId,
    commit_index: Index,
}

impl<D: Disk> AppendJob<D> {
    /// Runs the job, blocking on the disk.
    #[must_use]
    pub fn run(self) -> AppendRead {
        AppendRead { header: self.header, blocks: self.read.run() }
    }
}

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    /// Returns the next append for `peer`. Call it when the connection can accept a message.
    /// Returns `None` if there is nothing to send or the in-flight limit is reached.
    ///
    /// # Errors
    /// Fails if the log cannot be read. The member must then stop.
    pub fn pull(&mut self, now: Instant, peer: NodeId) -> Result<Option<Pulled<D>>, Fatal> {
        // Send nothing while a read for this peer runs. A later append would overtake the one that
        // is being read, and the peer would reject it.
        if self.reading_for.contains(&peer) {
            return Ok(None);
        }

        let sizes = LogSizes(&self.consensus.log);
        let Some(envelope) = self.consensus.raft.pull(now, peer, &sizes) else {
            return Ok(None);
        };

        let Envelope { to, term, message, .. } = envelope;
        let Message::Append(append) = message else {
            // The peer needs a snapshot instead of entries.
            let body = Body::Raft(message);
            return Ok(Some(Pulled::Message(self.message(to, term, body))));
        };

        // Read the entries without a size limit. The core has already limited the append, and
        // assumes that all of its entries are sent.
        let previous = append.previous;
        let commit_index = append.commit_index;
        let read = self.log().begin_read(previous.index.next(), append.last().next(), u64::MAX)?;
        let job = AppendJob { header: AppendHeader { to, term, previous, commit_index }, read };
        if job.read.is_cached() {
            // This read needs no disk, so it cannot block the caller.
            let done = job.run();
            let message = self.append_read(done)?;
            return Ok(message.map(Pulled::Message));
        }

        self.reading_for.insert(peer);
        Ok(Some(Pulled::Read(job)))
    }

    /// Works like [`Self::pull`], but reads from disk on this thread.
    ///
    /// # Errors
    /// Fails like [`Self::pull`].
    pub fn pull_blocking(
        &mut self,
        now: Instant,
        peer: NodeId,
    ) -> Result<Option<PeerMessage>, Fatal> {
        match self.pull(now, peer)? {
            None => Ok(None),
            Some(Pulled::Message(message)) => Ok(Some(message)),
            Some(Pulled::Read(job)) => self.append_read(job.run()),
        }
    }

    /// Handles the result of an [`AppendJob`]. Returns the append, unless it is obsolete.
    ///
    /// # Errors
    /// Fails if the log cannot be read. The member must then stop.
    pub fn append_read(&mut self, read: AppendRead) -> Result<Option<PeerMessage>, Fatal> {
        let AppendHeader { to, term, previous, commit_index } = read.header;
        self.reading_for.remove(&to);

        // Drop the append if its entries were compacted during the read, or if the term has
        // changed. To the core, this looks like a lost message, from which it recovers.
        let is_compacted = read.blocks.is_err() && previous.index < self.log().base().index;
        if is_compacted || term != self.consensus.raft.term() {
            return Ok(None);
        }

        let body = Body::Append(Append { previous, blocks: read.blocks?, commit_index });
        Ok(Some(self.message(to, term, body)))
    }

    fn message(&self, to: NodeId, term: Term, body: Body) -> PeerMessage {
        PeerMessage { from: self.raft().id(), to, term, history: self.history(), body }
    }
}

/// The core's view of the log, which consists of entry sizes only.
struct LogSizes<'a, D: Disk>(&'a Log<D>);

impl<D: Disk> Sizes for LogSizes<'_, D> {
    fn fit(&self, first: Index, count_max: u64, bytes_max: u64) -> (u64, u64) {
        self.0.fit(first, count_max, bytes_max)
    }
}
