//! etcd's snapshot files and data directories, and the hash of their keys
//! (`docs/reference/data.md`).
//!
//! A snapshot is a bbolt database, followed by its SHA-256. `bolt` handles the pages, and the
//! other modules handle the content of the buckets.
//!
//! Equal data can have different hashes, for these reasons:
//! - Until it restarts, etcd returns a cached hash for the revision of its last compaction.
//! - If no key is live, etcd's hash changes while it compacts.
//! - etcd may discard a put whose key the same transaction deleted, at the compacted revision.
//! - An import drops the empty record that `etcdutl snapshot restore --bump-revision` leaves, and
//!   detaches a key from a missing lease. It warns of both.

mod bolt;
mod directory;
mod export;
mod import;
#[cfg(test)]
mod tests;
mod wal;

use prost::Message;
use quorate_proto::etcdserverpb::Member;
use quorate_store::{Record, View};

pub(super) use self::bolt::is_database;
pub use self::directory::{ImportError, import_directory};
pub use self::export::Export;
pub(super) use self::import::{Keys, read, read_position};

/// The storage version that all releases accept. etcd 3.7 has the same schema, but 3.6 rejects
/// "3.7.0".
pub const STORAGE_VERSION: &str = "3.6.0";

/// The names of the buckets.
mod bucket {
    pub(super) const ALARM: &str = "alarm";
    pub(super) const AUTH: &str = "auth";
    pub(super) const ROLES: &str = "authRoles";
    pub(super) const USERS: &str = "authUsers";
    pub(super) const CLUSTER: &str = "cluster";
    pub(super) const KEY: &str = "key";
    pub(super) const LEASE: &str = "lease";
    pub(super) const MEMBERS: &str = "members";
    pub(super) const REMOVED: &str = "members_removed";
    pub(super) const META: &str = "meta";
    /// The bucket for the [`Source`](super::Source). etcd ignores it.
    pub(super) const QUORATE: &str = "quorate";
    /// The snapshot of the topics, in numbered parts. etcd ignores it.
    pub(super) const TOPICS: &str = "quorateTopics";
    /// The deadline of each lease that has one, in milliseconds since 1970. etcd ignores it, and so
    /// does quorate 0.5, which would refuse a name that begins with [`QUORATE`].
    pub(super) const DEADLINES: &str = "deadlinesOfQuorate";
}

/// The keys of single values in the buckets.
mod field {
    pub(super) const AUTH_ENABLED: &[u8] = b"authEnabled";
    pub(super) const AUTH_REVISION: &[u8] = b"authRevision";
    /// The index of the last entry of the log that the database holds.
    pub(super) const CONSISTENT_INDEX: &[u8] = b"consistent_index";
    pub(super) const CLUSTER_VERSION: &[u8] = b"clusterVersion";
    /// The revisions of the last finished compaction and of the last started one.
    pub(super) const COMPACTIONS: [&[u8]; 2] = [b"finishedCompactRev", b"scheduledCompactRev"];
    pub(super) const STORAGE_VERSION: &[u8] = b"storageVersion";
    pub(super) const SOURCE: &[u8] = b"source";
}

/// A value in the bucket of the leases. etcd may also store the remaining time, which is ignored.
#[derive(Message)]
struct Lease {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(int64, tag = "2")]
    ttl: i64,
}

/// The program that exported a file, and its [`BackupInfo`](super::BackupInfo).
#[derive(Message)]
struct Source {
    #[prost(string, tag = "1")]
    written_by: String,
    #[prost(uint64, tag = "2")]
    cluster: u64,
    #[prost(uint64, tag = "3")]
    member: u64,
    #[prost(message, repeated, tag = "4")]
    members: Vec<Member>,
    #[prost(uint64, tag = "5")]
    term: u64,
    #[prost(uint64, tag = "6")]
    index: u64,
}

/// Returns etcd's `HashKV` at `revision`, where 0 means the view's revision. As in etcd, a
/// negative revision covers no keys.
///
/// # Errors
/// Fails if the revision is compacted or in the future, or if a value is unreadable.
pub fn hash_kv(view: &View, revision: i64) -> Result<u32, quorate_store::Error> {
    // etcd hashes the name of the bucket, and then each key and value in their stored form.
    let mut hash = crc32c::crc32c(bucket::KEY.as_bytes());
    if revision < 0 {
        return Ok(hash);
    }

    for record in view.hashed_records(revision)? {
        let record = record?;
        hash = crc32c::crc32c_append(hash, &RecordKey::of(&record).encode());
        hash = crc32c::crc32c_append(hash, &record.pair.encode_to_vec());
    }
    Ok(hash)
}

/// A key in the bucket of the keys, whose value is a [`Record`]'s pair. The revision of a
/// compaction is stored in the same form.
#[derive(Clone, Copy)]
struct RecordKey {
    revision: i64,
    /// The position of the change within its revision.
    sub: i64,
    is_tombstone: bool,
}

impl RecordKey {
    fn of(record: &Record) -> Self {
        Self { revision: record.revision, sub: record.sub, is_tombstone: record.is_tombstone }
    }

    /// Returns the first key of a revision.
    fn first_of(revision: i64) -> Self {
        Self { revision, sub: 0, is_tombstone: false }
    }

    /// Encodes the key. Its numbers are big-endian, so that the records sort by revision.
    fn encode(self) -> Vec<u8> {
        let suffix: &[u8] = if self.is_tombstone { b"t" } else { b"" };
        [&self.revision.to_be_bytes()[..], b"_", &self.sub.to_be_bytes(), suffix].concat()
    }

    /// Reverses [`Self::encode`].
    fn decode(bytes: &[u8]) -> Option<Self> {
        let (revision, rest) = bytes.split_first_chunk()?;
        let (sub, suffix) = rest.strip_prefix(b"_")?.split_first_chunk()?;
        let is_tombstone = match suffix {
            b"" => false,
            b"t" => true,
            _ => return None,
        };

        Some(Self {
            revision: i64::from_be_bytes(*revision),
            sub: i64::from_be_bytes(*sub),
            is_tombstone,
        })
    }
}

/// Decodes a value that consists of one big-endian number.
fn decode_number(bytes: &[u8]) -> Option<u64> {
    bytes.try_into().ok().map(u64::from_be_bytes)
}
