//! Reading an archive: a checkpoint is loaded, and the later entries are applied to it.
//!
//! The functions block, so call them outside of an asynchronous task.

use std::io::{self, Read};
use std::{fmt, mem};

use bytes::{Buf, Bytes};
use futures_util::{StreamExt, stream};
use object_store::ObjectStoreExt;
use quorate_log::{Block, EntryKind};
use quorate_replica::{Command, Members, RawStateMachine, ReplyMode, Version};
use quorate_state::{Entry, ServerState};
use tokio::runtime::{Builder, Runtime};

use super::{
    Archive, ArchiveError, Key, Kind, Listing, Location, Log, Object, PART_BYTES, format_time,
};
use crate::backup::{Backup, SUPPORTED, load_store};

/// The number of objects that are downloaded at once.
const DOWNLOADS_MAX: usize = 16;

/// The point at which a restore ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The last entry in the archive.
    Latest,
    /// The entry that created this revision.
    Revision(i64),
    /// The last entry before this time, in seconds since 1970.
    Time(u64),
}

impl Target {
    fn follows(self, object: &Object) -> bool {
        match self {
            Self::Latest => true,
            Self::Revision(revision) => object.revision <= revision.unsigned_abs(),
            Self::Time(time) => object.time < time,
        }
    }
}

/// A point that can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Point {
    /// The revision.
    pub revision: i64,
    /// The time of the last entry or of its upload, in seconds since 1970.
    pub time: u64,
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {} ({})", self.revision, format_time(self.time))
    }
}

/// The result of [`restore`].
#[derive(Debug)]
pub struct Restored {
    /// The state.
    pub backup: Backup,
    /// The point of that state.
    pub point: Point,
}

/// The result of [`verify`].
#[derive(Debug, Default)]
pub struct Verified {
    /// The URL of the archive's folder.
    pub url: String,
    /// The first and the last point of each period that can be restored.
    pub periods: Vec<[Point; 2]>,
    /// The number of digests that matched.
    pub digests: u64,
    /// The faults of the archive. An intact archive has no fault.
    pub errors: Vec<String>,
    /// The gaps that the cluster itself left, and the objects that it did not write.
    pub warnings: Vec<String>,
}

/// A function that receives the bytes that have been read, and the most that will be.
type Progress<'a> = &'a dyn Fn(u64, u64);

/// Reproduces the state at `target`. `location` is an archive's folder, or holds exactly one.
///
/// # Errors
/// Fails if the archive cannot reproduce that state. The error names the nearest point that it can.
pub fn restore(
    location: &Location,
    key: Key,
    target: Target,
    progress: Progress<'_>,
) -> Result<Restored, ArchiveError> {
    let mut reader = Reader::open(location, key, Some(target), progress)?;
    let newest = reader.newest;
    let url = reader.archive.url().to_owned();
    let failed = |problem: &dyn fmt::Display, last: Point| {
        ArchiveError(format!("{url}: {problem}; the last point that can be restored is {last}"))
    };
    let has_checkpoint = |it: &Object| Target::Revision(it.revision.cast_signed()) == target;
    let has_checkpoint = reader.listing.checkpoints.iter().any(has_checkpoint);
    let mut replay_from = |start| {
        let (mut replay, mut warnings) = reader.load_before(start)?;
        if let Target::Revision(revision @ 2..) = target
            && replay.point().revision == revision
        {
            warnings.push(format!(
                "only a checkpoint has revision {revision}, so topics, leases and users may be \
                 newer than that write"
            ));
        }
        let advanced = reader.advance(&mut replay, newest.last, target);
        advanced.map(|()| (replay, warnings)).map_err(|(fault, last)| failed(&fault, last))
    };
    let (mut replay, mut warnings) = match target {
        // Topics and users change without a revision, so a checkpoint with it can be too late.
        Target::Revision(revision) if has_checkpoint => {
            replay_from(Target::Revision((revision - 1).max(0))).or_else(|_| replay_from(target))?
        }
        Target::Latest | Target::Revision(_) | Target::Time(_) => replay_from(target)?,
    };
    let point = replay.point();
    match target {
        Target::Revision(revision) if point.revision < revision => {
            return Err(failed(&format!("the archive ends before revision {revision}"), point));
        }
        Target::Time(time) if !replay.has_arrived && newest.time < time => warnings.push(format!(
            "the archive ends before {}; if the cluster had later writes, they are missing",
            format_time(time)
        )),
        Target::Latest | Target::Revision(_) | Target::Time(_) => {}
    }
    let version = replay.state.cluster_version();
    if let Some(Digest { index, .. }) = replay.expected {
        // Only a later state has a digest. The wanted one is saved while the replay continues.
        let mut saved = Vec::new();
        replay.state.snapshot()(&mut saved)?;
        match reader.advance(&mut replay, index, Target::Latest) {
            Err((fault @ Fault::Differs(_), last)) => return Err(failed(&fault, last)),
            Err((fault, _)) => warnings.push(format!("no digest confirms this state: {fault}")),
            Ok(()) => {}
        }
        replay.state = ServerState::default();
        replay.state = load_state(version, &mut &saved[..])?;
    }
    let (store, topics, auth) = replay.state.into_data();
    let backup = Backup { version, warnings, store, topics, auth, ..Backup::default() };
    Ok(Restored { backup, point })
}

