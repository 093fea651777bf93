//! Reading a backup in etcd's format.

use std::collections::BTreeMap;
use std::io::{BufReader, Read, Seek, SeekFrom};
use std::num::NonZeroU64;

use bytes::Bytes;
use prost::Message;
use quorate_auth::{Records, View};
use quorate_proto::authpb::{Role, User};
use quorate_proto::mvccpb::KeyValue;
use quorate_queue::{RestoreError, Topics};
use quorate_raft::{EntryId, Index, Term};
use quorate_store::{Estimate, Import, Record, Store};

use super::bolt::Reader;
use super::{Lease, RecordKey, Source, bucket, decode_number, field};
use crate::checksum::Hashing;
use crate::error::Problem;
use crate::scratch::LIMITS;
use crate::{
    BUFFER_BYTES, Backup, BackupInfo, HashCheck, LogPosition, Position, SECTOR_BYTES, SHA_BYTES,
    SUPPORTED, Scratch,
};

/// The supported storage versions. Before 3.6, etcd stores none.
const STORAGE_VERSIONS: [&str; 4] = ["", "3.5.0", "3.6.0", "3.7.0"];

/// The last format of the topics in quorate 0.3.
const EARLIER_TOPICS_FORMAT: u32 = 4;

/// The number of characters of an untrusted name that a message shows.
const PRINTABLE_CHARS_MAX: usize = 200;

