//! The encoding of the server's state in snapshots and backups (`docs/internals/snapshots.md`).

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::thread;

use prost::Message;
use quorate_log::RealDisk;
use quorate_proto::etcdserverpb::Member;
use quorate_replica::{SegmentReader, Segments};
use quorate_store::Segment;

use super::alarms::Alarms;
use super::sections::{self, Label, Section, array, expect_end};

/// The published attributes of the members.
const MEMBERS: Label<'_> = ("members", 1);
const ALARMS: Label<'_> = ("alarms", 1);
const AUTH: Label<'_> = ("auth", 1);
const TOPICS: Label<'_> = ("topics", 1);
/// A copy of one segment of a checkpoint. Only backups have such sections.
const SEGMENT: Label<'_> = ("segment", 1);
/// The part of the store that follows all segments.
const KEYS: Label<'_> = ("keys", 1);

/// The number of batches by which a segment's decoder may be ahead of the merge.
const BATCHES_AHEAD: usize = 2;

/// The maximum number of segments in a backup. Loading needs a thread for each.
const SEGMENTS_MAX: usize = 1024;

/// The unit in which the segments of a backup are buffered and freed.
const BUFFER_BYTES: u64 = 1 << 18;

/// A consistent snapshot of the store, the topics and the users.
#[derive(Debug)]
pub struct Content {
    /// The store.
    pub store: quorate_store::Snapshot,
    /// The topics.
    pub topics: quorate_queue::Snapshot,
    /// The users and roles.
    pub auth: Arc<quorate_auth::View>,
    /// The segments of an earlier checkpoint of the same store.
    pub segments: Option<Segments<RealDisk>>,
}

impl Content {
    /// Writes the users, the topics and the store, without flushing `out`. Copies the segments if
    /// possible, and encodes the remaining history from memory.
    ///
    /// # Errors
    /// Fails if a write fails.
    pub fn write_to(&self, out: &mut dyn Write) -> io::Result<()> {
        let segments = self.segments.as_ref().filter(|segments| self.can_copy(segments));
        let stored = segments.map_or(0, Segments::revision).cast_signed();
        let copies = segments.map(Segments::readers).unwrap_or_default();
        let keys = |out: &mut dyn Write| self.store.write_after(stored, out);
        write(out, (&BTreeMap::new(), &Alarms::default(), &self.auth), &self.topics, copies, keys)
    }

    /// Returns whether the segments are intact and free of compacted versions. A backup must not
    /// contain values that were deleted and compacted.
    fn can_copy(&self, segments: &Segments<RealDisk>) -> bool {
        let compacted = self.store.view().status().compacted;
        let is_current =
            |reader| Segment::open(reader).is_ok_and(|one| one.compacted() == compacted);
        let warn = |error: &_| tracing::warn!(%error, "the backup does not use a damaged segment");
        self.store.can_continue(segments.revision().cast_signed())
            && segments.readers().into_iter().all(is_current)
            && segments.verify().inspect_err(warn).is_ok()
    }

    /// Returns the approximate encoded size.
    pub(crate) fn bytes_estimate(&self) -> u64 {
        self.store.bytes_estimate().saturating_add(self.topics.bytes() + self.auth.usage())
    }
}

/// Writes all sections. An unused feature has none.
pub(super) fn write(
    out: &mut dyn Write,
    (members, alarms, auth): (&BTreeMap<u64, Member>, &Alarms, &quorate_auth::View),
    topics: &quorate_queue::Snapshot,
    segments: Vec<SegmentReader>,
    keys: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    out.write_all(&sections::MAGIC)?;
    if !alarms.is_empty() {
        sections::write(out, ALARMS, |out| out.write_all(&alarms.encode()))?;
    }
    if !auth.is_untouched() {
        sections::write(out, AUTH, |out| out.write_all(&auth.encode()))?;
    }
    if !members.is_empty() {
        sections::write(out, MEMBERS, |out| write_attributes(members, out))?;
    }
    if !topics.is_untouched() {
        sections::write(out, TOPICS, |out| topics.write_to(out))?;
    }
    for mut segment in segments {
        sections::write(out, SEGMENT, |out| io::copy(&mut segment, out).map(drop))?;
    }
    sections::write(out, KEYS, keys)?;
    sections::end(out)
}

