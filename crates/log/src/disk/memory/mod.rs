//! A deterministic in-memory disk for tests and simulators. It simulates crashes, torn writes, bit
//! rot, a full disk and I/O errors.
//!
//! The disk distinguishes visible data from durable data. After a crash, each sector may hold any
//! version that it has had since its last sync. Any subset of the unsynced directory changes may
//! survive.
//!
//! As on Linux, a failed sync marks dirty sectors as clean. They stay visible, a later sync
//! succeeds without writing them, and a crash loses them.

mod content;
pub(crate) mod crash;
pub(crate) mod fault;
mod names;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::disk::memory::content::{Content, SECTOR_BYTES, sectors};
use crate::disk::memory::crash::Choices;
use crate::disk::memory::fault::{Fault, Faults, Operation, OperationKind, SilentFault};
use crate::disk::memory::names::{NameChange, Names};
use crate::disk::{Disk, DiskFile};
use crate::format::{narrow, wide};

/// An in-memory directory. Clones refer to the same directory.
///
/// Subdirectories share the device, with its faults, its crashes and its one lock.
#[derive(Clone, Debug)]
pub struct MemDisk {
    state: Arc<Mutex<State>>,
    /// The index of this directory in [`State::directories`].
    directory: usize,
}

/// The lock of a [`MemDisk`].
#[derive(Debug)]
pub struct MemLock {
    state: Arc<Mutex<State>>,
}

impl Default for MemDisk {
    fn default() -> Self {
        Self::new()
    }
}

impl MemDisk {
    /// The unit in which a crash keeps or loses written data.
    pub const SECTOR_BYTES: usize = SECTOR_BYTES;

    /// The salt of each log on such a disk. It is fixed, so that a simulation can be repeated.
    pub const SALT: u32 = 0x5a17_5a17;

    /// Creates an empty directory that records its operations.
    #[must_use]
    pub fn new() -> Self {
        Self::of(State::recorded())
    }

    /// Creates an empty directory that does not record operations, for long runs.
    #[must_use]
    pub fn unrecorded() -> Self {
        Self::of(State::default())
    }

    /// Returns a copy of the disk after a crash. `choices` selects the unsynced data that survives.
    /// All faults except broken sectors are cleared.
    #[must_use]
    pub fn crash(&self, choices: &mut Choices) -> Self {
        Self { directory: self.directory, ..Self::of(self.state().crash(choices)) }
    }

    /// Returns the number of possible outcomes of a crash, saturating at `u64::MAX`.
    #[must_use]
    pub fn crash_ways(&self) -> u64 {
        self.state().crash_ways()
    }

    /// Returns an independent, unlocked copy without faults. The copy includes the unsynced writes.
    #[must_use]
    pub fn fork(&self) -> Self {
        Self { directory: self.directory, ..Self::of(self.state().fork()) }
    }

    /// Returns the recorded operations. Reads and locks are never recorded.
    #[must_use]
    pub fn operations(&self) -> Vec<Operation> {
        self.state().operations.clone().unwrap_or_default()
    }

    /// Returns the names and lengths of all visible files, sorted by name.
    #[must_use]
    pub fn files(&self) -> Vec<(String, u64)> {
        let state = self.state();
        let length = |file: usize| wide(state.files[file].length());
        state.directories[self.directory]
            .iter()
            .map(|(name, file)| (name.to_owned(), length(file)))
            .collect()
    }

    /// Returns the visible content of a file, including broken sectors.
    #[must_use]
    pub fn content(&self, name: &str) -> Option<Vec<u8>> {
        let state = self.state();
        let file = state.directories[self.directory].find(name)?;
        Some(state.files[file].bytes())
    }

    /// Durably replaces or creates a file, to simulate arbitrary damage. Open handles stay valid.
    pub fn set_content(&self, name: &str, bytes: Vec<u8>) {
        let mut state = self.state();
        let file =
            state.directories[self.directory].find(name).unwrap_or_else(|| state.create_file());
        state.directories[self.directory].set_durable(name, file);
        state.files[file] = Arc::new(Content::durable(bytes));

        if let Some(faults) = &mut state.faults {
            faults.repair(file, 0..usize::MAX);
        }
    }

