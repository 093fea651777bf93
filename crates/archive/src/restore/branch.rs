//! The archives in a target, and the logs in each.
//!
//! The terms of an archive form a tree, because a copy of the cluster may have continued any of
//! them. A *branch* is the path to one term. A *tip* is a term that no other one continues to its
//! end. An archive with one writer has one tip.
//!
//! Every command reads the same tree. If damage hides a part of it, the branch has a [`Doubt`].

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use quorate_log::EARLIER_RELEASE;
use quorate_replica::Version;
use quorate_state::Lineage;

use super::download::DOWNLOADS_MAX;
use super::replay::Goal;
use super::{End, Executor, Point, Reader, Source};
use crate::catalog::last_revision;
use crate::objects::content::{Checkpoint, Summary};
use crate::objects::names::{Folder, LogObject, key_of};
use crate::objects::{Archive, Listing};
use crate::{EARLIER_RELEASE_ADVICE, Error, Target, archive_names};

/// The maximum number of log objects in an archive. A busy cluster uploads that many in a year.
const LOG_OBJECTS_MAX: usize = 32 << 20;

/// The objects of one log.
pub(super) struct Branch<'a, T> {
    pub(super) archive: Archive<'a, T>,
    /// The URL with which a user selects this branch.
    pub(super) url: String,
    /// The complete checkpoints, oldest first.
    pub(super) checkpoints: Vec<StoredCheckpoint>,
    /// The checkpoints without a manifest, oldest first. Most are interrupted uploads.
    pub(super) incomplete: Vec<Folder>,
    /// The log objects, in the order of their first entries.
    pub(super) logs: Vec<LogObject>,
    /// The last command that the branch has of each earlier term.
    ancestors: BTreeMap<u64, u64>,
    /// The latest state that an intact object describes.
    pub(super) end: Summary,
    pub(super) doubts: Vec<Doubt>,
    /// The warning that the last segment has no object. It is no doubt, because each segment of an
    /// intact archive is empty for a moment.
    pub(super) empty_end: Option<String>,
    pub(super) unknown: Vec<String>,
}

/// A fact about a branch that damage has made unknown. A restore fails if a doubt affects its
/// point. A verification and a salvage report each doubt.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Doubt {
    /// A segment that cannot be listed may have later entries.
    #[error("{0}; the end of the backup is unknown without that folder")]
    End(Error),
    /// The term that begins at this index may belong to another copy of the cluster.
    #[error("a manifest is lost, so the log from entry {0} on may not continue the earlier log")]
    Lineage(u64),
}

