//! The state machine as the driver sees it, without its type.
//!
//! The driver, the replica and the transport are therefore compiled once, in this crate. A change
//! of a program compiles only the thin wrapper below.

use std::any::Any;
use std::io::{self, Read};

use bytes::Bytes;
use quorate_raft::Index;
use quorate_replica::{
    Checkpoint, Command, DeltaReader, Failure, OnDiskStatus, RawStateMachine, ResourceStatus,
    ValueFile, ValueStore, Version, WriteSnapshot,
};

/// The reply of a [`Machine`]. The handle that has proposed the command knows its type.
pub(crate) type AnyReply = Box<dyn Any + Send>;

/// A state machine of any type.
pub(crate) struct Machine {
    inner: Box<dyn Erased>,
}

impl Machine {
    pub(crate) fn new<M>(machine: M) -> Self
    where
        M: RawStateMachine<Reply: Send + 'static> + Send + 'static,
    {
        Self { inner: Box::new(Boxing { inner: machine, replies: Vec::new() }) }
    }

    /// Returns the state machine that [`Self::new`] has received.
    pub(crate) fn downcast<M: 'static>(&self) -> &M {
        self.inner.original().downcast_ref().expect("a handle has the type of its state machine")
    }
}

trait Erased: RawStateMachine<Reply = AnyReply> + Send {
    fn original(&self) -> &dyn Any;
}

/// The wrapper that boxes each reply.
struct Boxing<M: RawStateMachine> {
    inner: M,
    /// A reusable buffer for the replies of `inner`.
    replies: Vec<M::Reply>,
}

impl<M: RawStateMachine<Reply: Send + 'static> + Send + 'static> Erased for Boxing<M> {
    fn original(&self) -> &dyn Any {
        &self.inner
    }
}

/// Defines the methods that only call those of the field `inner`.
macro_rules! forwarded_methods {
    () => {
        forwarded_methods! { [&]
            snapshot() -> WriteSnapshot;
            version() -> u32;
            on_disk() -> Option<OnDiskStatus>;
            fork_command() -> Option<Bytes>;
            digest() -> u64;
            resource_status() -> ResourceStatus;
            is_short(command: &Bytes) -> bool;
            failure() -> Option<Failure>;
        }
        forwarded_methods! { [&mut]
            restore(from: &mut dyn Read) -> io::Result<()>;
            set_version(version: Version) -> ();
            open() -> io::Result<()>;
            commit(first_checkpoint: Index) -> ();
            discard() -> bool;
            maintain() -> bool;
            checkpoint(stored: &[u64]) -> Checkpoint;
            values() -> Option<&mut dyn ValueStore>;
            restore_checkpoint(
                chains: Vec<Vec<DeltaReader>>, values: Vec<ValueFile>, head: &mut dyn Read
            ) -> io::Result<()>;
        }
    };
    ([&] $($name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {$(
        fn $name(&self $(, $argument: $type)*) -> $result {
            self.inner.$name($($argument),*)
        }
    )*};
    ([&mut] $($name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {$(
        fn $name(&mut self $(, $argument: $type)*) -> $result {
            self.inner.$name($($argument),*)
        }
    )*};
}

#[deny(clippy::missing_trait_methods, reason = "a default would hide the inner method")]
impl<M: RawStateMachine<Reply: Send + 'static>> RawStateMachine for Boxing<M> {
    type Reply = AnyReply;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<AnyReply>) {
        self.inner.apply(commands, &mut self.replies);
        replies.extend(self.replies.drain(..).map(|reply| Box::new(reply) as AnyReply));
    }

    forwarded_methods!();
}

#[deny(clippy::missing_trait_methods, reason = "a default would hide the inner method")]
impl RawStateMachine for Machine {
    type Reply = AnyReply;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<AnyReply>) {
        self.inner.apply(commands, replies);
    }

    forwarded_methods!();
}
