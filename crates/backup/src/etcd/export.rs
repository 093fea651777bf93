//! Writing a backup in etcd's format.
//!
//! Two properties of etcd limit the way back:
//! - `etcdutl snapshot restore --bump-revision` counts from the revision that `etcdutl snapshot
//!   status` shows, which can be below the backup's revision.
//! - Releases such as 3.5.1 load only the lease ids from 1 to 2^63 - 2. Generated ids are in that
//!   range, but a client may choose others.

use std::io::{self, Write};

use prost::Message;
use quorate_store::Snapshot;

use super::bolt::{Layout, Writer};
use super::{Lease, RecordKey, Source, bucket, field};
use crate::checksum::Hashing;
use crate::{BackupInfo, Content, WRITTEN_BY};

/// The maximum size of one value in the bucket of the topics.
const PART_BYTES_MAX: usize = 1 << 18;

/// A backup whose size is known.
#[derive(Debug)]
pub struct Export<'a> {
    content: &'a Content,
    source: Source,
    storage_version: &'a str,
    /// The result of the dry run, which the first pages of the database announce.
    layout: Layout,
}

impl<'a> Export<'a> {
    /// Measures a backup with this storage version, which requires encoding all of it once.
    pub fn new(
        content: &'a Content,
        info: BackupInfo,
        storage_version: &'a str,
    ) -> io::Result<Self> {
        let source = Source {
            written_by: WRITTEN_BY.into(),
            cluster: info.cluster,
            member: info.member,
            members: info.members,
            term: info.last_included.term.value(),
            index: info.last_included.index.value(),
        };

        let mut export = Self { content, source, storage_version, layout: Layout::default() };
        export.layout = export.write_database(&mut io::sink())?;
        Ok(export)
    }

    /// Returns the size without the SHA-256.
    pub fn database_bytes(&self) -> u64 {
        self.layout.bytes()
    }

    /// Writes the database, flushes `out`, and writes the SHA-256.
    pub fn write_to(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut hashing = Hashing::new(out);
        let layout = self.write_database(&mut hashing)?;
        assert_eq!(layout, self.layout, "the content is immutable");

        hashing.flush()?;
        hashing.finish()?;
        Ok(())
    }

    /// Writes all buckets, and returns the layout that they have produced.
    fn write_database(&self, out: &mut dyn Write) -> io::Result<Layout> {
        let Content { store, topics, auth, .. } = self.content;
        let mut writer = Writer::new(out, self.layout)?;

        // etcd expects all of its buckets to exist. Its restore adds the members.
        writer.end_bucket(bucket::ALARM)?;
        write_auth(&mut writer, auth)?;
        for name in [bucket::CLUSTER, bucket::MEMBERS, bucket::REMOVED] {
            writer.end_bucket(name)?;
        }
        write_meta(&mut writer, store, self.storage_version)?;
        write_keys(&mut writer, store)?;
        write_leases(&mut writer, store)?;

        // etcd ignores the remaining buckets.
        writer.put(field::SOURCE, &self.source.encode_to_vec())?;
        writer.end_bucket(bucket::QUORATE)?;
        if !topics.is_untouched() {
            topics.write_to(&mut Parts { writer: &mut writer, count: 0 })?;
            writer.end_bucket(bucket::TOPICS)?;
        }
        if store.deadlines().next().is_some() {
            write_deadlines(&mut writer, store)?;
        }

        writer.finish()
    }
}

/// Writes the three buckets of the access control.
fn write_auth(writer: &mut Writer<impl Write>, auth: &quorate_auth::View) -> io::Result<()> {
    let quorate_auth::Records { is_enabled, revision, users, roles } = auth.export();

    if !auth.is_untouched() {
        writer.put(field::AUTH_ENABLED, &[is_enabled.into()])?;
        writer.put(field::AUTH_REVISION, &revision.to_be_bytes())?;
    }
    writer.end_bucket(bucket::AUTH)?;

    for role in &roles {
        writer.put(&role.name, &role.encode_to_vec())?;
    }
    writer.end_bucket(bucket::ROLES)?;

    for user in &users {
        writer.put(&user.name, &user.encode_to_vec())?;
    }
    writer.end_bucket(bucket::USERS)
}

fn write_meta(
    writer: &mut Writer<impl Write>,
    store: &Snapshot,
    storage_version: &str,
) -> io::Result<()> {
    // The revision is negative if the history was never compacted.
    let compacted = store.view().status().compacted;
    if 0 <= compacted {
        for key in field::COMPACTIONS {
            writer.put(key, &RecordKey::first_of(compacted).encode())?;
        }
    }

    writer.put(field::STORAGE_VERSION, storage_version.as_bytes())?;
    writer.end_bucket(bucket::META)
}

fn write_keys(writer: &mut Writer<impl Write>, store: &Snapshot) -> io::Result<()> {
    for record in store.view().records() {
        let record = record?;
        writer.put(&RecordKey::of(&record).encode(), &record.pair.encode_to_vec())?;
    }
    writer.end_bucket(bucket::KEY)
}

fn write_leases(writer: &mut Writer<impl Write>, store: &Snapshot) -> io::Result<()> {
    for (id, ttl) in in_byte_order(|| store.leases()) {
        writer.put(&id.to_be_bytes(), &Lease { id, ttl }.encode_to_vec())?;
    }
    writer.end_bucket(bucket::LEASE)
}

fn write_deadlines(writer: &mut Writer<impl Write>, store: &Snapshot) -> io::Result<()> {
    for (id, deadline_ms) in in_byte_order(|| store.deadlines()) {
        writer.put(&id.to_be_bytes(), &deadline_ms.get().to_be_bytes())?;
    }
    writer.end_bucket(bucket::DEADLINES)
}

/// Reorders leases that are sorted by id for a bucket, whose keys must ascend. As bytes, negative
/// ids follow the positive ones.
fn in_byte_order<T, I: Iterator<Item = (i64, T)>>(
    leases: impl Fn() -> I,
) -> impl Iterator<Item = (i64, T)> {
    let positive = leases().filter(|(id, _)| 0 < *id);
    let negative = leases().filter(|(id, _)| *id < 0);
    positive.chain(negative)
}

/// A writer that stores its input as numbered values in the current bucket.
struct Parts<'a, W> {
    writer: &'a mut Writer<W>,
    count: u64,
}

impl<W: Write> Write for Parts<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let part = &bytes[..bytes.len().min(PART_BYTES_MAX)];
        self.writer.put(&self.count.to_be_bytes(), part)?;
        self.count += 1;
        Ok(part.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
