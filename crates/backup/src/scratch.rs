//! The resources of a load: its memory, and the temporary file in which the large values wait.

use std::env;
use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytesize::ByteSize;
use parking_lot::Mutex;
use quorate_auth::Auth;
use quorate_os::MEMORY_LIMIT_VARIABLE;
use quorate_queue::Topics;
use quorate_replica::{ValueFile, ValueFileBody};
use quorate_state::{Attributes, ServerState};
use quorate_store::{MemorySpool, Spool, Store, ValueLimits};

use super::{BUFFER_BYTES, load_store};

/// The values that stay in memory, so that a small backup needs no writable directory.
const MEMORY_BYTES_MAX: u64 = 16 << 20;

/// The limits of a loaded store. They suit the smallest member, which may run the restore.
pub(super) const LIMITS: ValueLimits =
    ValueLimits { unflushed_bytes_max: 16 << 20, cache_bytes: 4 << 20, ..ValueLimits::STANDARD };

/// The memory and the temporary space that the load of a backup may use.
#[derive(Clone, Debug)]
pub struct Scratch {
    /// The directories that may receive the temporary file, in the order of their preference.
    /// `TMPDIR` comes first if it is set. `/tmp` comes last, because it often uses memory.
    directories: Vec<PathBuf>,
    /// The spool of a restore, which needs no temporary file.
    spool: Option<Arc<dyn Spool>>,
    /// The limit that replaces that of the process.
    memory_limit: Option<u64>,
}

impl Default for Scratch {
    fn default() -> Self {
        Self::preferring(None)
    }
}

impl Scratch {
    /// Prefers the volume of `path`, which need not exist yet.
    #[must_use]
    pub fn near(path: &Path) -> Self {
        let absolute = std::path::absolute(path).unwrap_or_default();
        Self::preferring(absolute.ancestors().find(|ancestor| ancestor.is_dir()))
    }

    fn preferring(directory: Option<&Path>) -> Self {
        let chosen = env::var_os("TMPDIR").filter(|path| !path.is_empty()).map(PathBuf::from);
        let usual = ["/var/tmp", "/tmp"].map(PathBuf::from);
        let directories = chosen.into_iter().chain(directory.map(Path::to_owned)).chain(usual);
        Self { directories: directories.collect(), spool: None, memory_limit: None }
    }

    /// Replaces the memory limit, which is otherwise that of a member in this process.
    #[must_use]
    pub fn with_memory_limit(self, bytes: u64) -> Self {
        Self { memory_limit: Some(bytes), ..self }
    }

    pub(super) fn with_spool(self, spool: Arc<dyn Spool>) -> Self {
        Self { spool: Some(spool), ..self }
    }

    /// Returns an empty store whose large values leave the memory.
    pub(super) fn store(&self) -> Store {
        // The load must fail before the system ends the process, so a quarter stays in reserve. A
        // member's quota is below the other three quarters.
        let limit = self.memory_limit.or_else(process_memory_limit).unwrap_or(u64::MAX);
        Store::with_value_limits(LIMITS).with_spool(self.spool()).with_load_limit(limit / 4 * 3)
    }

    /// Returns an empty state with such a store.
    pub(super) fn state(&self) -> ServerState {
        let state =
            ServerState::new(self.store(), Topics::new(), Auth::new(), Attributes::default());
        state.with_loader(load_store)
    }

    pub(super) fn spool(&self) -> Arc<dyn Spool> {
        match &self.spool {
            Some(spool) => spool.clone(),
            None => Arc::new(FileSpool { scratch: self.clone(), state: Mutex::default() }),
        }
    }

    /// Creates a file without a name.
    ///
    /// # Errors
    /// Fails if none of the directories allows that.
    pub fn file(&self) -> io::Result<File> {
        self.create().map(|temporary| temporary.file)
    }

