//! Checkpoints and value files in memory. These helpers stand in for the replica, which writes such
//! files in a server.

use std::io::{self, Cursor, Read};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use quorate_codec::{NewValueFile, NewValueFiles, ValueFile, ValueFileBody};
use quorate_store::{Delta, Snapshot, Store, ValueFiles, ValueLimits};

/// The newest checkpoint of a store.
#[derive(Default)]
pub(crate) struct Checkpoints {
    pub(crate) files: Vec<StoredFile>,
    /// Copies of a peer's files, for repairs. The next checkpoint passes them to the store.
    pub(crate) spares: Vec<ValueFile>,
    deltas: Vec<Vec<u8>>,
    head: Vec<u8>,
    /// The revision at which the deltas end.
    stored: i64,
}

/// A checkpoint that is captured, but not written yet.
pub(crate) struct Captured {
    snapshot: Snapshot,
    files: NewValueFiles,
}

pub(crate) struct StoredFile {
    after: u64,
    through: u64,
    pub(crate) body: Arc<Body>,
}

/// A file that a test can damage.
#[derive(Debug, Default)]
pub(crate) struct Body {
    pub(crate) bytes: Mutex<Vec<u8>>,
    /// The offset of a byte at which each read fails.
    pub(crate) unreadable: Mutex<Option<u64>>,
    is_damaged: AtomicBool,
}

impl Checkpoints {
    pub(crate) fn take(&mut self, store: &mut Store) {
        let captured = self.capture(store);
        self.write(captured, store);
    }

    pub(crate) fn capture(&self, store: &mut Store) -> Captured {
        let snapshot = store.checkpoint(self.stored);
        Captured { files: store.flush(&snapshot), snapshot }
    }

    /// Writes a checkpoint, and lets the store adopt its files.
    pub(crate) fn write(&mut self, Captured { snapshot, files }: Captured, store: &mut Store) {
        files.for_each(|file| self.add(file));

        if !snapshot.can_continue(self.stored) {
            self.deltas.clear();
            self.stored = 0;
        }
        self.head = snapshot.head();

        let revision = snapshot.view().revision();
        if self.stored < revision {
            let mut delta = Vec::new();
            snapshot.into_delta(Vec::new(), self.stored).unwrap().read_to_end(&mut delta).unwrap();
            self.deltas.push(delta);
            self.stored = revision;
        }

        store.adopt(self.handles(), std::mem::take(&mut self.spares)).unwrap();
    }

    /// Returns the store of a member that restarts from the checkpoint.
    pub(crate) fn restore(&self, limits: ValueLimits) -> Store {
        let mut store = Store::with_value_limits(limits);
        let values = store.values_in(ValueFiles::open(self.handles()).unwrap(), true);

        let deltas = self.deltas.iter().map(|bytes| Delta::open(Cursor::new(bytes)).unwrap());
        store.replace(quorate_store::load(deltas.collect(), &mut &self.head[..], values).unwrap());
        store
    }

    pub(crate) fn handles(&self) -> Vec<ValueFile> {
        let handle = |file: &StoredFile| ValueFile {
            after: file.after,
            through: file.through,
            body: file.body.clone(),
        };
        self.files.iter().map(handle).collect()
    }

    /// Writes a file, which replaces the files that it covers. As in a replica, a failed rewrite
    /// keeps the old files. A file with new values must not fail.
    fn add(&mut self, NewValueFile { after, through, mut body }: NewValueFile) {
        let mut bytes = Vec::new();
        if let Err(error) = body.read_to_end(&mut bytes) {
            assert!(self.files.last().is_some_and(|last| through <= last.through), "{error}");
            return;
        }

        self.files.retain(|file| file.through <= after || through < file.through);
        let body = Arc::new(Body { bytes: bytes.into(), ..Body::default() });
        self.files.push(StoredFile { after, through, body });
        self.files.sort_by_key(|file| file.through);
    }
}

impl ValueFileBody for Body {
    fn bytes(&self) -> u64 {
        self.bytes.lock().unwrap().len() as u64
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let wanted = offset..offset + buffer.len() as u64;
        if self.unreadable.lock().unwrap().is_some_and(|byte| wanted.contains(&byte)) {
            return Err(io::Error::other("the disk has failed"));
        }

        let bytes = self.bytes.lock().unwrap();
        bytes.get(usize::try_from(offset).unwrap()..).unwrap_or_default().read_exact(buffer)
    }

    fn try_read_at(&self, buffer: &mut [u8], offset: u64) -> bool {
        self.read_at(buffer, offset).is_ok()
    }

    fn mark_damaged(&self, _cause: &str) {
        self.is_damaged.store(true, Ordering::Relaxed);
    }

    fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }
}