impl Doubt {
    /// Returns whether the doubt affects the state after an entry, or else the end of the branch.
    pub(super) fn affects(&self, index: Option<u64>) -> bool {
        match (self, index) {
            (_, None) => true,
            (Self::End(_), Some(_)) => false,
            (Self::Lineage(first), Some(index)) => *first <= index,
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct StoredCheckpoint {
    pub(super) folder: Folder,
    /// The content of the manifest, unless that is damaged.
    pub(super) manifest: Option<Checkpoint>,
}

impl StoredCheckpoint {
    pub(super) fn point(&self) -> Point {
        let time = self.manifest.as_ref().and_then(|manifest| manifest.state.time);
        Point { index: self.folder.index, revision: self.folder.revision, time }
    }

    pub(super) fn begins_period(&self) -> bool {
        self.manifest.as_ref().is_some_and(|manifest| manifest.begins_period)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.manifest.as_ref().map_or(0, Checkpoint::bytes)
    }

    pub(super) fn lost_values(&self) -> u64 {
        self.manifest.as_ref().map_or(0, Checkpoint::lost_values)
    }
}

impl<T> Branch<'_, T> {
    pub(super) fn last_index(&self) -> u64 {
        let checkpoints = self.checkpoints.iter().map(|checkpoint| checkpoint.folder.index);
        checkpoints.chain(self.logs.iter().map(|log| log.last)).max().unwrap_or(0)
    }

    /// Returns the doubt that the branch ends at [`Self::last_index`], if it has that doubt.
    pub(super) fn unknown_end(&self) -> Option<&Doubt> {
        self.doubts.iter().find(|doubt| matches!(doubt, Doubt::End(_)))
    }

    /// Returns true if no damage hides a point after [`Self::end`].
    pub(super) fn has_intact_end(&self) -> bool {
        self.last_index() <= self.end.index && self.unknown_end().is_none()
    }

    /// Returns the log objects that have an entry after `start`, up to `end`.
    pub(super) fn logs_between(&self, start: u64, end: u64) -> Vec<LogObject> {
        self.logs.iter().filter(|log| start < log.last && log.first <= end).copied().collect()
    }

    /// Returns true if the state that a log object describes is one of this branch.
    ///
    /// A leader that catches up describes a later state than the object's last entry. A copy of the
    /// cluster may have forked between the two, and then has another state at that index.
    pub(super) fn has_state(&self, object: LogObject, state: &Summary) -> bool {
        self.ancestors.get(&object.segment.term).is_none_or(|last| state.index <= *last)
    }

    /// Returns the first checkpoint that is too late for a replay to `goal`.
    pub(super) fn checkpoint_after(&self, goal: Goal) -> Option<&StoredCheckpoint> {
        self.checkpoints.iter().find(|checkpoint| !goal.follows(checkpoint.folder))
    }

    /// Returns an upper bound on the downloads of a replay.
    pub(super) fn bytes_between(&self, start: &StoredCheckpoint, goal: Goal) -> u64 {
        let end = self.checkpoint_after(goal).map_or(u64::MAX, |next| next.folder.index);
        let logs = self.logs_between(start.folder.index, end);
        logs.iter().fold(start.bytes(), |sum, log| sum.saturating_add(log.bytes))
    }

    /// Returns the URL, and the first and the last point of the branch.
    pub(super) fn describe(&self) -> String {
        let Summary { index, revision, time, .. } = self.end;
        match self.checkpoints.first() {
            Some(_) if self.is_unreadable() => format!("{} is damaged", self.url),
            Some(first) => {
                format!("{} has {} to {}", self.url, first.point(), Point { index, revision, time })
            }
            None => format!("{} has no checkpoint", self.url),
        }
    }

    /// Returns true if no object at its end is intact.
    pub(super) fn is_unreadable(&self) -> bool {
        self.end.index == 0
    }
}

/// The branches that a source names.
pub(super) struct Found<'a, T> {
    /// One or more branches. The one with the latest entry is last.
    pub(super) branches: Vec<Branch<'a, T>>,
    /// The notes about archives that were left out.
    pub(super) notes: Vec<String>,
}

/// All objects of an archive.
struct Tree {
    listing: Listing,
    checkpoints: Vec<StoredCheckpoint>,
    logs: ListedLogs,
    terms: BTreeMap<u64, TermInfo>,
}

/// The log objects of all segments that can be listed.
struct ListedLogs {
    /// The objects, in the order of their first entries.
    objects: Vec<LogObject>,
    unknown_end: Option<Doubt>,
    empty_end: Option<String>,
}

/// A term that has uploaded a log object or a checkpoint.
#[derive(Default)]
struct TermInfo {
    /// The last entry that it has uploaded.
    last: u64,
    /// The last command of each earlier term in its log, if that term is in the archive.
    ancestors: BTreeMap<u64, u64>,
    source: AncestorSource,
}

/// The evidence for the ancestors of a term.
#[derive(Clone, Copy, Default, PartialEq)]
enum AncestorSource {
    /// All manifests of the term are lost, and it has no ancestors.
    #[default]
    Lost,
    /// A manifest has its lineage.
    Manifest,
    /// All its manifests are lost, and only the order of the folders suggests the ancestors.
    Names,
}

impl TermInfo {
    /// Returns true if this term's log has the entry of an earlier term at `index`.
    fn inherits(&self, term: u64, index: u64) -> bool {
        self.ancestors.get(&term).is_some_and(|last| index <= *last)
    }
}

impl Tree {
    /// Returns the terms that no other one continues to their end.
    fn tips(&self) -> Vec<u64> {
        let mut tips = Vec::new();
        for (&id, term) in &self.terms {
            let is_continued = self.terms.values().any(|other| other.inherits(id, term.last));
            if !is_continued {
                tips.push(id);
            }
        }
        tips
    }

