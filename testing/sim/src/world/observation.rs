//! The record of one event, for a program that explains it.

use quorate_raft::{Event as CoreEvent, Index, NodeId};
use quorate_replica::{Notice, PeerMessage};

/// Something that happened during an event, and that the state afterwards does not show.
#[doc(hidden)]
#[derive(Debug)]
pub enum Observation {
    /// A decision of the Raft core.
    Core(CoreEvent),
    /// A message to a peer.
    Sent(PeerMessage),
    /// An answer to a client.
    Answered { attempt: usize },
    /// The following answer is the saved reply to an earlier attempt.
    Repeated,
    /// A finished snapshot, with its last index.
    SnapshotTaken(Index),
    /// The leader's discovery that a member has a new data directory.
    DirectoryReplaced(NodeId),
    /// The reason for the rejection of a membership change.
    ChangeRejected(String),
    /// Any other notice of a member.
    Other,
}

impl Observation {
    pub(crate) const fn of_notice(notice: &Notice) -> Self {
        if let Notice::Taken { last_included, .. } = notice {
            Self::SnapshotTaken(last_included.index)
        } else if let Notice::Replaced { member } = notice {
            Self::DirectoryReplaced(*member)
        } else {
            Self::Other
        }
    }
}
