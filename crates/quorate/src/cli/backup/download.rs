//! The download of a backup from one member.

use std::io::{self, IsTerminal, Write};
use std::path::Path;

use quorate_client::{Endpoint, Error, SnapshotFormat, SnapshotStream};
use quorate_server::report::size;
use sha2::{Digest, Sha256};

use super::part::PartFile;
use crate::cli::failure::{Failure, cause};
use crate::cli::output::Outcome;
use crate::cli::output::progress::progress_bar;
use crate::cli::session::Session;
use crate::cli::survey::statuses::{State, fetch_statuses};
use crate::output::note;

/// Saves a current backup to a new file.
pub(in crate::cli) async fn to_file(session: &Session, file: &Path) -> Result<(), Failure> {
    let request = Request { session, format: SnapshotFormat::Native, allow_stale: false };
    request.write_file(file, false).await?;
    Ok(())
}

/// A request for a backup that has not been sent yet.
pub(in crate::cli) struct Request<'a> {
    pub(in crate::cli) session: &'a Session,
    pub(in crate::cli) format: SnapshotFormat,
    /// True if a state that no quorum confirms is acceptable.
    pub(in crate::cli) allow_stale: bool,
}

impl Request<'_> {
    /// Downloads the backup to standard output, unless that is a terminal.
    pub(in crate::cli) async fn write_stdout(&self) -> Result<Outcome, Failure> {
        if io::stdout().is_terminal() {
            return Err(Failure::new("a snapshot is binary; redirect the output, or name a file"));
        }

        let snapshot = self.send().await?;
        let write_failure = |error| Failure::new(format!("cannot write the output: {error}"));
        download(snapshot, &mut io::stdout(), write_failure, "stdout").await
    }

    /// Downloads the backup to a file, which may exist only with `overwrites`.
    pub(in crate::cli) async fn write_file(
        &self,
        file: &Path,
        overwrites: bool,
    ) -> Result<Outcome, Failure> {
        // The file is created first, so that a wrong path causes no work for a member.
        let part = PartFile::create(file, overwrites)?;
        let snapshot = self.send().await?;

        let name = file.display().to_string();
        let write_failure = |error| part.failure(&error);
        let saved = download(snapshot, &mut part.file(), write_failure, &name).await?;

        let kept = part.finish()?;
        Ok(saved.optional("kept", kept))
    }

    /// Chooses a member, and requests the backup from it.
    async fn send(&self) -> Result<SnapshotStream, Failure> {
        let endpoint = choose_endpoint(self.session, self.allow_stale).await?;
        if self.format == SnapshotFormat::NativePartial {
            note("Warning: the snapshot omits any lost values; its restore names their keys");
        }

        Ok(self.session.client.snapshot(&endpoint, self.format).await?)
    }
}

/// Returns the first endpoint whose state a quorum confirms. Otherwise `allow_stale` selects
/// the endpoint that has applied the most entries.
async fn choose_endpoint(session: &Session, allow_stale: bool) -> Result<Endpoint, Failure> {
    let mut failed_attempts = Vec::new();
    let mut unconfirmed = Vec::new();
    let mut causes = Vec::new();

    for endpoint in session.client.endpoints() {
        match session.client.linearize(endpoint).await {
            Ok(()) => return Ok(endpoint.clone()),
            Err(Error::NotConnected { attempts }) => failed_attempts.extend(attempts),
            // The members share their users, so the other endpoints would deny access too.
            Err(error) if error.is_access_denied() => return Err(error.into()),
            Err(error) => {
                unconfirmed.push(endpoint.clone());
                causes.push(cause(&error));
            }
        }
    }

    // If no endpoint is reachable, `--allow-stale` would not help.
    if unconfirmed.is_empty() {
        return Err(Error::NotConnected { attempts: failed_attempts }.into());
    }

    if !allow_stale {
        return Err(Failure::new(format!(
            "no endpoint is known to be current, so the snapshot could miss acknowledged writes \
             ({}); use other --endpoints, or add --allow-stale",
            causes.join(", ")
        )));
    }

    let endpoint = newest_endpoint(session, unconfirmed).await?;
    note(&format!("Warning: {endpoint} may be behind, so the snapshot may miss writes"));
    Ok(endpoint)
}

