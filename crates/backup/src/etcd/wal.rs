//! Reading etcd's write-ahead log (WAL), to learn the members and what the database may lack.
//!
//! A file is a series of records, each after its length. A record's checksum continues that of the
//! previous record, also across files. Any invalid record is an error, even the last one, because
//! skipping it could hide a write.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use bytes::{Buf, Bytes};
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use serde_json::Value;

/// The bits of a length field that hold the length. The highest byte is the size of the padding.
const LENGTH_MASK: u64 = u64::MAX >> 8;

/// The number of bytes to whose multiple each record is padded.
const RECORD_ALIGNMENT: usize = 8;

/// The fields of an `InternalRaftRequest` that change no imported data.
const HARMLESS_TAGS: [u32; 14] = [
    1, 100,  // the id and the header
    3,    // a range
    10,   // an alarm
    11,   // a lease's checkpoint
    1012, // a login
    1013, 1102, 1106, 1107, 1202, // the reads of the access control, of users and of roles
    1300, 1301, 1302, // the attributes of the cluster
];

/// The content of a log, without the data of its writes.
#[derive(Debug)]
pub(super) struct Wal {
    /// The id of the member that owns the log.
    pub(super) member: u64,
    pub(super) cluster: u64,
    /// The members at the last committed entry. Each has its description in JSON, unless a snapshot
    /// has replaced the entry that added it.
    pub(super) members: BTreeMap<u64, Bytes>,
    /// True if the log ends with a change of the members that is not known to be committed.
    pub(super) is_changing: bool,
    pub(super) last_index: u64,
    /// The index that a database must have reached to hold all writes.
    pub(super) last_write: u64,
    /// True if a client has used the v2 API, whose keys are not in the database.
    pub(super) has_v2_keys: bool,
}

impl Wal {
    /// Reads the files of a log. `snap_dir` has the snapshots that the log refers to.
    pub(super) fn read(files: &[PathBuf], snap_dir: &Path) -> io::Result<Self> {
        // A later record may replace an entry, so no entry is applied until all files are read.
        let mut scan = Scan::default();
        for path in files {
            scan.read_file(path)?;
        }

        // The writes before a snapshot are unknown, so the database must have reached its index.
        let mut wal = Self {
            member: scan.ids.member,
            cluster: scan.ids.cluster,
            members: BTreeMap::new(),
            is_changing: false,
            last_index: scan.snapshot.index,
            last_write: scan.snapshot.index,
            has_v2_keys: scan.has_v2_keys,
        };

        // The index 0 marks a log that has had no snapshot yet.
        let has_snapshot = scan.snapshot.index != 0;
        if has_snapshot {
            wal.load_snapshot(scan.snapshot, snap_dir)?;
        }

        for (index, effect) in scan.entries {
            wal.apply(index, effect, scan.hard_state.commit)?;
        }
        Ok(wal)
    }

    /// Returns true if etcd has run with this log. The log of a restore only adds the members.
    pub(super) fn has_run(&self) -> bool {
        // Every member needs an entry, so a log of this length has no other entries.
        self.last_index != self.members.len() as u64
    }

    /// Takes the members from a snapshot, and searches it for keys of the v2 API.
    fn load_snapshot(&mut self, snapshot: Snapshot, snap_dir: &Path) -> io::Result<()> {
        let path = snap_dir.join(format!("{:016x}-{:016x}.snap", snapshot.term, snapshot.index));
        let content = SnapshotContent::read(&path)?;
        self.has_v2_keys |= content.has_v2_keys();

        // Before 3.5, only the snapshot's own file lists the members.
        let members_in_file = content.metadata.and_then(|metadata| metadata.members);
        let Some(Members { voters, learners }) = snapshot.members.or(members_in_file) else {
            return Err(io::Error::other(format!("{} is missing", path.display())));
        };

        self.members = voters.into_iter().chain(learners).map(|id| (id, Bytes::new())).collect();
        Ok(())
    }

