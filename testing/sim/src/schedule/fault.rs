//! The faults of a schedule, and their kinds.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::faults::{ChangeKind, NEWEST};
use crate::runner::named;
use crate::world::Time;

/// The upper limit for the numbers in a fault: ten years in microseconds.
const NUMBER_MAX: u64 = 10 * 365 * 24 * 3600 * 1_000_000;

/// The upper limit for a disk's slowdown factor and a clock's rate.
const SCALE_MAX: u64 = 1_000_000;

/// A scheduled fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// The time of the fault, in microseconds since the start of the run.
    pub at: Time,
    /// The effect of the fault.
    #[serde(flatten)]
    pub action: Action,
}

/// The effect of a fault. Members are numbered from 1, and times are in microseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case", deny_unknown_fields)]
pub enum Action {
    /// The process crashes after `steps` steps and restarts after `down`.
    Crash {
        /// The affected member.
        member: usize,
        /// The number of steps before the crash.
        steps: u32,
        /// The downtime.
        down: Time,
        /// The seed that selects the unsynced writes that survive.
        salt: u32,
    },
    /// All processes crash.
    CrashAll {
        /// The maximum downtime.
        down: Time,
        /// The seed that selects the restart times and the unsynced writes that survive.
        salt: u32,
    },
    /// The next leaders crash shortly after their election.
    CrashElected {
        /// The number of leaders that crash.
        times: u32,
        /// The maximum number of steps before each crash.
        steps: u32,
        /// The maximum downtime.
        down: Time,
        /// The seed that selects the steps, the downtimes and the unsynced writes that survive.
        salt: u32,
    },
    /// The leader crashes or pauses. In the following election, some members crash right after
    /// voting.
    CrashVoters {
        /// The maximum downtime.
        down: Time,
        /// The duration.
        lasting: Time,
        /// The seed that selects the unsynced writes that survive. If the seed is even, the leader
        /// pauses instead of crashing.
        salt: u32,
    },
    /// The leader is cut off from all others.
    CutLeader {
        /// If true, messages to the leader are dropped.
        #[serde(rename = "deaf")]
        inbound: bool,
        /// If true, messages from the leader are dropped.
        #[serde(rename = "dumb")]
        outbound: bool,
        /// If true, messages to the leader are held until the fault ends. If leases are enabled and
        /// `outbound` is set, each message is delayed by a fixed time instead.
        late: bool,
        /// If true, the leader's clock runs at the rate `clock_slowest`, which may be 0.
        stopped: bool,
        /// The duration.
        lasting: Time,
    },
    /// A member is cut off until it needs a snapshot. Snapshot transfers to that member are then
    /// interrupted.
    CutTransfer {
        /// The affected member.
        member: usize,
        /// The maximum number of interruptions.
        times: u32,
        /// The maximum duration of one interruption.
        down: Time,
        /// The total duration of the cut and the interruptions.
        lasting: Time,
    },
    /// The process shuts down cleanly and restarts.
    Restart {
        /// The affected member.
        member: usize,
        /// The downtime.
        down: Time,
    },
    /// The leader starts a leadership transfer. In runs with leases, later messages to the old
    /// leader are often delayed.
    Transfer {
        /// The target, or 0 to let the leader choose.
        to: usize,
        /// The time for which the leader's messages to the target are held, including `TimeoutNow`.
        /// At the end of that time, a second transfer may start.
        lasting: Time,
    },
    /// The process pauses.
    Pause {
        /// The affected member.
        member: usize,
        /// The duration.
        lasting: Time,
    },
    /// The first start of the process is delayed.
    Late {
        /// The affected member.
        member: usize,
        /// The delay.
        down: Time,
    },
    /// The process crashes, loses its disk, and restarts with a new data directory. The fault is
    /// skipped if too few disks would remain.
    Wipe {
        /// The affected member.
        member: usize,
        /// The downtime.
        down: Time,
    },
    /// The data directory is copied. Later the process crashes, and starts from that copy. The
    /// fault is only a crash unless a leader with proof reaches the copy during the downtime.
    OldCopy {
        /// The affected member.
        member: usize,
        /// The age of the copy at the crash.
        lasting: Time,
        /// The seed for the unsynced writes in the copy, and for the crash.
        salt: u32,
    },
    /// Links drop all messages.
    Cut {
        /// The links, as pairs of sender and receiver.
        links: Vec<(usize, usize)>,
        /// The duration.
        lasting: Time,
    },
    /// A link holds all messages until the fault ends.
    Clog {
        /// The sender.
        from: usize,
        /// The receiver.
        to: usize,
        /// The duration.
        lasting: Time,
    },
    /// A link has a low bandwidth.
    SlowLink {
        /// The sender.
        from: usize,
        /// The receiver.
        to: usize,
        /// The bandwidth in bytes per second.
        bandwidth: u64,
        /// The duration.
        lasting: Time,
    },
    /// The connection between two members breaks and is established again.
    Reset {
        /// One end.
        from: usize,
        /// The other end.
        to: usize,
    },
    /// A byte on the disk changes.
    Rot {
        /// The affected member.
        member: usize,
        /// The seed that selects the byte.
        salt: u32,
    },
    /// The process crashes. If the member can recover from an older snapshot, a byte of its newest
    /// snapshot changes. With one salt in eight, the process keeps running, and any file of its
    /// checkpoints changes instead.
    RotSnapshot {
        /// The affected member.
        member: usize,
        /// The downtime.
        down: Time,
        /// The seed that selects the byte and the surviving writes.
        salt: u32,
    },
    /// A value file changes, becomes unreadable or disappears. The member must repair it without
    /// help from an operator. The fault is skipped if too few intact disks would remain.
    RotValues {
        /// The affected member.
        member: usize,
        /// The seed that selects the file and its damage.
        salt: u32,
    },
    /// An operator requests a snapshot.
    Snapshot {
        /// The affected member.
        member: usize,
    },
    /// Members crash shortly after a snapshot has replaced or compacted their log. Some crash again
    /// during the recovery.
    CrashInstalling {
        /// The maximum downtime.
        down: Time,
        /// The duration.
        lasting: Time,
    },
    /// The process crashes, and the power fails again during the recovery.
    CrashStarting {
        /// The affected member.
        member: usize,
        /// The downtime.
        down: Time,
        /// The seed that selects the moment of the second crash and the surviving writes.
        salt: u32,
    },
    /// The process stops and loses one file. The loss is skipped if too few disks would remain.
    LoseFile {
        /// The affected member.
        member: usize,
        /// The downtime.
        down: Time,
        /// The seed that selects the file, and a crash or a clean shutdown.
        salt: u32,
    },
    /// A sector of the disk cannot be read.
    Unreadable {
        /// The affected member.
        member: usize,
        /// The seed that selects the sector.
        salt: u32,
    },
    /// A write lands at the wrong offset.
    Misdirect {
        /// The affected member.
        member: usize,
        /// The seed that selects the write and the offset.
        salt: u32,
    },
    /// A write never reaches the disk, though it was synced.
    LostWrite {
        /// The affected member.
        member: usize,
        /// The seed that selects the write.
        salt: u32,
    },
    /// The disk fails, either once or until the process restarts.
    SyncError {
        /// The affected member.
        member: usize,
        /// The seed that selects the operation and the failure mode.
        salt: u32,
    },
    /// The disk is almost full.
    DiskFull {
        /// The affected member.
        member: usize,
        /// The free space in bytes.
        left: u64,
        /// The duration.
        lasting: Time,
    },
    /// The disk is slow.
    SlowDisk {
        /// The affected member.
        member: usize,
        /// The slowdown factor. With 0, the disk stalls.
        factor: u64,
        /// The duration.
        lasting: Time,
    },
    /// The clock jumps.
    ClockJump {
        /// The affected member.
        member: usize,
        /// The offset, which is negative for a jump backwards.
        by: i64,
    },
    /// The clock runs at the wrong rate.
    ClockRate {
        /// The affected member.
        member: usize,
        /// The rate in thousandths. With 0, the clock stops.
        rate: u64,
        /// The duration.
        lasting: Time,
    },
    /// An operator requests a membership change.
    Change {
        /// The kind of change.
        #[serde(rename = "wish")]
        change: ChangeKind,
        /// If true, the request may be sent to any member instead of the leader.
        of_any: bool,
        /// The time for which a rejected request is retried.
        lasting: Time,
        /// The downtime of the member that crashes right after the change is accepted. With 0, no
        /// member crashes.
        down: Time,
        /// The seed that selects the affected members.
        salt: u32,
    },
    /// The process ends, and restarts with a program that supports another version.
    Upgrade {
        /// The affected member.
        member: usize,
        /// The number of the program, from 0 to 7. Each member begins with 0, the oldest one.
        program: usize,
        /// The downtime.
        down: Time,
        /// The seed that selects a crash or a clean shutdown.
        salt: u32,
    },
    /// An operator asks the leader to raise the cluster version.
    Finalize {
        /// The time for which a rejected request is retried.
        lasting: Time,
        /// The maximum downtime of a member that is rolled back or crashes right after the request
        /// is accepted. With 0, no member does.
        down: Time,
        /// The seed that selects that member.
        salt: u32,
    },
}

