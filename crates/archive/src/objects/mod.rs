//! One archive in a target. This module authenticates all that a restore or a deletion uses.
//!
//! A method returns `None` or `false` for an object that is missing, damaged or forged. It returns
//! an error only if the target fails, which proves nothing about the object.

pub(crate) mod content;
pub(crate) mod coverage;
pub(crate) mod names;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_replica::Version;

use self::content::{Checkpoint, Content, Log, Manifest, PART_BYTES_MAX, Size};
use self::names::{Folder, Kind, LogObject, MANIFEST};
use crate::{Error, Key, Target};

/// The largest manifest. The longest lineage needs 100 kB, and each value file 100 bytes.
const MANIFEST_BYTES_MAX: u64 = 4 << 20;

/// The number of deletions that run at once.
const DELETIONS_MAX: usize = 16;

/// The number of unknown names that a listing keeps.
const UNKNOWN_NAMES_MAX: usize = 10;

/// The folders of an archive. Each list is ordered by index.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    /// The checkpoints that have a manifest.
    pub(crate) checkpoints: Vec<Folder>,
    /// The checkpoints that are being uploaded or deleted, or whose upload was interrupted.
    pub(crate) incomplete: Vec<Folder>,
    pub(crate) segments: Vec<Folder>,
    /// The value files. No checkpoint may list them yet, or any more.
    pub(crate) values: Vec<Folder>,
    /// Some of the names that no leader with this key has written.
    pub(crate) unknown: Vec<String>,
}

impl Listing {
    pub(crate) fn folders(&self) -> impl Iterator<Item = Folder> {
        let checkpoints = self.checkpoints.iter().chain(&self.incomplete);
        checkpoints.chain(&self.segments).chain(&self.values).copied()
    }

    fn add_unknown(&mut self, name: &str) {
        // Temporary files, and those of file managers, begin with a dot.
        if self.unknown.len() < UNKNOWN_NAMES_MAX && !name.starts_with('.') {
            self.unknown.push(name.escape_debug().to_string());
        }
    }
}

/// A log object in a listing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Listed {
    pub(crate) object: LogObject,
    /// False if the object has another size than its name states.
    pub(crate) has_its_size: bool,
}

pub(crate) struct Archive<'a, T> {
    target: &'a T,
    key: &'a dyn Key,
    name: String,
}

impl<T> Clone for Archive<'_, T> {
    fn clone(&self) -> Self {
        Self { name: self.name.clone(), ..*self }
    }
}

