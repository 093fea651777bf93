//! The simulated target, and a key without cryptography.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use quorate_archive::{Clock, Entry, Error, Executor, Key, Target};

use super::ledger::Author;
use super::names::{Kind, Name};
use super::{TICK, World};
use crate::schedule::mix;
use crate::world::{SECOND, Time};

/// The time by which a request can outlive its caller.
const LATENESS_MAX: Time = 8 * SECOND;

#[derive(Default)]
pub(super) struct Storage {
    pub(super) objects: BTreeMap<String, Bytes>,
    /// The paths of all objects that were ever stored.
    pub(super) arrived: BTreeSet<String>,
    pub(super) blind_spot: Option<BlindSpot>,
    /// The object or the folder whose reads fail for good.
    pub(super) bad_sector: Option<String>,
    pub(super) aim: Aim,
    /// True if the listings between the deletions of a leader may omit their last names.
    pub(super) cuts_listings: bool,
    /// True if a folder stays listed after the deletion of its objects, as in MinIO with versions.
    pub(super) keeps_folders: bool,
    pub(super) is_full: bool,
    /// The longest time for each half of a request.
    pub(super) delay_max: Time,
    /// The percentage of requests that fail.
    pub(super) failures: u64,
    /// The requests that have failed or lost their caller, and will still take effect.
    late: Vec<(Time, Change)>,
    /// The number of listings and downloads of the leaders, and those of their changes.
    pub(super) reads: u64,
    pub(super) uploads: u64,
    pub(super) deletions: u64,
}

/// Intact objects that the leaders cannot see for a while.
#[derive(Debug)]
pub(super) struct BlindSpot {
    /// A text that their paths contain.
    pub(super) pattern: String,
    pub(super) symptom: Symptom,
    pub(super) until: Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Symptom {
    /// Listings omit them.
    Unlisted,
    /// Downloads miss them too.
    Missing,
    /// Their downloads fail.
    Unreadable,
}

/// The state of a fault that waits for a certain request.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Aim {
    #[default]
    Idle,
    At(Phase),
    /// The request has begun, and stalls so that the fault overtakes it.
    Reached(Phase),
}

/// A kind of request of an upload, or of the retention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Upload(Kind),
    Manifest(Kind),
    Listing(Kind),
    Deletion(Kind),
}

/// A path, and its new content or `None`.
struct Change(String, Option<Bytes>);

impl Storage {
    fn symptom_of(&self, path: &str) -> Option<Symptom> {
        let spot = self.blind_spot.as_ref()?;
        path.contains(&spot.pattern).then_some(spot.symptom)
    }

    pub(super) fn apply_late_changes(&mut self, now: Time) {
        let due = Vec::from_iter(self.late.extract_if(.., |(at, _)| *at <= now));
        for (_, change) in due {
            self.apply(change).ok();
        }
    }

    pub(super) fn has_late_changes(&self) -> bool {
        !self.late.is_empty()
    }

    fn apply(&mut self, Change(path, content): Change) -> Result<(), Error> {
        match content {
            Some(_) if self.is_full => return Err(Error::new("the target is full")),
            Some(content) => {
                self.arrived.insert(path.clone());
                self.objects.insert(path, content)
            }
            None => self.objects.remove(&path),
        };
        Ok(())
    }

    fn check_sector(&self, path: &str) -> Result<(), Error> {
        if self.bad_sector.as_deref() == Some(path) {
            return Err(Error::new(format!("{path} has a bad sector")));
        }
        Ok(())
    }

    fn get(&self, path: &str, is_leader: bool) -> Result<Option<Bytes>, Error> {
        self.check_sector(path)?;
        match self.symptom_of(path).filter(|_| is_leader) {
            Some(Symptom::Missing) => Ok(None),
            Some(Symptom::Unreadable) => Err(Error::new(format!("{path} is unreadable"))),
            Some(Symptom::Unlisted) | None => Ok(self.objects.get(path).cloned()),
        }
    }

    fn list(&self, folder: &str, is_leader: bool) -> Result<Vec<Entry>, Error> {
        self.check_sector(folder)?;

        let prefix = if folder.is_empty() { String::new() } else { format!("{folder}/") };
        let mut entries = BTreeSet::new();
        for (path, content) in self.objects.range(prefix.clone()..) {
            let Some(rest) = path.strip_prefix(&prefix) else { break };
            if is_leader && let Some(Symptom::Unlisted | Symptom::Missing) = self.symptom_of(path) {
                continue;
            }

            entries.insert(match rest.split_once('/') {
                Some((folder, _)) => (folder, None),
                None => (rest, Some(content.len() as u64)),
            });
        }

        if self.keeps_folders {
            let paths = self.arrived.iter().filter_map(|path| path.strip_prefix(&prefix));
            let folders = paths.filter_map(|rest| rest.split_once('/'));
            entries.extend(folders.map(|(folder, _)| (folder, None)));
        }

        // The order of a listing is arbitrary.
        let entry = |(name, bytes): (&str, _)| Entry { name: name.to_owned(), bytes };
        Ok(entries.into_iter().rev().map(entry).collect())
    }
}

/// A client of the target.
pub(super) struct Remote {
    world: Rc<World>,
    /// `None` for a restore, whose requests take no time, and fail only at a bad sector.
    leader: Option<Author>,
    /// True from a deletion until the next listing of the archive.
    is_deleting: Cell<bool>,
}

/// A change on its way. If its caller is gone, it may still arrive.
struct InFlight<'a> {
    world: &'a World,
    change: Option<Change>,
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        if let Some(change) = self.change.take().filter(|_| self.world.one_in(2)) {
            let at = self.world.now.get() + self.world.below(LATENESS_MAX);
            self.world.storage.borrow_mut().late.push((at, change));
        }
    }
}