impl Fault {
    /// Validates the fault for a cluster of `members` members.
    pub(crate) fn check(&self, members: usize) -> Result<(), String> {
        let numbers = [self.at, self.action.time().unwrap_or(0), self.action.other_number()];
        if let Some(number) = numbers.into_iter().find(|number| *number > NUMBER_MAX) {
            return Err(format!(
                "the fault at {} has a value that is too large: {number}",
                self.at
            ));
        }

        if let Action::Upgrade { program, .. } = self.action
            && NEWEST < program
        {
            return Err(format!("the fault at {} names program {program} of {NEWEST}", self.at));
        }

        let names = self.action.names();
        match names.into_iter().find(|member| !(1..=members).contains(member)) {
            Some(member) => {
                Err(format!("the fault at {} names member {member} of {members}", self.at))
            }
            None => Ok(()),
        }
    }
}

impl Action {
    /// Returns the members that the fault names. Some faults select a member only when they occur.
    pub(crate) fn names(&self) -> Vec<usize> {
        let mut names = Vec::new();
        self.clone().for_each_name(|member| names.push(*member));
        names
    }

    /// Calls `act` with each member that the fault names.
    pub(crate) fn for_each_name(&mut self, mut act: impl FnMut(&mut usize)) {
        match self {
            Self::CrashAll { .. }
            | Self::CrashElected { .. }
            | Self::CrashVoters { .. }
            | Self::CutLeader { .. }
            | Self::Change { .. }
            | Self::Finalize { .. }
            | Self::CrashInstalling { .. }
            | Self::Transfer { to: 0, .. } => {}
            Self::Transfer { to, .. } => act(to),
            Self::Crash { member, .. }
            | Self::CutTransfer { member, .. }
            | Self::Restart { member, .. }
            | Self::Upgrade { member, .. }
            | Self::Pause { member, .. }
            | Self::Wipe { member, .. }
            | Self::OldCopy { member, .. }
            | Self::Late { member, .. }
            | Self::Rot { member, .. }
            | Self::RotValues { member, .. }
            | Self::RotSnapshot { member, .. }
            | Self::Snapshot { member }
            | Self::CrashStarting { member, .. }
            | Self::LoseFile { member, .. }
            | Self::Unreadable { member, .. }
            | Self::Misdirect { member, .. }
            | Self::LostWrite { member, .. }
            | Self::SyncError { member, .. }
            | Self::DiskFull { member, .. }
            | Self::SlowDisk { member, .. }
            | Self::ClockJump { member, .. }
            | Self::ClockRate { member, .. } => act(member),
            Self::Clog { from, to, .. }
            | Self::SlowLink { from, to, .. }
            | Self::Reset { from, to } => {
                act(from);
                act(to);
            }
            Self::Cut { links, .. } => {
                for (from, to) in links {
                    act(from);
                    act(to);
                }
            }
        }
    }

