//! The parts that only quorate's server and its tests need. Semantic versioning does not cover
//! them, so any release may change them.

pub use quorate_log::EntryKind;
pub use quorate_net::Listener;
pub use quorate_raft::{
    Index, LeaseConfig, MemberLabel, Membership, NodeId, ReplicationState, Term,
};
use quorate_replica::sessions::Sessions;
use quorate_replica::typed::Typed;
pub use quorate_replica::{
    Availability, Command, Impairment, Members, OpenError, RawStateMachine, ReplyMode,
    SnapshotPolicy, UnsupportedVersion, UpgradePolicy,
};

pub use crate::config::{Bootstrap, NodeConfig, NodeSettings};
pub use crate::driver::priority::probe_priorities;
pub use crate::driver::timeline::Stages;
pub use crate::handle::RawNode;
pub use crate::ids::{new_directory_id, random_bytes};
pub use crate::membership::change::Change;
pub use crate::metric_table;
pub use crate::platform::Platform;
pub use crate::settings::{Names, Peer};
pub use crate::status::{EntryDetail, NodeDetail, PeerDetail, TimerDetail};
pub use crate::storage::Storage;
use crate::{Node, NodeBuilder, StartError, StateMachine};

/// The texts that scripts wait for in etcd's log.
pub mod log_texts {
    pub use crate::log_texts::*;
}

/// The tables of metrics, and their page.
pub mod metrics {
    #[cfg(feature = "prometheus")]
    pub use crate::handle::series::{add_peers, add_raft};
    pub use crate::metrics::*;
}

/// The steps of a start.
pub mod start {
    pub use crate::start::*;
}

/// The network and the disks in memory.
#[cfg(feature = "testing")]
pub mod testing {
    pub use crate::platform::hang::Checkpoints;
    pub use crate::platform::host::MemoryHost;
    pub use crate::platform::network::Network;
}

/// The start of a member whose state machine applies batches of bytes.
pub trait StartRaw {
    /// Works like [`NodeBuilder::start`].
    fn start_raw<M>(self, machine: M) -> impl Future<Output = Result<RawNode<M>, StartError>>
    where
        M: RawStateMachine<Reply: Send + 'static> + Send + 'static;
}

impl StartRaw for NodeBuilder {
    async fn start_raw<M>(self, machine: M) -> Result<RawNode<M>, StartError>
    where
        M: RawStateMachine<Reply: Send + 'static> + Send + 'static,
    {
        self.start_machine(machine).await
    }
}

/// Returns the member that a typed node wraps.
#[must_use]
pub fn raw<M: StateMachine>(node: &Node<M>) -> &RawNode<Sessions<Typed<M>>> {
    &node.raw
}
