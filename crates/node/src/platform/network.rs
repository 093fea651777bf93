//! The network and the disks of a test cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_log::MemDisk;

use super::hang::Checkpoints;
use crate::transport::memory::Switch;

/// A network in memory, with a disk in memory for each member. `testing/mod.rs` adds the method
/// [`Self::builder`].
#[derive(Clone)]
pub struct Network {
    /// The numbers of the initial members.
    pub(crate) founders: Arc<[u64]>,
    pub(crate) switch: Switch,
    state: Arc<Mutex<State>>,
}

struct State {
    /// The disks by member number.
    disks: BTreeMap<u64, MemDisk>,
    /// The controls of the checkpoints, by member number.
    checkpoints: BTreeMap<u64, Checkpoints>,
}

impl Network {
    /// Creates the network of the members 1 to `size`, and their empty disks.
    #[must_use]
    pub fn new(size: u64) -> Self {
        Self::with_members(1..=size)
    }

    /// Creates the network of members with arbitrary ids, and their empty disks.
    #[must_use]
    pub fn with_members(ids: impl IntoIterator<Item = u64>) -> Self {
        let disks: BTreeMap<_, _> = ids.into_iter().map(|id| (id, MemDisk::unrecorded())).collect();
        assert!(!disks.is_empty(), "a cluster needs a member");

        let founders = disks.keys().copied().collect();
        let state = State { disks, checkpoints: BTreeMap::new() };
        Self { founders, switch: Switch::default(), state: Arc::new(Mutex::new(state)) }
    }

    /// Drops all messages between `group` and the other members, and ends any earlier partition.
    pub fn partition(&self, group: impl IntoIterator<Item = u64>) {
        let group: BTreeSet<u64> = group.into_iter().collect();

        // Panic if the test names an unknown member.
        for id in &group {
            self.position(*id);
        }
        self.switch.partition(group);
    }

    /// Returns the disk of a member, for a test that inspects or damages its files.
    #[must_use]
    pub fn disk_of(&self, id: u64) -> MemDisk {
        let disk = self.state.lock().disks.get(&id).cloned();
        disk.unwrap_or_else(|| self.unknown(id))
    }

    /// Gives a new or a stopped member an empty disk.
    pub(crate) fn set_empty_disk(&self, id: u64) {
        self.state.lock().disks.insert(id, MemDisk::unrecorded());
    }

    /// Returns the control with which a test lets the checkpoints of a member hang.
    #[must_use]
    pub fn checkpoints_of(&self, id: u64) -> Checkpoints {
        self.state.lock().checkpoints.entry(id).or_default().clone()
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        self.state.lock().disks.keys().copied().collect()
    }

    /// Returns the position of a member among [`Self::ids`]. Panics if the member is unknown.
    pub(crate) fn position(&self, id: u64) -> usize {
        let position = self.ids().iter().position(|known| *known == id);
        position.unwrap_or_else(|| self.unknown(id))
    }

    fn unknown(&self, id: u64) -> ! {
        panic!("member {id} is unknown; use one of {:?}", self.ids())
    }
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Network").field("members", &self.ids()).finish_non_exhaustive()
    }
}