    /// Returns the duration, or `None` for an instantaneous fault.
    pub(crate) fn time(&self) -> Option<Time> {
        self.clone().time_mut().copied()
    }

    pub(crate) fn time_mut(&mut self) -> Option<&mut Time> {
        match self {
            Self::Crash { down: time, .. }
            | Self::CrashAll { down: time, .. }
            | Self::CrashElected { down: time, .. }
            | Self::CrashVoters { lasting: time, .. }
            | Self::CutLeader { lasting: time, .. }
            | Self::CutTransfer { lasting: time, .. }
            | Self::RotSnapshot { down: time, .. }
            | Self::CrashInstalling { lasting: time, .. }
            | Self::CrashStarting { down: time, .. }
            | Self::LoseFile { down: time, .. }
            | Self::Transfer { lasting: time, .. }
            | Self::Restart { down: time, .. }
            | Self::Upgrade { down: time, .. }
            | Self::Finalize { lasting: time, .. }
            | Self::Wipe { down: time, .. }
            | Self::OldCopy { lasting: time, .. }
            | Self::Late { down: time, .. }
            | Self::Pause { lasting: time, .. }
            | Self::Cut { lasting: time, .. }
            | Self::Clog { lasting: time, .. }
            | Self::SlowLink { lasting: time, .. }
            | Self::DiskFull { lasting: time, .. }
            | Self::SlowDisk { lasting: time, .. }
            | Self::Change { lasting: time, .. }
            | Self::ClockRate { lasting: time, .. } => Some(time),
            Self::Reset { .. }
            | Self::Snapshot { .. }
            | Self::Rot { .. }
            | Self::RotValues { .. }
            | Self::Unreadable { .. }
            | Self::Misdirect { .. }
            | Self::LostWrite { .. }
            | Self::SyncError { .. }
            | Self::ClockJump { .. } => None,
        }
    }