/// Reads every object of an archive, replays the log, and compares the digests.
///
/// # Errors
/// Fails if the archive cannot be found or listed. Its faults are part of the result.
pub fn verify(
    location: &Location,
    key: Key,
    progress: Progress<'_>,
) -> Result<Verified, ArchiveError> {
    let mut reader = Reader::open(location, key, None, progress)?;
    let Listing { checkpoints, logs, unknown } = &reader.listing;
    reader.total = checkpoints.iter().chain(logs).map(|object| object.bytes).sum();
    let mut result = Verified { url: reader.archive.url().to_owned(), ..Verified::default() };
    result.warnings.extend(unknown.iter().map(|name| format!("{name} is unknown, and ignored")));
    let end = reader.newest.last;
    let (mut current, mut errors) = (None::<(Point, Replay)>, Vec::new());
    for next in checkpoints.clone().into_iter().map(Some).chain([None]) {
        if let Some((first, mut replay)) = current.take() {
            match reader.advance(&mut replay, next.map_or(end, |it| it.last), Target::Latest) {
                Ok(()) => current = Some((first, replay)),
                Err((fault, last)) => {
                    let is_known = next.is_some_and(|it| it.first <= replay.index + 1);
                    let text = format!("{fault}; the last point before that is {last}");
                    match fault {
                        Fault::Gap(_) if is_known => result.warnings.push(text),
                        Fault::Gap(_) | Fault::Unusable(..) => errors.push((replay.index, text)),
                        Fault::Differs(_) | Fault::Mixed(_) => result.errors.push(text),
                    }
                    result.periods.push([first, last]);
                }
            }
        }
        match next.map(|object| (object, reader.load(object))) {
            None => result.periods.extend(current.take().map(|(first, it)| [first, it.point()])),
            Some((object, Err(problem))) => errors.push((object.last, problem)),
            Some((object, Ok(loaded))) => {
                let (first, replayed) = current.take().unzip();
                match replayed.map(|it| it.state.digest() == loaded.state.digest()) {
                    Some(false) => result.errors.push(format!("{object} differs from the log")),
                    is_equal => reader.digests += u64::from(is_equal.is_some()),
                }
                current = Some((first.unwrap_or(loaded.point()), loaded));
            }
        }
    }
    // The leader may have deleted expired objects since the listing.
    let now = reader.runtime.block_on(reader.archive.list(false, u64::MAX))?;
    let oldest = now.checkpoints.first().map_or(0, |object| object.last);
    for (index, text) in errors.into_iter().chain(reader.bypassed) {
        match index < oldest {
            true => result.warnings.push(format!("a part has expired meanwhile: {text}")),
            false => result.errors.push(text),
        }
    }
    if let Some(mixed) = reader.fork.map(|fork| Fault::Mixed(fork.objects.into()).to_string())
        && !result.errors.iter().any(|error| error.starts_with(&mixed))
    {
        result.errors.push(mixed);
    }
    Ok(Verified { digests: reader.digests, ..result })
}

const MIXED_ADVICE: &str = "see 'Mixed archives' in docs/operating/continuous-backup.md";

/// A reason why a replay cannot continue.
#[derive(Debug, thiserror::Error)]
enum Fault {
    #[error("the log has a gap after entry {0}")]
    Gap(u64),
    #[error("the replay differs from the digest in {0}")]
    Differs(Object),
    #[error("{0} is unusable: {1}")]
    Unusable(Object, io::Error),
    #[error("two copies of the cluster wrote {} and {}; {MIXED_ADVICE}", .0[0], .0[1])]
    Mixed(Box<[Object; 2]>),
}

/// Two objects of different logs, and the first entry that may differ.
#[derive(Clone, Copy)]
struct Fork {
    index: u64,
    objects: [Object; 2],
}

