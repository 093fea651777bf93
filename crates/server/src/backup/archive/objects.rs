//! The names of an archive's objects, and the decisions that need only those names.

use std::fmt;
use std::time::Duration;

use quorate_raft::Index;
use quorate_state::Lineage;

/// The size of the log that never needs a checkpoint, however small the state is.
const LOG_BYTES_MIN: u64 = 64 << 20;

/// The age above which a checkpoint is renewed. It bounds the number of objects in a restore.
const CHECKPOINT_AGE_MAX: Duration = Duration::from_hours(6);

/// The period before the newest checkpoint that a leader inspects at least. Another copy of the
/// cluster stops writing at its own next inspection, which is due much sooner.
const INSPECTED_AGE_MIN: Duration = Duration::from_mins(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Checkpoint,
    Log,
}

impl Kind {
    pub(super) fn folder(self) -> &'static str {
        match self {
            Self::Checkpoint => "checkpoints",
            Self::Log => "log",
        }
    }
}

/// An object, as its name and its size describe it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Object {
    pub(crate) kind: Kind,
    /// The index of the first entry. For a checkpoint, it is the first one that the archive lacked.
    pub(crate) first: u64,
    /// The index of the last entry.
    pub(crate) last: u64,
    /// An upper bound on the revision after the last entry.
    pub(crate) revision: u64,
    /// The start of the upload, in seconds since 1970.
    pub(crate) time: u64,
    /// The id that the uploader's lineage has for the last entry.
    pub(crate) id: u64,
    /// The size, or 0 before the upload.
    pub(crate) bytes: u64,
}

impl Object {
    /// Returns the file name. Names are ordered like the last indexes.
    pub(super) fn name(self) -> String {
        format!("{}-{}-{}-{}-{}", self.offset(), self.first, self.revision, self.time, self.id)
    }

    /// Returns a name that precedes those of all objects with later entries.
    pub(super) fn offset(self) -> String {
        format!("{:020}", self.last)
    }

    /// Returns whether the log of `lineage` has this object's last entry, and all before it.
    pub(super) fn belongs_to(self, lineage: &Lineage) -> bool {
        lineage.id_at(Index::new(self.last)) == Some(self.id)
    }

    fn parse(kind: Kind, name: &str, bytes: u64) -> Option<Self> {
        let numbers: Option<Vec<u64>> = name.split('-').map(|part| part.parse().ok()).collect();
        let [last, first, revision, time, id] = numbers?.try_into().ok()?;
        let object = Self { kind, first, last, revision, time, id, bytes };
        (object.name() == name && last < u64::MAX).then_some(object)
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.kind.folder(), self.name())
    }
}

/// The objects of an archive.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    /// The checkpoints, in the order of their last entries.
    pub(crate) checkpoints: Vec<Object>,
    /// The parts of the log, in the order of their first entries.
    pub(crate) logs: Vec<Object>,
    /// The names that no member writes.
    pub(super) unknown: Vec<String>,
}

impl Listing {
    pub(super) fn add(&mut self, kind: Kind, name: &str, bytes: u64, index_max: u64) {
        match (Object::parse(kind, name, bytes), kind) {
            (None, _) => self.unknown.push(format!("{}/{}", kind.folder(), name.escape_debug())),
            (Some(object), _) if index_max < object.last => {}
            (Some(object), Kind::Checkpoint) => self.checkpoints.push(object),
            (Some(object), Kind::Log) => self.logs.push(object),
        }
    }

    pub(super) fn sort(&mut self) {
        self.checkpoints.sort_by_key(|object| (object.last, object.time));
        self.logs.sort_by_key(|object| (object.first, object.last));
    }

    /// Returns the last index that the newest checkpoint and the log reach without a gap.
    pub(crate) fn end(&self) -> Option<u64> {
        let extend =
            |end: u64, log: &Object| if log.first <= end + 1 { end.max(log.last) } else { end };
        Some(self.logs.iter().fold(self.checkpoints.last()?.last, extend))
    }

    /// Returns the object with the latest entry.
    pub(crate) fn newest(&self) -> Option<&Object> {
        self.checkpoints.iter().chain(&self.logs).max_by_key(|object| object.last)
    }

    /// Returns the checkpoint from which a leader inspects the archive. It precedes the newest
    /// one, behind which another copy of the cluster may have written.
    pub(super) fn inspected_from(&self) -> Option<&Object> {
        let (newest, earlier) = self.checkpoints.split_last()?;
        earlier.iter().rfind(|it| INSPECTED_AGE_MIN.as_secs() < newest.time.saturating_sub(it.time))
    }

    /// Removes the objects that precede a checkpoint.
    pub(super) fn begin_at(&mut self, checkpoint: Object) {
        self.checkpoints.retain(|object| checkpoint.last <= object.last);
        self.logs.retain(|object| checkpoint.last <= object.last);
    }

    /// Returns whether the inspected objects belong to the log of `lineage`.
    pub(crate) fn belongs_to(&self, lineage: &Lineage) -> bool {
        let start = self.inspected_from().map_or(0, |object| object.last);
        let all = self.checkpoints.iter().chain(&self.logs);
        let mut objects = all.filter(|object| start <= object.last);
        objects.all(|object| object.belongs_to(lineage))
    }

    /// Returns whether the log after the newest checkpoint is too long or too old.
    pub(crate) fn needs_checkpoint(&self, now: u64, retention: Duration) -> bool {
        let Some(newest) = self.checkpoints.last() else { return true };
        let later = self.logs.iter().filter(|log| newest.last < log.last);
        let bytes: u64 = later.map(|log| log.bytes).sum();
        let age = Duration::from_secs(now.saturating_sub(newest.time));
        LOG_BYTES_MIN.max(2 * newest.bytes) < bytes
            || (0 < bytes && CHECKPOINT_AGE_MAX.min(retention / 4) <= age)
    }

    /// Returns the objects that no point within the retention needs, checkpoints first.
    pub(crate) fn expired(&self, now: u64, retention: Duration) -> Vec<Object> {
        let is_old = |object: &&Object| retention.as_secs() < now.saturating_sub(object.time);
        let Some(base) = self.checkpoints.iter().take_while(is_old).last() else {
            return Vec::new();
        };
        let checkpoints = self.checkpoints.iter().filter(|object| object.last < base.last);
        let logs = self.logs.iter().filter(|object| object.last <= base.last);
        checkpoints.chain(logs).copied().collect()
    }
}