    /// Lets each tip without a lineage continue the terms before it. Otherwise it would be a branch
    /// without a checkpoint, and the user would select the branch that lacks its writes.
    fn attach_tips(&mut self) {
        let tips = self.tips();
        for (id, term) in &mut self.terms {
            if term.source == AncestorSource::Lost && tips.contains(id) {
                let earlier = earlier_terms(&self.listing, *id);
                term.ancestors = earlier.map(|earlier| (earlier, u64::MAX)).collect();
                term.source = AncestorSource::Names;
            }
        }
    }

    /// Returns the doubts about the branch that ends with `tip`.
    fn doubts(&self, tip: &TermInfo) -> Vec<Doubt> {
        let mut doubts = Vec::from_iter(self.logs.unknown_end.clone());

        if tip.source == AncestorSource::Names && !tip.ancestors.is_empty() {
            let is_attached = |folder: &Folder| {
                self.terms
                    .get(&folder.term)
                    .is_some_and(|term| term.source == AncestorSource::Names)
            };
            let first = self.listing.folders().filter(is_attached).map(|folder| folder.index).min();
            doubts.extend(first.map(Doubt::Lineage));
        }
        doubts
    }
}

impl<'a, T: Target, E: Executor> Reader<'a, T, E> {
    /// Finds the branches that `source` names, and that have this reader's key.
    pub(super) fn find(&self, source: &Source) -> Result<Found<'a, T>, Error> {
        let url = self.target.url();
        let names = match &source.archive {
            Some(name) => vec![name.clone()],
            None => self.executor.block_on(archive_names(self.target))?,
        };

        // An archive that is empty, has another key or is too old yields only a note, so that the
        // user can still restore one of the others.
        let mut branches = Vec::new();
        let mut notes = Vec::new();
        for name in names {
            if let Some(mismatch) = self.key_mismatch(&name) {
                notes.push(format!("{url}/{name} {mismatch}"));
                continue;
            }

            let archive = Archive::new(self.target, self.key, name);
            let listing = self.executor.block_on(archive.list())?;

            // The objects of an earlier release would otherwise be reported as damaged.
            let version = self.executor.block_on(archive.first_version(&listing))?;
            if version.is_some_and(|version| !version.covers(Version::FIRST)) {
                let url = archive.url();
                notes.push(format!("{url} is from {EARLIER_RELEASE}. {EARLIER_RELEASE_ADVICE}"));
                continue;
            }

            let in_archive = self.branches(&archive, listing, source.term)?;
            if in_archive.is_empty() {
                notes.push(format!("{} has no checkpoint and no log", archive.url()));
            }
            branches.extend(in_archive);
        }

        if branches.is_empty() {
            let no_archive =
                format!("{url} has no continuous backup; use the members' --backup-url");
            return Err(Error::new(notes.last().unwrap_or(&no_archive)));
        }

        // Each restored cluster restarts its indexes, so the time decides first.
        branches.sort_by_key(|branch| (branch.end.time, branch.end.revision, branch.end.index));
        Ok(Found { branches, notes })
    }

    /// Returns the end of the archive in `source` that was written last.
    ///
    /// # Errors
    /// Fails if the target fails, or has no archive that this reader can restore.
    pub fn end(&self, source: &Source) -> Result<End, Error> {
        let Found { branches, notes } = self.find(source)?;
        if let Some(doubt) = branches.iter().find_map(Branch::unknown_end) {
            return Err(Error::new(doubt));
        }

        let newest = branches.last().expect("a search finds a branch, or fails");
        let Summary { index, revision, time, .. } = newest.end;
        let point = Point { index, revision, time };
        Ok(End { url: newest.url.clone(), point, notes })
    }

    /// Returns the highest revision in the names of all archives that have this reader's key.
    ///
    /// A restored cluster must begin above it. It lacks at most the writes of one segment. A fault
    /// of another archive must not prevent a restore, so it only adds a line to `warnings`.
    pub fn revision_max(&self, warnings: &mut Vec<String>) -> Option<i64> {
        let mut warn = |error: Error| {
            warnings.push(format!("the new revision may not exceed all archives: {error}"));
        };
        let names = self.executor.block_on(archive_names(self.target)).map_err(&mut warn).ok()?;

        let mut highest = None;
        for name in names.into_iter().filter(|name| self.key_mismatch(name).is_none()) {
            match self.executor.block_on(last_revision(self.target, self.key, name)) {
                Ok(revision) => highest = highest.max(revision),
                Err(error) => warn(error),
            }
        }
        highest
    }

