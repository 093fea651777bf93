//! The archives as they would be if the target had lost and omitted nothing.
//!
//! The ledger sees each request of a leader. It can therefore judge each deletion and each promise
//! at once, whatever the faults have done to the real objects.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use quorate_archive::Entry;
use quorate_proto::entry::RestorablePeriod;

use super::names::{Kind, MANIFEST, Name};
use crate::checkers::ensure;

/// The number of one leader's process.
pub(super) type Author = u64;

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) now: Duration,
    pub(super) retention: Duration,
    /// True once a copy of the cluster exists. Until they meet, one deletes what the other needs.
    pub(super) has_copies: bool,
    /// The indexes of the checkpoints that a committed record has announced.
    pub(super) announced: BTreeSet<u64>,
    objects: BTreeMap<String, Object>,
    folders: BTreeMap<String, Folder>,
    /// The checkpoints whose manifests were sent, in that order.
    checkpoints: Vec<Checkpoint>,
}

struct Object {
    content: Bytes,
    /// The entries of a log object.
    entries: Option<RangeInclusive<u64>>,
    is_deleted: bool,
    /// The leaders whose last download was intact, and the last time at which each saw the object.
    readers: BTreeMap<Author, Duration>,
}

struct Folder {
    author: Author,
    created_at: Duration,
}

struct Checkpoint {
    archive: String,
    term: String,
    index: u64,
    created_at: Duration,
    /// Its own folder, and those of its value files.
    folders: BTreeSet<String>,
    /// The paths of its manifest, and of the parts in those folders.
    objects: Vec<String>,
    /// The leaders that have written or read its manifest.
    known_to: BTreeSet<Author>,
}

impl Ledger {
    /// Records an upload, which may or may not arrive.
    pub(super) fn on_put(&mut self, author: Author, path: &str, content: &Bytes) {
        let name = Name::of(path);
        let folder = Folder { author, created_at: self.now };
        self.folders.entry(name.folder.to_owned()).or_insert(folder);

        let object = Object {
            content: content.clone(),
            entries: name.entries(),
            is_deleted: false,
            readers: BTreeMap::new(),
        };
        self.objects.insert(path.to_owned(), object);

        if name.is_manifest && name.kind == Kind::Checkpoint {
            self.add_checkpoint(author, name, content);
        }
    }

    fn add_checkpoint(&mut self, author: Author, name: Name<'_>, manifest: &[u8]) {
        let text = String::from_utf8_lossy(manifest);
        let is_used = |path: &&String| *path == name.folder || text.contains(Name::of(path).stem);
        let folders = BTreeSet::from_iter(self.folders.keys().filter(is_used).cloned());
        self.check_succession(author, name, &folders);

        let mut objects = Vec::new();
        for (path, object) in folders.iter().flat_map(|folder| self.objects_in(folder)) {
            ensure!(
                !object.is_deleted || self.has_copies,
                Backup,
                "{} is finished, although a leader has deleted {path}",
                name.folder
            );
            objects.push(path.clone());
        }

        self.checkpoints.push(Checkpoint {
            archive: name.archive.to_owned(),
            term: name.term.to_owned(),
            index: name.index,
            created_at: self.folders[name.folder].created_at,
            folders,
            objects,
            known_to: BTreeSet::from([author]),
        });
    }

    /// Checks that a new checkpoint needs no folder that the retention may take for unused.
    fn check_succession(&self, author: Author, name: Name<'_>, folders: &BTreeSet<String>) {
        let new = name.folder;
        ensure!(self.announced.contains(&name.index), Backup, "no record has announced {new}");

        let previous = self.checkpoints_in(name.archive).next_back();
        let Some(previous) = previous.filter(|_| !self.has_copies) else { return };
        for reused in folders.iter().filter(|folder| Name::of(folder).index <= previous.index) {
            ensure!(
                previous.known_to.contains(&author) && previous.folders.contains(reused),
                Backup,
                "{new} reuses {reused}, which the previous checkpoint may have dropped"
            );
        }
    }

    pub(super) fn on_download(&mut self, author: Author, path: &str, content: Option<&Bytes>) {
        let Some(object) = self.objects.get_mut(path) else { return };
        if content != Some(&object.content) {
            object.readers.remove(&author);
            return;
        }
        object.readers.insert(author, self.now);

        let Some(folder) = path.strip_suffix(MANIFEST) else { return };
        for checkpoint in self.checkpoints.iter_mut().filter(|one| one.folders.contains(folder)) {
            checkpoint.known_to.insert(author);
        }
    }

    /// Records a listing. A leader downloads a value file once, and afterwards only lists it.
    pub(super) fn on_listing(&mut self, author: Author, folder: &str, entries: &[Entry]) {
        if Name::parse(folder).is_none_or(|name| name.kind != Kind::Values) {
            return;
        }

        for entry in entries {
            if let Some(object) = self.objects.get_mut(&format!("{folder}/{}", entry.name))
                && entry.bytes == Some(object.content.len() as u64)
            {
                object.readers.entry(author).and_modify(|seen_at| *seen_at = self.now);
            }
        }
    }

    /// Checks a deletion at the moment at which a leader requests it.
    pub(super) fn on_delete(&mut self, author: Author, path: &str) {
        let Some(object) = self.objects.get_mut(path) else { return };
        object.is_deleted = true;

        let name = Name::of(path);
        let is_base = |base: &Checkpoint| self.is_verified(base, author);
        let mut candidates = self.checkpoints_in(name.archive).rev();
        ensure!(
            self.is_abandoned(name, author)
                || candidates.any(|base| is_base(base) && self.replaces(base, name)),
            Backup,
            "a leader deletes {path}, but has read no expired checkpoint that replaces it"
        );
    }

