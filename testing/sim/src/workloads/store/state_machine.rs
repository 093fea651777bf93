//! Adapts the store to the request and response types of the history checkers.

use std::io::{self, Read};

use quorate_replica::{
    Checkpoint, Command, History, ReplyMode, SegmentReader, StateMachine, WriteSnapshot,
};
use quorate_store::{CommandLimits, Reply, RestoreError, Store};

use super::translate;
use crate::checkers::{Checker, ensure, violated};
use crate::history::{Request, Response};

/// The store as a state machine.
#[derive(Debug)]
pub struct StoreMachine {
    pub(crate) store: Store,
    revision: i64,
}

/// The store's reply to a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreReply {
    /// The answer to the client.
    pub(super) response: Response,
    /// The revision that the command created, if any.
    pub(super) made: Option<i64>,
}

impl StoreMachine {
    pub(crate) fn new(limits: CommandLimits) -> Self {
        let store = Store::with_limits(limits);
        Self { revision: store.status().revision, store }
    }

    /// Applies one command, and returns the store's own reply.
    pub(crate) fn execute(&mut self, command: &Command) -> Option<Reply> {
        let reply_mode = match command.reply_mode {
            ReplyMode::Reply => quorate_store::ReplyMode::Reply,
            ReplyMode::NoReply => quorate_store::ReplyMode::NoReply,
        };
        let reply = self.store.apply_in_term(command.term.value(), &command.body, reply_mode);
        let revision = self.store.status().revision;
        ensure!(
            self.revision <= revision,
            Monotonicity,
            "the revision of a store fell from {} to {revision}",
            self.revision
        );
        self.revision = revision;
        reply
    }

    /// Checks that the store holds the same values as a copy of its readable versions.
    pub(crate) fn check_idle(&self) -> Result<(), String> {
        let views = self.store.reader().open_views();
        let (mut bytes, mut copy) = (Vec::new(), Store::new());
        self.store.snapshot().write_to(&mut bytes).map_err(|error| error.to_string())?;
        copy.restore(&mut &bytes[..]).map_err(|error| error.to_string())?;
        // Tombstones may remain for the next checkpoint.
        let sizes = |store: &Store| (store.status().keys, store.status().bytes_live, store.usage());
        let (own, needed) = (sizes(&self.store), sizes(&copy));
        if own == needed && views == 0 {
            return Ok(());
        }
        Err(format!("its store has {views} views, and the sizes {own:?} instead of {needed:?}"))
    }

    fn content_hash(&self) -> [u8; 4] {
        self.store.reader().view().content_hash(0).expect("the revision is current").to_le_bytes()
    }

    /// Answers a read from the current state.
    pub(super) fn read(&self, request: &Request) -> Response {
        let answer = self.store.reader().range(&translate::to_range(request));
        expect_valid(translate::of_range(answer))
    }
}

/// Returns the response, or fails the run if no correct store could have produced it.
fn expect_valid(response: Result<Response, String>) -> Response {
    response.unwrap_or_else(|what| violated(Checker::Linearizability, what))
}

impl StateMachine for StoreMachine {
    type Reply = StoreReply;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<StoreReply>) {
        for command in commands {
            let before = self.revision;
            let reply = self.execute(command);
            let made = (before < self.revision).then_some(self.revision);
            replies.extend(reply.map(|reply| StoreReply {
                response: expect_valid(translate::of_reply(reply)),
                made,
            }));
        }
    }

    fn snapshot(&self) -> WriteSnapshot {
        let store = self.store.snapshot();
        Box::new(move |out| store.write_to(out))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.store.restore(from).map_err(io::Error::from)?;
        self.revision = self.store.status().revision;
        Ok(())
    }

    fn maintain(&mut self) -> bool {
        self.store.free_compacted()
    }

    /// Adds a hash of the content. The digest is only copied, so it cannot reveal a wrong segment.
    fn checkpoint(&mut self, stored: u64) -> Checkpoint {
        let store = self.store.checkpoint(stored.cast_signed());
        let head = [&self.content_hash()[..], &store.head()].concat();
        let history = History {
            revision: store.view().revision().cast_unsigned(),
            bytes: store.bytes_estimate(),
            can_continue: store.can_continue(stored.cast_signed()),
            encode: Box::new(|earlier, stored| store.into_segment(earlier, stored.cast_signed())),
        };
        Checkpoint { head: Box::new(move |out| out.write_all(&head)), history: Some(history) }
    }

    fn restore_checkpoint(
        &mut self,
        segments: Vec<SegmentReader>,
        head: &mut dyn Read,
    ) -> io::Result<()> {
        if segments.is_empty() {
            return self.restore(head);
        }
        let mut expected = [0; 4];
        head.read_exact(&mut expected)?;
        match self.store.restore_segments(segments, head) {
            Ok(()) => self.revision = self.store.status().revision,
            Err(RestoreError::Read(error)) => return Err(error),
            // The checksums were valid, so no fault explains this error.
            Err(error) => violated(Checker::StateMachineSafety, error.to_string()),
        }
        ensure!(
            self.content_hash() == expected,
            StateMachineSafety,
            "the checkpoint at revision {} restored a history that differs from the captured one",
            self.revision
        );
        Ok(())
    }

    fn digest(&self) -> u64 {
        self.store.state_hash()
    }
}
