//! The SHA-256 at the end of a backup, which covers all preceding bytes in both formats.

use std::io::{self, Read, Write};

use sha2::{Digest, Sha256};

use super::SHA_BYTES;
use super::error::Problem;

/// A reader or a writer that hashes the bytes that pass through it.
#[derive(Debug)]
pub(super) struct Hashing<T> {
    inner: T,
    sum: Sha256,
}

impl<T> Hashing<T> {
    pub(super) fn new(inner: T) -> Self {
        Self { inner, sum: Sha256::new() }
    }
}

impl<W: Write> Hashing<W> {
    /// Writes the checksum, and returns the writer.
    pub(super) fn finish(mut self) -> io::Result<W> {
        self.inner.write_all(&self.sum.finalize())?;
        Ok(self.inner)
    }
}

impl<R: Read> Hashing<R> {
    /// Reads `unread` more bytes, and verifies the checksum that follows them at `offset`.
    pub(super) fn verify(mut self, unread: u64, offset: u64) -> Result<(), Problem> {
        io::copy(&mut self.by_ref().take(unread), &mut io::sink())?;

        // The checksum does not cover itself, so it is read from the inner reader.
        let mut expected = Vec::new();
        self.inner.take(SHA_BYTES).read_to_end(&mut expected)?;

        if self.sum.finalize().as_slice() != expected {
            let what = "the SHA-256 checksum does not match".to_owned();
            return Err(Problem::Damaged { offset, what });
        }
        Ok(())
    }
}

impl<W: Write> Write for Hashing<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.inner.write(bytes)?;
        self.sum.update(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl<R: Read> Read for Hashing<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.sum.update(&buffer[..count]);
        Ok(count)
    }
}
