//! Helpers that inspect, copy and crash an in-memory disk.

use quorate_log::{Choices, Disk, Fault, MemDisk, OperationKind};

/// Names for the crashes and faults that most tests need.
pub trait MemDiskExt {
    /// Returns the disk after a crash that loses everything that was not synced.
    fn crash_losing_unsynced(&self) -> MemDisk;

    /// Returns the disk after a crash in which all unsynced writes have reached the device.
    fn crash_keeping_unsynced(&self) -> MemDisk;

    /// Returns one disk for each possible outcome of a crash.
    fn all_crashes(&self) -> Vec<MemDisk>;

    /// Makes the next operation of `kind` fail.
    fn fail_next(&self, kind: OperationKind, fault: Fault);

    /// Flips the bits of `mask` in one byte of a file. Panics if that byte does not exist.
    fn flip_bits(&self, name: &str, offset: u64, mask: u8);
}

impl MemDiskExt for MemDisk {
    fn crash_losing_unsynced(&self) -> MemDisk {
        self.crash(&mut Choices::first())
    }

    fn crash_keeping_unsynced(&self) -> MemDisk {
        self.crash(&mut Choices::last())
    }

    fn all_crashes(&self) -> Vec<MemDisk> {
        let mut choices = Choices::first();
        let mut crashes = vec![self.crash(&mut choices)];

        while choices.advance() {
            crashes.push(self.crash(&mut choices));
        }

        crashes
    }

    fn fail_next(&self, kind: OperationKind, fault: Fault) {
        self.fail(kind, 0, fault);
    }

    fn flip_bits(&self, name: &str, offset: u64, mask: u8) {
        let is_flipped = self.rot(name, offset, mask);
        assert!(is_flipped, "{name} has no byte at offset {offset}");
    }
}

/// Returns a new disk on which the visible files of `disk` are durable.
pub fn copy(disk: &MemDisk) -> MemDisk {
    let copy = MemDisk::new();

    for name in disk.list().unwrap() {
        copy.set_content(&name, disk.content(&name).unwrap());
    }

    copy
}

/// Returns the segment names in order.
pub fn segments(disk: &MemDisk) -> Vec<String> {
    disk.list().unwrap().into_iter().filter(|name| name.ends_with(".seg")).collect()
}

/// Returns the segment names in order, without a last one that is only preallocated.
pub fn written_segments(disk: &MemDisk) -> Vec<String> {
    let mut names = segments(disk);
    names.retain(|name| disk.content(name).unwrap().iter().any(|&byte| byte != 0));
    names
}
