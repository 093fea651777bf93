//! `snapshot save`: downloads a backup from one member.

use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use indicatif::{ProgressBar, ProgressStyle};
use quorate_client::{Endpoint, Error, SnapshotFormat, SnapshotStream};
use sha2::{Digest, Sha256};

use super::part::PartFile;
use crate::cli::Session;
use crate::cli::cluster::status::{State, cause, fetch_statuses, size};
use crate::cli::failure::Failure;
use crate::cli::output::Outcome;
use crate::output::note;

const EXAMPLES: &str = "\
Examples:
  quorate snapshot save backup.snap
  quorate snapshot save --force --endpoints 10.0.0.2:2379 /var/backups/quorate.snap
  quorate snapshot save --format etcd backup.db
  quorate snapshot save - | gzip > backup.snap.gz
  quorate snapshot status backup.snap

The backup comes from the first endpoint that a quorum confirms as current. It has all writes that
were acknowledged before the command. Writes continue during the backup and are not included. The
file is not encrypted, and only its owner can read it.";

/// Save all keys, history, leases and topics to a file
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Save {
    /// The file to write, or - for standard output
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// Overwrite the file if it exists
    #[arg(long)]
    force: bool,

    /// If a quorum confirms no endpoint, save the newest state among them, which may lack writes
    #[arg(long)]
    allow_stale: bool,

    /// Format of the file
    #[arg(long = "format", value_name = "FORMAT", value_enum, default_value = "native")]
    file_format: Format,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Format {
    /// Smaller and faster; only quorate can restore it
    Native,
    /// Both etcdutl and quorate can restore it
    Etcd,
}

impl Save {
    pub(super) async fn run(self, session: &Session) -> Result<(), Failure> {
        let format = match self.file_format {
            Format::Native => SnapshotFormat::Native,
            Format::Etcd => SnapshotFormat::Etcd,
        };
        let start = async || {
            let endpoint = choose_endpoint(session, self.allow_stale).await?;
            Ok::<_, Failure>(session.client.snapshot(&endpoint, format).await?)
        };
        let file = &self.file;
        if file.as_os_str() == "-" {
            if io::stdout().is_terminal() {
                return Err(Failure::new(
                    "a backup is binary; redirect the output, or name a file",
                ));
            }
            let failed = |error| Failure::new(format!("cannot write the output: {error}"));
            let saved =
                download(start().await?, format, &mut io::stdout(), failed, "stdout").await?;
            // Standard output has only the backup.
            note(String::from_utf8_lossy(&session.printer.render(&saved, None)).trim_end());
            return Ok(());
        }

        session.print(&write_file(file, self.force, format, start()).await?)
    }
}

/// Saves a current backup to a new file, for another command.
pub(in crate::cli) async fn to_file(session: &Session, file: &Path) -> Result<(), Failure> {
    let format = SnapshotFormat::Native;
    let start = async {
        let endpoint = choose_endpoint(session, false).await?;
        Ok(session.client.snapshot(&endpoint, format).await?)
    };
    write_file(file, false, format, start).await.map(drop)
}

/// Creates the file, and only then starts the download.
async fn write_file(
    file: &Path,
    overwrites: bool,
    format: SnapshotFormat,
    start: impl Future<Output = Result<SnapshotStream, Failure>>,
) -> Result<Outcome, Failure> {
    let part = PartFile::create(file, overwrites)?;
    let name = file.display().to_string();
    let failed = |error| part.failure(&error);

    let saved = download(start.await?, format, &mut part.file(), failed, &name).await?;
    part.finish()?;
    Ok(saved)
}

/// Returns the first endpoint whose state a quorum confirms. Otherwise `allow_stale` selects
/// the endpoint that has applied the most entries.
async fn choose_endpoint(session: &Session, allow_stale: bool) -> Result<Endpoint, Failure> {
    let (mut unconnected, mut unconfirmed, mut causes) = (Vec::new(), Vec::new(), Vec::new());
    for endpoint in session.client.endpoints() {
        match session.client.linearize(endpoint).await {
            Ok(()) => return Ok(endpoint.clone()),
            Err(Error::NotConnected { attempts }) => unconnected.extend(attempts),
            Err(error) if error.is_access_denied() => return Err(error.into()),
            Err(error) => {
                unconfirmed.push(endpoint.clone());
                causes.push(cause(&error));
            }
        }
    }
    if unconfirmed.is_empty() {
        return Err(Error::NotConnected { attempts: unconnected }.into());
    }
    if !allow_stale {
        return Err(Failure::new(format!(
            "no endpoint is known to be current, so the backup could lack acknowledged writes \
             ({}); use other --endpoints, or add --allow-stale",
            causes.join(", ")
        )));
    }
    let (states, _) = fetch_statuses(session, unconfirmed).await;
    let usable = states.into_iter().filter(|it| !it.status.quorate_is_stale);
    let newest = usable.max_by_key(|it| it.status.raft_applied_index);
    let State { endpoint, .. } = newest.ok_or_else(|| {
        Failure::new(
            "no endpoint can send a backup; if a member has restarted without a quorum, stop it \
             and run 'quorate snapshot salvage'",
        )
    })?;
    note(&format!("Warning: {endpoint} may be behind, so the backup may lack writes"));
    Ok(endpoint)
}

/// Writes the snapshot to `out`, and verifies it. `file` is only its name.
async fn download(
    mut snapshot: SnapshotStream,
    format: SnapshotFormat,
    out: &mut dyn Write,
    failed: impl Fn(io::Error) -> Failure + Copy,
    file: &str,
) -> Result<Outcome, Failure> {
    let bar = progress_bar();
    let mut sum = Checksum::default();
    let mut revision = 0;
    while let Some(piece) = snapshot.next().await? {
        // An older member ignores the requested format.
        if format == SnapshotFormat::Etcd && piece.version.starts_with("quorate") {
            let endpoint = snapshot.endpoint();
            return Err(Failure::new(format!(
                "{endpoint}: this member cannot write etcd's format; upgrade it"
            )));
        }
        revision = piece.header.as_ref().map_or(revision, |header| header.revision);
        out.write_all(&piece.blob).map_err(failed)?;
        sum.update(&piece.blob);
        bar.set_length(sum.bytes.saturating_add(piece.remaining_bytes));
        bar.set_position(sum.bytes);
    }
    bar.finish_and_clear();
    let bytes = sum.bytes;
    let Some(sha256) = sum.check() else {
        let endpoint = snapshot.endpoint();
        return Err(Failure::new(format!(
            "{endpoint}: the snapshot is incomplete or corrupt (SHA-256 mismatch after {bytes} \
             bytes); retry the command"
        )));
    };
    out.flush().map_err(failed)?;
    let (endpoint, size) = (snapshot.endpoint().as_given(), size(bytes));
    let text = format!("Snapshot saved at {file}\n{size}, revision {revision}, from {endpoint}");
    Ok(Outcome::new(None, [text])
        .field("file", file)
        .field("endpoint", endpoint)
        .field("revision", revision)
        .field("totalSize", bytes)
        .field("sha256", sha256))
}

/// Returns a progress bar, which is hidden unless stderr is a terminal.
pub(in crate::cli) fn progress_bar() -> ProgressBar {
    let template = "{bar:24} {bytes} of about {total_bytes}, {bytes_per_sec}";
    let style = ProgressStyle::with_template(template).expect("the template is valid");
    ProgressBar::no_length().with_style(style)
}

/// The length of a SHA-256 digest.
const SHA_BYTES: usize = 32;

/// A verifier for a stream that ends with the SHA-256 of all preceding bytes.
#[derive(Default)]
struct Checksum {
    sum: Sha256,
    last: Vec<u8>,
    bytes: u64,
}

impl Checksum {
    fn update(&mut self, bytes: &[u8]) {
        self.bytes += u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        self.last.extend_from_slice(bytes);
        let over = self.last.len().saturating_sub(SHA_BYTES);
        self.sum.update(&self.last[..over]);
        self.last.drain(..over);
    }

    /// Returns the checksum in hexadecimal if it matches the end of the stream.
    fn check(self) -> Option<String> {
        let sum = self.sum.finalize();
        let hex = || sum.iter().map(|byte| format!("{byte:02x}")).collect();
        (sum.as_slice() == self.last).then(hex)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_is_verified_for_any_chunk_size() {
        let mut bytes = vec![7; 1000];
        bytes.extend_from_slice(&Sha256::digest(&bytes));
        for piece in [1, 31, 32, 33, 500, 2000] {
            let mut sum = Checksum::default();
            bytes.chunks(piece).for_each(|piece| sum.update(piece));
            assert_eq!(sum.bytes, 1032);
            assert!(sum.check().is_some(), "pieces of {piece}");
        }
        for cut in [0, 31, 1000, 1031] {
            let mut sum = Checksum::default();
            sum.update(&bytes[..cut]);
            assert!(sum.check().is_none(), "{cut} bytes");
        }
    }
}