/// Compares each object's lineage with the objects that end within it, or directly before it.
/// A checkpoint covers all entries since the previous one.
async fn find_fork(archive: &Archive, listing: &Listing) -> Result<Option<Fork>, ArchiveError> {
    let mut all = [&listing.logs[..], &listing.checkpoints].concat();
    all.sort_by_key(|object| object.last);
    let (mut fork, mut checkpoint) = (None::<Fork>, None);
    for &object in &all {
        let is_checkpoint = object.kind == Kind::Checkpoint;
        let previous = if is_checkpoint { checkpoint.replace(object.last) } else { None };
        let start = object.first.saturating_sub(1).min(previous.unwrap_or(u64::MAX));
        let covered = all[all.partition_point(|other| other.last < start)..].iter();
        let covered = covered.take_while(|other| other.last <= object.last);
        // Equal ids prove one log, so only an election costs a download.
        let mut others = covered.filter(|other| other.id != object.id).peekable();
        if others.peek().is_none() {
            continue;
        }
        // A replay uses no damaged or forged object, so those prove no fork.
        let Some(lineage) = archive.lineage(object).await? else { continue };
        for &other in others.filter(|other| !other.belongs_to(&lineage)) {
            let index = other.first.min(other.last).max(1);
            if fork.is_none_or(|it| index < it.index) && archive.lineage(other).await?.is_some() {
                fork = Some(Fork { index, objects: [other, object] });
            }
        }
    }
    Ok(fork)
}

/// An archive, and the progress of reading it.
struct Reader<'a> {
    runtime: Runtime,
    archive: Archive,
    listing: Listing,
    /// The object with the latest entry, even if it follows the fork.
    newest: Object,
    /// The point from which the archive has two logs. Nothing after it is restored.
    fork: Option<Fork>,
    progress: Progress<'a>,
    done: u64,
    total: u64,
    digests: u64,
    /// The faults of log objects whose entries other objects also have, and the preceding indexes.
    bypassed: Vec<(u64, String)>,
}

impl<'a> Reader<'a> {
    /// Lists the archive for a restore of `target`, or else for a verification.
    fn open(
        location: &Location,
        key: Key,
        target: Option<Target>,
        progress: Progress<'a>,
    ) -> Result<Self, ArchiveError> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (archive, mut listing) = runtime.block_on(find(location, key))?;
        let newest = *listing.newest().expect("an archive has a checkpoint");
        let mut fork = runtime.block_on(find_fork(&archive, &listing))?;
        // A leader does not notice a fork before the part that it inspects. That part must work.
        if let Some(&start) = listing.inspected_from().filter(|_| fork.is_some())
            && target.is_some_and(|target| target.follows(&start))
        {
            listing.begin_at(start);
            fork = runtime.block_on(find_fork(&archive, &listing))?;
        }
        listing.checkpoints.retain(|it| fork.is_none_or(|fork| it.last < fork.index));
        let (done, total, digests, bypassed) = Default::default();
        Ok(Self {
            runtime,
            archive,
            listing,
            newest,
            fork,
            progress,
            done,
            total,
            digests,
            bypassed,
        })
    }

    /// Loads the newest intact checkpoint that precedes `target`. Also returns the faults of those
    /// that it skipped.
    fn load_before(&mut self, target: Target) -> Result<(Replay, Vec<String>), ArchiveError> {
        let precedes = |object: &Object| target.follows(object);
        let (before, after): (Vec<_>, Vec<_>) =
            self.listing.checkpoints.iter().copied().partition(precedes);
        let mut problems = Vec::new();
        for object in before.into_iter().rev() {
            let logs = self.listing.logs.iter().filter(|log| object.last < log.last);
            let needed = logs.take_while(|log| precedes(log)).map(|log| log.bytes).sum::<u64>();
            (self.done, self.total) = (0, object.bytes + needed);
            match self.load(object) {
                Ok(replay) => return Ok((replay, problems)),
                Err(problem) => problems.push(problem),
            }
        }
        let fork = self.fork.filter(|_| self.listing.checkpoints.is_empty());
        problems.extend(fork.map(|fork| Fault::Mixed(fork.objects.into()).to_string()));
        problems.push(match after.first() {
            None => "no point can be restored".to_owned(),
            Some(Object { revision, time, .. }) => format!(
                "no checkpoint precedes that point; the first one that can be restored is revision \
                 {revision}, or {}",
                format_time(time.saturating_add(1))
            ),
        });
        Err(ArchiveError(format!("{}: {}", self.archive.url(), problems.join("; "))))
    }

    fn load(&mut self, object: Object) -> Result<Replay, String> {
        let archive = self.archive.clone();
        let mut load = || -> io::Result<_> {
            let parts = Parts { reader: self, object, offset: 0, part: Bytes::new() };
            let (mut from, mut version) = (archive.opener(object, parts)?.1, [0; 8]);
            from.read_exact(&mut version)?;
            load_state(supported(Version::from_number(u64::from_le_bytes(version)))?, &mut from)
        };
        let state = load().map_err(|error| Fault::Unusable(object, error).to_string())?;
        let verified = Point { revision: state.store().status().revision, time: object.time };
        let Object { last: index, time, .. } = object;
        Ok(Replay { state, index, time, verified, expected: None, has_arrived: false })
    }

    /// Applies the log up to the index `end`, or until `target` is reached. An error has the
    /// fault and the last good point.
    fn advance(
        &mut self,
        replay: &mut Replay,
        end: u64,
        target: Target,
    ) -> Result<(), (Fault, Point)> {
        replay.has_arrived = target == Target::Revision(replay.point().revision);
        let (archive, start) = (self.archive.clone(), replay.index);
        let limit = self.fork.map_or(end, |fork| end.min(fork.index - 1));
        let logs = self.listing.logs.iter().filter(|log| start < log.last && log.first <= limit);
        let download = async |object: Object| (object, archive.get(object).await);
        let logs = stream::iter(Vec::from_iter(logs.copied()));
        let mut downloads = Box::pin(logs.map(download).buffered(DOWNLOADS_MAX));
        let mut faults = Vec::new();
        while !replay.has_arrived
            && let Some((object, bytes)) = self.runtime.block_on(downloads.next())
            && object.first <= replay.index + 1
        {
            self.on_read(object.bytes);
            match bytes.map_err(io::Error::other).and_then(|bytes| archive.decode(object, &bytes)) {
                Ok(log) => self.digests += u64::from(replay.apply(&log, limit, target)?),
                Err(error) => faults.push((object, Fault::Unusable(object, error))),
            }
        }
        let (bypassed, blocking): (Vec<_>, Vec<_>) =
            faults.into_iter().partition(|(object, _)| object.last <= replay.index);
        self.bypassed.extend(bypassed.iter().map(|(it, fault)| (it.last - 1, fault.to_string())));
        if replay.has_arrived || end <= replay.index {
            return Ok(());
        }
        let fault = blocking.into_iter().next().map(|(_, fault)| fault);
        let fork = self.fork.filter(|_| limit <= replay.index);
        let fault = fork.map(|fork| Fault::Mixed(fork.objects.into())).or(fault);
        Err((fault.unwrap_or(Fault::Gap(replay.index)), replay.point()))
    }

    fn on_read(&mut self, bytes: u64) {
        self.done += bytes;
        (self.progress)(self.done, self.total.max(self.done));
    }
}

