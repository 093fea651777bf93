//! The store and the topics as one state machine, as in a server.

use std::io::{self, Read};

use quorate_queue::{MAGIC, Topics, is_command, load};
use quorate_replica::{Checkpoint, Command, ReplyMode, SegmentReader, StateMachine, WriteSnapshot};

use super::topics::{Answer, Query};
use crate::checkers::ensure;
use crate::workloads::store::{StoreMachine, StoreReply};

/// The byte before a store command whose reply is not translated for the history checkers.
pub(super) const TAG_RAW: u8 = 0x7f;

/// The combined state machine. The first byte of a command selects the store or the topics.
#[derive(Debug)]
pub struct ServerMachine {
    pub(super) store: StoreMachine,
    topics: Topics,
}

/// The reply to a command.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// A reply from the store.
    Store(StoreReply),
    /// A reply from the topics.
    Topics(quorate_queue::Reply),
    /// The store's own reply.
    Raw(Box<quorate_store::Reply>),
}

impl ServerMachine {
    pub(super) fn new(store: StoreMachine) -> Self {
        Self { store, topics: Topics::new() }
    }

    /// Writes the topics first, because the store reads to the end of the snapshot.
    fn followed_by(&self, store: WriteSnapshot) -> WriteSnapshot {
        let topics = self.topics.snapshot();
        Box::new(move |out| {
            topics.write_to(out)?;
            store(out)
        })
    }

    /// Answers a query about topics from the current state.
    pub(super) fn query(&self, query: &Query) -> Answer {
        let reader = self.topics.reader();
        match query {
            Query::Topics => Answer::Topics(reader.topics()),
            Query::Length { topic } => Answer::Length(reader.length(topic)),
            Query::Peek { topic, max } => Answer::Peek(reader.peek(topic, *max)),
        }
    }
}

/// Checks that a reply survives its encoding, as it must in a server's sessions.
fn check_encoding(reply: &quorate_store::Reply) {
    let mut bytes = Vec::new();
    reply.encode(&mut bytes);
    let decoded = quorate_store::Reply::decode(&bytes);
    ensure!(
        decoded.as_ref() == Some(reply) && bytes.len() == reply.encoded_len(),
        AtMostOnce,
        "a session would repeat the reply {reply:?} as {decoded:?}"
    );
}

impl StateMachine for ServerMachine {
    type Reply = Reply;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<Reply>) {
        for command in commands {
            if is_command(&command.body) {
                let reply_mode = match command.reply_mode {
                    ReplyMode::Reply => quorate_queue::ReplyMode::Reply,
                    ReplyMode::NoReply => quorate_queue::ReplyMode::NoReply,
                };
                replies.extend(self.topics.apply(&command.body, reply_mode).map(Reply::Topics));
            } else if command.body.first() == Some(&TAG_RAW) {
                let reply =
                    self.store.execute(&Command { body: command.body.slice(1..), ..*command });
                reply.iter().for_each(check_encoding);
                replies.extend(reply.map(Box::new).map(Reply::Raw));
            } else {
                let mut store_replies = Vec::new();
                self.store.apply(std::slice::from_ref(command), &mut store_replies);
                replies.extend(store_replies.into_iter().map(Reply::Store));
            }
        }
    }

    fn maintain(&mut self) -> bool {
        self.store.maintain()
    }

    fn snapshot(&self) -> WriteSnapshot {
        self.followed_by(self.store.snapshot())
    }

    fn checkpoint(&mut self, stored: u64) -> Checkpoint {
        let Checkpoint { head, history } = self.store.checkpoint(stored);
        Checkpoint { head: self.followed_by(head), history }
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.restore_checkpoint(Vec::new(), from)
    }

    fn restore_checkpoint(
        &mut self,
        segments: Vec<SegmentReader>,
        from: &mut dyn Read,
    ) -> io::Result<()> {
        let mut magic = [0; MAGIC.len()];
        from.read_exact(&mut magic)?;
        if magic != MAGIC {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "not a snapshot of topics"));
        }
        let topics = load(from)?;
        self.store.restore_checkpoint(segments, from)?;
        self.topics.replace(topics);
        Ok(())
    }

    fn digest(&self) -> u64 {
        self.store.digest() ^ self.topics.state_hash()
    }
}