/// The treatment of the keys and leases in a file.
pub(crate) enum Keys<'a> {
    /// They are loaded, and their large values use this space.
    Load(&'a Scratch),
    /// They are only measured, and the store stays empty.
    Measure(&'a mut Estimate),
}

/// Reads a snapshot or a database file of etcd, and verifies its checksum if `check` requires that.
pub(crate) fn read(
    mut file: impl Read + Seek,
    check: HashCheck,
    keys: Keys<'_>,
) -> Result<Backup, Problem> {
    let bytes = file.seek(SeekFrom::End(0))?;
    let mut database = Database::open(file, bytes, check)?;

    // An unknown schema is rejected first, because its other buckets would seem damaged.
    let meta = database.read_meta()?;
    let auth = database.read_auth()?;
    let author = database.read_author()?;
    let store = database.read_store(&meta, &author, keys)?;
    let topics = database.read_topics()?;

    // This comes last, because only now have all known buckets been read.
    database.check_unread()?;

    Ok(Backup {
        bytes,
        source: author.info,
        written_by: author.program,
        version: SUPPORTED,
        warnings: database.warnings,
        missing: Vec::new(),
        revision_max: None,
        store,
        topics,
        auth,
    })
}

/// Reads the position of a snapshot from a few of its pages.
pub(crate) fn read_position(mut file: impl Read + Seek) -> Result<Position, Problem> {
    let bytes = file.seek(SeekFrom::End(0))?;
    let mut database = Database::open(file, bytes, HashCheck::Skip)?;

    // An empty store has revision 1, and a compaction may have removed the last record.
    let mut revision = compacted_revision(&database.read_meta()?)?.max(1);
    if let Some(key) = database.reader.last_key(bucket::KEY)? {
        let last = RecordKey::decode(&key).ok_or_else(|| invalid("a revision"))?;
        revision = revision.max(last.revision);
    }

    let info = database.read_author()?.info;
    let log = info
        .map(|BackupInfo { cluster, last_included, .. }| LogPosition { cluster, last_included });
    Ok(Position { revision, log })
}

/// The writer of a file.
struct Author {
    /// The name of the program, with its version if that is known.
    program: String,
    /// The cluster, if that program is quorate.
    info: Option<BackupInfo>,
    /// True if etcd has served this database, and has not only restored it.
    has_etcd_run: bool,
}

/// The buckets of a file. Each method reads some of them.
struct Database<R> {
    reader: Reader<R>,
    /// The differences between the file and the loaded state.
    warnings: Vec<String>,
}

impl<R: Read + Seek> Database<R> {
    /// Opens a file of `bytes` bytes, and verifies its checksum if `check` requires that.
    fn open(mut file: R, bytes: u64, check: HashCheck) -> Result<Self, Problem> {
        // A database consists of whole sectors, so the length shows whether a SHA-256 follows it.
        let has_sum = bytes % SECTOR_BYTES == SHA_BYTES;
        let database_bytes = if has_sum { bytes - SHA_BYTES } else { bytes };
        if check == HashCheck::Verify && has_sum {
            file.rewind()?;
            let hashing = Hashing::new(BufReader::with_capacity(BUFFER_BYTES, &mut file));

            // Nothing is hashed yet, and the checksum directly follows the database.
            let unread = database_bytes;
            hashing.verify(unread, database_bytes)?;
        }

        // A truncated file lacks its checksum too. Opening it first reports the truncation instead.
        let reader = Reader::open(file, database_bytes)?;
        if check == HashCheck::Verify && !has_sum {
            return Err(Problem::NoChecksum);
        }

        Ok(Self { reader, warnings: Vec::new() })
    }

    /// Returns the bucket of the metadata, if the schema is known.
    fn read_meta(&mut self) -> Result<BTreeMap<Bytes, Bytes>, Problem> {
        // Other programs use bbolt too, but their databases lack these buckets.
        for required in [bucket::KEY, bucket::LEASE, bucket::META] {
            if !self.reader.unread().any(|name| name == required) {
                return Err(Problem::NotABackup);
            }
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
    fn read_auth(&mut self) -> Result<View, Problem> {
        let fields = self.reader.pairs(bucket::AUTH)?;
        let is_enabled = match fields.get(field::AUTH_ENABLED).map(Bytes::as_ref) {
            None | Some([0]) => false,
            Some([1]) => true,
            Some(_) => return Err(invalid("authEnabled")),
        };
        let revision = match fields.get(field::AUTH_REVISION) {
            Some(value) => decode_number(value).ok_or_else(|| invalid("authRevision"))?,
            None => 0,
        };

        // etcd stores each user and role under its name, so any other key proves damage.
        let mut users = Vec::new();
        self.reader.for_each(bucket::USERS, |name, value| {
            let user = User::decode(value).ok().filter(|user| user.name == name);
            users.push(user.ok_or_else(|| invalid("a user"))?);
            Ok(())
        })?;

        let mut roles = Vec::new();
        self.reader.for_each(bucket::ROLES, |name, value| {
            let role = Role::decode(value).ok().filter(|role| role.name == name);
            roles.push(role.ok_or_else(|| invalid("a role"))?);
            Ok(())
        })?;

        View::import(Records { is_enabled, revision, users, roles }).map_err(Problem::content)
    }

    fn read_author(&mut self) -> Result<Author, Problem> {
        // etcd retains the source of a file that it was restored from. Only etcd stores members,
        // so they show that the source is obsolete.
        let has_members = !self.reader.pairs(bucket::MEMBERS)?.is_empty();
        let source = self.reader.pairs(bucket::QUORATE)?.remove(field::SOURCE);
        if !has_members && let Some(source) = source {
            return decode_source(source);
        }

        // etcd's first leader records the cluster's version.
        let version = self.reader.pairs(bucket::CLUSTER)?.remove(field::CLUSTER_VERSION);
        let program = match &version {
            Some(version) => format!("etcd {}", printable(version)),
            None => "etcd".to_owned(),
        };
        Ok(Author { program, info: None, has_etcd_run: version.is_some() })
    }

    /// Loads or measures the leases and the keys. Adds a warning for each reason why HashKV will
    /// differ from etcd's.
    fn read_store(
        &mut self,
        meta: &BTreeMap<Bytes, Bytes>,
        author: &Author,
        keys: Keys<'_>,
    ) -> Result<Store, Problem> {
        let compacted = compacted_revision(meta)?;
        let mut import = match keys {
            Keys::Load(scratch) => Import::new(compacted).with_spool(scratch.spool(), LIMITS),
            Keys::Measure(_) => Import::dry_run(compacted),
        };
        self.import_leases(&mut import)?;

        // etcd keeps the deadlines in its database, even if it renews or replaces their leases.
        if !author.has_etcd_run {
            self.import_deadlines(&mut import)?;
        }
        let is_bumped = self.import_keys(&mut import, compacted)?;

        // A dry run has kept no keys, so it has no store to finish.
        if let Keys::Measure(estimate) = keys
            && let Some(measured) = import.estimate()
        {
            *estimate = measured;
            return Ok(Store::new());
        }

        // An operator compares HashKV after a migration, and must learn why it differs.
        let (store, keys_without_lease) = import.finish().map_err(Problem::of_import)?;
        if is_bumped {
            let text = "HashKV differs from etcd's, which includes an empty record from an earlier \
                        --bump-revision; no key is affected";
            self.warnings.push(text.into());
        }
        for key in keys_without_lease.iter().map(printable) {
            self.warnings.push(format!(
                "the lease of the key '{key}' is missing, so the key never expires and HashKV \
                 differs from etcd's; delete the key if it is obsolete"
            ));
        }

        Ok(store)
    }

    fn import_leases(&mut self, import: &mut Import) -> Result<(), Problem> {
        self.reader.for_each(bucket::LEASE, |key, value| {
            let lease = Lease::decode(value).ok().filter(|lease| key[..] == lease.id.to_be_bytes());
            let Lease { id, ttl } = lease.ok_or_else(|| invalid("a lease"))?;
            import.add_lease(id, ttl);
            Ok(())
        })
    }

    fn import_deadlines(&mut self, import: &mut Import) -> Result<(), Problem> {
        self.reader.for_each(bucket::DEADLINES, |key, value| {
            let id = decode_number(&key).ok_or_else(|| invalid("a lease"))?;
            let deadline_ms = decode_number(&value).and_then(NonZeroU64::new);
            let deadline_ms = deadline_ms.ok_or_else(|| invalid("a deadline"))?;
            import.add_deadline(id.cast_signed(), deadline_ms).map_err(Problem::of_import)
        })
    }

    /// Adds all versions of the keys. Returns true if it has skipped the record of a revision bump.
    fn import_keys(&mut self, import: &mut Import, compacted: i64) -> Result<bool, Problem> {
        let mut is_bumped = false;

        self.reader.for_each(bucket::KEY, |key, value| {
            let RecordKey { revision, sub, is_tombstone } =
                RecordKey::decode(&key).ok_or_else(|| invalid("a revision"))?;

            // `etcdutl snapshot restore --bump-revision` leaves a record that belongs to no key.
            if value.is_empty() && revision <= compacted {
                is_bumped = true;
                return Ok(());
            }

            let pair = KeyValue::decode(value).map_err(|_| invalid("a key-value pair"))?;
            import.add(&Record { revision, sub, is_tombstone, pair }).map_err(Problem::of_import)
        })?;

        Ok(is_bumped)
    }

    /// Joins the numbered parts of the topics' snapshot, and loads it.
    fn read_topics(&mut self) -> Result<Topics, Problem> {
        let mut bytes = Vec::new();
        self.reader.for_each(bucket::TOPICS, |_, part| {
            bytes.extend_from_slice(&part);
            Ok(())
        })?;

        // Only quorate writes this bucket, and only if topics have been used.
        let mut topics = Topics::new();
        if bytes.is_empty() {
            return Ok(topics);
        }

        let malformed = || Problem::content("the topics are invalid");
        let mut rest = bytes.strip_prefix(&quorate_queue::MAGIC).ok_or_else(malformed)?;
        let loaded = match quorate_queue::load(&mut rest, Vec::new()) {
            Ok(loaded) => loaded,
            // This file is the only way from such a release, so its keys must still be restored.
            Err(RestoreError::Incompatible { found: ..=EARLIER_TOPICS_FORMAT }) => {
                let text = "the topics and their messages are skipped, because they are from \
                            quorate 0.3 or earlier; drain them with that release, and create them \
                            again";
                self.warnings.push(text.into());
                return Ok(topics);
            }
            Err(error) => return Err(Problem::of_content(error.into())),
        };
        if !rest.is_empty() {
            return Err(malformed());
        }

        topics.replace(loaded);
        Ok(topics)
    }

    /// Rejects the buckets of a later quorate. Skipping them would lose their data.
    fn check_unread(&self) -> Result<(), Problem> {
        let prefix = bucket::QUORATE.as_bytes();
        match self.reader.unread().find(|name| name.starts_with(prefix)) {
            Some(name) => Err(Problem::Unsupported(format!("the bucket {}", printable(name)))),
            None => Ok(()),
        }
    }
}

/// Decodes the [`Source`] of a file that quorate has exported.
fn decode_source(bytes: Bytes) -> Result<Author, Problem> {
    let source = Source::decode(bytes).map_err(|_| invalid("the metadata"))?;
    let info = BackupInfo {
        cluster: source.cluster,
        member: source.member,
        members: source.members,
        last_included: EntryId::new(Term::new(source.term), Index::new(source.index)),
    };
    Ok(Author { program: source.written_by, info: Some(info), has_etcd_run: false })
}

/// Returns the revision of the last compaction, or -1 if there was none.
fn compacted_revision(meta: &BTreeMap<Bytes, Bytes>) -> Result<i64, Problem> {
    // An unfinished compaction is in effect, because it has already removed some versions.
    let mut compacted: i64 = -1;
    for name in field::COMPACTIONS {
        let Some(value) = meta.get(name) else { continue };
        let compaction = RecordKey::decode(value).ok_or_else(|| invalid("a compaction"))?;
        compacted = compacted.max(compaction.revision);
    }
    Ok(compacted)
}

fn invalid(what: &str) -> Problem {
    Problem::content(format!("{what} is invalid"))
}

/// Returns the beginning of untrusted bytes as one line of text.
fn printable(bytes: &Bytes) -> String {
    bytes.escape_ascii().take(PRINTABLE_CHARS_MAX).map(char::from).collect()
}
