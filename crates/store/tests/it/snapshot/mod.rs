//! Tests of writing and restoring snapshots, and their helpers.

mod advance;
mod concurrent;
mod damage;
mod deltas;
mod discard;
mod format;
mod import;
mod random;
mod records;
mod restore;
mod salvage;

use bytes::Bytes;
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};
use quorate_store::{Error, RestoreError, Snapshot, Status, Store, ValueFiles, ValueLimits};

pub(crate) fn written(snapshot: &Snapshot) -> Vec<u8> {
    let mut bytes = Vec::new();
    snapshot.write_to(&mut bytes).unwrap();
    bytes
}

/// Serializes the current state of a store.
pub(crate) fn bytes(store: &Store) -> Vec<u8> {
    written(&store.snapshot())
}

pub(crate) fn restore(store: &mut Store, mut bytes: &[u8]) -> Result<(), RestoreError> {
    store.restore(&mut bytes)
}

/// Returns a new store restored from `bytes`.
pub(crate) fn restored(bytes: &[u8]) -> Result<Store, RestoreError> {
    let mut store = Store::new();
    restore(&mut store, bytes).map(|()| store)
}

/// Returns the store that a snapshot with its value files restores.
pub(crate) fn through_backup(store: &Store) -> Store {
    let snapshot = store.snapshot();
    let mut restored = Store::with_value_limits(store.reader().value_limits());

    let files = snapshot.value_files(0).map(|file| restored.spool().write(file).unwrap());
    let files = ValueFiles::open(files.collect()).unwrap();
    restored.restore_spooled(files, &mut &written(&snapshot)[..]).unwrap();
    restored
}

/// Returns a store in which no value is large, so that a few puts make a long snapshot.
fn inline_store() -> Store {
    Store::with_value_limits(ValueLimits { inline_bytes_max: usize::MAX, ..ValueLimits::STANDARD })
}

/// Reads all keys at every readable revision, and just before and after the readable range.
pub(crate) fn history(
    status: Status,
    range: impl Fn(&RangeRequest) -> Result<RangeResponse, Error>,
) -> Vec<Result<RangeResponse, Error>> {
    let revisions = status.compacted.max(1) - 1..=status.revision + 1;
    revisions.map(|revision| range(&everything(revision))).collect()
}

/// Returns a request for all keys at a revision, including the empty key.
pub(crate) fn everything(revision: i64) -> RangeRequest {
    let range_end = Bytes::from_static(b"\0");
    RangeRequest { range_end, revision, ..Default::default() }
}

/// The state that equal stores share, regardless of the progress of physical compaction.
#[derive(Debug, PartialEq)]
pub(crate) struct State {
    hash: u64,
    revision: i64,
    compacted: i64,
    keys: i64,
    bytes_live: i64,
    history: Vec<Result<RangeResponse, Error>>,
}

pub(crate) fn state(store: &Store) -> State {
    let status = store.status();
    let reader = store.reader();
    State {
        hash: store.state_hash(),
        revision: status.revision,
        compacted: status.compacted,
        keys: status.keys,
        bytes_live: status.bytes_live,
        history: history(status, |request| reader.range(request)),
    }
}