    /// Applies the next entry. Fails if the log has a gap before it.
    fn apply(&mut self, index: u64, effect: Effect, commit_index: u64) -> io::Result<()> {
        // The snapshot covers this entry, but lacks the descriptions of its members.
        if index <= self.last_index {
            if let Effect::Change(change) = effect
                && let Some(description) = self.members.get_mut(&change.member)
            {
                *description = change.description;
            }
            return Ok(());
        }

        // A missing entry could hide a write or a change of the members.
        if index - 1 != self.last_index {
            return Err(io::Error::other(format!("the entries before {index} are missing")));
        }
        self.last_index = index;

        match effect {
            Effect::None => {}
            Effect::Write => self.last_write = index,
            // An uncommitted change may still be replaced, so the members are uncertain.
            Effect::Change(_) if commit_index < index => self.is_changing = true,
            Effect::Change(Change { kind: REMOVE, member, .. }) => {
                self.members.remove(&member);
            }
            // The database has the result, which differs if etcd has rejected the update.
            Effect::Change(Change { kind: UPDATE, .. }) => self.last_write = index,
            // The remaining kinds add a voter or a learner.
            Effect::Change(Change { member, description, .. }) => {
                self.members.insert(member, description);
            }
        }
        Ok(())
    }
}

/// The effect of an entry.
enum Effect {
    /// The entry changes no imported data.
    None,
    /// The entry may change the database.
    Write,
    /// The entry adds, updates or removes a member.
    Change(Change),
}

/// The records already read. Except for the entries, only the last of each kind is kept.
#[derive(Default)]
struct Scan {
    ids: Ids,
    hard_state: HardState,
    snapshot: Snapshot,
    /// The effect of each entry, by its index.
    entries: BTreeMap<u64, Effect>,
    /// True if any entry has written a key of the v2 API.
    has_v2_keys: bool,
    /// The checksum of the previous record.
    crc: Option<u32>,
}

impl Scan {
    fn read_file(&mut self, path: &Path) -> io::Result<()> {
        let invalid = || io::Error::other(format!("{} has an invalid record", path.display()));
        let mut bytes = Bytes::from(fs::read(path)?);

        // Zeros fill the unused part of a file.
        while bytes.iter().any(|byte| *byte != 0) {
            let record = self.next_record(&mut bytes).ok_or_else(invalid)?;
            match record.kind {
                METADATA => self.ids = decode(record.data)?,
                ENTRY => self.add_entry(&decode(record.data)?)?,
                STATE => self.hard_state = decode(record.data)?,
                SNAPSHOT => self.snapshot = decode(record.data)?,
                CRC => {}
                _ => return Err(invalid()),
            }
        }
        Ok(())
    }

    /// Removes the next record from `bytes`. Returns `None` if it is incomplete or damaged.
    fn next_record(&mut self, bytes: &mut Bytes) -> Option<Record> {
        let length = usize::try_from(bytes.try_get_u64_le().ok()? & LENGTH_MASK).ok()?;
        let record = Record::decode(bytes.get(..length)?).ok()?;

        let padded_length = length.next_multiple_of(RECORD_ALIGNMENT);
        bytes.advance(padded_length.min(bytes.len()));

        // The first record has no data. It only carries the checksum at which the log continues.
        let previous_crc = self.crc.unwrap_or(record.crc);
        if record.crc != crc32c::crc32c_append(previous_crc, &record.data) {
            return None;
        }
        self.crc = Some(record.crc);
        Some(record)
    }

    fn add_entry(&mut self, entry: &Entry) -> io::Result<()> {
        let effect = if entry.kind == NORMAL {
            self.inspect_request(&entry.data)
        } else {
            Effect::Change(decode(&entry.data[..])?)
        };

        // A new leader replaces the entries from this index on.
        self.entries.split_off(&entry.index);
        self.entries.insert(entry.index, effect);
        Ok(())
    }

