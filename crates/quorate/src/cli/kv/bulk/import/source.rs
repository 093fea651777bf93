//! The input of an import, which is read twice: to check all of it, and then to write it.

use std::fs::{self, File};
use std::io::{self, Read, Seek, Write};
use std::os::fd::AsFd;
use std::path::Path;

use sha2::{Digest, Sha256};

use super::file::{self, Layout};
use super::puts::Findings;
use crate::cli::input;
use crate::cli::kv::bulk::change::Change;
use crate::cli::kv::bulk::progress;
use crate::cli::output::{Style, cell};

/// An input in which every pair is valid, and no key appears twice.
pub(super) struct Source {
    /// The input itself, or its private copy if it can be read only once.
    file: File,
    layout: Layout,
}

/// The result of reading an input for the first time.
pub(super) struct Checked {
    pub(super) source: Source,
    pub(super) keys: KeySet,
    pub(super) findings: Findings,
}

/// The keys of an input. A key may be long, so only its fingerprint is kept.
pub(super) struct KeySet {
    sorted: Vec<Fingerprint>,
}

impl KeySet {
    pub(super) fn count(&self) -> usize {
        self.sorted.len()
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.sorted.binary_search(&fingerprint(key)).is_ok()
    }
}

impl Source {
    /// Checks a file, or standard input for `-`, and shows each key to `inspect`. An error
    /// describes its first problem.
    pub(super) fn check(
        path: &Path,
        layout: Layout,
        mut inspect: impl FnMut(&[u8]),
    ) -> Result<Checked, String> {
        let bar = progress("checked");
        let mut fingerprints = Vec::new();
        let record = |change: Change| {
            inspect(change.key());
            fingerprints.push(fingerprint(change.key()));
            bar.inc(1);
            Ok(())
        };

        let (file, findings) = if path == Path::new("-") {
            input::ask_for("the JSON");
            read_and_copy(io::stdin(), &layout, record)?
        } else {
            let file = File::open(path).map_err(|error| format!("{error}; check the path"))?;
            if file.metadata().is_ok_and(|metadata| metadata.is_file()) {
                let findings = file::read(&file, &layout, record)?;
                (file, findings)
            } else {
                read_and_copy(file, &layout, record)?
            }
        };

        bar.finish_and_clear();

        let mut source = Self { file, layout };
        fingerprints.sort_unstable();
        if let Some(equal) = fingerprints.windows(2).find(|adjacent| adjacent[0] == adjacent[1]) {
            source.refuse_duplicate(equal[0])?;
        }
        Ok(Checked { source, keys: KeySet { sorted: fingerprints }, findings })
    }

    /// Passes the put of each pair to `visit`, until that fails.
    pub(super) fn read(
        &mut self,
        visit: impl FnMut(Change) -> Result<(), String>,
    ) -> Result<(), String> {
        self.file.rewind().map_err(|error| error.to_string())?;
        file::read(&self.file, &self.layout, visit)?;
        Ok(())
    }

    /// Fails at the second key with this fingerprint, so that the error has its name and its line.
    fn refuse_duplicate(&mut self, duplicate: Fingerprint) -> Result<(), String> {
        let mut count = 0;
        self.read(|change| {
            count += usize::from(fingerprint(change.key()) == duplicate);
            if count < 2 {
                return Ok(());
            }
            Err(format!("the key '{}' appears twice", cell(change.key(), Style::Plain)))
        })
    }
}

/// Returns whether a path, or standard input for `-`, is a pipe or another stream. Unlike a file, a
/// stream also ends if its writer fails.
pub(super) fn is_stream(path: &Path) -> bool {
    let metadata = if path == Path::new("-") {
        io::stdin().as_fd().try_clone_to_owned().and_then(|input| File::from(input).metadata())
    } else {
        fs::metadata(path)
    };

    // Reading the input reports a wrong path.
    metadata.is_ok_and(|metadata| !metadata.is_file() && !metadata.is_dir())
}

/// A hash of a key, which is too long for two keys to share it.
type Fingerprint = [u8; 16];

fn fingerprint(key: &[u8]) -> Fingerprint {
    *Sha256::digest(key).first_chunk().expect("the digest has 32 bytes")
}

/// Reads an input like [`file::read`], and also returns a copy of it. The copy has no name, so no
/// other user can open it, and it ends with this process.
fn read_and_copy(
    input: impl Read + Send,
    layout: &Layout,
    visit: impl FnMut(Change) -> Result<(), String>,
) -> Result<(File, Findings), String> {
    let copy = tempfile::tempfile().map_err(|error| no_copy(&error).to_string())?;
    let findings = file::read(Tee { input, copy: &copy }, layout, visit)?;
    Ok((copy, findings))
}

fn no_copy(error: &io::Error) -> io::Error {
    io::Error::other(format!("its temporary copy has failed: {error}; set TMPDIR, or pass a file"))
}

/// A reader that copies what it has read. An invalid input thus ends before it fills the disk.
struct Tee<'a, R> {
    input: R,
    copy: &'a File,
}

impl<R: Read> Read for Tee<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        self.copy.write_all(&buffer[..length]).map_err(|error| no_copy(&error))?;
        Ok(length)
    }
}
