//! Tests of exported, unusual and forged files. `testing/e2e/tests/compat` compares with etcd.

use std::collections::BTreeMap;
use std::io::Cursor;

use prost::Message;
use quorate_proto::entry::NewLease;
use quorate_proto::mvccpb::KeyValue;
use quorate_store::Store;

use super::bolt::{Layout, Writer};
use super::{Export, Keys, Lease, RecordKey, bucket, field, read};
use crate::tests::{content, info, store, topics};
use crate::{Backup, HashCheck, Scratch};

/// A key and its value in a bucket.
struct Row {
    bucket: &'static str,
    key: Vec<u8>,
    value: Vec<u8>,
}

fn export(store: &Store) -> Vec<u8> {
    let content = content(store, &topics());
    let export = Export::new(&content, info(), super::STORAGE_VERSION).unwrap();

    let mut bytes = Vec::new();
    export.write_to(&mut bytes).unwrap();
    assert_eq!(export.database_bytes() + 32, bytes.len() as u64);
    bytes
}

fn load(bytes: &[u8]) -> Result<Backup, String> {
    read(Cursor::new(bytes), HashCheck::Skip, Keys::Load(&Scratch::default()))
        .map_err(|error| error.to_string())
}

fn load_rows(rows: &[Row]) -> Result<Backup, String> {
    let required = [bucket::KEY, bucket::LEASE, bucket::META];
    let mut buckets = BTreeMap::from(required.map(|name| (name, Vec::new())));
    for row in rows {
        buckets.entry(row.bucket).or_default().push(row);
    }

    // The first pass only finds the layout.
    let mut layout = Layout::default();
    let mut bytes = Vec::new();
    for _ in 0..2 {
        bytes.clear();
        let mut writer = Writer::new(&mut bytes, layout).unwrap();
        for (name, rows) in &buckets {
            for row in rows {
                writer.put(&row.key, &row.value).unwrap();
            }
            writer.end_bucket(name).unwrap();
        }
        layout = writer.finish().unwrap();
    }

    load(&bytes)
}

fn row(bucket: &'static str, key: &[u8], value: &[u8]) -> Row {
    Row { bucket, key: key.to_vec(), value: value.to_vec() }
}

/// Returns a version of a key that was created at revision 2, with the lease 7.
fn put(revision: i64, version: i64) -> Row {
    let pair = KeyValue {
        key: "k".into(),
        value: "v".into(),
        create_revision: 2,
        mod_revision: revision,
        version,
        lease: 7,
    };
    row(bucket::KEY, &RecordKey::first_of(revision).encode(), &pair.encode_to_vec())
}

fn lease(id: i64, ttl: i64) -> Row {
    row(bucket::LEASE, &id.to_be_bytes(), &Lease { id, ttl }.encode_to_vec())
}

fn deadline(id: i64, deadline_ms: u64) -> Row {
    row(bucket::DEADLINES, &id.to_be_bytes(), &deadline_ms.to_be_bytes())
}

fn compaction(revision: i64) -> Row {
    row(bucket::META, field::COMPACTIONS[1], &RecordKey::first_of(revision).encode())
}

/// The largest store needs several passes, and two levels of branches.
#[test]
fn keys_leases_topics_and_the_source_round_trip() {
    for (puts, bump) in [(0, 0), (1, 0), (50, 1_000), (20_000, 0)] {
        let mut store = store(puts);
        if bump != 0 {
            store.advance(bump).unwrap();
            while store.free_compacted() {}
        }

        let bytes = export(&store);
        let backup =
            read(Cursor::new(&bytes), HashCheck::Verify, Keys::Load(&Scratch::default())).unwrap();

        let ours = store.snapshot();
        let loaded = backup.store.snapshot();
        assert_eq!(loaded.view().status(), ours.view().status());
        assert_eq!(loaded.view().content_hash(0), ours.view().content_hash(0));
        assert!(loaded.leases().eq(ours.leases()));
        assert_eq!(backup.topics.state_hash(), topics().state_hash());
        assert_eq!(backup.source, Some(info()));
        assert!(backup.warnings.is_empty(), "{:?}", backup.warnings);
    }
}

#[test]
fn deadlines_round_trip() {
    let mut store = store(1);
    for random in [3, 40, 500] {
        store.new_lease(NewLease { ttl: 5, random }, Some(1_000 * random)).unwrap();
    }

    let loaded = load(&export(&store)).unwrap().store.snapshot();
    let deadlines = Vec::from_iter(loaded.deadlines().map(|(id, time)| (id, time.get())));
    assert_eq!(deadlines, [(3, 8_000), (40, 45_000), (500, 505_000)]);
    assert!(loaded.leases().eq(store.snapshot().leases()));
}