    /// Returns the effect of a request on the database, and notes whether it writes a v2 key.
    fn inspect_request(&mut self, request: &[u8]) -> Effect {
        // Up to 3.5, etcd stores its own attributes with v2 requests, below `/0`. The keys of
        // clients are below `/1`.
        let V2Request { method, path } = decode(request).unwrap_or_default();
        self.has_v2_keys |= matches!(method.as_str(), "PUT" | "POST") && path.starts_with("/1/");

        let is_v2_request = !method.is_empty();
        if is_v2_request || has_no_effect(request) { Effect::None } else { Effect::Write }
    }
}

/// Returns whether all fields of an `InternalRaftRequest` are known to change no imported data.
fn has_no_effect(mut request: &[u8]) -> bool {
    while let Ok((tag, wire_type)) = decode_key(&mut request) {
        let skipped = skip_field(wire_type, tag, &mut request, DecodeContext::default());
        if skipped.is_err() || !HARMLESS_TAGS.contains(&tag) {
            return false;
        }
    }

    // Bytes that cannot be decoded may hide a write.
    request.is_empty()
}

fn decode<M: Message + Default>(bytes: impl Buf) -> io::Result<M> {
    M::decode(bytes).map_err(io::Error::other)
}

// The kinds of records.
const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const STATE: i64 = 3;
const CRC: i64 = 4;
const SNAPSHOT: i64 = 5;

/// The kind of an entry that holds a request. All other kinds change the members.
const NORMAL: i32 = 0;

// The kinds of changes that add no member.
const REMOVE: i32 = 1;
const UPDATE: i32 = 2;

// The needed fields of etcd's messages. A field without a tag has the next number.

#[derive(Clone, Message)]
struct Record {
    #[prost(int64)]
    kind: i64,
    #[prost(uint32)]
    crc: u32,
    #[prost(bytes = "bytes")]
    data: Bytes,
}

#[derive(Clone, Message)]
struct Ids {
    #[prost(uint64)]
    member: u64,
    #[prost(uint64)]
    cluster: u64,
}

#[derive(Clone, Message)]
struct HardState {
    #[prost(uint64, tag = "3")]
    commit: u64,
}

#[derive(Clone, Message)]
struct Entry {
    #[prost(int32)]
    kind: i32,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "bytes")]
    data: Bytes,
}

#[derive(Clone, Message)]
struct Change {
    #[prost(int32, tag = "2")]
    kind: i32,
    #[prost(uint64)]
    member: u64,
    #[prost(bytes = "bytes")]
    description: Bytes,
}

#[derive(Clone, Message)]
struct V2Request {
    #[prost(string, tag = "2")]
    method: String,
    #[prost(string)]
    path: String,
}

#[derive(Clone, Message)]
struct Members {
    #[prost(uint64, repeated)]
    voters: Vec<u64>,
    #[prost(uint64, repeated)]
    learners: Vec<u64>,
}

#[derive(Clone, Message)]
struct Snapshot {
    #[prost(uint64)]
    index: u64,
    #[prost(uint64)]
    term: u64,
    #[prost(message, optional)]
    members: Option<Members>,
}

#[derive(Clone, Message)]
struct SnapshotFile {
    #[prost(uint32)]
    crc: u32,
    #[prost(bytes = "bytes")]
    data: Bytes,
}

#[derive(Clone, Message)]
struct SnapshotContent {
    #[prost(bytes = "bytes")]
    v2_store: Bytes,
    #[prost(message, optional)]
    metadata: Option<SnapshotMetadata>,
}

impl SnapshotContent {
    /// Reads and verifies the file of a snapshot. A missing file is treated as empty.
    fn read(path: &Path) -> io::Result<Self> {
        let bytes = match fs::read(path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(error) => return Err(error),
        };

        let SnapshotFile { crc, data } = decode(&bytes[..])?;
        if crc != crc32c::crc32c(&data) {
            return Err(io::Error::other(format!("{} is damaged", path.display())));
        }
        decode(data)
    }

