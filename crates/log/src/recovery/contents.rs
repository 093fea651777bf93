//! Decides whether a directory holds data, without writing to it.
//!
//! **Invariant.** Damage never makes a log look blank, because a blank log may be deleted.

use std::ops::ControlFlow;

use quorate_raft::Index;

use super::open::{identity_file, io_error};
use super::{Recovery, Window, for_each_candidate, open_segment};
use crate::disk::Disk;
use crate::error::OpenError;
use crate::format::{
    IDENTITY_FILE, IDENTITY_FILE_NEW, IdentityFile, QUARANTINE_FILE, RecordHeader, RecordKind,
    SEAL_FILE, Salt, segment_name, segment_number,
};
use crate::options::Identity;
use crate::snapshot::format::{NameKind, parse_name};

/// The state of the log and the snapshots in a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contents {
    /// There is no log, or its creation was interrupted.
    Empty,
    /// The log has at most the founding entry, and no snapshot is complete.
    Blank(Identity),
    /// The log has further entries, has a snapshot, or is damaged.
    Data(Identity),
    /// A log has existed, but its identity file is missing.
    Unidentified,
}

/// Returns the contents of a directory. Unrelated files, such as `lost+found`, are ignored.
///
/// # Errors
/// Fails if the identity file is damaged or from another version, or if the disk fails.
pub fn contents<D: Disk>(disk: &D) -> Result<Contents, OpenError> {
    let names = disk.list().map_err(io_error(disk, ""))?;
    let segments: Vec<u32> = names.iter().filter_map(|name| segment_number(name)).collect();

    let Some(IdentityFile { identity, salt }) = identity_file(disk)? else {
        let is_unused = is_unused(disk, &names, &segments)?;
        return Ok(if is_unused { Contents::Empty } else { Contents::Unidentified });
    };

    let is_being_quarantined = !names.iter().any(|name| name == IDENTITY_FILE);
    if is_being_quarantined || segments != [1] || names.iter().any(|name| is_snapshot(name)) {
        return Ok(Contents::Data(identity));
    }

    // Treat a log that cannot be read as having data, so that it is not deleted. The member gets
    // the same error when it opens the log, and handles it there.
    let is_blank = is_blank(disk, identity, salt).unwrap_or(false);
    Ok(if is_blank { Contents::Blank(identity) } else { Contents::Data(identity) })
}

/// Returns whether a file belongs to the log or to a checkpoint. A quarantined segment does not.
#[must_use]
pub fn is_log_file(name: &str) -> bool {
    [IDENTITY_FILE, IDENTITY_FILE_NEW, QUARANTINE_FILE, SEAL_FILE].contains(&name)
        || segment_number(name).is_some()
        || parse_name(name).is_some()
}

/// Returns whether a directory without an identity file never held a used log. A quarantined log
/// or any snapshot file, even a partial one, proves that a log existed.
pub(super) fn is_unused<D: Disk>(
    disk: &D,
    names: &[String],
    segments: &[u32],
) -> Result<bool, OpenError> {
    if names.iter().any(|name| parse_name(name).is_some() || name == QUARANTINE_FILE) {
        return Ok(false);
    }

    // Look for a vote, a block, a reset or a second incarnation, each of which proves that the log
    // was used. An interrupted creation leaves only one segment, with the `Opened` record of the
    // first incarnation.
    let shows_use = |header: RecordHeader| {
        matches!(header.kind, RecordKind::HardState | RecordKind::Block | RecordKind::Base)
            || 1 < header.incarnation
    };
    match segments {
        [] => Ok(true),
        [1] => Ok(!has_record(disk, shows_use)?),
        _ => Ok(false),
    }
}

/// Returns whether a file is a complete snapshot. Deltas and value files are excluded, because they
/// are useless until a snapshot lists them.
fn is_snapshot(name: &str) -> bool {
    matches!(parse_name(name), Some((NameKind::Complete, id)) if id.after.is_none())
}

/// Returns whether a log of one segment has at most the founding entry.
fn is_blank<D: Disk>(disk: &D, identity: Identity, salt: Salt) -> Result<bool, OpenError> {
    // As a shortcut, look for a block that starts after entry 1, which proves that the log is not
    // blank. Nearly every log has such a block among its first records, so the full recovery below
    // is rarely needed.
    if has_record(disk, |header| header.kind == RecordKind::Block && 1 < header.first)? {
        return Ok(false);
    }

    let recovery = Recovery::run(disk, identity, salt, &[1])?;
    let first_membership = recovery.memberships.first().map_or(Index::ZERO, |(index, _)| *index);
    Ok(recovery.records.last().index <= first_membership.min(Index::new(1)))
}

/// Returns whether any header in the first segment satisfies `is_wanted`.
///
/// Accepts headers with any salt, because the identity file with the salt may be lost. A forged
/// header does no harm here. It can only lie inside a client's value, and a log with such a value
/// has data anyway.
fn has_record<D: Disk>(
    disk: &D,
    is_wanted: impl Fn(RecordHeader) -> bool,
) -> Result<bool, OpenError> {
    let file = open_segment(disk, 1)?;

    let mut is_found = false;
    let scanned = for_each_candidate(&mut Window::new(&file), 1, 0, |header| {
        is_found = is_wanted(header);
        if is_found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });

    scanned.map_err(io_error(disk, &segment_name(1)))?;
    Ok(is_found)
}