impl<'a, T: Target> Archive<'a, T> {
    pub(crate) fn new(target: &'a T, key: &'a dyn Key, name: String) -> Self {
        Self { target, key, name }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn url(&self) -> String {
        format!("{}/{}", self.target.url(), self.name)
    }

    pub(crate) async fn create(&self) -> Result<(), Error> {
        self.target.create(&self.name).await
    }

    /// Lists the folders whose names are authentic.
    pub(crate) async fn list(&self) -> Result<Listing, Error> {
        let mut listing = Listing::default();
        let mut folders = BTreeSet::new();
        let mut with_manifest = BTreeSet::new();

        // A manifest lies beside its folder, and either of them can exist without the other.
        for entry in self.target.list(&self.name).await? {
            let folder_name = entry.name.strip_suffix(MANIFEST).unwrap_or(&entry.name);
            let Some(folder) = self.untag(&self.name, folder_name).and_then(Folder::parse) else {
                listing.add_unknown(&entry.name);
                continue;
            };

            folders.insert(folder);
            if entry.name.ends_with(MANIFEST) {
                with_manifest.insert(folder);
            }
        }

        // The target lists in any order, but the set has sorted the folders by index.
        for folder in folders {
            match folder.kind {
                Kind::Checkpoint if with_manifest.contains(&folder) => {
                    listing.checkpoints.push(folder)
                }
                Kind::Checkpoint => listing.incomplete.push(folder),
                Kind::Segment => listing.segments.push(folder),
                Kind::Values => listing.values.push(folder),
            }
        }
        Ok(listing)
    }

    /// Lists the folders without checking their tags. Anyone can invent such a name, so it may
    /// decide only a warning.
    pub(crate) async fn list_with_any_key(&self) -> Result<Vec<Folder>, Error> {
        let entries = self.target.list(&self.name).await?;
        let stems = entries.iter().filter_map(|entry| entry.name.rsplit_once('-'));
        Ok(stems.filter_map(|(stem, _tag)| Folder::parse(stem)).collect())
    }

    /// Lists the objects of a segment, in the order of their entries.
    pub(crate) async fn list_segment(&self, segment: Folder) -> Result<Vec<Listed>, Error> {
        let path = self.folder_path(segment);
        let mut objects = Vec::new();
        for entry in self.target.list(&path).await? {
            let stem = self.untag(&path, &entry.name);
            if let Some(object) = stem.and_then(|stem| LogObject::parse(segment, stem)) {
                objects.push(Listed { object, has_its_size: entry.bytes == Some(object.bytes) });
            }
        }

        objects.sort_by_key(|listed| listed.object);
        Ok(objects)
    }

    /// Returns true if a folder has all its parts, with their sizes.
    pub(crate) async fn has_all_parts(
        &self,
        Content { folder, size }: Content,
    ) -> Result<bool, Error> {
        let entries = self.target.list(&self.folder_path(folder)).await?;
        let found =
            BTreeSet::from_iter(entries.iter().map(|entry| (entry.name.as_str(), entry.bytes)));

        Ok((0..size.parts()).all(|part| {
            let bytes = size.bytes_of(part) + self.key.overhead();
            found.contains(&(part_name(part).as_str(), Some(bytes)))
        }))
    }

    /// Derives the size of a folder from its listing, because the manifest with that size is lost.
    pub(crate) async fn measure(&self, folder: Folder) -> Result<Content, Error> {
        let mut parts = BTreeMap::new();
        for entry in self.target.list(&self.folder_path(folder)).await? {
            if let (Ok(number), Some(bytes)) = (entry.name.parse::<u16>(), entry.bytes) {
                let bytes = bytes.saturating_sub(self.key.overhead()).clamp(1, PART_BYTES_MAX);
                parts.insert(u64::from(number), bytes);
            }
        }

        let part_bytes = parts.values().copied().max().unwrap_or(1);
        let bytes = parts.pop_last().map_or(0, |(number, bytes)| number * part_bytes + bytes);
        Ok(Content { folder, size: Size { bytes, part_bytes } })
    }

    pub(crate) async fn get_manifest(&self, folder: Folder) -> Result<Option<Manifest>, Error> {
        let content = self.get(&self.manifest_path(folder), MANIFEST_BYTES_MAX).await?;
        Ok(content.and_then(|content| Manifest::decode(&content)))
    }

    pub(crate) async fn get_checkpoint(&self, folder: Folder) -> Result<Option<Checkpoint>, Error> {
        Ok(self.get_manifest(folder).await?.and_then(|manifest| manifest.checkpoint))
    }

    /// Returns the cluster version of the oldest intact checkpoint, whichever release wrote it.
    pub(crate) async fn first_version(&self, listing: &Listing) -> Result<Option<Version>, Error> {
        for &folder in &listing.checkpoints {
            let content = self.get(&self.manifest_path(folder), MANIFEST_BYTES_MAX).await?;
            if let Some(version) = content.as_deref().and_then(Manifest::version) {
                return Ok(Some(version));
            }
        }
        Ok(None)
    }

    pub(crate) async fn get_part(
        &self,
        Content { folder, size }: Content,
        part: u64,
    ) -> Result<Option<Bytes>, Error> {
        let bytes = size.bytes_of(part);
        let content = self.get(&self.part_path(folder, part), bytes + self.key.overhead()).await?;
        Ok(content.filter(|content| content.len() as u64 == bytes))
    }

    pub(crate) async fn get_log(&self, object: LogObject) -> Result<Option<Log>, Error> {
        let content = self.get(&self.log_path(object), object.bytes).await?;
        Ok(content.and_then(|content| Log::decode(object, &content)))
    }

    pub(crate) async fn put_manifest(
        &self,
        folder: Folder,
        manifest: &Manifest,
    ) -> Result<(), Error> {
        self.put(&self.manifest_path(folder), manifest.encode()).await
    }

    pub(crate) async fn put_part(
        &self,
        folder: Folder,
        part: u64,
        content: Vec<u8>,
    ) -> Result<(), Error> {
        self.put(&self.part_path(folder, part), content).await
    }

    /// Uploads one or more consecutive blocks.
    pub(crate) async fn put_log(&self, segment: Folder, log: &Log) -> Result<LogObject, Error> {
        let (Some(first), Some(last)) = (log.blocks.first(), log.blocks.last()) else {
            return Err(Error::new("the member's log returned no entry"));
        };

        let overhead = self.key.overhead();
        let content = log.encode(usize::try_from(overhead).unwrap_or(0));
        let object = LogObject {
            first: first.first().value(),
            last: last.last().index.value(),
            bytes: content.len() as u64 + overhead,
            segment,
        };

        self.put(&self.log_path(object), content).await?;
        Ok(object)
    }

    pub(crate) async fn delete_manifest(&self, folder: Folder) -> Result<(), Error> {
        self.target.delete(&self.manifest_path(folder)).await
    }

    pub(crate) async fn delete_logs(&self, objects: &[LogObject]) -> Result<(), Error> {
        let paths: Vec<_> = objects.iter().map(|object| self.log_path(*object)).collect();
        self.delete_all(&paths).await
    }

    /// Deletes a folder with all its objects, but not its manifest.
    pub(crate) async fn delete_folder(&self, folder: Folder) -> Result<(), Error> {
        let path = self.folder_path(folder);
        let entries = self.target.list(&path).await?;

        let objects = entries.iter().filter(|entry| entry.bytes.is_some());
        let paths = Vec::from_iter(objects.map(|entry| format!("{path}/{}", entry.name)));
        self.delete_all(&paths).await?;
        self.delete_if_empty(folder).await
    }

    pub(crate) async fn delete_if_empty(&self, folder: Folder) -> Result<(), Error> {
        self.target.delete(&self.folder_path(folder)).await
    }

    /// Returns the path of a folder. It begins with the name of the archive.
    pub(crate) fn folder_path(&self, folder: Folder) -> String {
        self.tagged(&self.name, &folder.stem())
    }

    pub(crate) fn log_path(&self, object: LogObject) -> String {
        self.tagged(&self.folder_path(object.segment), &object.stem())
    }

    fn manifest_path(&self, folder: Folder) -> String {
        self.folder_path(folder) + MANIFEST
    }

    fn part_path(&self, folder: Folder, part: u64) -> String {
        format!("{}/{}", self.folder_path(folder), part_name(part))
    }

    /// Returns the path of `stem` in `parent`, with its tag.
    fn tagged(&self, parent: &str, stem: &str) -> String {
        let path = format!("{parent}/{stem}");
        format!("{path}-{:016x}", self.key.tag(&path))
    }

    /// Returns the stem of a name in `parent`, if its tag is authentic.
    fn untag<'n>(&self, parent: &str, name: &'n str) -> Option<&'n str> {
        let (stem, _) = name.rsplit_once('-')?;
        (self.tagged(parent, stem)[parent.len() + 1..] == *name).then_some(stem)
    }

    async fn get(&self, path: &str, bytes_max: u64) -> Result<Option<Bytes>, Error> {
        let sealed = self.target.get(path, bytes_max).await?;
        Ok(sealed.and_then(|sealed| self.key.open(path, sealed)))
    }

    async fn put(&self, path: &str, content: Vec<u8>) -> Result<(), Error> {
        self.target.put(path, self.key.seal(path, content)?).await
    }

    async fn delete_all(&self, paths: &[String]) -> Result<(), Error> {
        for batch in paths.chunks(DELETIONS_MAX) {
            let results = join_all(batch.iter().map(|path| self.target.delete(path))).await;
            results.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }
}

fn part_name(part: u64) -> String {
    format!("{part:06}")
}
