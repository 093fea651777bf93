//! The encoding of the state in snapshots and backups (`docs/internals/snapshots.md`).

pub(crate) mod chains;
mod remains;
pub(crate) mod sections;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::io::{self, Read, Write};
use std::sync::Arc;

use prost::Message;
use quorate_codec::{FrameReader, Page, Pages};
use quorate_proto::entry::Publish;
use quorate_replica::sessions::{Limits, SessionTable};
use quorate_replica::{DeltaReader, NewValueFile, NewValueFiles, ValueFile, WriteSnapshot};
use quorate_store::{Delta, Snapshot, Store, ValueFiles, Values};

use self::chains::Chains;
pub use self::chains::delta_pages;
pub use self::remains::Remains;
use self::sections::{Label, Output, Section, expect_end, read_array};
use crate::{Alarms, Backups, Lineage, Times};

/// The sessions and idempotency keys.
const SESSIONS: Label<'_> = Label { name: "sessions", version: 1 };

/// The lines that describe what a salvaged backup lacks.
const MISSING: Label<'_> = Label { name: "missing", version: 1 };

/// The published attributes of the members.
const MEMBERS: Label<'_> = Label { name: "members", version: 2 };

/// The active alarms.
const ALARMS: Label<'_> = Label { name: "alarms", version: 2 };

/// The times of the revisions.
const TIMES: Label<'_> = Label { name: "times", version: 1 };

/// The summary of the log.
const LINEAGE: Label<'_> = Label { name: "lineage", version: 1 };

/// The knowledge of the continuous backup.
const BACKUPS: Label<'_> = Label { name: "backups", version: 1 };

/// An empty section, which a restored state has until its revision is raised.
const AWAITS_BUMP: Label<'_> = Label { name: "awaits-bump", version: 1 };

/// The users and roles.
const AUTH: Label<'_> = Label { name: "auth", version: 1 };

/// The topics, and the progress of their messages.
const TOPICS: Label<'_> = Label { name: "topics", version: 1 };

/// The contents of messages: all of them, or those of one delta.
const MESSAGES: Label<'_> = Label { name: "messages", version: 1 };

/// One delta of the store, in its own file or in a backup.
const DELTA: Label<'_> = Label { name: "delta", version: 1 };

/// One value file, with its two revisions as the context. A checkpoint has separate files instead.
const VALUES: Label<'_> = Label { name: "values", version: 1 };

/// The part of the store that follows all deltas.
const KEYS: Label<'_> = Label { name: "keys", version: 2 };

/// The maximum number of deltas in a backup. Loading needs a thread for each.
const DELTAS_MAX: usize = 1024;

/// The unit in which the deltas of a backup are buffered and freed.
const BUFFER_BYTES: u64 = 1 << 18;

/// A function that loads the store from deltas, oldest first, and from the part after them.
pub type LoadStore =
    fn(Vec<DeltaReader>, &mut dyn Read, Values) -> Result<quorate_store::Loaded, ReadError>;

/// A capture of the state without the store.
pub struct Head<'a> {
    /// The writer of the session table. A backup has none.
    pub sessions: Option<WriteSnapshot>,
    /// One line for each loss, if the state was salvaged.
    pub missing: Vec<String>,
    /// The published attributes by member id.
    pub members: BTreeMap<u64, Publish>,
    /// The active alarms.
    pub alarms: Alarms,
    /// The times of the revisions.
    pub times: Times,
    /// The summary of the applied log.
    pub lineage: Lineage,
    /// The knowledge of the continuous backup.
    pub backups: Backups,
    /// True from a restore until its revision is raised.
    pub awaits_bump: bool,
    /// The users and roles.
    pub auth: &'a quorate_auth::View,
    /// The topics.
    pub topics: &'a quorate_queue::Snapshot,
    /// The location of the messages' contents.
    pub contents: Contents,
}

/// The location at which the contents of the messages are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contents {
    /// A section has them. A backup and a whole snapshot need no other file.
    InSection,
    /// A checkpoint's chain has them.
    InChain,
}