    /// Describes the difference between this reader's key and that of an archive.
    fn key_mismatch(&self, archive: &str) -> Option<&'static str> {
        match (key_of(archive)?, self.key.id()) {
            (theirs, own) if theirs == own => None,
            ("plain", _) => Some("is not encrypted; to read it, omit --key-file"),
            (_, "plain") => Some("is encrypted; pass the members' --backup-key-file as --key-file"),
            _ => Some("has another key; to read it, pass that key as --key-file"),
        }
    }

    /// Returns the branch that ends with `term`, or else the branch of each tip.
    fn branches(
        &self,
        archive: &Archive<'a, T>,
        listing: Listing,
        term: Option<u64>,
    ) -> Result<Vec<Branch<'a, T>>, Error> {
        let tree = self.read_tree(archive, listing)?;
        let tips = match term {
            Some(term) => vec![term],
            None => tree.tips(),
        };
        let is_whole_archive = term.is_none() && tips.len() == 1;

        let mut branches = Vec::new();
        for tip in tips {
            // The user may have named a term that this archive lacks.
            let Some(info) = tree.terms.get(&tip) else { continue };

            // An earlier term may have continued in another copy of the cluster. Those objects have
            // different entries at the same indexes, and must stay out of the replay.
            let is_on_branch = |term, index| term == tip || info.inherits(term, index);
            let mut checkpoints = tree.checkpoints.clone();
            checkpoints.retain(|stored| is_on_branch(stored.folder.term, stored.folder.index));
            let mut incomplete = tree.listing.incomplete.clone();
            incomplete.retain(|folder| is_on_branch(folder.term, folder.index));
            let mut logs = tree.logs.objects.clone();
            logs.retain(|log| is_on_branch(log.segment.term, log.last));

            let url = if is_whole_archive {
                archive.url()
            } else {
                format!("{}/{tip:016x}", archive.url())
            };
            let unknown = tree.listing.unknown.clone();
            let mut branch = Branch {
                archive: archive.clone(),
                url,
                checkpoints,
                incomplete,
                logs,
                ancestors: info.ancestors.clone(),
                end: Summary::default(),
                doubts: tree.doubts(info),
                empty_end: tree.logs.empty_end.clone(),
                unknown,
            };
            branch.end = self.read_end(&branch)?;
            branches.push(branch);
        }
        Ok(branches)
    }

    /// Lists all objects of an archive, and reads the ancestors of each term from its manifests.
    fn read_tree(&self, archive: &Archive<'a, T>, listing: Listing) -> Result<Tree, Error> {
        let logs = self.list_logs(archive, &listing.segments)?;

        let mut checkpoints = Vec::new();
        for &folder in &listing.checkpoints {
            let manifest = self.executor.block_on(archive.get_checkpoint(folder))?;
            checkpoints.push(StoredCheckpoint { folder, manifest });
        }

        let mut terms = find_terms(&listing.checkpoints, &logs.objects);
        let ids = BTreeSet::from_iter(listing.folders().map(|folder| folder.term));
        for (&id, term) in &mut terms {
            let lineage = self.read_lineage(archive, &listing, id)?;
            let earlier =
                lineage.spans().iter().filter(|span| span.id != id && ids.contains(&span.id));
            term.ancestors = earlier.map(|span| (span.id, span.last.value())).collect();
            if !lineage.spans().is_empty() {
                term.source = AncestorSource::Manifest;
            }
        }

        let mut tree = Tree { listing, checkpoints, logs, terms };
        tree.attach_tips();
        Ok(tree)
    }

    fn list_logs(
        &self,
        archive: &Archive<'a, T>,
        segments: &[Folder],
    ) -> Result<ListedLogs, Error> {
        let mut logs = Vec::new();
        let mut empty = Vec::new();
        let mut unreadable = Vec::new();
        for batch in segments.chunks(DOWNLOADS_MAX) {
            let lists = join_all(batch.iter().map(|segment| list_settled(archive, *segment)));
            for (&segment, listed) in batch.iter().zip(self.executor.block_on(lists)) {
                match listed {
                    Ok(objects) if objects.is_empty() => empty.push(segment),
                    Ok(objects) => logs.extend(objects),
                    Err(error) => unreadable.push((segment, error)),
                }
            }

            if LOG_OBJECTS_MAX < logs.len() {
                let url = archive.url();
                return Err(Error::new(format!("{url} has over {LOG_OBJECTS_MAX} log objects")));
            }
        }

        // A replay notices a gap within the log. Without the last segment, however, the archive
        // would only seem to end earlier.
        let is_last = |segment: Folder| !logs.iter().any(|log| continues(*log, segment));
        unreadable.retain(|(segment, _)| is_last(*segment));
        let unknown_end = unreadable.into_iter().next().map(|(_, error)| Doubt::End(error));

        let empty_end = empty.pop().filter(|segment| is_last(*segment)).map(|segment| {
            format!(
                "the last log folder {} has no object, so the latest writes may be missing; if \
                 this archive is a copy, check that it is complete",
                archive.folder_path(segment)
            )
        });

        logs.sort();
        Ok(ListedLogs { objects: logs, unknown_end, empty_end })
    }

    /// Returns the lineage of a term. It is empty if all manifests of that term are damaged.
    fn read_lineage(
        &self,
        archive: &Archive<'a, T>,
        listing: &Listing,
        term: u64,
    ) -> Result<Lineage, Error> {
        for folder in listing.folders().filter(|folder| folder.term == term) {
            if let Some(manifest) = self.executor.block_on(archive.get_manifest(folder))? {
                return Ok(manifest.lineage);
            }
        }
        Ok(Lineage::default())
    }

    /// Returns the latest state that an intact object describes.
    fn read_end(&self, branch: &Branch<'a, T>) -> Result<Summary, Error> {
        let Branch { archive, checkpoints, logs, .. } = branch;
        let manifest = checkpoints.iter().rev().find_map(|checkpoint| checkpoint.manifest.as_ref());
        let checkpoint = manifest.map(|manifest| manifest.state.clone()).unwrap_or_default();

        // If the tail is damaged, the checkpoint alone could hide that the time went back after it.
        for &object in logs.iter().rev() {
            if let Some(log) = self.executor.block_on(self.get_log(archive, object))?
                && branch.has_state(object, &log.state)
            {
                let time = log.state.time.or(checkpoint.time);
                let is_later = checkpoint.index < log.state.index;
                return Ok(if is_later { Summary { time, ..log.state } } else { checkpoint });
            }
        }
        Ok(checkpoint)
    }
}