    /// Returns true if the v2 store has keys of clients, which are below `/1`.
    fn has_v2_keys(&self) -> bool {
        let v2_store: Value = serde_json::from_slice(&self.v2_store).unwrap_or_default();
        let keys = v2_store.pointer("/Root/Children/1/Children").and_then(Value::as_object);
        keys.is_some_and(|keys| !keys.is_empty())
    }
}

#[derive(Clone, Message)]
struct SnapshotMetadata {
    #[prost(message, optional)]
    members: Option<Members>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, kind: i32, data: &[u8]) -> (i64, Vec<u8>) {
        (ENTRY, Entry { kind, index, data: Bytes::copy_from_slice(data) }.encode_to_vec())
    }

    fn change(index: u64, kind: i32, member: u64) -> (i64, Vec<u8>) {
        entry(index, 1, &Change { kind, member, description: Bytes::new() }.encode_to_vec())
    }

    fn put(index: u64) -> (i64, Vec<u8>) {
        entry(index, 0, b"\x08\x01\x22\x00")
    }

    /// Reads a log that adds the members 1 and 2, and continues with `records`.
    fn read(records: &[(i64, Vec<u8>)], commit: u64) -> io::Result<Wal> {
        let first = [(CRC, Vec::new()), change(1, 0, 1), change(2, 0, 2)];
        let last = HardState { commit };

        let mut bytes = Vec::new();
        let mut crc = 0;
        for (kind, data) in [&first[..], records, &[(STATE, last.encode_to_vec())]].concat() {
            crc = crc32c::crc32c_append(crc, &data);
            let record = Record { kind, crc, data: data.into() }.encode_to_vec();
            bytes.extend((record.len() as u64).to_le_bytes().into_iter().chain(record));
            bytes.resize(bytes.len().next_multiple_of(8), 0);
        }

        let directory = tempfile::tempdir()?;
        let path = directory.path().join("0.wal");
        fs::write(&path, bytes)?;
        Wal::read(&[path], directory.path())
    }

    #[test]
    fn a_member_remains_until_its_removal_is_committed() {
        for (commit, expected) in [(2, (2, true)), (3, (1, false))] {
            let wal = read(&[change(3, REMOVE, 2)], commit).unwrap();
            assert_eq!((wal.members.len(), wal.is_changing), expected);
        }

        let wal = read(&[put(3), change(4, REMOVE, 2), entry(3, 0, b"")], 3).unwrap();
        assert_eq!((wal.members.len(), wal.last_index, wal.last_write), (2, 3, 0));
    }

    #[test]
    fn uncommitted_and_unknown_requests_are_writes() {
        let range = b"\x08\x01\x1a\x00";
        let unknown = b"\x08\x01\x62\x00";

        assert_eq!(read(&[put(3), entry(4, 0, range)], 2).unwrap().last_write, 3);
        assert_eq!(read(&[put(3), entry(4, 0, unknown)], 2).unwrap().last_write, 4);
    }

    #[test]
    fn only_a_snapshot_replaces_missing_entries() {
        assert!(read(&[put(5)], 5).unwrap_err().to_string().contains("before 5 are missing"));

        let members = Some(Members { voters: vec![7], learners: vec![8] });
        let snapshot = (SNAPSHOT, Snapshot { index: 4, term: 1, members }.encode_to_vec());
        let wal = read(&[snapshot, entry(5, 0, b"")], 5).unwrap();
        assert_eq!(wal.members.into_keys().collect::<Vec<_>>(), [7, 8]);
        assert_eq!(wal.last_write, 4);
    }

    #[test]
    fn v2_keys_are_found_among_the_attributes_of_etcd() {
        for (path, expected) in [("/0/version", false), ("/1/key", true)] {
            let request = V2Request { method: "PUT".into(), path: path.into() }.encode_to_vec();
            assert_eq!(read(&[entry(3, 0, &request)], 3).unwrap().has_v2_keys, expected);
        }
    }
}