impl Remote {
    pub(super) fn new(world: &Rc<World>, leader: Option<Author>) -> Self {
        Self { world: world.clone(), leader, is_deleting: Cell::new(false) }
    }

    /// Simulates the way to the target, or back.
    async fn travel(&self) -> Result<(), Error> {
        if self.leader.is_none() {
            return Ok(());
        }

        let delay_max = self.world.storage.borrow().delay_max;
        self.world.sleep(self.world.below(delay_max) * self.world.below(2)).await;

        let failures = self.world.storage.borrow().failures;
        if self.world.below(200) < failures {
            Err(Error::temporary("the request failed"))
        } else {
            Ok(())
        }
    }

    /// Stalls a request if a fault is aimed at its phase.
    async fn enter(&self, phase: Phase) {
        if self.leader.is_some() && self.world.storage.borrow().aim == Aim::At(phase) {
            self.world.storage.borrow_mut().aim = Aim::Reached(phase);
            self.world.sleep(self.world.magnitude(TICK, LATENESS_MAX)).await;
        }
    }

    async fn read<T>(&self, read: impl FnOnce(&Storage) -> Result<T, Error>) -> Result<T, Error> {
        self.travel().await?;
        self.world.storage.borrow_mut().reads += u64::from(self.leader.is_some());
        let result = read(&self.world.storage.borrow());
        self.travel().await.and(result)
    }

    async fn write(&self, phase: Phase, change: Change) -> Result<(), Error> {
        let mut request = InFlight { world: &self.world, change: Some(change) };
        self.enter(phase).await;
        self.travel().await?;

        let change = request.change.take().expect("it was set above");
        self.world.storage.borrow_mut().apply(change)?;
        self.travel().await
    }
}

impl Target for Remote {
    fn url(&self) -> &str {
        "target"
    }

    async fn create(&self, _archive: &str) -> Result<(), Error> {
        self.travel().await
    }

    async fn list(&self, folder: &str) -> Result<Vec<Entry>, Error> {
        match Name::parse(folder) {
            Some(name) => self.enter(Phase::Listing(name.kind)).await,
            None => self.is_deleting.set(false),
        }

        let mut entries = self.read(|storage| storage.list(folder, self.leader.is_some())).await?;
        let may_cut = self.is_deleting.get() && self.world.storage.borrow().cuts_listings;
        if may_cut && self.world.one_in(2) {
            entries.drain(..entries.len() - self.world.index(entries.len()));
        }

        if let Some(leader) = self.leader {
            self.world.ledger.borrow_mut().on_listing(leader, folder, &entries);
        }
        Ok(entries)
    }

    async fn get(&self, path: &str, bytes_max: u64) -> Result<Option<Vec<u8>>, Error> {
        let content = self.read(|storage| storage.get(path, self.leader.is_some())).await?;
        if let Some(leader) = self.leader {
            self.world.ledger.borrow_mut().on_download(leader, path, content.as_ref());
        }
        Ok(content.filter(|content| content.len() as u64 <= bytes_max).map(Vec::from))
    }

    async fn put(&self, path: &str, content: Bytes) -> Result<(), Error> {
        let leader = self.leader.expect("a restore uploads nothing");
        self.world.ledger.borrow_mut().on_put(leader, path, &content);
        self.world.storage.borrow_mut().uploads += 1;

        let Name { kind, is_manifest, .. } = Name::of(path);
        let phase = if is_manifest { Phase::Manifest(kind) } else { Phase::Upload(kind) };
        self.write(phase, Change(path.to_owned(), Some(content))).await
    }

    async fn delete(&self, path: &str) -> Result<(), Error> {
        let leader = self.leader.expect("a restore deletes nothing");
        self.world.ledger.borrow_mut().on_delete(leader, path);
        self.world.storage.borrow_mut().deletions += 1;
        self.is_deleting.set(true);

        self.write(Phase::Deletion(Name::of(path).kind), Change(path.to_owned(), None)).await
    }
}

/// The executor of a restore, which never waits.
pub(super) struct Immediate;

impl Executor for Immediate {
    fn block_on<F: Future>(&self, future: F) -> F::Output {
        match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(output) => output,
            Poll::Pending => unreachable!("the requests of a restore take no time"),
        }
    }
}

impl Clock for Immediate {
    fn now(&self) -> Duration {
        Duration::ZERO
    }

    async fn sleep(&self, _: Duration) {}

    fn on_retry(&self, cause: &Error) {
        unreachable!("the requests of a restore have no temporary errors, but: {cause}");
    }
}

/// A key whose tags are plain hashes. The simulated faults do not know them.
pub(super) struct Checksum;

fn hash(seed: u64, bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks();
    let words = words.iter().copied().map(u64::from_le_bytes);
    words.chain(rest.iter().copied().map(u64::from)).fold(mix(seed), |hash, word| mix(hash ^ word))
}

impl Key for Checksum {
    fn id(&self) -> &str {
        "0badc0de"
    }

    fn tag(&self, text: &str) -> u64 {
        hash(1, text.as_bytes())
    }

    fn overhead(&self) -> u64 {
        u64::from(u64::BITS / 8)
    }

    fn seal(&self, path: &str, mut content: Vec<u8>) -> Result<Bytes, Error> {
        content.extend(hash(self.tag(path), &content).to_le_bytes());
        Ok(content.into())
    }

    fn open(&self, path: &str, sealed: Vec<u8>) -> Option<Bytes> {
        let (content, checksum) = sealed.split_last_chunk()?;
        let is_intact = hash(self.tag(path), content) == u64::from_le_bytes(*checksum);
        is_intact.then(|| Bytes::copy_from_slice(content))
    }
}
