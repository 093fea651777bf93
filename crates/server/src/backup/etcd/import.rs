//! Reading a backup in etcd's format.

use std::collections::BTreeMap;
use std::io::{BufReader, Read, Seek, SeekFrom};

use bytes::Bytes;
use prost::Message;
use quorate_auth::{Records, View};
use quorate_proto::authpb::{Role, User};
use quorate_proto::mvccpb::KeyValue;
use quorate_queue::Topics;
use quorate_raft::{EntryId, Index, Term};
use quorate_store::{Estimate, Import, Record, Store};

use super::bolt::Reader;
use super::{Lease, Source, bucket, decode_revision, field};
use crate::backup::checksum::Hashing;
use crate::backup::error::Problem;
use crate::backup::{Backup, BackupInfo, HashCheck, SECTOR_BYTES, SHA_BYTES};

/// The supported storage versions. Before 3.6, etcd stores none.
const STORAGE_VERSIONS: [&str; 4] = ["", "3.5.0", "3.6.0", "3.7.0"];

/// Reads and verifies a snapshot or a database file.
pub(crate) fn read(file: impl Read + Seek, check: HashCheck) -> Result<Backup, Problem> {
    read_with(file, check, None)
}

/// Reads a file. With `estimate`, it only measures the keys and leases, and leaves the store empty.
pub(crate) fn read_with(
    mut file: impl Read + Seek,
    check: HashCheck,
    estimate: Option<&mut Estimate>,
) -> Result<Backup, Problem> {
    let bytes = file.seek(SeekFrom::End(0))?;
    let has_sum = bytes % SECTOR_BYTES == SHA_BYTES;
    let length = if has_sum { bytes - SHA_BYTES } else { bytes };
    if check == HashCheck::Verify && has_sum {
        file.rewind()?;
        Hashing::new(BufReader::with_capacity(1 << 18, &mut file)).verify(length, length)?;
    }
    let mut database = Database { reader: Reader::open(file, length)?, warnings: Vec::new() };
    if check == HashCheck::Verify && !has_sum {
        return Err(Problem::NoChecksum);
    }
    let meta = database.meta()?;
    let auth = database.auth()?;
    let (written_by, source) = database.source()?;
    let (store, topics) = (database.store(&meta, estimate)?, database.topics()?);
    database.check_unread()?;
    let warnings = database.warnings;
    Ok(Backup {
        bytes,
        source,
        written_by,
        version: crate::backup::SUPPORTED,
        warnings,
        revision_max: None,
        store,
        topics,
        auth,
    })
}

/// The buckets of a file. Each method reads some of them.
struct Database<R> {
    reader: Reader<R>,
    warnings: Vec<String>,
}

impl<R: Read + Seek> Database<R> {
    /// Returns the bucket of the metadata, if the schema is known.
    fn meta(&mut self) -> Result<BTreeMap<Bytes, Bytes>, Problem> {
        let exists = |name| self.reader.unread().any(|other| other == name);
        if ![bucket::KEY, bucket::LEASE, bucket::META].into_iter().all(exists) {
            return Err(Problem::NotABackup);
        }
        let meta = self.reader.pairs(bucket::META)?;
        let version = meta.get(field::STORAGE_VERSION).map(printable).unwrap_or_default();
        if !STORAGE_VERSIONS.contains(&version.as_str()) {
            return Err(Problem::Unsupported(format!("etcd's storage version {version}")));
        }
        Ok(meta)
    }

    /// Returns the users and roles. An unknown value is an error, because ignoring it could expose
    /// the keys to every client.
    fn auth(&mut self) -> Result<View, Problem> {
        let invalid = |what| Problem::content(format!("{what} is invalid"));
        let fields = self.reader.pairs(bucket::AUTH)?;
        let is_enabled = match fields.get(field::AUTH_ENABLED).map(Bytes::as_ref) {
            None | Some([0]) => false,
            Some([1]) => true,
            Some(_) => return Err(invalid("authEnabled")),
        };
        let revision = fields.get(field::AUTH_REVISION).map_or(Ok([0; 8]), |it| it[..].try_into());
        let revision = u64::from_be_bytes(revision.map_err(|_| invalid("authRevision"))?);
        let mut records = Records { is_enabled, revision, ..Records::default() };
        self.reader.for_each(bucket::USERS, |name, value| {
            let user = User::decode(value).ok().filter(|user| user.name == name);
            records.users.push(user.ok_or_else(|| invalid("a user"))?);
            Ok(())
        })?;
        self.reader.for_each(bucket::ROLES, |name, value| {
            let role = Role::decode(value).ok().filter(|role| role.name == name);
            records.roles.push(role.ok_or_else(|| invalid("a role"))?);
            Ok(())
        })?;
        View::import(records).map_err(Problem::content)
    }

