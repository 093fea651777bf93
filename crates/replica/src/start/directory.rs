//! The facts in a data directory, and the steps that replace its contents.
//!
//! **Invariant.** A step that changes several files first writes a marker, and removes it last.
//! While that marker exists, the directory is treated as empty. After a crash, a partly written or
//! partly deleted log is therefore not mistaken for data or for damage.

use quorate_log::{
    Contents, Disk, Identity, Salvage, is_log_file, lock, snapshots, sweep_snapshots,
};

use super::Markers;
use crate::checkpoint::meta::Meta;
use crate::error::OpenError;
use crate::marker::{
    self, DISCARDING, DIVERGED, FORCED, LEFT_BEHIND, REMOVED, RESTORING, SUPERSEDED,
};
use crate::membership::Members;

/// Returns the state of the log in a directory, and changes nothing.
///
/// # Errors
/// Fails if the identity file is damaged or from another version, or if the disk fails.
pub fn contents<D: Disk>(disk: &D) -> Result<Contents, OpenError> {
    if is_restoring(disk)? || marker::exists(disk, DISCARDING)? {
        return Ok(Contents::Empty);
    }
    Ok(quorate_log::contents(disk)?)
}

/// Returns whether a directory has no data: no entry after the founding one, and no complete
/// snapshot. Returns false if the files are unreadable, because they may have data.
pub fn is_empty<D: Disk>(disk: &D) -> bool {
    matches!(contents(disk), Ok(Contents::Empty | Contents::Blank(_)))
}

/// Returns whether a [`restore`] has begun in this directory, and has not finished.
pub fn is_restoring<D: Disk>(disk: &D) -> Result<bool, OpenError> {
    marker::exists(disk, RESTORING)
}

/// Returns the initial members of a restored directory that has not been used yet. Returns `None`
/// if the directory was not restored, or if its log is damaged or has an entry after the restore.
pub fn unused_restore<D: Disk>(disk: &D) -> Option<Members> {
    let Ok(Contents::Data(identity)) = contents(disk) else { return None };

    let newest = snapshots(disk, identity).ok()?.into_iter().next()?;
    let meta = Meta::of(&newest.file.ok()?)?;
    if !meta.members().is_restored() {
        return None;
    }

    let log = Salvage::open(disk.clone(), identity).ok()?;
    let is_unused = log.damage.is_empty() && log.last_index == newest.last_included.index;
    is_unused.then(|| meta.members().clone())
}

/// Returns whether a directory holds an unused restore for `identity` and `founders`. A restore
/// that is killed just before it returns leaves such a directory, and repeating it must succeed.
pub fn has_restore<D: Disk>(disk: &D, identity: Identity, founders: &Members) -> bool {
    let Ok(Contents::Data(stored)) = contents(disk) else { return false };

    let is_same_member = stored.cluster == identity.cluster && stored.member == identity.member;
    is_same_member && unused_restore(disk).as_ref() == Some(founders) && lock(disk).is_ok()
}

/// Deletes the log, the checkpoints and their markers. Unrelated and quarantined files stay.
///
/// # Errors
/// Fails if another process uses the directory, or if the disk fails.
pub fn discard<D: Disk>(disk: &D) -> Result<(), OpenError> {
    let _lock = lock(disk)?;
    if obsolete_files(disk)?.is_empty() {
        return Ok(());
    }

    clear(disk, DISCARDING)?;
    marker::remove(disk, DISCARDING)
}

/// Locks a directory, and frees the space that an interrupted [`restore`] or [`discard`] occupies.
///
/// # Errors
/// Fails if another process uses the directory, or if the disk fails.
pub fn prepare_restore<D: Disk>(disk: &D) -> Result<D::Lock, OpenError> {
    let guard = lock(disk)?;
    for name in [RESTORING, DISCARDING] {
        if marker::exists(disk, name)? {
            clear(disk, name)?;
        }
    }

    sweep_snapshots(disk)?;
    Ok(guard)
}

/// Calls `write` to fill an empty directory. The step is atomic: the directory is treated as empty
/// until `write` has succeeded.
///
/// # Errors
/// Fails if the directory has data or is in use, or if `write` or the disk fails. The call can then
/// be repeated.
pub fn restore<D: Disk>(
    disk: &D,
    first_start: &FirstStart,
    write: impl FnOnce() -> Result<(), OpenError>,
) -> Result<(), OpenError> {
    let guard = lock(disk)?;
    if !is_empty(disk) {
        return Err(OpenError::NotEmpty { path: disk.path_of("") });
    }
    clear(disk, RESTORING)?;

    // Release the lock, because `FirstStart::write` and `write` each lock the directory.
    drop(guard);
    first_start.write(disk)?;
    if let Err(error) = write() {
        // Delete the partial files, because the next attempt may need the space. The marker stays,
        // so that no later start founds an empty cluster instead of restoring.
        if let Ok(_lock) = lock(disk) {
            clear(disk, RESTORING).ok();
        }
        return Err(error);
    }

    marker::remove(disk, RESTORING)
}