/// Finds the one archive at a location, and checks that `key` is its key.
async fn find(location: &Location, key: Key) -> Result<(Archive, Listing), ArchiveError> {
    let key_of = |location: &Location| {
        let (history, id) = location.path.filename()?.split_once('-')?;
        let is_hex =
            |text: &str, digits| text.len() == digits && u64::from_str_radix(text, 16).is_ok();
        (is_hex(history, 16) && (id == Key::PLAIN || is_hex(id, 8))).then(|| id.to_owned())
    };
    let mut folders = vec![location.clone()];
    if key_of(location).is_none() {
        let listed = location.store.list_with_delimiter(Some(&location.path)).await?;
        let names = listed.common_prefixes.iter().filter_map(|path| path.filename());
        folders = names.map(|name| location.join(name)).filter(|it| key_of(it).is_some()).collect();
    }
    let mut found = Vec::new();
    for location in folders {
        let archive = Archive { location, key: key.clone() };
        let mut listing = archive.list(true, u64::MAX).await?;
        // A listing can miss an object that is added meanwhile, and yet include a later one.
        if let Some(last) =
            listing.newest().map(|it| it.last).filter(|it| listing.end() < Some(*it))
        {
            listing = archive.list(true, last).await?;
        }
        found.extend(listing.newest().copied().map(|newest| (newest, archive, listing)));
    }
    found.sort_by_key(|(newest, ..)| newest.time);
    let url = location.url();
    if 1 < found.len() {
        let line = |(Object { revision, time, .. }, archive, _): &(Object, Archive, _)| {
            format!("{} (to revision {revision}, {})", archive.url(), format_time(*time))
        };
        let lines = Vec::from_iter(found.iter().map(line)).join(" or ");
        let hint = "a running leader names its own in GET /status";
        return Err(ArchiveError(format!("{url} has several archives; use {lines}; {hint}")));
    }
    let none = || ArchiveError(format!("{url} has no archive; use the members' --backup-url"));
    let (_, archive, listing) = found.pop().ok_or_else(none)?;
    let problem = match key_of(&archive.location).unwrap_or_default() {
        id if id == key.id() && listing.checkpoints.is_empty() => {
            "has no checkpoint, so no point can be restored"
        }
        id if id == key.id() => return Ok((archive, listing)),
        id if id == Key::PLAIN => "is not encrypted; if you expect that, omit --key-file",
        _ if key.is_secret() => "has another key; use the members' --backup-key-file",
        _ => "is encrypted; pass the members' --backup-key-file as --key-file",
    };
    Err(ArchiveError(format!("{} {problem}", archive.url())))
}

