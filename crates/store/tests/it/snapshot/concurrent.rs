//! Tests of snapshots that are written while commands are applied.

use std::io::{self, Write};
use std::thread;

use bytes::Bytes;
use quorate_proto::etcdserverpb::{CompactionRequest, PutRequest};
use quorate_store::{ReplyMode, Store};

use super::{bytes, everything, restored, written};
use crate::command::{Command, Reply};
use crate::fixture::{Fixture, delete};

/// Returns a store with many keys, one long history and some longer values.
fn large() -> Fixture {
    let mut fixture = Fixture::new();
    for number in 0..2_000 {
        fixture.put(&format!("{number:05}"), &"first".repeat(80));
        if number % 3 == 0 {
            fixture.put(&format!("{number:05}"), &"second".repeat(80));
        }
        if number % 5 == 0 {
            fixture.put("01000", &format!("at {number}"));
        }
        if number % 100 == 0 {
            fixture.put(&format!("large {number}"), &"v".repeat(number / 4));
        }
    }
    fixture.delete("00500", "00600");
    for number in 0..300 {
        fixture.put("01000", &format!("again {number}"));
    }
    fixture
}

/// A writer that applies commands to the store on every write.
struct Busy<'s> {
    store: &'s mut Store,
    bytes: Vec<u8>,
    writes: usize,
}

impl Write for Busy<'_> {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        self.writes += 1;

        // Create and overwrite scattered keys, and extend the long history.
        for round in 0..20 {
            let number = (self.writes * 20 + round) * 7 % 2_500;
            let key = Bytes::from(format!("{number:05}"));
            let put = PutRequest { key, value: "later".into(), ..Default::default() };
            Command::Put(put).apply(self.store, ReplyMode::NoReply);
        }
        let put = PutRequest { key: "01000".into(), value: "later".into(), ..Default::default() };
        Command::Put(put).apply(self.store, ReplyMode::NoReply);

        // Delete keys, and compact the history that the snapshot still needs.
        let some = delete("01500", "01510");
        Command::DeleteRange(some).apply(self.store, ReplyMode::NoReply);
        let revision = self.store.status().revision - 5;
        let compact = CompactionRequest { revision, physical: true };
        let reply = Command::Compact(compact).apply(self.store, ReplyMode::Reply);
        assert!(matches!(reply, Some(Reply::Compact(Ok(_)))), "{reply:?}");

        self.bytes.extend_from_slice(buffer);
        Ok(buffer.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_snapshot_excludes_concurrent_changes() {
    for compacted in [None, Some(1_500), Some(3_000)] {
        let mut fixture = large();
        if let Some(revision) = compacted {
            fixture.apply(&Command::Compact(CompactionRequest { revision, physical: false }));
        }
        let expected = bytes(&fixture.store);
        let hash = fixture.store.state_hash();

        let snapshot = fixture.store.snapshot();
        let mut busy = Busy { store: &mut fixture.store, bytes: Vec::new(), writes: 0 };
        snapshot.write_to(&mut busy).unwrap();

        assert!(20 < busy.writes, "only {} writes let commands intervene", busy.writes);
        assert_eq!(busy.bytes.len(), expected.len());
        assert!(busy.bytes == expected);
        assert_ne!(fixture.store.state_hash(), hash);

        // The snapshot itself is unchanged too.
        assert_eq!(snapshot.state_hash(), hash);
        assert!(written(&snapshot) == expected);

        let copy = restored(&expected).unwrap();
        assert!(bytes(&copy) == expected);
        assert_eq!(copy.reader().range(&everything(0)), snapshot.view().range(&everything(0)));
    }
}

#[test]
fn another_thread_can_write_a_snapshot_during_changes() {
    let mut fixture = large();
    let quiet = bytes(&fixture.store);
    let snapshot = fixture.store.snapshot();

    let writing = thread::spawn(move || written(&snapshot));

    for number in 0..2_000 {
        fixture.put(&format!("{number:05}"), "later");
        if number % 100 == 50 {
            let revision = fixture.store.status().revision;
            fixture.compact(revision).unwrap();
        }
    }

    assert!(writing.join().unwrap() == quiet);
}

/// Existing views and snapshots keep their content after a restore replaces the state.
#[test]
fn a_restore_does_not_affect_open_snapshots() {
    let mut fixture = large();
    let first_bytes = bytes(&fixture.store);
    let first = fixture.store.snapshot();
    let second_bytes = bytes(&Fixture::with(&[("a", "1"), ("b", "1")]).store);

    fixture.store.restore(&mut &second_bytes[..]).unwrap();
    assert_eq!(fixture.reader.revision(), 3, "the reader sees the new state");

    // A snapshot of the restored state also retains its versions through a compaction.
    let second = fixture.store.snapshot();
    fixture.put("a", "2");
    fixture.compact(4).unwrap();
    assert!(written(&second) == second_bytes);

    fixture.store.restore(&mut &second_bytes[..]).unwrap();
    assert!(written(&first) == first_bytes);
    assert!(written(&second) == second_bytes);

    drop(second);
    assert!(written(&first) == first_bytes);

    drop(first);
    fixture.put("c", "1");
    fixture.compact(4).unwrap();
    assert_eq!(fixture.store.status().versions, 3, "no snapshot retains a version");
}

/// Each write has one page, regardless of value size.
#[test]
fn a_snapshot_is_written_in_small_pieces() {
    struct Pieces {
        longest: usize,
        count: usize,
    }

    impl Write for Pieces {
        fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
            self.longest = self.longest.max(buffer.len());
            self.count += 1;
            Ok(buffer.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    for length in [1, 500, 90_000] {
        let mut fixture = Fixture::new();
        for number in 0..300 {
            fixture.put(&format!("{:05}", number % 150), &"v".repeat(length));
        }

        let mut pieces = Pieces { longest: 0, count: 0 };
        fixture.store.snapshot().write_to(&mut pieces).unwrap();

        // A page ends with the version that fills it, and large values are not in the pages.
        assert!(
            pieces.longest <= quorate_codec::PAGE_BYTES + 600,
            "{} of {length}",
            pieces.longest
        );
        assert!(pieces.count <= 15, "{} writes of {length}", pieces.count);
    }
}

#[test]
fn a_write_error_is_returned() {
    /// A writer with space for this number of bytes.
    struct Full(usize);

    impl Write for Full {
        fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
            self.0 = self.0.checked_sub(buffer.len()).ok_or(io::ErrorKind::StorageFull)?;
            Ok(buffer.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    let snapshot = large().store.snapshot();
    let error = snapshot.write_to(&mut Full(40_000)).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
}