    /// Returns true if a crash could lose a visible write, file length or directory change. This
    /// includes lost writes and writes dropped by a failed sync.
    #[must_use]
    pub fn unsynced(&self) -> bool {
        self.state().has_unsynced()
    }

    /// Opens a subdirectory. Fails if `name` is missing, or is a file.
    pub fn open_dir(&self, name: &str) -> io::Result<Self> {
        let state = self.state();
        let entry = state.directories[self.directory].find(name).ok_or(io::ErrorKind::NotFound)?;
        let directory = *state.subdirectories.get(&entry).ok_or(io::ErrorKind::NotADirectory)?;
        Ok(Self { state: Arc::clone(&self.state), directory })
    }

    /// Opens a subdirectory, and durably creates it if it is missing. It is renamed and removed
    /// like a file.
    pub fn create_dir(&self, name: &str) -> io::Result<Self> {
        match self.open_dir(name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            opened => return opened,
        }

        let entry = self.create(name)?;
        self.state().add_directory(entry.file);
        self.sync_dir()?;
        self.open_dir(name)
    }

    fn of(mut state: State) -> Self {
        if state.directories.is_empty() {
            state.directories.push(Names::default());
        }
        Self { state: Arc::new(Mutex::new(state)), directory: 0 }
    }

    fn handle(&self, state: &mut State, file: usize, name: &str) -> MemFile {
        state.open.entry(file).or_default().handles += 1;
        MemFile { state: Arc::clone(&self.state), file, name: name.to_owned() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

/// Fault injection. Unless noted otherwise, a fault lasts until a crash or [`Self::recover`].
impl MemDisk {
    /// Simulates a power failure after `operations` more operations, excluding reads. All later
    /// operations fail; continue with the disk that [`Self::crash`] returns.
    pub fn cut_power_after(&self, operations: u64) {
        self.state().faults_mut().power_left = Some(operations);
    }

    /// Returns false once the power has failed.
    #[must_use]
    pub fn has_power(&self) -> bool {
        !self.state().has_no_power()
    }

    /// Sets the free space to `bytes`. `None` removes the limit.
    ///
    /// As on Linux, a removed or replaced file frees its space once its last handle is closed.
    pub fn limit_space(&self, bytes: Option<u64>) {
        self.state().faults_mut().space_left = bytes;
    }

    /// Fails one operation of `kind`, after `skip` successful ones. Simulates a transient error.
    pub fn fail(&self, kind: OperationKind, skip: u64, fault: Fault) {
        self.state().faults_mut().fail(kind, skip, fault);
    }

    /// Runs `work`, lets its first `skip` operations succeed, and fails the next one. Reads are not
    /// counted. If `work` has no further operation, nothing fails.
    pub fn fail_during<T>(&self, skip: u64, fault: Fault, work: impl FnOnce() -> T) -> T {
        self.state().faults_mut().any_change = Some((skip, fault));
        let result = work();
        self.state().faults_mut().any_change = None;
        result
    }

    /// Fails every operation of `kind`. Simulates a lost device, or a file system that was
    /// remounted read-only.
    pub fn fail_always(&self, kind: OperationKind, fault: Fault) {
        self.state().faults_mut().fail_always(kind, fault);
    }

    /// Simulates silent bit rot by flipping the bits of `mask` in every version of one byte. Only
    /// another write repairs it. Returns false if the byte does not exist.
    pub fn rot(&self, name: &str, offset: u64, mask: u8) -> bool {
        let mut state = self.state();
        let (Some(file), Ok(offset)) =
            (state.directories[self.directory].find(name), usize::try_from(offset))
        else {
            return false;
        };
        state.file_mut(file).rot(offset, mask)
    }

    /// Simulates a latent sector error: reads of the sector fail with EIO until any part of it is
    /// rewritten. The fault survives a crash.
    ///
    /// A partial write preserves the rest of the sector, as if it were still in the page cache.
    /// Does nothing if the file does not exist.
    pub fn break_sector(&self, name: &str, sector: u64) {
        let mut state = self.state();
        if let Some(file) = state.directories[self.directory].find(name) {
            state.faults_mut().break_sector(file, narrow(sector));
        }
    }

    /// Silently loses one write, after `skip` successful ones. The write is visible and later syncs
    /// succeed, but a crash restores the old sectors. The file length is not affected.
    ///
    /// As with a page cache, a later write to one of the sectors persists that whole sector.
    pub fn lose_write(&self, skip: u64) {
        self.state().faults_mut().fail_silently(skip, SilentFault::Lost);
    }

    /// Silently misdirects one write, after `skip` successful ones. The data lands `by` bytes
    /// further into the file. The file length changes as if the write were correct.
    ///
    /// `by` is rounded up to whole sectors, and is at least one sector. An offset past the old end
    /// of the file wraps around to the start. If the write would then land at its intended offset,
    /// it moves one sector further. If the write fits at no other offset, the next write is
    /// misdirected instead.
    pub fn misdirect_write(&self, skip: u64, by: u64) {
        self.state().faults_mut().fail_silently(skip, SilentFault::Misdirected { by });
    }

    /// Cancels the lost and the misdirected writes that have not happened yet.
    pub fn cancel_silent_faults(&self) {
        self.state().faults_mut().cancel_silent();
    }

    /// Clears all active and scheduled faults, as if the machine were repaired while running.
    /// Existing damage remains, and so does a power failure that has already happened.
    pub fn recover(&self) {
        let mut state = self.state();
        state.faults = state.faults.as_ref().and_then(|faults| faults.recover());
    }
}

impl Disk for MemDisk {
    type File = MemFile;
    type Lock = MemLock;

    fn lock(&self) -> io::Result<MemLock> {
        let mut state = self.state();
        if state.is_locked {
            return Err(io::ErrorKind::WouldBlock.into());
        }

        state.is_locked = true;
        Ok(MemLock { state: Arc::clone(&self.state) })
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.state().directories[self.directory]
            .iter()
            .map(|(name, _)| name.to_owned())
            .collect())
    }

    fn create(&self, name: &str) -> io::Result<MemFile> {
        let mut state = self.state();
        if let Some(file) = state.directories[self.directory].find(name) {
            return Ok(self.handle(&mut state, file, name));
        }

        state.begin(OperationKind::Create, name, 0, 0).map_err(Fault::error)?;
        let file = state.create_file();
        state.directories[self.directory].change(NameChange::Set { name: name.to_owned(), file });
        Ok(self.handle(&mut state, file, name))
    }

    fn open(&self, name: &str) -> io::Result<MemFile> {
        let mut state = self.state();
        if let Some(faults) = &mut state.faults {
            faults.on_operation(OperationKind::Open).map_err(Fault::error)?;
        }

        let file = state.directories[self.directory].find(name).ok_or(io::ErrorKind::NotFound)?;
        Ok(self.handle(&mut state, file, name))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.state();
        state.begin(OperationKind::Rename, from, 0, 0).map_err(Fault::error)?;

        let file = state.directories[self.directory].find(from).ok_or(io::ErrorKind::NotFound)?;
        if let Some(replaced) = state.directories[self.directory].find(to)
            && replaced != file
        {
            state.on_removed(replaced);
        }

        let from = from.to_owned();
        let to = to.to_owned();
        state.directories[self.directory].change(NameChange::Rename { from, to, file });
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.state();
        state.begin(OperationKind::Remove, name, 0, 0).map_err(Fault::error)?;

        let file = state.directories[self.directory].find(name).ok_or(io::ErrorKind::NotFound)?;
        state.directories[self.directory].change(NameChange::Remove { name: name.to_owned() });
        state.on_removed(file);
        Ok(())
    }

    fn sync_dir(&self) -> io::Result<()> {
        let mut state = self.state();
        state.begin(OperationKind::SyncDir, "", 0, 0).map_err(Fault::error)?;
        state.directories[self.directory].make_durable();
        Ok(())
    }

    fn new_salt(&self) -> io::Result<u32> {
        Ok(Self::SALT)
    }

    fn path_of(&self, name: &str) -> String {
        format!("memory/{name}")
    }
}

impl Drop for MemLock {
    fn drop(&mut self) {
        lock(&self.state).is_locked = false;
    }
}

/// A file of a [`crate::MemDisk`].
#[derive(Debug)]
pub struct MemFile {
    state: Arc<Mutex<State>>,
    file: usize,
    name: String,
}

impl Drop for MemFile {
    fn drop(&mut self) {
        lock(&self.state).on_closed(self.file);
    }
}

impl DiskFile for MemFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut state = lock(&self.state);
        let begun = state.begin(OperationKind::Read, &self.name, offset, wide(buffer.len()));
        begun.map_err(Fault::error)?;

        let count = state.files[self.file].read(buffer, narrow(offset));
        if let Some(faults) = &state.faults
            && count > 0
            && faults.is_broken(self.file, sectors(narrow(offset), count))
        {
            return Err(Fault::Io.error());
        }

        Ok(count)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut state = lock(&self.state);
        let begun = state.begin(OperationKind::Write, &self.name, offset, wide(bytes.len()));
        if state.faults.is_some() {
            return state.write(self.file, bytes, narrow(offset), begun).map_err(Fault::error);
        }

        state.file_mut(self.file).write(bytes, narrow(offset));
        Ok(())
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        let mut state = lock(&self.state);
        let begun = state.begin(OperationKind::Allocate, &self.name, 0, length);
        begun.map_err(Fault::error)?;
        state.allocate(self.file, narrow(length)).map_err(Fault::error)
    }

