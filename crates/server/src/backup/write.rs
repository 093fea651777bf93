//! Writing a backup.

use std::io::{self, Write};

use prost::Message;
use quorate_log::SnapshotSink;
use quorate_proto::backup::Backup as Meta;
use quorate_proto::etcdserverpb::Member;
use quorate_raft::EntryId;

use super::Content;
use super::checksum::Hashing;
use super::{WRITTEN_BY, padding};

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
    let (mut out, file_bytes) = sink.finish()?;
    io::copy(&mut io::Read::take(io::repeat(0), padding(file_bytes)), &mut out)?;
    out.write_all(&file_bytes.to_le_bytes())?;
    out.finish()
}