/// Returns the terms that have created a folder before the first one of `term`.
fn earlier_terms(listing: &Listing, term: u64) -> impl Iterator<Item = u64> {
    let first = listing.folders().filter(|folder| folder.term == term).min();
    listing.folders().filter(move |folder| Some(*folder) < first).map(|folder| folder.term)
}

/// Returns the terms that have uploaded these objects, without their ancestors.
fn find_terms(checkpoints: &[Folder], logs: &[LogObject]) -> BTreeMap<u64, TermInfo> {
    let mut terms = BTreeMap::<u64, TermInfo>::new();
    for checkpoint in checkpoints {
        let term = terms.entry(checkpoint.term).or_default();
        term.last = term.last.max(checkpoint.index);
    }
    for log in logs {
        let term = terms.entry(log.segment.term).or_default();
        term.last = term.last.max(log.last);
    }
    terms
}

/// Returns true if `log` is in a later segment, and does not only replace earlier entries.
fn continues(log: LogObject, segment: Folder) -> bool {
    // An election can set the uptime back.
    let other = log.segment;
    let is_later = if other.term == segment.term {
        (segment.uptime_ms, segment.index) < (other.uptime_ms, other.index)
    } else {
        (segment.revision, segment.index) <= (other.revision, other.index)
    };
    is_later && segment.index <= log.last
}

/// Lists a segment, to which its leader may be adding objects.
async fn list_settled(
    archive: &Archive<'_, impl Target>,
    segment: Folder,
) -> Result<Vec<LogObject>, Error> {
    let mut listed = archive.list_segment(segment).await?;

    // A listing can miss an object that is added meanwhile, and yet include a later one.
    if listed.windows(2).any(|pair| pair[0].object.last + 1 < pair[1].object.first) {
        let end = listed.iter().map(|entry| entry.object.last).max().unwrap_or(0);
        listed = archive.list_segment(segment).await?;

        // Beyond the end of the first listing, the second one can have the same fault.
        listed.retain(|entry| entry.object.last <= end);
    }
    Ok(listed.into_iter().map(|entry| entry.object).collect())
}
