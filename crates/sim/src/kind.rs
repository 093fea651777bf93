//! The kinds of faults, by name.

use std::fmt;
use std::str::FromStr;

use crate::named::named;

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
        /// a member crashes, and its newest snapshot is damaged while the previous one is intact
        RotSnapshot = "rot-snapshot",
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