    fn length(&self) -> io::Result<u64> {
        Ok(wide(lock(&self.state).files[self.file].length()))
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = lock(&self.state);
        let begun = state.begin(OperationKind::SyncData, &self.name, 0, 0);
        if begun.is_ok() {
            state.file_mut(self.file).make_durable();
        } else if !state.has_no_power() {
            state.file_mut(self.file).forget_writes();
        }
        begun.map_err(Fault::error)
    }
}

/// The state shared by all handles of a [`MemDisk`].
#[derive(Debug, Default)]
struct State {
    /// The files, by number. They are never removed, because a handle may outlive the file's name.
    /// Copies of the disk share a file until one of them changes it.
    files: Vec<Arc<Content>>,
    /// The entries of each directory. The root is the first.
    directories: Vec<Names>,
    /// The index in `directories` of each subdirectory. The key is the file number of the
    /// subdirectory's entry in its parent.
    subdirectories: BTreeMap<usize, usize>,
    /// The files that have a handle, by number.
    open: BTreeMap<usize, OpenFile>,
    is_locked: bool,
    /// The past operations, if recording is enabled.
    operations: Option<Vec<Operation>>,
    /// `None` until a fault is injected, so that a healthy disk needs only one check.
    faults: Option<Box<Faults>>,
}

