//! The output of one poll of a replica.

use quorate_log::{Disk, SyncJob};
use quorate_raft::{Event, ReadTicket};

use crate::checkpoint::job::CheckpointJob;
use crate::machine::apply_job::ApplyJob;
use crate::message::PeerMessage;
use crate::notice::Notice;
use crate::state_machine::RawStateMachine;

/// The work that a replica requests from its driver.
#[derive(Debug)]
pub struct Effects<D: Disk, M, R = <M as RawStateMachine>::Reply> {
    /// The messages to send. They may be lost, duplicated or reordered.
    pub messages: Vec<PeerMessage>,
    /// A log write to run in the background. Pass its result to `Replica::synced`.
    pub job: Option<SyncJob<D>>,
    /// Work on the state machine to run in the background. Pass its result to
    /// `Replica::apply_done`.
    pub apply: Option<ApplyJob<D, M>>,
    /// Jobs to run concurrently in the background. Pass each result to `Replica::checkpoint_done`.
    pub checkpoint_jobs: Vec<CheckpointJob<D>>,
    /// The highest sequence number of the proposals whose outcome is unknown, because an installed
    /// snapshot may contain them. Proposals up to this number receive no reply, unless it is in
    /// `replies`. Those in a [shared session](crate::Proposal::InSharedSession) are retried, and
    /// receive theirs later.
    pub unanswered: Option<u64>,
    /// The replies to proposals, in ascending order of sequence number, except for those of
    /// retried ones. They may include abandoned ones.
    pub replies: Vec<(u64, R)>,
    /// The ticket up to which reads may be served from the current state.
    pub reads: Option<ReadTicket>,
    /// The events of the Raft core, for logs and metrics.
    pub events: Vec<Event>,
    /// The notices for the operator.
    pub notices: Vec<Notice>,
    /// True if the state machine has more work. Handle other pending inputs, then poll again.
    pub more: bool,
}

// This is not derived, because that would require `D: Default` and `M: Default`.
impl<D: Disk, M: RawStateMachine> Default for Effects<D, M> {
    fn default() -> Self {
        Self {
            messages: Vec::new(),
            job: None,
            apply: None,
            checkpoint_jobs: Vec::new(),
            unanswered: None,
            replies: Vec::new(),
            reads: None,
            events: Vec::new(),
            notices: Vec::new(),
            more: false,
        }
    }
}
