//! Writing a backup.

use std::io::{self, Read, Write};

use prost::Message;
use quorate_log::SnapshotSink;
use quorate_proto::backup::Backup as Meta;
use quorate_proto::etcdserverpb::Member;
use quorate_raft::EntryId;

use super::checksum::Hashing;
use super::{Content, WRITTEN_BY, padding};

/// The metadata of a backup.
#[derive(Clone, Debug, PartialEq)]
pub struct BackupInfo {
    /// The cluster's id.
    pub cluster: u64,
    /// The id of the member that writes the backup.
    pub member: u64,
    /// All members.
    pub members: Vec<Member>,
    /// A log entry up to which the backup includes all changes. Later changes may be included too.
    pub last_included: EntryId,
}

/// Streams a backup to `out`, and returns `out` without flushing it.
///
/// # Errors
/// Fails if a write fails. The partial output is not a valid backup.
pub fn write<W: Write>(content: &Content, info: BackupInfo, out: W) -> io::Result<W> {
    let status = content.store.view().status();
    let topics = content.topics.status();
    let meta = Meta {
        written_by: WRITTEN_BY.to_owned(),
        revision: status.revision,
        compacted: status.compacted,
        keys: status.keys,
        member: info.member,
        members: info.members,
        topics: topics.topics,
        messages: topics.messages,
        cluster_version: content.version.to_number(),
    };

    let out = Hashing::new(out);
    let mut sink =
        SnapshotSink::create(out, info.cluster, info.last_included, &meta.encode_to_vec())?;
    content.write_to(&mut sink)?;
    let (mut out, snapshot_bytes) = sink.finish()?;

    // The trailer consists of the padding, the length of the snapshot file, and the SHA-256.
    let mut zeros = io::repeat(0).take(padding(snapshot_bytes));
    io::copy(&mut zeros, &mut out)?;
    out.write_all(&snapshot_bytes.to_le_bytes())?;
    out.finish()
}
