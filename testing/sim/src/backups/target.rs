//! The simulated target, and a key without cryptography.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use quorate_archive::{Entry, Error, Executor, Key, Target};

use super::World;
use crate::schedule::mix;
use crate::world::{SECOND, Time};

/// The time by which a request can outlive its caller.
const LATENESS_MAX: Time = 8 * SECOND;

#[derive(Default)]
pub(super) struct Storage {
    pub(super) objects: BTreeMap<String, Bytes>,
    pub(super) is_full: bool,
    /// The longest time for each half of a request.
    pub(super) delay_max: Time,
    /// The percentage of requests that fail.
    pub(super) failures: u64,
    /// The requests that have failed or lost their caller, and will still take effect.
    late: Vec<(Time, Change)>,
    /// The number of listings and downloads of the leaders, and that of their uploads.
    pub(super) reads: u64,
    pub(super) uploads: u64,
}

/// A path, and its new content or `None`.
struct Change(String, Option<Bytes>);

impl Storage {
    /// Returns whether some requests fail.
    pub(super) fn is_failing(&self) -> bool {
        self.is_full || 0 < self.failures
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
            Some(content) => self.objects.insert(path, content),
            None => self.objects.remove(&path),
        };
        Ok(())
    }

    fn list(&self, folder: &str) -> Vec<Entry> {
        let prefix = if folder.is_empty() { String::new() } else { format!("{folder}/") };
        let mut entries = BTreeSet::new();
        for (path, content) in self.objects.range(prefix.clone()..) {
            let Some(rest) = path.strip_prefix(&prefix) else { break };
            entries.insert(match rest.split_once('/') {
                Some((folder, _)) => (folder, None),
                None => (rest, Some(content.len() as u64)),
            });
        }

        // The order of a listing is arbitrary.
        let entry = |(name, bytes): (&str, _)| Entry { name: name.to_owned(), bytes };
        entries.into_iter().rev().map(entry).collect()
    }
}

/// A client of the target.
pub(super) struct Remote {
    pub(super) world: Rc<World>,
    /// False for a restore, whose requests take no time and never fail.
    pub(super) is_leader: bool,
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
    /// Simulates the way to the target, or back.
    async fn travel(&self) -> Result<(), Error> {
        if !self.is_leader {
            return Ok(());
        }

        let delay_max = self.world.storage.borrow().delay_max;
        self.world.sleep(self.world.below(delay_max) * self.world.below(2)).await;

        let failures = self.world.storage.borrow().failures;
        if self.world.below(200) < failures {
            Err(Error::new("the request failed"))
        } else {
            Ok(())
        }
    }

    async fn read<T>(&self, read: impl FnOnce(&Storage) -> T) -> Result<T, Error> {
        self.travel().await?;
        self.world.storage.borrow_mut().reads += u64::from(self.is_leader);
        let result = read(&self.world.storage.borrow());
        self.travel().await.map(|()| result)
    }

    async fn write(&self, change: Change) -> Result<(), Error> {
        let mut request = InFlight { world: &self.world, change: Some(change) };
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
        self.read(|storage| storage.list(folder)).await
    }

    async fn get(&self, path: &str, bytes_max: u64) -> Result<Option<Vec<u8>>, Error> {
        let content = self.read(|storage| storage.objects.get(path).cloned()).await?;
        Ok(content.filter(|it| it.len() as u64 <= bytes_max).map(Vec::from))
    }

    async fn put(&self, path: &str, content: Bytes) -> Result<(), Error> {
        self.world.storage.borrow_mut().uploads += 1;
        self.write(Change(path.to_owned(), Some(content))).await
    }

    async fn delete(&self, path: &str) -> Result<(), Error> {
        self.write(Change(path.to_owned(), None)).await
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