    /// Rejects the buckets of a later quorate. Skipping them would lose their data.
    fn check_unread(&self) -> Result<(), Problem> {
        let unknown =
            self.reader.unread().find(|name| name.starts_with(bucket::QUORATE.as_bytes()));
        let Some(name) = unknown.map(printable) else { return Ok(()) };
        Err(Problem::Unsupported(format!("the bucket {name}")))
    }

    /// Returns the program that wrote the file, and its cluster if that program is quorate.
    fn source(&mut self) -> Result<(String, Option<BackupInfo>), Problem> {
        // Only etcd stores members. It retains the source of a file that it was restored from.
        let is_ours = self.reader.pairs(bucket::MEMBERS)?.is_empty();
        let source = self.reader.pairs(bucket::QUORATE)?.remove(field::SOURCE);
        let Some(source) = source.filter(|_| is_ours) else {
            let version = self.reader.pairs(bucket::CLUSTER)?.remove(field::CLUSTER_VERSION);
            let name = version.map(|version| format!("etcd {}", printable(&version)));
            return Ok((name.unwrap_or_else(|| "etcd".into()), None));
        };
        let Source { written_by, cluster, member, members, term, index } =
            Source::decode(source).map_err(|_| Problem::content("the metadata is invalid"))?;
        let last_included = EntryId::new(Term::new(term), Index::new(index));
        Ok((written_by, Some(BackupInfo { cluster, member, members, last_included })))
    }

    fn store(
        &mut self,
        meta: &BTreeMap<Bytes, Bytes>,
        estimate: Option<&mut Estimate>,
    ) -> Result<Store, Problem> {
        let invalid = |what| Problem::content(format!("{what} is invalid"));
        // An unfinished compaction is in effect, because it has already removed some versions.
        let mut compacted = -1;
        for value in field::COMPACTIONS.into_iter().filter_map(|key| meta.get(key)) {
            compacted =
                compacted.max(decode_revision(value).ok_or_else(|| invalid("a compaction"))?.0);
        }
        let mut import =
            if estimate.is_some() { Import::dry_run(compacted) } else { Import::new(compacted) };
        self.reader.for_each(bucket::LEASE, |key, value| {
            let lease = Lease::decode(value).ok().filter(|lease| key[..] == lease.id.to_be_bytes());
            let Lease { id, ttl } = lease.ok_or_else(|| invalid("a lease"))?;
            import.add_lease(id, ttl);
            Ok(())
        })?;
        let mut is_bumped = false;
        self.reader.for_each(bucket::KEY, |key, value| {
            let (revision, sub, is_tombstone) =
                decode_revision(&key).ok_or_else(|| invalid("a revision"))?;
            // `etcdutl snapshot restore --bump-revision` leaves a record that belongs to no key.
            if value.is_empty() && revision <= compacted {
                is_bumped = true;
                return Ok(());
            }
            let pair = KeyValue::decode(value).map_err(|_| invalid("a key-value pair"))?;
            import.add(&Record { revision, sub, is_tombstone, pair }).map_err(Problem::content)
        })?;
        if let Some((estimate, result)) = estimate.zip(import.estimate()) {
            *estimate = result;
            return Ok(Store::new());
        }
        let (store, detached) = import.finish().map_err(Problem::content)?;
        if is_bumped {
            let text = "HashKV differs from etcd's, which includes an empty record from an earlier \
                        --bump-revision; no key is affected";
            self.warnings.push(text.into());
        }
        self.warnings.extend(detached.iter().map(printable).map(|key| {
            format!(
                "the lease of the key '{key}' is missing, so the key never expires and HashKV \
                 differs from etcd's; delete the key if it is obsolete"
            )
        }));
        Ok(store)
    }

    fn topics(&mut self) -> Result<Topics, Problem> {
        let (mut bytes, mut topics) = (Vec::new(), Topics::new());
        self.reader.for_each(bucket::TOPICS, |_, part| {
            bytes.extend_from_slice(&part);
            Ok(())
        })?;
        if bytes.is_empty() {
            return Ok(topics);
        }
        let invalid = || Problem::content("the topics are invalid");
        let mut rest = bytes.strip_prefix(&quorate_queue::MAGIC).ok_or_else(invalid)?;
        let loaded = quorate_queue::load(&mut rest);
        topics.replace(loaded.map_err(|error| Problem::of_content(error.into()))?);
        if rest.is_empty() { Ok(topics) } else { Err(invalid()) }
    }
}

/// Returns the beginning of untrusted bytes as one line of text.
fn printable(bytes: &Bytes) -> String {
    bytes.escape_ascii().take(200).map(char::from).collect()
}