#[test]
fn deadlines_count_only_until_etcd_has_run() {
    let member = || row(bucket::MEMBERS, b"1", b"{}");
    let restored = load_rows(&[lease(7, 1), deadline(7, 5), member()]).unwrap();
    assert_eq!(restored.store.snapshot().deadlines().count(), 1);

    // etcd may have renewed the lease 7, and has ended the lease 8.
    let version = row(bucket::CLUSTER, field::CLUSTER_VERSION, b"3.7.0");
    let served = load_rows(&[lease(7, 1), deadline(7, 5), deadline(8, 5), member(), version]);
    assert_eq!(served.unwrap().store.snapshot().deadlines().count(), 0);
}

#[test]
fn impossible_or_unsupported_content_is_rejected() {
    load_rows(&[put(2, 1), put(3, 2), lease(7, 1)]).unwrap();

    let cases = [
        (vec![put(2, 1), put(4, 2)], "revision 4 is missing"),
        (vec![put(2, 1), put(3, 3)], "revision 3 has a gap"),
        (vec![put(2, 5)], "revision 2 has a gap"),
        (vec![put(2, 1), put(2, 1)], "out of order"),
        (vec![put(i64::MAX, 2)], "is invalid"),
        (vec![put(2, i64::MIN)], "is invalid"),
        (vec![put(2, 1), compaction(i64::MAX)], "is invalid"),
        (vec![lease(7, 0)], "time to live"),
        (vec![lease(0, 1)], "lease id"),
        (vec![lease(7, 1), deadline(7, 0)], "a deadline is invalid"),
        (vec![lease(7, 1), deadline(7, u64::MAX)], "a deadline is out of range"),
        (vec![lease(7, 1), deadline(8, 5)], "has a deadline, but does not exist"),
        (vec![row(bucket::KEY, b"short", b"")], "a revision is invalid"),
        (vec![row(bucket::AUTH, field::AUTH_ENABLED, &[1])], "root or its role is missing"),
        (vec![row(bucket::AUTH, field::AUTH_ENABLED, &[2])], "authEnabled is invalid"),
        (vec![row(bucket::AUTH, field::AUTH_REVISION, &[1])], "authRevision is invalid"),
        (vec![row(bucket::AUTH, field::AUTH_REVISION, &[0xff; 8])], "out of range"),
        (vec![row(bucket::USERS, b"root", b"")], "a user is invalid"),
        (vec![row(bucket::ROLES, b"root", b"")], "a role is invalid"),
        (vec![row(bucket::META, field::STORAGE_VERSION, b"3.8.0")], "version 3.8.0"),
        (vec![row("quorateFuture", b"k", b"")], "upgrade quorate"),
    ];

    for (rows, text) in cases {
        let error = load_rows(&rows).unwrap_err();
        assert!(error.contains(text), "{text}: {error}");
    }
}

#[test]
fn a_key_whose_lease_is_missing_is_kept_with_a_warning() {
    let backup = load_rows(&[put(2, 1), lease(8, 60)]).unwrap();
    let leases: Vec<_> =
        backup.store.reader().view().records().map(|record| record.unwrap().pair.lease).collect();
    assert_eq!(leases, [0]);
    assert!(backup.warnings[0].contains("'k'"), "{:?}", backup.warnings);
}

#[test]
fn forged_pages_are_rejected() {
    let valid = export(&store(100));
    let branch = valid.chunks(4096).position(|page| page[8..10] == [1, 0]).unwrap();
    let at = branch * 4096;
    let cases: [(usize, &[u8], &str); 8] = [
        (at + 24, &(branch as u64).to_le_bytes(), "used twice"),
        (at + 24, &[0xff; 8], "outside the database"),
        (valid.len() - 32 - 4096 + 12, &[0xff; 4], "outside the database"),
        (at + 10, &[2, 0], "invalid elements"),
        (at + 20, &[0xff; 4], "invalid elements"),
        (at, &[0], "wrong id"),
        (32, &[3], "meta page"),
        (4096 + 32, &[3], "meta page"),
    ];

    for (at, forged, text) in cases {
        let mut bytes = valid.clone();
        bytes[at..at + forged.len()].copy_from_slice(forged);
        let error = load(&bytes).unwrap_err();
        assert!(error.contains(text), "{text}: {error}");
    }

    for length in (0..valid.len() - 32).step_by(61) {
        assert!(load(&valid[..length]).unwrap_err().contains("is truncated"), "{length}");
    }
}

/// Without the SHA-256, damage in a value is undetectable. It must still yield a usable store.
#[test]
fn no_damaged_byte_causes_a_panic_or_an_invalid_store() {
    let mut bytes = export(&store(3));
    let is_used = |at: &usize| bytes[at.saturating_sub(8)..=*at].iter().any(|byte| *byte != 0);
    let positions: Vec<_> = (0..bytes.len()).filter(is_used).collect();

    for at in positions {
        for mask in [0x01, 0x80, 0xff] {
            bytes[at] ^= mask;
            if let Ok(backup) = load(&bytes) {
                let mut snapshot = Vec::new();
                backup.store.snapshot().write_to(&mut snapshot).unwrap();
                Store::new().restore(&mut &snapshot[..]).unwrap();
                assert_eq!(backup.store.status().versions, 3, "byte {at}");
            }
            bytes[at] ^= mask;
        }
    }
}