/// The sections of the store.
pub struct Keys {
    values: Option<NewValueFiles>,
    /// The copies of a checkpoint's deltas.
    deltas: Vec<DeltaReader>,
    /// The part of the store that follows all deltas.
    last: Pages,
}

impl Keys {
    /// Returns the sections with all keys, and with the large values after the revision `covered`.
    pub fn with_values_after(store: &Snapshot, covered: i64) -> Self {
        let values = Some(store.value_files(covered));
        Self { values, deltas: Vec::new(), last: store.pages_after(0) }
    }

    /// Returns the sections with the whole store, whose keys up to the revision `stored` are copies
    /// of `deltas`.
    pub fn after_deltas(store: &Snapshot, deltas: Vec<DeltaReader>, stored: i64) -> Self {
        Self { values: Some(store.value_files(0)), deltas, last: store.pages_after(stored) }
    }

    /// Returns the only section for a store whose deltas and value files lie elsewhere.
    pub(crate) fn encoded(head: Vec<u8>) -> Self {
        let mut page = Some(Page { context: Vec::new(), data: head });
        Self { values: None, deltas: Vec::new(), last: Pages::new(move || Ok(page.take())) }
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").field("deltas", &self.deltas.len()).finish_non_exhaustive()
    }
}

impl fmt::Debug for Head<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Head").field("contents", &self.contents).finish_non_exhaustive()
    }
}

impl Head<'_> {
    /// Writes all sections. Their order is part of the format.
    ///
    /// # Errors
    /// Fails if a write fails, or a read of a delta or a value.
    pub fn write(mut self, out: &mut dyn Write, keys: Keys) -> io::Result<()> {
        let out = &mut Output::new(out);
        self.write_used_parts(out)?;
        self.write_users_and_topics(out)?;

        // The reader loads the store when it reaches the keys, so the other parts come first.
        for file in keys.values.into_iter().flatten() {
            write_value_file(file, out)?;
        }
        for delta in keys.deltas {
            sections::write_pages(out, DELTA, delta_pages(delta))?;
        }
        sections::write_pages(out, KEYS, keys.last)
    }

    /// Writes these sections even if they are empty, so that their absence proves damage.
    fn write_users_and_topics(&self, out: &mut Output<'_>) -> io::Result<()> {
        let auth = if self.auth.is_untouched() { Vec::new() } else { self.auth.encode() };
        sections::write(out, AUTH, |out| out.write_all(&auth))?;

        if self.topics.is_untouched() {
            return sections::write(out, TOPICS, |_| Ok(()));
        }
        sections::write(out, TOPICS, |out| self.topics.write_head(out))?;

        if self.contents == Contents::InSection {
            let messages = Arc::new(self.topics.clone()).into_delta(0);
            sections::write_pages(out, MESSAGES, messages)?;
        }
        Ok(())
    }

    /// Writes the sections that precede the users.
    ///
    /// A part that the cluster version lacks is empty, and so has no section. An older release can
    /// therefore read the output until the upgrade is finalized.
    fn write_used_parts(&mut self, out: &mut Output<'_>) -> io::Result<()> {
        if let Some(sessions) = self.sessions.take() {
            sections::write(out, SESSIONS, sessions)?;
        }

        if !self.missing.is_empty() {
            sections::write(out, MISSING, |out| out.write_all(self.missing.join("\n").as_bytes()))?;
        }

        if !self.alarms.is_empty() {
            sections::write(out, ALARMS, |out| out.write_all(&self.alarms.encode()))?;
        }

        if self.awaits_bump {
            sections::write(out, AWAITS_BUMP, |_| Ok(()))?;
        }

        if !self.backups.is_empty() {
            sections::write(out, BACKUPS, |out| out.write_all(&self.backups.encode()))?;
        }

        if !self.lineage.is_empty() {
            sections::write(out, LINEAGE, |out| out.write_all(&self.lineage.encode()))?;
        }

        if !self.members.is_empty() {
            sections::write(out, MEMBERS, |out| out.write_all(&encode_members(&self.members)))?;
        }

        if !self.times.is_empty() {
            sections::write(out, TIMES, |out| self.times.write(out))?;
        }
        Ok(())
    }
}

