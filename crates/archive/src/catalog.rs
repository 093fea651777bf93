//! The archives in a target, as far as their names describe them.

use quorate_state::REVISION_FLOOR_MAX;

use crate::objects::Archive;
use crate::{Error, Key, Target, is_archive_name};

/// Returns the sorted names of the folders that look like archives, whatever their keys.
///
/// # Errors
/// Fails if the target cannot be listed.
pub async fn archive_names(target: &impl Target) -> Result<Vec<String>, Error> {
    let mut entries = target.list("").await?;
    entries.retain(|entry| entry.bytes.is_none() && is_archive_name(&entry.name));

    let mut names: Vec<_> = entries.into_iter().map(|entry| entry.name).collect();
    names.sort();
    Ok(names)
}

/// Returns the highest revision in the names within an archive. It lacks at most the writes of one
/// segment. An archive that is empty, or has another key, has none.
///
/// # Errors
/// Fails if the archive cannot be listed.
pub(crate) async fn last_revision(
    target: &impl Target,
    key: &dyn Key,
    archive: String,
) -> Result<Option<i64>, Error> {
    let listing = Archive::new(target, key, archive).list().await?;

    // Anyone can invent a name in an archive without a key. It must not use up the numbers.
    let revisions = listing.folders().map(|folder| folder.revision);
    Ok(revisions.filter(|revision| *revision <= REVISION_FLOOR_MAX).max())
}