    /// Returns the fault's parameter, apart from its duration, that must not exceed `NUMBER_MAX`.
    /// Disk factors and clock rates are scaled up, so that their effective limit is `SCALE_MAX`.
    fn other_number(&self) -> u64 {
        match self {
            Self::CrashVoters { down, .. }
            | Self::CutTransfer { down, .. }
            | Self::CrashInstalling { down, .. }
            | Self::Finalize { down, .. }
            | Self::Change { down, .. } => *down,
            Self::SlowDisk { factor: scale, .. } | Self::ClockRate { rate: scale, .. } => {
                scale.saturating_mul(NUMBER_MAX / SCALE_MAX)
            }
            Self::ClockJump { by, .. } => by.unsigned_abs(),
            Self::SlowLink { bandwidth, .. } => *bandwidth,
            Self::Crash { .. }
            | Self::CrashAll { .. }
            | Self::CrashElected { .. }
            | Self::CutLeader { .. }
            | Self::Restart { .. }
            | Self::Upgrade { .. }
            | Self::Transfer { .. }
            | Self::Pause { .. }
            | Self::Cut { .. }
            | Self::Clog { .. }
            | Self::DiskFull { .. }
            | Self::Wipe { .. }
            | Self::OldCopy { .. }
            | Self::Late { .. }
            | Self::Reset { .. }
            | Self::Rot { .. }
            | Self::RotValues { .. }
            | Self::RotSnapshot { .. }
            | Self::Snapshot { .. }
            | Self::CrashStarting { .. }
            | Self::LoseFile { .. }
            | Self::Unreadable { .. }
            | Self::Misdirect { .. }
            | Self::LostWrite { .. }
            | Self::SyncError { .. } => 0,
        }
    }
}