/// An error from reading the state.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The input failed, or is invalid.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The topics are invalid.
    #[error(transparent)]
    Topics(#[from] quorate_queue::RestoreError),
    /// The store is invalid.
    #[error(transparent)]
    Store(#[from] quorate_store::RestoreError),
    /// A section is unknown. Skipping it would lose its data.
    #[error("version {version} of the section {name:?} is unknown; upgrade quorate")]
    UnknownSection {
        /// The name of the section.
        name: String,
        /// The version of its format.
        version: u32,
    },
}

impl From<ReadError> for io::Error {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Io(error) => error,
            ReadError::Topics(error) => error.into(),
            ReadError::Store(error) => error.into(),
            ReadError::UnknownSection { .. } => Self::new(io::ErrorKind::InvalidData, error),
        }
    }
}

/// A completely loaded state.
#[derive(Debug)]
pub struct Loaded {
    /// The sessions. A backup has none.
    pub sessions: Option<SessionTable>,
    /// One line for each loss, if the state was salvaged.
    pub missing: Vec<String>,
    /// The published attributes by member id.
    pub members: BTreeMap<u64, Publish>,
    /// The active alarms.
    pub alarms: Alarms,
    /// The times of the revisions.
    pub times: Times,
    /// The summary of the applied log.
    pub lineage: Lineage,
    /// The knowledge of the continuous backup.
    pub backups: Backups,
    /// True from a restore until its revision is raised.
    pub awaits_bump: bool,
    /// The users and roles.
    pub auth: quorate_auth::View,
    /// The topics.
    pub topics: quorate_queue::Loaded,
    /// The keys and leases.
    pub store: quorate_store::Loaded,
}

/// The other files of a checkpoint. A backup has none, because its sections contain everything.
#[derive(Default)]
pub struct Files {
    /// The deltas of each chain, oldest first.
    pub chains: Vec<Vec<DeltaReader>>,
    /// The value files.
    pub values: Vec<ValueFile>,
    /// True if those are the files of the member's checkpoint, and not those of a spool.
    pub is_durable: bool,
}

impl fmt::Debug for Files {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Files").field("values", &self.values).finish_non_exhaustive()
    }
}

/// Reads the output of [`Head::write`], for a later [`Store::replace`] on `store`. Sections with
/// values are copied to that store's spool.
///
/// # Errors
/// Fails if the input fails, or if it is truncated, damaged or in an unknown format.
pub fn read(
    from: &mut dyn Read,
    Files { chains, values, is_durable }: Files,
    store: &Store,
    load_store: LoadStore,
) -> Result<Loaded, ReadError> {
    let Chains { store: deltas, messages: message_deltas } = Chains::new(chains)?;
    let mut parts = Parts {
        deltas,
        message_deltas,
        values,
        has_durable_values: is_durable,
        ..Parts::default()
    };

    let mut frames = FrameReader::new(from);
    while let Some(first) = frames.next_frame()? {
        let next_frame = &mut || frames.next_frame();
        let mut section = Section::new(first, next_frame);
        parts.read_section(&mut section, store, load_store)?;
        expect_end(&mut section)?;
    }

    parts.finish()
}

/// Loads the store on the calling thread.
pub(crate) fn load_store(
    deltas: Vec<DeltaReader>,
    last: &mut dyn Read,
    values: Values,
) -> Result<quorate_store::Loaded, ReadError> {
    let deltas = deltas.into_iter().map(Delta::open).collect::<Result<_, _>>()?;
    Ok(quorate_store::load(deltas, last, values)?)
}