    /// Creates a file without a name in the first directory that allows it.
    fn create(&self) -> io::Result<Temporary> {
        let create = |directory: &PathBuf| {
            let file = tempfile::tempfile_in(directory).ok()?;
            Some(Temporary { file, directory: directory.clone() })
        };

        let text = "no directory accepts a temporary file for the values; set TMPDIR";
        self.directories.iter().find_map(create).ok_or_else(|| io::Error::other(text))
    }
}

/// Returns the memory limit from the variable, or else from the system.
fn process_memory_limit() -> Option<u64> {
    let text = env::var(MEMORY_LIMIT_VARIABLE).unwrap_or_default();
    match text.parse::<ByteSize>() {
        Ok(size) => Some(size.as_u64()),
        Err(_) => quorate_os::memory_limit(None),
    }
}

#[derive(Debug)]
struct Temporary {
    file: File,
    directory: PathBuf,
}

/// A spool that appends all value files to one file, so that it needs only one descriptor.
#[derive(Debug)]
struct FileSpool {
    scratch: Scratch,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    memory_bytes: u64,
    temporary: Option<Arc<Temporary>>,
}

impl State {
    /// Returns the temporary file, which the first call creates.
    fn temporary(&mut self, scratch: &Scratch) -> io::Result<Arc<Temporary>> {
        if let Some(temporary) = &self.temporary {
            return Ok(temporary.clone());
        }

        let temporary = Arc::new(scratch.create()?);
        self.temporary = Some(temporary.clone());
        Ok(temporary)
    }
}

impl Spool for FileSpool {
    fn copy(&self, after: u64, through: u64, body: &mut dyn Read) -> io::Result<ValueFile> {
        let mut state = self.state.lock();

        // The length is unknown in advance. One further byte shows that the body does not fit.
        let bytes_left = MEMORY_BYTES_MAX - state.memory_bytes;
        let mut head = Vec::new();
        body.take(bytes_left + 1).read_to_end(&mut head)?;
        if head.len() as u64 <= bytes_left {
            state.memory_bytes += head.len() as u64;
            return MemorySpool.copy(after, through, &mut &head[..]);
        }

        // The lock is held until the end, so that two bodies cannot interleave in the file.
        let temporary = state.temporary(&self.scratch)?;
        let start = (&temporary.file).stream_position()?;
        let bytes = temporary.append(head.chain(body)).map_err(|error| temporary.explain(error))?;

        let body = Arc::new(Part { temporary, start, bytes, is_damaged: AtomicBool::new(false) });
        Ok(ValueFile { after, through, body })
    }
}

impl Temporary {
    /// Appends `body`, and returns its length.
    fn append(&self, mut body: impl Read) -> io::Result<u64> {
        let mut out = BufWriter::with_capacity(BUFFER_BYTES, &self.file);
        let bytes = io::copy(&mut body, &mut out)?;
        out.flush()?;
        Ok(bytes)
    }

    /// Adds the remedy to the error of a full volume.
    fn explain(&self, error: io::Error) -> io::Error {
        if !quorate_log::is_full(&error) {
            return error;
        }

        let directory = self.directory.display();
        let text = format!(
            "{directory} has no space for a temporary copy of the values, which needs about the \
             size of the backup; free some space, or set TMPDIR to another volume"
        );
        io::Error::new(error.kind(), text)
    }
}

/// One value file within the temporary file.
#[derive(Debug)]
struct Part {
    temporary: Arc<Temporary>,
    start: u64,
    bytes: u64,
    is_damaged: AtomicBool,
}

#[cfg(target_os = "linux")]
impl Drop for Part {
    fn drop(&mut self) {
        use rustix::fs::{FallocateFlags, fallocate};

        // A file system without holes frees this space only with the whole file.
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        fallocate(&self.temporary.file, flags, self.start, self.bytes).ok();
    }
}

impl ValueFileBody for Part {
    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        if self.bytes < offset.saturating_add(buffer.len() as u64) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.temporary.file.read_exact_at(buffer, self.start + offset)
    }

    fn mark_damaged(&self, _cause: &str) {
        self.is_damaged.store(true, Ordering::Relaxed);
    }

    fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }
}