/// The bytes of a checkpoint, which are downloaded part by part.
struct Parts<'r, 'a> {
    reader: &'r mut Reader<'a>,
    object: Object,
    offset: u64,
    part: Bytes,
}

impl Read for Parts<'_, '_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.part.is_empty() && self.offset < self.object.bytes {
            let Reader { runtime, archive, .. } = &*self.reader;
            let (path, end) = (archive.path(self.object), self.offset + PART_BYTES);
            let range = mem::replace(&mut self.offset, end)..end.min(self.object.bytes);
            let part = runtime.block_on(archive.location.store.get_range(&path, range));
            self.part = part.map_err(|error| io::Error::other(ArchiveError::from(error)))?;
            self.reader.on_read(self.part.len() as u64);
        }
        (&mut self.part).reader().read(buffer)
    }
}

fn load_state(version: Version, from: &mut dyn Read) -> io::Result<ServerState> {
    let mut state = ServerState::default().with_loader(load_store);
    state.restore(from)?;
    state.set_version(version);
    Ok(state)
}

fn supported(version: Version) -> io::Result<Version> {
    let later = || format!("it needs quorate {version} or later, which is newer than this program");
    SUPPORTED.covers(version).then_some(version).ok_or_else(|| io::Error::other(later()))
}

/// The digest of the leader's state after the command at an index, and the object that has it.
#[derive(Clone, Copy)]
struct Digest {
    index: u64,
    value: u64,
    object: Object,
}

/// A state, and its position in the log.
struct Replay {
    state: ServerState,
    index: u64,
    time: u64,
    /// The last point at which the digest matched.
    verified: Point,
    /// The next digest, if commands were applied after that point.
    expected: Option<Digest>,
    /// True once the state is that of the target.
    has_arrived: bool,
}

impl Replay {
    fn point(&self) -> Point {
        Point { revision: self.state.store().status().revision, time: self.time }
    }

    /// Applies the new entries of `log` up to `end` or `target`. Returns whether a digest matched.
    fn apply(&mut self, log: &Log, end: u64, target: Target) -> Result<bool, (Fault, Point)> {
        let (wanted, mut has_matched) = (self.index + 1..=end, false);
        let entries = log.blocks.iter().flat_map(Block::entries);
        for entry in entries.filter(|entry| wanted.contains(&entry.id.index.value())) {
            let (index, term) = (entry.id.index, entry.id.term);
            if entry.kind == EntryKind::Command {
                let time = Entry::time_of(&entry.body);
                if matches!(target, Target::Time(limit) if Some(limit) <= time) {
                    self.has_arrived = true;
                    break;
                }
                let (incarnation, reply_mode) = (entry.incarnation, ReplyMode::NoReply);
                let command = Command { index, term, incarnation, body: entry.body, reply_mode };
                self.state.apply(&[command], &mut Vec::new());
                self.time = time.unwrap_or(self.time);
                let own = Digest { index: log.digest.0, value: log.digest.1, object: log.object };
                let ahead = [Some(own), self.expected].into_iter().flatten();
                let ahead = ahead.filter(|digest| index.value() <= digest.index);
                self.expected = ahead.min_by_key(|digest| digest.index);
            } else if entry.kind == EntryKind::Membership {
                let members = Members::decode(&entry.body).ok_or(io::ErrorKind::InvalidData.into());
                let version = members.and_then(|members| supported(members.version));
                let failed = |error| (Fault::Unusable(log.object, error), self.point());
                self.state.set_version(version.map_err(failed)?);
            }
            self.index = index.value();
            if let Some(digest) = self.expected.take_if(|it| it.index == self.index) {
                if self.state.digest() != digest.value {
                    return Err((Fault::Differs(digest.object), self.verified));
                }
                (self.verified, has_matched) = (self.point(), true);
            }
            if matches!(target, Target::Revision(revision) if revision <= self.point().revision) {
                self.has_arrived = true;
                break;
            }
        }
        while self.state.maintain() {}
        Ok(has_matched)
    }
}
