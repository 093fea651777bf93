//! The loading of a stub's value, from the cache or else from one block of a file.

use std::hash::{BuildHasherDefault, DefaultHasher};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quick_cache::Weighter;
use quick_cache::unsync::DefaultLifecycle;

use crate::Error;
use crate::mvcc::history::Position;
use crate::mvcc::version::Version;
use crate::shared::{ReadContext, Shared};
use crate::values::files::{File, ValueFiles};
use crate::values::format::Block;

/// The memory of an entry in the cache, apart from its version.
const CACHE_ENTRY_BYTES: u64 = 96;

/// The recently loaded versions. All reads of a store share them.
#[derive(Debug)]
pub(crate) struct Cache {
    versions: Mutex<CachedVersions>,
}

/// A cache whose hasher has fixed keys, so that a simulation can be repeated. That is safe, because
/// clients cannot choose positions to provoke collisions.
type CachedVersions = quick_cache::unsync::Cache<
    Position,
    Version,
    ByMemory,
    BuildHasherDefault<DefaultHasher>,
    DefaultLifecycle<Position, Version>,
>;

#[derive(Clone, Copy, Debug)]
struct ByMemory;

impl Weighter<Position, Version> for ByMemory {
    fn weight(&self, _position: &Position, version: &Version) -> u64 {
        version.memory() + version.padding() + CACHE_ENTRY_BYTES
    }
}

impl Cache {
    pub(crate) fn new(capacity_bytes: u64) -> Self {
        let hasher = BuildHasherDefault::default();
        let versions = CachedVersions::with(capacity_bytes, ByMemory, hasher, Default::default());
        Self { versions: Mutex::new(versions) }
    }

    /// Returns the whole version for a stub, if it is cached.
    pub(crate) fn get(&self, stub: &Version) -> Option<Version> {
        let cached = self.lock().get(&stub.position()).cloned();

        // Check that the cached version belongs to this stub. After a restore, the same position
        // may have another value.
        cached.filter(|version| version.checksum() == stub.checksum())
    }

    /// Returns the memory of the cached versions.
    pub(crate) fn bytes(&self) -> u64 {
        self.lock().weight()
    }

    pub(crate) fn set_capacity(&self, capacity_bytes: u64) {
        self.lock().set_capacity(capacity_bytes);
    }

    fn insert(&self, version: Version) {
        self.lock().insert(version.position(), version);
    }

    fn lock(&self) -> MutexGuard<'_, CachedVersions> {
        self.versions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A reader of values. It keeps its last block, so values in the order of their positions need one
/// read for each block.
#[derive(Debug, Default)]
pub(crate) struct Loader {
    /// True if the loaded values enter the cache.
    fills_cache: bool,
    last: Option<LastBlock>,
}

#[derive(Debug)]
struct LastBlock {
    file: Arc<File>,
    number: usize,
    block: Block,
}

impl LastBlock {
    fn is(&self, file: &Arc<File>, number: usize) -> bool {
        Arc::ptr_eq(&self.file, file) && self.number == number
    }
}

impl Loader {
    /// Returns a loader for a client's request, whose values may soon be needed again.
    pub(crate) fn for_request() -> Self {
        Self { fills_cache: true, last: None }
    }

    /// Returns a loader for a pass over all values. It does not fill the cache, because it would
    /// displace the values that requests need.
    pub(crate) fn for_scan() -> Self {
        Self::default()
    }

    /// Returns a version with its value. If it is a stub, this may block on the disk. The caller
    /// must not hold the store's lock.
    pub(crate) fn load_in(
        &mut self,
        context: &ReadContext<'_>,
        version: &Version,
    ) -> Result<Version, Error> {
        if !version.is_stub() {
            return Ok(version.clone());
        }

        // Fetch the current list of files. The value may have been evicted after the view was
        // created, into a file that an older list lacks.
        self.load(context.shared, &context.files(), version)
    }