#[derive(Debug, Default)]
struct OpenFile {
    handles: usize,
    is_removed: bool,
}

impl State {
    fn recorded() -> Self {
        Self { operations: Some(Vec::new()), ..Self::default() }
    }

    /// Returns the state after a power failure.
    fn crash(&self, choices: &mut Choices) -> Self {
        let directories = Vec::from_iter(self.directories.iter().map(|names| names.crash(choices)));
        let crash = |content: &Arc<Content>| {
            if content.has_unsynced() { content.crash(choices).into() } else { Arc::clone(content) }
        };
        let mut files: Vec<_> = self.files.iter().map(crash).collect();

        let empty = Arc::default();
        let mut is_named = vec![false; files.len()];
        directories.iter().flat_map(Names::iter).for_each(|(_, file)| is_named[file] = true);
        for (content, is_named) in files.iter_mut().zip(is_named) {
            if !is_named {
                // A file without a name is unreachable after a crash, so free its content. Its file
                // number stays reserved.
                *content = Arc::clone(&empty);
            }
        }

        let operations = self.operations.is_some().then(Vec::new);
        let faults = self.faults.as_ref().and_then(|faults| faults.crash());
        let subdirectories = self.subdirectories.clone();
        Self { files, directories, subdirectories, operations, faults, ..Self::default() }
    }

    /// Returns a copy without the lock, the faults and the recorded operations.
    fn fork(&self) -> Self {
        let files = self.files.clone();
        let directories = self.directories.clone();
        let operations = self.operations.is_some().then(Vec::new);
        let subdirectories = self.subdirectories.clone();
        Self { files, directories, subdirectories, operations, ..Self::default() }
    }

    fn crash_ways(&self) -> u64 {
        let contents = self.files.iter().map(|content| content.crash_ways());
        let names = self.directories.iter().flat_map(Names::crash_ways);
        names.chain(contents).fold(1, u64::saturating_mul)
    }