    /// Returns true if no checkpoint uses a folder, and it is the leader's own or has expired.
    fn is_abandoned(&self, name: Name<'_>, author: Author) -> bool {
        let folder = &self.folders[name.folder];
        let is_used = self.checkpoints.iter().any(|other| other.folders.contains(name.folder));

        // A former leader's uptime can lag behind its successor's, so its folders seem older.
        let is_expired = folder.created_at + self.retention / 2 <= self.now;
        let is_own = folder.author == author && !is_used;
        let is_left_over = is_expired && (!is_used || self.has_copies);
        name.kind != Kind::Segment && (is_own || is_left_over)
    }

    /// Returns true if a leader has downloaded all of a checkpoint, and seen it since its expiry.
    fn is_verified(&self, checkpoint: &Checkpoint, author: Author) -> bool {
        let expiry = checkpoint.created_at + self.retention;
        let seen_at = |path: &String| self.objects[path].readers.get(&author).copied();
        checkpoint.objects.iter().all(|path| Some(expiry) <= seen_at(path))
    }

    /// Returns true if no point from `base` on needs an object.
    fn replaces(&self, base: &Checkpoint, name: Name<'_>) -> bool {
        if let Some(entries) = name.entries() {
            return *entries.end() <= base.index;
        }

        // The manifest of a segment has the lineage of its term.
        if name.kind == Kind::Segment {
            let mut logs = self.objects_in(name.folder).filter_map(|(_, log)| log.entries.as_ref());
            let is_replaced = logs.all(|entries| *entries.end() <= base.index);
            return is_replaced || name.term == base.term || self.has_copies;
        }

        let mut later = self.checkpoints_in(name.archive).filter(|other| base.index < other.index);
        let is_reused = !self.has_copies && later.any(|other| other.folders.contains(name.folder));
        name.index <= base.index && !base.folders.contains(name.folder) && !is_reused
    }

    /// Checks that each object of a period has `arrived`, and that no leader has deleted one.
    pub(super) fn check_period(
        &self,
        archive: &str,
        period: RestorablePeriod,
        arrived: &BTreeSet<String>,
    ) {
        let exists = |path: &String| {
            arrived.contains(path) && (self.has_copies || !self.objects[path].is_deleted)
        };
        ensure!(
            self.first_of(archive, period).any(|first| first.objects.iter().all(exists)),
            Backup,
            "{period:?} is promised, but its checkpoint is not uploaded, or is deleted"
        );

        let mut logs = Vec::new();
        for (path, object) in self.objects_in(archive) {
            let is_needed = |entries: &&RangeInclusive<u64>| period.first_index < *entries.end();
            logs.extend(object.entries.as_ref().filter(is_needed).filter(|_| exists(path)));
        }
        logs.sort_by_key(|entries| *entries.start());

        let mut end = period.first_index;
        for entries in logs {
            if entries.contains(&(end + 1)) {
                end = *entries.end();
            }
        }
        ensure!(
            period.last_index <= end,
            Backup,
            "{period:?} is promised, but the entry after {end} is not uploaded, or is deleted"
        );
    }

    /// Returns true if a period begins with an expired checkpoint.
    pub(super) fn covers_retention(&self, archive: &str, period: RestorablePeriod) -> bool {
        self.first_of(archive, period).any(|first| first.created_at + self.retention <= self.now)
    }

    /// Returns the `stored` checkpoints and value files that the newest checkpoint does not use.
    /// Returns `None` unless that one is intact, and has this index.
    pub(super) fn leftovers<'a>(
        &self,
        archive: &str,
        index: u64,
        stored: &'a BTreeMap<String, Bytes>,
    ) -> Option<Vec<Name<'a>>> {
        let newest = self.checkpoints_in(archive).find(|checkpoint| checkpoint.index == index)?;
        let is_intact = |path: &String| stored.get(path) == Some(&self.objects[path].content);
        if !newest.objects.iter().all(is_intact) {
            return None;
        }

        let uploaded = stored.keys().filter(|path| self.objects.contains_key(*path));
        let mut names = Vec::from_iter(uploaded.map(|path| Name::of(path)));
        names.retain(|name| name.archive == archive && name.kind != Kind::Segment);
        names.retain(|name| !newest.folders.contains(name.folder));
        Some(names)
    }

    /// Returns the checkpoints at the start of a period. Each copy of the cluster may have one.
    fn first_of(
        &self,
        archive: &str,
        period: RestorablePeriod,
    ) -> impl Iterator<Item = &Checkpoint> {
        self.checkpoints_in(archive).filter(move |first| first.index == period.first_index)
    }

    fn checkpoints_in(&self, archive: &str) -> impl DoubleEndedIterator<Item = &Checkpoint> {
        self.checkpoints.iter().filter(move |checkpoint| checkpoint.archive == archive)
    }

    /// Returns the objects of an archive, or those of a folder with its manifest.
    fn objects_in(&self, folder: &str) -> impl Iterator<Item = (&String, &Object)> {
        let from_folder = self.objects.range(folder.to_owned()..);
        from_folder.take_while(move |(path, _)| path.starts_with(folder))
    }
}