    /// Works like [`Self::load_in`]. The caller must have fetched `files` after it found `version`.
    pub(crate) fn load(
        &mut self,
        shared: &Shared,
        files: &ValueFiles,
        version: &Version,
    ) -> Result<Version, Error> {
        if !version.is_stub() {
            return Ok(version.clone());
        }
        if let Some(cached) = shared.cache.get(version) {
            shared.activity.cache_hits.add(1);
            return Ok(cached);
        }

        shared.activity.file_reads.add(1);
        let Some(file) = files.find(version.revision()) else {
            return Err(on_absent(shared, None, version));
        };
        let loaded = match self.read(file, version) {
            Ok(Some(loaded)) => loaded,
            Ok(None) => return Err(on_absent(shared, Some(file), version)),
            Err(error) => {
                file.on_unreadable(version, &error.to_string());
                return Err(Error::Unreadable);
            }
        };

        if self.fills_cache {
            shared.cache.insert(loaded.clone());
        }
        Ok(loaded)
    }

    /// Reads the value of a stub. Returns `None` if the file lacks it, or has another one there.
    pub(crate) fn read(&mut self, file: &Arc<File>, stub: &Version) -> io::Result<Option<Version>> {
        let copy = file.copy_of(stub.position());
        let file = copy.as_ref().unwrap_or(file);
        let Some(number) = file.table.find(stub.position()) else { return Ok(None) };

        let last = match self.last.take().filter(|last| last.is(file, number)) {
            Some(last) => last,
            None => {
                let block = file.table.read_block(&*file.body, number)?;
                LastBlock { file: Arc::clone(file), number, block }
            }
        };

        Ok(self.last.insert(last).block.load(stub))
    }
}

/// Returns a version with its value, without a store and its cache.
pub(crate) fn read_uncached(files: &ValueFiles, version: &Version) -> io::Result<Version> {
    if !version.is_stub() {
        return Ok(version.clone());
    }

    let missing = || io::Error::other("a value is missing from its file");
    let file = files.find(version.revision()).ok_or_else(missing)?;
    Loader::for_scan().read(file, version)?.ok_or_else(missing)
}

/// The state between the calls of [`try_load`] for one response.
pub(super) struct TryLoad {
    /// The number of bytes that may still be decompressed.
    budget_bytes: usize,
    last: Option<LastBlock>,
}

impl TryLoad {
    pub(super) fn new(budget_bytes: usize) -> Self {
        Self { budget_bytes, last: None }
    }
}

/// Loads a stub from the cache, or from a block that the operating system has in memory.
///
/// Returns `None` if the value needs a blocking read, or if anything fails. The caller then uses a
/// [`Loader`], which also reports the cause of a failure.
pub(super) fn try_load(
    shared: &Shared,
    files: &ValueFiles,
    stub: &Version,
    progress: &mut TryLoad,
) -> Option<Version> {
    if let Some(cached) = shared.cache.get(stub) {
        shared.activity.cache_hits.add(1);
        return Some(cached);
    }

    let file = files.find(stub.revision())?;
    let number = file.table.find(stub.position())?;
    if !progress.last.as_ref().is_some_and(|last| last.is(file, number)) {
        progress.budget_bytes =
            progress.budget_bytes.checked_sub(file.table.plain_bytes(number))?;
        let block = file.table.try_read_block(&*file.body, number)?;
        progress.last = Some(LastBlock { file: Arc::clone(file), number, block });
    }
    let loaded = progress.last.as_mut()?.block.load(stub)?;

    shared.activity.file_reads.add(1);
    shared.cache.insert(loaded.clone());
    Some(loaded)
}

/// Returns the error for a value that its file lacks.
///
/// A missing value does not show damage if its version is compacted. A watch event can still refer
/// to such a version, but a rewritten or repaired file may no longer have its value.
fn on_absent(shared: &Shared, file: Option<&Arc<File>>, stub: &Version) -> Error {
    let versions = shared.read();
    if versions.status.is_discarded {
        return Error::Discarded;
    }
    if !versions.is_readable(stub.key_bytes(), stub.revision()) {
        return Error::Compacted;
    }

    let cause = format!("the value of revision {} is missing or wrong", stub.revision());
    file.inspect(|file| file.on_unreadable(stub, &cause));
    Error::Unreadable
}