    /// Returns true if a crash could lose visible data.
    fn has_unsynced(&self) -> bool {
        let is_unsynced = |(_, file): (&str, usize)| self.files[file].has_unsynced();
        self.directories.iter().any(|names| names.has_unsynced() || names.iter().any(is_unsynced))
    }

    fn add_directory(&mut self, entry: usize) {
        self.subdirectories.insert(entry, self.directories.len());
        self.directories.push(Names::default());
    }

    /// Creates a file without a name.
    fn create_file(&mut self) -> usize {
        self.files.push(Arc::default());
        self.files.len() - 1
    }

    /// Frees the space of a file or a subdirectory that has lost its name, unless it is open.
    fn on_removed(&mut self, file: usize) {
        if let Some(open) = self.open.get_mut(&file) {
            open.is_removed = true;
        } else if let Some(&directory) = self.subdirectories.get(&file) {
            let entries = Vec::from_iter(self.directories[directory].iter().map(|(_, file)| file));
            for entry in entries {
                self.on_removed(entry);
            }
        } else if let Some(faults) = &mut self.faults {
            faults.on_freed(self.files[file].length());
        }
    }

    fn on_closed(&mut self, file: usize) {
        let open = self.open.get_mut(&file).expect("each handle is counted");
        open.handles -= 1;
        if 0 < open.handles {
            return;
        }

        let is_removed = open.is_removed;
        self.open.remove(&file);
        if is_removed {
            self.on_removed(file);
        }
    }

    fn file_mut(&mut self, file: usize) -> &mut Content {
        Arc::make_mut(&mut self.files[file])
    }

    fn faults_mut(&mut self) -> &mut Faults {
        self.faults.get_or_insert_default()
    }

    fn has_no_power(&self) -> bool {
        self.faults.as_ref().is_some_and(|faults| faults.has_no_power())
    }

    /// Records an operation, and fails if a fault is due.
    fn begin(
        &mut self,
        kind: OperationKind,
        name: &str,
        offset: u64,
        length: u64,
    ) -> Result<(), Fault> {
        if self.has_no_power() {
            return Err(Fault::Power);
        }

        if let Some(operations) = &mut self.operations
            && kind != OperationKind::Read
        {
            operations.push(Operation { kind, name: name.to_owned(), offset, length });
        }

        self.faults.as_mut().map_or(Ok(()), |faults| faults.on_operation(kind))
    }

    /// Writes to a file, applying the injected faults. `begun` has the fault of this operation, if
    /// one is due.
    fn write(
        &mut self,
        file: usize,
        bytes: &[u8],
        offset: usize,
        begun: Result<(), Fault>,
    ) -> Result<(), Fault> {
        let content = Arc::make_mut(&mut self.files[file]);
        let faults = self.faults.get_or_insert_default();

        // Write half of the bytes if the operation fails. A real write can fail halfway, so callers
        // must cope with that.
        let wanted = match begun {
            Ok(()) => bytes.len(),
            Err(_) if faults.has_no_power() => 0,
            Err(_) => bytes.len() / 2,
        };

        // A full disk still accepts the bytes that fit.
        let held = content.length();
        let granted = faults.grant(held, offset + wanted).saturating_sub(offset);
        let bytes = &bytes[..granted];
        let result = if granted < wanted { Err(Fault::Full) } else { begun };
        if bytes.is_empty() {
            return result;
        }

        // Lose or misdirect only a write that reports success. The caller must not notice these
        // faults.
        let target = match result {
            Ok(()) => faults.write_offset(offset, granted, held),
            Err(_) => Some(offset),
        };
        match target {
            Some(target) => {
                content.write(bytes, target);
                faults.repair(file, sectors(target, granted));
            }
            None => content.write_lost(bytes, offset),
        }

        // The file length is correct even if the write was lost or misdirected.
        content.extend(offset + granted);
        faults.on_growth(content.length() - held);
        result
    }

    fn allocate(&mut self, file: usize, length: usize) -> Result<(), Fault> {
        let content = Arc::make_mut(&mut self.files[file]);
        let held = content.length();
        let Some(faults) = &mut self.faults else {
            content.extend(length);
            return Ok(());
        };

        let granted = faults.grant(held, length);
        content.extend(granted);
        faults.on_growth(content.length() - held);
        if granted < length { Err(Fault::Full) } else { Ok(()) }
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    // Ignore poisoning: a second panic would only hide the test failure that caused it.
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
