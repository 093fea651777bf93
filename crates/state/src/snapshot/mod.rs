//! The encoding of the state in snapshots and backups (`docs/internals/snapshots.md`).

mod sections;

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read, Write};

use prost::Message;
use quorate_proto::entry::Publish;
use quorate_replica::DeltaReader;
use quorate_store::Delta;

use self::sections::{Label, Section, array, expect_end};
#[cfg(feature = "next-release")]
use crate::next_release::Proposers;
use crate::{Alarms, Backups, Lineage, Times};

/// The published attributes of the members.
const MEMBERS: Label<'_> = ("members", 2);
const ALARMS: Label<'_> = ("alarms", 2);
/// The times of the revisions. Only cluster versions from 0.3 on have any.
const TIMES: Label<'_> = ("times", 1);
/// The summary of the log. Only cluster versions from 0.3 on have one.
const LINEAGE: Label<'_> = ("lineage", 1);
/// The knowledge of the continuous backup. Only cluster versions from 0.3 on have any.
const BACKUPS: Label<'_> = ("backups", 1);
/// An empty section, which a restored state has until its revision is raised. It needs 0.3.
const AWAITS_BUMP: Label<'_> = ("awaits-bump", 1);
const AUTH: Label<'_> = ("auth", 1);
const TOPICS: Label<'_> = ("topics", 1);
#[cfg(feature = "next-release")]
const PROPOSERS: Label<'_> = ("proposers", 1);
/// A copy of one delta of a checkpoint. Only backups have such sections.
const DELTA: Label<'_> = ("delta", 1);
/// The part of the store that follows all deltas.
const KEYS: Label<'_> = ("keys", 2);

/// The maximum number of deltas in a backup. Loading needs a thread for each.
const DELTAS_MAX: usize = 1024;

/// The unit in which the deltas of a backup are buffered and freed.
const BUFFER_BYTES: u64 = 1 << 18;

/// A function that loads the store from deltas, oldest first, and from the part after them.
pub type LoadStore =
    fn(Vec<DeltaReader>, &mut dyn Read) -> Result<quorate_store::Loaded, ReadError>;

/// A capture of the state without the store and the sessions.
#[derive(Debug)]
pub struct Head<'a> {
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
    /// The section of the next release, if the cluster version has it.
    #[cfg(feature = "next-release")]
    pub proposers: Option<Proposers>,
}

impl Head<'_> {
    /// Writes a section for each part that is in use. The store follows as copies of `deltas`,
    /// and as the output of `keys`.
    ///
    /// # Errors
    /// Fails if a write fails, or a read of a delta.
    pub fn write(
        &self,
        out: &mut dyn Write,
        deltas: Vec<DeltaReader>,
        keys: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        let Self { members, alarms, times, lineage, auth, topics, .. } = self;
        out.write_all(&sections::MAGIC)?;
        if !alarms.is_empty() {
            sections::write(out, ALARMS, |out| out.write_all(&alarms.encode()))?;
        }
        if !auth.is_untouched() {
            sections::write(out, AUTH, |out| out.write_all(&auth.encode()))?;
        }
        if self.awaits_bump {
            sections::write(out, AWAITS_BUMP, |_| Ok(()))?;
        }
        if !self.backups.is_empty() {
            sections::write(out, BACKUPS, |out| out.write_all(&self.backups.encode()))?;
        }
        if !lineage.is_empty() {
            sections::write(out, LINEAGE, |out| out.write_all(&lineage.encode()))?;
        }
        if !members.is_empty() {
            sections::write(out, MEMBERS, |out| out.write_all(&encode_members(members)))?;
        }
        if !times.is_empty() {
            sections::write(out, TIMES, |out| times.write(out))?;
        }
        if !topics.is_untouched() {
            sections::write(out, TOPICS, |out| topics.write_to(out))?;
        }
        #[cfg(feature = "next-release")]
        if let Some(proposers) = self.proposers {
            sections::write(out, PROPOSERS, |out| proposers.write(out))?;
        }
        for mut delta in deltas {
            sections::write(out, DELTA, |out| io::copy(&mut delta, out).map(drop))?;
        }
        sections::write(out, KEYS, keys)?;
        sections::end(out)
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
    /// The state of the next release.
    #[cfg(feature = "next-release")]
    pub proposers: Proposers,
}

