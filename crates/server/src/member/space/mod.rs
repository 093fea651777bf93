//! The member's [`Space`] behind its lock, and the signals of its changes.
//!
//! [`quorate_state::space`] has all decisions. The state machine and `tasks/space` pass it their
//! measurements, and `writes.rs` wakes the writes that wait.

pub(crate) mod readers;
pub(crate) mod texts;
pub(crate) mod writes;

use std::sync::PoisonError;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_node::{MemberInfo, MemberKind};
use quorate_state::space::{Resource, Sizes, Space, Usage};
use quorate_state::{Alarms, ServerState};
use tokio::sync::Notify;
use tokio::time::Instant;

use self::writes::WaitingWrites;
use super::LocalMember;

/// The space of this member, which apply, the calls and the tasks share.
#[derive(Debug)]
pub(crate) struct SharedSpace {
    space: Mutex<Space>,
    /// The origin of all times that `space` receives.
    epoch: Instant,
    waiting: WaitingWrites,
    memory_check: Notify,
    disk_check: Notify,
    /// The signal that the alarms have changed.
    pub(crate) alarms_changed: Notify,
}

impl SharedSpace {
    pub(crate) fn new(space: Space) -> Self {
        Self {
            space: Mutex::new(space),
            epoch: Instant::now(),
            waiting: WaitingWrites::default(),
            memory_check: Notify::new(),
            disk_check: Notify::new(),
            alarms_changed: Notify::new(),
        }
    }

    /// Calls `act` under the lock. Each write needs that lock, so `act` must be short.
    pub(crate) fn with<T>(&self, act: impl FnOnce(&mut Space) -> T) -> T {
        act(&mut self.space.lock())
    }

    /// Works like [`Self::with`], and also passes the current time.
    pub(crate) fn with_time<T>(&self, act: impl FnOnce(&mut Space, Duration) -> T) -> T {
        let now = self.epoch.elapsed();
        self.with(|space| act(space, now))
    }

    /// Returns a copy, from which a report can take several figures that agree.
    pub(crate) fn current(&self) -> Space {
        self.with(|space| space.clone())
    }

    pub(crate) fn usage(&self, resource: Resource) -> Usage {
        self.with(|space| space.usage(resource))
    }

    pub(crate) fn alarms(&self) -> Alarms {
        self.with(|space| space.alarms().clone())
    }

    /// Returns the usage that all topics together may reach.
    pub(crate) fn topics_usage_max(&self) -> u64 {
        self.with(|space| space.topics_usage_max())
    }

    /// Returns whether this member refuses new data, because it is near its memory limit.
    pub(crate) fn is_memory_full(&self) -> bool {
        self.with(|space| space.is_memory_full())
    }

    /// Returns the signal that an alarm for this resource, or a trim of the sessions, is due.
    pub(crate) fn check_due(&self, resource: Resource) -> &Notify {
        match resource {
            Resource::Memory => &self.memory_check,
            Resource::Disk => &self.disk_check,
        }
    }

    /// Measures the state, and wakes the checks that are due.
    pub(super) fn measure(&self, state: &ServerState) {
        let sizes = Sizes::of(state);
        for resource in self.with_time(|space, now| space.on_sizes(now, sizes)) {
            self.check_due(resource).notify_one();
        }
    }
}

impl LocalMember {
    /// Derives the quotas from the current `members`.
    pub(crate) fn update_voters(&self, members: &[MemberInfo]) {
        let voters = members.iter().filter(|info| info.is_voter).map(|voter| voter.id).collect();
        let has_vote = self.node.status().member_kind == MemberKind::Voter;

        self.data.space.with(|space| space.on_voters(voters, has_vote));
        self.exchange_capacities();
    }

    /// Derives the quotas from the peers' capacities, and publishes this member's own if they have
    /// changed.
    pub(crate) fn exchange_capacities(&self) {
        let full_disks = self.node.members_without_space();
        let full_disks = Vec::from_iter(full_disks.iter().map(|id| id.value()));
        let published = self.data.attributes.read().unwrap_or_else(PoisonError::into_inner);

        self.data.own_attributes.send_if_modified(|own| {
            self.data.space.with(|space| space.exchange_capacities(&published, &full_disks, own))
        });
    }

    /// Returns whether an alarm, a full disk or its full memory makes this member reject new data.
    pub(crate) fn rejects_writes(&self) -> bool {
        let space = &self.data.space;
        let has_alarm = space.with(|space| !space.alarms().is_empty());
        has_alarm || space.is_memory_full() || self.node.status().rejects_writes
    }
}