/// The parts of a [`Loaded`] state that have been read so far. A part without a section is unused,
/// and keeps its default.
#[derive(Default)]
struct Parts {
    sessions: Option<SessionTable>,
    missing: Vec<String>,
    members: BTreeMap<u64, Publish>,
    alarms: Alarms,
    times: Times,
    lineage: Lineage,
    backups: Backups,
    awaits_bump: bool,
    auth: quorate_auth::View,
    topics: quorate_queue::Loaded,
    /// The section of the topics, which waits for the contents of the messages.
    topics_head: Vec<u8>,
    /// The deltas that wait for the section of the keys, oldest first.
    deltas: Vec<DeltaReader>,
    /// The deltas that wait for the section of the topics, oldest first.
    message_deltas: Vec<DeltaReader>,
    /// The value files that wait for the section of the keys.
    values: Vec<ValueFile>,
    /// True if those are the files of a checkpoint.
    has_durable_values: bool,
    store: Option<quorate_store::Loaded>,
}

impl Parts {
    /// Reads one section into its part.
    fn read_section(
        &mut self,
        section: &mut Section<'_>,
        store: &Store,
        load_store: LoadStore,
    ) -> Result<(), ReadError> {
        match section.label() {
            SESSIONS => self.sessions = Some(SessionTable::read(section, Limits::STANDARD)?),
            MISSING => self.missing = read_lines(section)?,
            ALARMS => self.alarms = read_alarms(section)?,
            AUTH => self.auth = read_auth(section)?,
            AWAITS_BUMP => self.awaits_bump = true,
            BACKUPS => self.backups = read_backups(section)?,
            LINEAGE => self.lineage = read_lineage(section)?,
            MEMBERS => self.members = read_members(section)?,
            TIMES => self.times = Times::read(section)?,
            TOPICS => self.topics_head = read_all(section)?,
            MESSAGES => self.load_topics(vec![section])?,
            DELTA => self.buffer_delta(section)?,
            VALUES => self.spool_values(section, store)?,
            KEYS => {
                // All deltas precede the keys, so the store can be loaded now.
                let deltas = std::mem::take(&mut self.deltas);
                let files = ValueFiles::open(std::mem::take(&mut self.values))?;
                let values = store.values_in(files, self.has_durable_values);
                self.store = Some(load_store(deltas, section, values)?);
            }
            _ => {
                let Label { name, version } = section.label();
                return Err(ReadError::UnknownSection { name: name.to_owned(), version });
            }
        }
        Ok(())
    }

    fn load_topics(&mut self, contents: Vec<impl Read>) -> Result<(), ReadError> {
        let head = std::mem::take(&mut self.topics_head);
        self.topics = quorate_queue::load_with_contents(&mut after_magic(&head)?, contents)?;
        Ok(())
    }

    /// Keeps a delta of a backup in memory, because the store is loaded from all deltas at once.
    fn buffer_delta(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let follows_keys = self.store.is_some();
        if follows_keys || self.deltas.len() == DELTAS_MAX {
            return Err(invalid("there are too many deltas"));
        }

        let delta = Buffered::read_from(from)?;
        self.deltas.push(Box::new(delta));
        Ok(())
    }

    /// Copies a value file of a backup to the spool of `store`.
    fn spool_values(&mut self, from: &mut Section<'_>, store: &Store) -> io::Result<()> {
        if self.store.is_some() || self.has_durable_values {
            return Err(invalid("a section with values is unexpected"));
        }

        let context = from.context().to_vec();
        self.values.push(spool_value_file(&context, from, store)?);
        Ok(())
    }

    /// Returns the state after its last section. Fails if a necessary section was missing.
    fn finish(mut self) -> Result<Loaded, ReadError> {
        let message_deltas = std::mem::take(&mut self.message_deltas);
        if !self.topics_head.is_empty() {
            self.load_topics(message_deltas)?;
        } else if !message_deltas.is_empty() {
            return Err(invalid("the checkpoint has deltas of messages, but no topics").into());
        }

        let store = self.store.ok_or(quorate_store::RestoreError::NoSnapshot)?;
        Ok(Loaded {
            sessions: self.sessions,
            missing: self.missing,
            members: self.members,
            alarms: self.alarms,
            times: self.times,
            lineage: self.lineage,
            backups: self.backups,
            awaits_bump: self.awaits_bump,
            auth: self.auth,
            topics: self.topics,
            store,
        })
    }
}