/// An error from reading the server's state.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Topics(#[from] quorate_queue::RestoreError),
    #[error(transparent)]
    Store(#[from] quorate_store::RestoreError),
    /// Skipping the section would lose its data.
    #[error("version {version} of the section {name:?} is unknown; upgrade quorate")]
    UnknownSection { name: String, version: u32 },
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
pub(crate) struct Loaded {
    pub(crate) alarms: Alarms,
    pub(crate) auth: quorate_auth::View,
    pub(crate) members: BTreeMap<u64, Member>,
    pub(crate) topics: quorate_queue::Loaded,
    pub(crate) store: quorate_store::Loaded,
}

/// The kind of file that contains the state.
pub(crate) enum Source {
    /// A snapshot file with these segments.
    Checkpoint(Vec<SegmentReader>),
    Backup,
}

/// Reads the output of [`write()`].
pub(crate) fn read(from: &mut dyn Read, source: Source) -> Result<Loaded, ReadError> {
    if array(from)? != sections::MAGIC {
        return Err(
            io::Error::other("the state has no sections; use the version that wrote it").into()
        );
    }
    let mut segments = match source {
        Source::Checkpoint(segments) => segments,
        Source::Backup => Vec::new(),
    };
    let (mut members, mut topics, mut store) = (BTreeMap::new(), Default::default(), None);
    let (mut alarms, mut auth) = Default::default();
    while let Some(mut section) = Section::next(from)? {
        match (section.name.as_str(), section.version) {
            ALARMS => alarms = Alarms::read(&mut section)?,
            AUTH => auth = read_auth(&mut section)?,
            MEMBERS => members = read_attributes(&mut section)?,
            TOPICS => {
                if array(&mut section)? != quorate_queue::MAGIC {
                    return Err(io::Error::other("the section of the topics is invalid").into());
                }
                topics = quorate_queue::load(&mut section)?;
            }
            SEGMENT if store.is_some() || segments.len() == SEGMENTS_MAX => {
                return Err(io::Error::other("there are too many segments").into());
            }
            SEGMENT => segments.push(Box::new(Buffered::of(&mut section)?)),
            KEYS => store = Some(load_store(std::mem::take(&mut segments), &mut section)?),
            (name, version) => {
                return Err(ReadError::UnknownSection { name: name.to_owned(), version });
            }
        }
        expect_end(&mut section)?;
    }
    Ok(Loaded {
        alarms,
        auth,
        members,
        topics,
        store: store.ok_or(quorate_store::RestoreError::NoSnapshot)?,
    })
}

/// Loads the store. Each segment is read, verified and decoded on its own thread.
fn load_store(
    segments: Vec<SegmentReader>,
    last: &mut dyn Read,
) -> Result<quorate_store::Loaded, ReadError> {
    thread::scope(|scope| {
        let mut decoded = Vec::new();
        for segment in segments {
            let (sender, receiver) = sync_channel(BATCHES_AHEAD);
            let (segment, mut decoder) = Segment::open(segment)?.replace(receiver.into_iter());
            // Sending fails only if the merge has failed.
            let decode = move || decoder.try_for_each(|batch| sender.send(batch)).is_ok();
            thread::Builder::new().name("quorate-load".into()).spawn_scoped(scope, decode)?;
            decoded.push(segment);
        }
        Ok(quorate_store::load(decoded, last)?)
    })
}

/// Bytes in memory that are freed while they are read.
struct Buffered(VecDeque<VecDeque<u8>>);

impl Buffered {
    fn of(from: &mut dyn Read) -> io::Result<Self> {
        let mut parts = VecDeque::new();
        loop {
            let mut part = Vec::new();
            if from.take(BUFFER_BYTES).read_to_end(&mut part)? == 0 {
                return Ok(Self(parts));
            }
            part.shrink_to_fit();
            parts.push_back(part.into());
        }
    }
}

impl Read for Buffered {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.pop_front_if(|part| part.is_empty());
        self.0.front_mut().map_or(Ok(0), |part| part.read(buffer))
    }
}