/// Reads the output of [`Head::write`]. A checkpoint has `deltas`; a backup contains its own.
///
/// # Errors
/// Fails if the input fails, or if it is truncated, damaged or in an unknown format.
pub fn read(
    from: &mut dyn Read,
    mut deltas: Vec<DeltaReader>,
    load_store: LoadStore,
) -> Result<Loaded, ReadError> {
    if array(from)? != sections::MAGIC {
        return Err(invalid("the state has no sections; use the version that wrote it").into());
    }
    let (mut members, mut alarms, mut times, mut auth, mut topics) = Default::default();
    let (mut lineage, mut store) = (Lineage::default(), None);
    let mut backups = Backups::default();
    let mut awaits_bump = false;
    #[cfg(feature = "next-release")]
    let mut proposers = Proposers::default();
    while let Some(mut section) = Section::next(from)? {
        match (section.name.as_str(), section.version) {
            ALARMS => {
                let decoded = Alarms::decode(&bytes(&mut section)?);
                alarms = decoded.ok_or_else(|| invalid("the section of the alarms is invalid"))?;
            }
            AUTH => auth = quorate_auth::View::decode(&bytes(&mut section)?).map_err(invalid)?,
            AWAITS_BUMP => awaits_bump = true,
            BACKUPS => backups = Backups::decode(&bytes(&mut section)?).map_err(invalid)?,
            LINEAGE => {
                let decoded = Lineage::decode(&bytes(&mut section)?);
                lineage =
                    decoded.ok_or_else(|| invalid("the section of the lineage is invalid"))?;
            }
            MEMBERS => members = decode_members(&bytes(&mut section)?).map_err(invalid)?,
            TIMES => times = Times::read(&mut section)?,
            TOPICS => {
                if array(&mut section)? != quorate_queue::MAGIC {
                    return Err(invalid("the section of the topics is invalid").into());
                }
                topics = quorate_queue::load(&mut section)?;
            }
            #[cfg(feature = "next-release")]
            PROPOSERS => proposers = Proposers::read(&mut section)?,
            DELTA if store.is_some() || deltas.len() == DELTAS_MAX => {
                return Err(invalid("there are too many deltas").into());
            }
            DELTA => deltas.push(Box::new(Buffered::of(&mut section)?)),
            KEYS => store = Some(load_store(std::mem::take(&mut deltas), &mut section)?),
            (name, version) => {
                return Err(ReadError::UnknownSection { name: name.to_owned(), version });
            }
        }
        expect_end(&mut section)?;
    }
    let store = store.ok_or(quorate_store::RestoreError::NoSnapshot)?;
    Ok(Loaded {
        members,
        alarms,
        times,
        lineage,
        backups,
        awaits_bump,
        auth,
        topics,
        store,
        #[cfg(feature = "next-release")]
        proposers,
    })
}

/// Loads the store on the calling thread.
pub(crate) fn load_store(
    deltas: Vec<DeltaReader>,
    last: &mut dyn Read,
) -> Result<quorate_store::Loaded, ReadError> {
    let deltas = deltas.into_iter().map(Delta::open).collect::<Result<_, _>>()?;
    Ok(quorate_store::load(deltas, last)?)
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

/// Encodes each member with a length prefix.
fn encode_members(members: &BTreeMap<u64, Publish>) -> Vec<u8> {
    members.values().flat_map(Publish::encode_length_delimited_to_vec).collect()
}

fn decode_members(mut bytes: &[u8]) -> Result<BTreeMap<u64, Publish>, prost::DecodeError> {
    let mut members = BTreeMap::new();
    while !bytes.is_empty() {
        let member = Publish::decode_length_delimited(&mut bytes)?;
        members.insert(member.id, member);
    }
    Ok(members)
}

fn bytes(from: &mut dyn Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn invalid(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause)
}