named! {
    /// A kind of fault. Each run sets the frequency of each kind separately.
    pub enum Kind {
        /// messages between members are lost
        Loss = "loss",
        /// messages between members arrive twice
        Duplicate = "duplicate",
        /// old messages arrive again, even after restarts and elections
        Replay = "replay",
        /// messages are delayed at random and reordered
        Jitter = "jitter",
        /// bits flip in transit, so a frame fails its checksum and the connection breaks
        Damage = "damage",
        /// a link holds all messages for a while, then delivers them at once
        Clog = "clog",
        /// links have a low bandwidth, and clients write large values
        SlowLink = "slow-link",
        /// the members split into groups that cannot reach each other
        Partition = "partition",
        /// some members can receive messages but cannot send any
        OneWay = "one-way",
        /// single links are cut, in one direction or both
        Partial = "partial",
        /// the leader is cut off in one direction or both, often with its clock stopped
        CutLeader = "cut-leader",
        /// connections break and reconnect, and messages in transit are lost
        Reset = "reset",
        /// a member crashes at any step and loses unsynced writes
        Crash = "crash",
        /// all members crash at once
        CrashAll = "crash-all",
        /// a member crashes repeatedly, shortly after each start
        CrashLoop = "crash-loop",
        /// several leaders in a row crash shortly after their election
        CrashElected = "crash-elected",
        /// the leader crashes or pauses, then voters and candidates crash
        CrashVoters = "crash-voters",
        /// a member shuts down cleanly and restarts
        Restart = "restart",
        /// a leader transfers its leadership, and its message to the target may be delayed
        Transfer = "transfer",
        /// a member pauses while its clock keeps running
        Pause = "pause",
        /// a member loses its disk and restarts with a new data directory
        Wipe = "wipe",
        /// a member restarts from an old copy of its data directory
        OldCopy = "old-copy",
        /// the first start of some members is delayed by seconds or hours
        Late = "late",
        /// a byte on a disk changes
        Rot = "rot",
        /// a sector of a disk cannot be read
        Unreadable = "unreadable",
        /// a write lands at the wrong offset in its file
        Misdirect = "misdirect",
        /// a write is acknowledged and synced, but never reaches the disk
        LostWrite = "lost-write",
        /// a sync or a write fails
        SyncError = "sync-error",
        /// a disk has no space left
        DiskFull = "disk-full",
        /// a disk is many times slower
        SlowDisk = "slow-disk",
        /// a disk stalls for a while
        StalledDisk = "stalled-disk",
        /// a clock jumps, up to a year, forwards or backwards
        ClockJump = "clock-jump",
        /// a clock runs at half to double speed
        ClockDrift = "clock-drift",
        /// a clock stops
        ClockStop = "clock-stop",
        /// members are added, promoted, demoted, replaced and removed, including the leader
        Membership = "membership",
        /// a member is cut off until it needs a snapshot, whose transfer is interrupted
        CutTransfer = "cut-transfer",
        /// a snapshot is damaged: usually the newest one of a member that crashes
        RotSnapshot = "rot-snapshot",
        /// an operator requests a snapshot, and snapshot jobs may outlast an election
        Snapshot = "snapshot",
        /// members crash just after a snapshot has replaced or compacted their log
        CrashInstalling = "crash-installing",
        /// a member crashes, and crashes again during its recovery
        CrashStarting = "crash-starting",
        /// a stopped member loses one file
        LoseFile = "lose-file",
        /// members are upgraded and rolled back in turn, and the cluster version is raised
        Upgrade = "upgrade",
    }
}

impl Kind {
    /// Returns whether this kind can destroy synced data.
    pub(crate) const fn is_damage(self) -> bool {
        matches!(self, Self::Rot | Self::Unreadable | Self::Misdirect | Self::LostWrite)
    }

    /// Returns the position of this kind in [`Self::ALL`].
    pub(crate) const fn position(self) -> usize {
        self as usize
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Kind {
    type Err = ();

    fn from_str(name: &str) -> Result<Self, ()> {
        Self::ALL.iter().copied().find(|kind| kind.name() == name).ok_or(())
    }
}