/// Writes the number of members, then each member with a length prefix. Numbers are little-endian
/// `u32`.
fn write_attributes(known: &BTreeMap<u64, Member>, out: &mut dyn Write) -> io::Result<()> {
    let number = |number: usize| {
        let number = u32::try_from(number);
        number
            .map(u32::to_le_bytes)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))
    };
    out.write_all(&number(known.len())?)?;
    for member in known.values() {
        let bytes = member.encode_to_vec();
        out.write_all(&number(bytes.len())?)?;
        out.write_all(&bytes)?;
    }
    Ok(())
}

fn read_auth(from: &mut dyn Read) -> io::Result<quorate_auth::View> {
    let mut bytes = Vec::new();
    from.read_to_end(&mut bytes)?;
    quorate_auth::View::decode(&bytes)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

fn read_attributes(from: &mut dyn Read) -> io::Result<BTreeMap<u64, Member>> {
    let mut known = BTreeMap::new();
    for _ in 0..u32::from_le_bytes(array(from)?) {
        let length = u64::from(u32::from_le_bytes(array(from)?));
        let mut bytes = Vec::new();
        // A short read needs no check here: more data must follow, so the next read
        // detects the truncation.
        Read::take(&mut *from, length).read_to_end(&mut bytes)?;
        let member = Member::decode(&bytes[..])
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        known.insert(member.id, member);
    }
    Ok(known)
}

#[cfg(test)]
mod tests {
    use quorate_proto::etcdserverpb::PutRequest;
    use quorate_proto::v1::CreateTopicRequest;
    use quorate_queue::Topics;
    use quorate_store::Store;

    use super::*;

    fn store() -> Store {
        let mut store = Store::new();
        let put = PutRequest { key: "k".into(), value: "v".into(), ..PutRequest::default() };
        let put = quorate_store::Command::Put(put).encode();
        store.apply(&put, quorate_store::ReplyMode::NoReply);
        store
    }

    fn topics() -> Topics {
        let mut topics = Topics::new();
        let create = CreateTopicRequest { topic: "t".into() };
        let create = quorate_queue::Command::CreateTopic(create).encode();
        topics.apply(&create, quorate_queue::ReplyMode::NoReply);
        topics
    }

    fn bytes(topics: &Topics) -> Vec<u8> {
        let mut bytes = Vec::new();
        let content = Content {
            store: store().snapshot(),
            topics: topics.snapshot(),
            auth: Arc::default(),
            segments: None,
        };
        content.write_to(&mut bytes).unwrap();
        bytes
    }

    fn hashes(mut bytes: &[u8]) -> Result<(u64, u64), ReadError> {
        let loaded = read(&mut bytes, Source::Backup)?;
        let mut restored = Store::new();
        restored.replace(loaded.store);
        Ok((restored.state_hash(), loaded.topics.state_hash()))
    }

    #[test]
    fn the_state_is_readable_only_in_sections() {
        for topics in [Topics::new(), topics()] {
            let expected = (store().state_hash(), topics.state_hash());
            assert_eq!(hashes(&bytes(&topics)).unwrap(), expected);
        }
        let mut bare = Vec::new();
        store().snapshot().write_to(&mut bare).unwrap();
        assert!(hashes(&bare).unwrap_err().to_string().contains("sections"));
    }

    #[test]
    fn an_unknown_section_or_version_is_rejected_by_name() {
        for label in [("future", 1), ("topics", 9)] {
            let mut bytes = bytes(&Topics::new());
            bytes.pop();
            sections::write(&mut bytes, label, |out| out.write_all(b"data")).unwrap();
            sections::end(&mut bytes).unwrap();
            let error = hashes(&bytes).unwrap_err().to_string();
            assert!(error.contains(label.0) && error.contains("upgrade quorate"), "{error}");
        }
    }

    #[test]
    fn truncated_input_is_rejected() {
        let valid = bytes(&topics());
        assert!((0..valid.len()).all(|length| hashes(&valid[..length]).is_err()));
    }
}