/// Returns the endpoint that has applied the most entries. A member that has not caught up since
/// its restart cannot send a backup, and is ignored.
async fn newest_endpoint(session: &Session, endpoints: Vec<Endpoint>) -> Result<Endpoint, Failure> {
    let states = fetch_statuses(session, endpoints).await.states;
    let newest = states
        .into_iter()
        .filter(|state| !state.status.quorate_is_stale)
        .max_by_key(|state| state.status.raft_applied_index);

    match newest {
        Some(State { endpoint, .. }) => Ok(endpoint),
        None => Err(Failure::new(
            "no endpoint can send a snapshot; if a member has restarted without a quorum, stop it \
             and run 'quorate snapshot salvage'",
        )),
    }
}

/// Writes the snapshot to `out`, and verifies it. `file` is the name of `out` in the result.
async fn download(
    mut snapshot: SnapshotStream,
    out: &mut dyn Write,
    write_failure: impl Fn(io::Error) -> Failure + Copy,
    file: &str,
) -> Result<Outcome, Failure> {
    let bar = progress_bar();
    let mut checksum = Checksum::default();
    let mut revision = 0;

    while let Some(piece) = snapshot.next().await? {
        if let Some(header) = &piece.header {
            revision = header.revision;
        }
        out.write_all(&piece.blob).map_err(write_failure)?;
        checksum.update(&piece.blob);

        bar.set_length(checksum.bytes.saturating_add(piece.remaining_bytes));
        bar.set_position(checksum.bytes);
    }
    bar.finish_and_clear();

    let endpoint = snapshot.endpoint();
    let bytes = checksum.bytes;
    let Some(sha256) = checksum.check() else {
        return Err(Failure::new(format!(
            "{endpoint}: the snapshot is incomplete or corrupt (SHA-256 mismatch after {bytes} \
             bytes); retry the command"
        )));
    };
    out.flush().map_err(write_failure)?;

    let saved = Saved { file, endpoint: endpoint.as_given(), revision, bytes, sha256 };
    Ok(saved.into_outcome())
}

/// A backup that was downloaded and verified.
struct Saved<'a> {
    file: &'a str,
    endpoint: &'a str,
    revision: i64,
    bytes: u64,
    /// The checksum in hexadecimal.
    sha256: String,
}

impl Saved<'_> {
    fn into_outcome(self) -> Outcome {
        let Self { file, endpoint, revision, bytes, sha256 } = self;
        let size = size(bytes);
        let text =
            format!("Snapshot saved at {file}\n{size}, revision {revision}, from {endpoint}");

        Outcome::new(None, [text])
            .field("file", file)
            .field("endpoint", endpoint)
            .field("revision", revision)
            .field("totalSize", bytes)
            .field("sha256", sha256)
    }
}

/// The length of a SHA-256 digest.
const SHA_BYTES: usize = 32;

/// A verifier for a stream that ends with the SHA-256 of all preceding bytes.
#[derive(Default)]
struct Checksum {
    /// The hash of all bytes before `tail`.
    hasher: Sha256,
    /// The last [`SHA_BYTES`] bytes, which are the digest if the stream ends here.
    tail: Vec<u8>,
    /// The number of bytes received from the stream.
    bytes: u64,
}

impl Checksum {
    fn update(&mut self, bytes: &[u8]) {
        self.bytes += u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        self.tail.extend_from_slice(bytes);

        let excess = self.tail.len().saturating_sub(SHA_BYTES);
        self.hasher.update(&self.tail[..excess]);
        self.tail.drain(..excess);
    }

    /// Returns the checksum in hexadecimal if it matches the end of the stream.
    fn check(self) -> Option<String> {
        let digest = self.hasher.finalize();
        if digest.as_slice() != self.tail {
            return None;
        }

        Some(digest.iter().map(|byte| format!("{byte:02x}")).collect())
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