/// Writes the marker `name`, and then deletes all other files of the log.
fn clear<D: Disk>(disk: &D, name: &str) -> Result<(), OpenError> {
    marker::write(disk, name, "").map_err(marker::failed(disk, name))?;

    for file in obsolete_files(disk)?.iter().filter(|file| *file != name) {
        disk.remove(file).map_err(marker::failed(disk, file))?;
    }

    // Make the deletions durable before the caller removes the marker. Otherwise a crash could
    // bring back some of the files without the marker.
    disk.sync_dir().map_err(marker::failed(disk, ""))
}

/// Lists the files that a new log must not inherit.
fn obsolete_files<D: Disk>(disk: &D) -> Result<Vec<String>, OpenError> {
    let is_obsolete = |name: &str| {
        is_log_file(name)
            || marker::OF_LOG.contains(&name)
            || [DISCARDING, RESTORING].contains(&name)
    };

    let mut names = disk.list().map_err(marker::failed(disk, ""))?;
    names.retain(|name| is_obsolete(name));
    Ok(names)
}

impl Markers {
    /// Reads the markers of a directory.
    pub fn read<D: Disk>(disk: &D) -> Result<Self, OpenError> {
        Ok(Self {
            is_removed: marker::exists(disk, REMOVED)?,
            is_diverged: marker::exists(disk, DIVERGED)?,
            is_superseded: marker::exists(disk, SUPERSEDED)?,
            is_forced: marker::exists(disk, FORCED)?,
            is_left_behind: marker::exists(disk, LEFT_BEHIND)?,
        })
    }
}

/// Fails with the stored reason if a marker prevents the start.
pub fn check_markers<D: Disk>(disk: &D, has_force_flag: bool) -> Result<(), OpenError> {
    // Refuse a directory with an unfinished restore or deletion. It is treated as empty, so a
    // later start would delete everything that this run writes.
    if is_restoring(disk)? || marker::exists(disk, DISCARDING)? {
        return Err(OpenError::Unfinished { path: disk.path_of("") });
    }

    let markers = Markers::read(disk)?;
    if !markers.prevent_start(has_force_flag) {
        return Ok(());
    }
    if markers.is_diverged {
        return Err(OpenError::Diverged { path: disk.path_of(DIVERGED) });
    }

    // A start without `--force-new-cluster` removes the `forced` marker, even if it is refused.
    // Otherwise the flag would always seem to be applied, and could never recover this data.
    if !has_force_flag {
        marker::remove(disk, FORCED)?;
    }

    let text = marker::read(disk, SUPERSEDED).map_err(marker::failed(disk, SUPERSEDED))?;

    // Use the stored reason only if it ends with a newline. A crash may have cut it short.
    let complete = text.as_deref().and_then(|text| text.strip_suffix('\n'));
    let reason = complete.unwrap_or("keep a copy of the directory, and start with an empty one");
    Err(OpenError::Superseded { path: disk.path_of(SUPERSEDED), reason: reason.to_owned() })
}

/// Lets `--force-new-cluster` take effect again, as a start without that flag does. After a crash,
/// the next forced start is therefore treated as a first one.
///
/// # Errors
/// Fails if another process uses the directory, or if the disk fails.
pub fn allow_force<D: Disk>(disk: &D) -> Result<(), OpenError> {
    let _lock = lock(disk)?;
    marker::remove(disk, FORCED)
}

/// A file with the details of a directory's first start. They are not in the log, and the settings
/// of a later start may differ.
///
/// The file has a line with a checksum, one with the name, and one for each contact.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FirstStart {
    /// The configured name: the member's name in a server, or the cluster's name in the library.
    pub name: String,
    /// The peer URLs of the cluster that the member has joined. A founder has none.
    pub contacts: Vec<String>,
}

impl FirstStart {
    const FILE: &str = "first-start";

    /// Reads the file. Returns `None` if it is missing or damaged, or if it is unreadable in a
    /// directory with data. A member with data can start without the file.
    ///
    /// # Errors
    /// Fails if the file is unreadable in a directory without data. The file may name a cluster
    /// that this member was joining. Without it, the member could found a second cluster.
    pub fn read<D: Disk>(disk: &D) -> Result<Option<Self>, OpenError> {
        match marker::read(disk, Self::FILE) {
            Ok(text) => Ok(text.as_deref().and_then(Self::parse)),
            Err(error) if is_empty(disk) => Err(marker::failed(disk, Self::FILE)(error)),
            Err(_) => Ok(None),
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let (stored_checksum, content) = text.split_once('\n')?;
        if stored_checksum != checksum(content) {
            return None;
        }

        let mut lines = content.lines().map(str::to_owned);
        Some(Self { name: lines.next()?, contacts: lines.collect() })
    }

    /// Replaces the file durably.
    ///
    /// # Errors
    /// Fails if another process uses the directory, or if the disk fails.
    pub fn write<D: Disk>(&self, disk: &D) -> Result<(), OpenError> {
        let mut content = format!("{}\n", self.name);
        for url in &self.contacts {
            content += &format!("{url}\n");
        }

        let _lock = lock(disk)?;
        marker::replace(disk, Self::FILE, format!("{}\n{content}", checksum(&content)).as_bytes())
    }
}

fn checksum(content: &str) -> String {
    format!("{:016x}", quorate_codec::fnv1a(content.bytes()))
}