/// Bytes in memory that are freed while they are read.
struct Buffered {
    /// The unread bytes, in pieces of at most [`BUFFER_BYTES`].
    pieces: VecDeque<VecDeque<u8>>,
}

impl Buffered {
    /// Reads `from` to its end.
    fn read_from(from: &mut dyn Read) -> io::Result<Self> {
        let mut pieces = VecDeque::new();
        loop {
            let mut piece = Vec::new();
            from.take(BUFFER_BYTES).read_to_end(&mut piece)?;
            if piece.is_empty() {
                return Ok(Self { pieces });
            }

            piece.shrink_to_fit();
            pieces.push_back(piece.into());
        }
    }
}

impl Read for Buffered {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.pieces.pop_front_if(|piece| piece.is_empty());

        match self.pieces.front_mut() {
            Some(piece) => piece.read(buffer),
            None => Ok(0),
        }
    }
}

fn write_value_file(mut file: NewValueFile, out: &mut Output<'_>) -> io::Result<()> {
    let range = [file.after.to_le_bytes(), file.through.to_le_bytes()].concat();
    sections::write_with_context(out, VALUES, range, |out| io::copy(&mut file.body, out).map(drop))
}

/// Copies the output of [`write_value_file`] to the spool of `store`.
fn spool_value_file(
    mut context: &[u8],
    body: &mut dyn Read,
    store: &Store,
) -> io::Result<ValueFile> {
    let after = u64::from_le_bytes(read_array(&mut context)?);
    let through = u64::from_le_bytes(read_array(&mut context)?);
    store.spool().copy(after, through, body)
}

/// Encodes each member with a length prefix.
fn encode_members(members: &BTreeMap<u64, Publish>) -> Vec<u8> {
    members.values().flat_map(Publish::encode_length_delimited_to_vec).collect()
}

/// Reads the output of [`encode_members`].
fn read_members(from: &mut dyn Read) -> io::Result<BTreeMap<u64, Publish>> {
    let bytes = read_all(from)?;
    let mut unread = bytes.as_slice();

    let mut members = BTreeMap::new();
    while !unread.is_empty() {
        let member = Publish::decode_length_delimited(&mut unread).map_err(invalid)?;
        members.insert(member.id, member);
    }
    Ok(members)
}

fn read_alarms(from: &mut dyn Read) -> io::Result<Alarms> {
    let bytes = read_all(from)?;
    Alarms::decode(&bytes).ok_or_else(|| invalid("the section of the alarms is invalid"))
}

fn read_auth(from: &mut dyn Read) -> io::Result<quorate_auth::View> {
    let bytes = read_all(from)?;
    if bytes.is_empty() {
        return Ok(quorate_auth::View::default());
    }
    quorate_auth::View::decode(&bytes).map_err(invalid)
}

fn read_backups(from: &mut dyn Read) -> io::Result<Backups> {
    let bytes = read_all(from)?;
    Backups::decode(&bytes).map_err(invalid)
}

fn read_lineage(from: &mut dyn Read) -> io::Result<Lineage> {
    let bytes = read_all(from)?;
    Lineage::decode(&bytes).ok_or_else(|| invalid("the section of the lineage is invalid"))
}

fn read_lines(from: &mut dyn Read) -> io::Result<Vec<String>> {
    Ok(io::read_to_string(from)?.lines().map(str::to_owned).collect())
}

/// Returns the section of the topics without its magic bytes.
fn after_magic(topics_head: &[u8]) -> io::Result<&[u8]> {
    let rest = topics_head.strip_prefix(&quorate_queue::MAGIC);
    rest.ok_or_else(|| invalid("the section of the topics is invalid"))
}

fn read_all(from: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn invalid(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause)
}
