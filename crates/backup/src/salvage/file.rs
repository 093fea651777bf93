//! Loading whatever a damaged backup in the native format still has.

use std::cell::RefCell;
use std::io::{self, Read, Seek, SeekFrom};

use prost::Message;
use quorate_codec::Survey;
use quorate_log::{RawBody, ReadAt, SnapshotSource};
use quorate_proto::backup::Backup as Meta;
use quorate_raft::Index;
use quorate_replica::Version;
use quorate_state::salvage::{Loss, Remains, Salvage};

use crate::error::Problem;
use crate::framing::{Lengths, supported_version};
use crate::{Backup, Scratch};

/// Loads the intact frames of a file in which the strict reader has found a `problem`. Returns that
/// problem if it is no damage, or if nothing is intact.
pub(crate) fn read(
    mut file: impl Read + Seek,
    problem: Problem,
    scratch: &Scratch,
) -> Result<Backup, Problem> {
    let Some(cause) = describe_damage(&problem) else { return Err(problem) };
    let bytes = file.seek(SeekFrom::End(0))?;
    let snapshot_bytes = Lengths::read(&mut file).map_or(bytes, |lengths| lengths.snapshot_bytes);

    // Without the metadata, only the first version is certain to finalize no upgrade.
    let meta = read_meta(&mut file);
    let version = meta.as_ref().map_or(Ok(Version::FIRST), supported_version)?;
    let Meta { written_by, revision, .. } = meta.unwrap_or_default();

    let survey = Survey::of(RawBody::new(Seeking(RefCell::new(&mut file)), snapshot_bytes));
    let mut body = survey.for_salvage(RawBody::new(Seeking(file.into()), snapshot_bytes));

    let mut remains = Remains::new(scratch.state());
    if !remains.read(&mut body).map_err(Problem::of_content)? {
        return Err(problem);
    }

    let mut salvage = remains.finish(Index::ZERO).map_err(Problem::of_content)?;
    salvage.raise_revision(revision);
    salvage.remove_lost_values();
    let Salvage { state, mut missing, .. } = salvage;

    // Even if all data is there, a check of the file must fail.
    missing.insert(0, Loss::Recorded(format!("a part of the file, which {cause}")));

    let (store, topics, auth) = state.into_data();
    Ok(Backup { bytes, written_by, version, missing, store, topics, auth, ..Backup::default() })
}

fn describe_damage(problem: &Problem) -> Option<String> {
    match problem {
        Problem::Read(error) => Some(format!("cannot be read ({error})")),
        Problem::Truncated { bytes } => Some(format!("is truncated after {bytes} bytes")),
        Problem::Damaged { offset, what } => {
            Some(format!("is damaged at offset {offset} ({what})"))
        }
        Problem::NoSpace(_)
        | Problem::NoMemory(_)
        | Problem::NotABackup
        | Problem::NoChecksum
        | Problem::Unsupported(_)
        | Problem::Incompatible { .. }
        | Problem::LaterRelease(_)
        | Problem::EarlierRelease
        | Problem::MemberDirectory(_)
        | Problem::NotSeekable
        | Problem::Content(_) => None,
    }
}

fn read_meta(file: &mut (impl Read + Seek)) -> Option<Meta> {
    let bytes = file.seek(SeekFrom::End(0)).ok()?;
    file.rewind().ok()?;

    let source = SnapshotSource::open(file, "the backup", bytes).ok()?;
    Meta::decode(source.meta()).ok()
}

struct Seeking<R>(RefCell<R>);

impl<R: Read + Seek> ReadAt for Seeking<R> {
    fn read_at_offset(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut file = self.0.borrow_mut();
        file.seek(SeekFrom::Start(offset))?;
        file.read_exact(buffer)?;
        Ok(buffer.len())
    }
}
