//! The encryption of an object, which also detects damage, truncation and a wrong name.
//!
//! An object is [`MAGIC`], a random salt, and chunks that AES-256-GCM has sealed. HKDF-SHA256
//! derives the object's key from the archive's key, the salt and the object's label. A chunk's
//! nonce is its number. Only the last chunk is shorter than [`CHUNK_BYTES`], and it may be empty.

use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::{fmt, fs};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce};
use aws_lc_rs::{hkdf, hmac, rand};

use super::ArchiveError;

const MAGIC: &[u8; 8] = b"quorarc1";
const SALT_BYTES: usize = 32;
const TAG_BYTES: usize = 16;
pub(super) const CHUNK_BYTES: usize = 1 << 18;

/// The offset at which the first chunk of an object ends, unless the object is shorter.
pub(super) const FIRST_CHUNK_END: u64 = (MAGIC.len() + SALT_BYTES + CHUNK_BYTES + TAG_BYTES) as u64;

const KEY_BYTES_MIN: usize = 32;

/// The key of an archive. The default key is empty, so it detects damage but protects nothing.
#[derive(Clone, Default)]
pub struct Key(Arc<[u8]>);

impl Key {
    /// The id of the default key.
    pub(super) const PLAIN: &str = "plain";

    /// Reads a key from a file, or returns the default one. Surrounding white space is ignored.
    ///
    /// # Errors
    /// Fails if the file is unreadable, or has fewer than 32 bytes.
    pub fn load(file: Option<&Path>) -> Result<Self, ArchiveError> {
        let Some(file) = file else { return Ok(Self::default()) };
        let advice = "a new key is the output of 'head -c 32 /dev/urandom | base64'";
        let failed = |problem| ArchiveError(format!("{}: {problem}", file.display()));
        let bytes = fs::read(file).map_err(|error| failed(format!("{error}; check the path")))?;
        match bytes.trim_ascii() {
            key if key.len() < KEY_BYTES_MIN => {
                Err(failed(format!("the key is too short; {advice}")))
            }
            key => Ok(Self(key.into())),
        }
    }

    pub(crate) fn is_secret(&self) -> bool {
        !self.0.is_empty()
    }

    /// Returns a name for the key, which does not reveal it.
    pub(super) fn id(&self) -> String {
        if !self.is_secret() {
            return Self::PLAIN.to_owned();
        }
        format!("{:08x}", self.hash("the id of an archive"))
    }

    /// Returns the first four bytes of the HMAC of `text`.
    pub(super) fn hash(&self, text: &str) -> u32 {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), text.as_bytes());
        bytes::Buf::get_u32(&mut tag.as_ref())
    }

    fn cipher(&self, salt: &[u8], label: &str) -> io::Result<Cipher> {
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(&[MAGIC, &*self.0].concat());
        let label = [label.as_bytes()];
        let key = secret.expand(&label, &AES_256_GCM).map_err(io::Error::other)?;
        Ok(Cipher { key: LessSafeKey::new(key.into()), chunks: 0 })
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.id())
    }
}

struct Cipher {
    key: LessSafeKey,
    chunks: u64,
}

impl Cipher {
    fn next_nonce(&mut self) -> Nonce {
        let mut nonce = [0; 12];
        nonce[..8].copy_from_slice(&self.chunks.to_le_bytes());
        self.chunks += 1;
        Nonce::assume_unique_for_key(nonce)
    }
}

/// A writer of an object. The object is complete only after [`Self::finish`].
pub(super) struct Sealer<W> {
    cipher: Cipher,
    chunk: Vec<u8>,
    out: W,
}

impl<W: Write> Sealer<W> {
    pub(super) fn new(key: &Key, label: &str, mut out: W) -> io::Result<Self> {
        let mut salt = [0; SALT_BYTES];
        rand::fill(&mut salt).map_err(io::Error::other)?;
        out.write_all(&[&MAGIC[..], &salt].concat())?;
        Ok(Self { cipher: key.cipher(&salt, label)?, chunk: Vec::new(), out })
    }

    pub(super) fn finish(mut self) -> io::Result<W> {
        self.seal().map(|()| self.out)
    }

    fn seal(&mut self) -> io::Result<()> {
        let nonce = self.cipher.next_nonce();
        let sealed = self.cipher.key.seal_in_place_append_tag(nonce, Aad::empty(), &mut self.chunk);
        sealed.map_err(io::Error::other)?;
        self.out.write_all(&self.chunk).map(|()| self.chunk.clear())
    }
}

impl<W: Write> Write for Sealer<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..count]);
        if self.chunk.len() == CHUNK_BYTES {
            self.seal()?;
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A reader of an object. It returns only authentic bytes, and ends only if the object is whole.
pub(super) struct Opener<R> {
    cipher: Cipher,
    chunk: io::Cursor<Vec<u8>>,
    is_last: bool,
    from: R,
}

impl<R: Read> Opener<R> {
    pub(super) fn new(key: &Key, label: &str, mut from: R) -> io::Result<Self> {
        let mut head = Vec::new();
        from.by_ref().take((MAGIC.len() + SALT_BYTES) as u64).read_to_end(&mut head)?;
        let cipher = key.cipher(head.strip_prefix(MAGIC).ok_or_else(inauthentic)?, label)?;
        Ok(Self { cipher, chunk: io::Cursor::default(), is_last: false, from })
    }
}

impl<R: Read> Read for Opener<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.chunk.position() == self.chunk.get_ref().len() as u64 && !self.is_last {
            let mut chunk = std::mem::take(&mut self.chunk).into_inner();
            chunk.clear();
            self.from.by_ref().take((CHUNK_BYTES + TAG_BYTES) as u64).read_to_end(&mut chunk)?;
            let nonce = self.cipher.next_nonce();
            let opened = self.cipher.key.open_in_place(nonce, Aad::empty(), &mut chunk);
            let bytes = opened.map_err(|_| inauthentic())?.len();
            chunk.truncate(bytes);
            (self.chunk, self.is_last) = (io::Cursor::new(chunk), bytes < CHUNK_BYTES);
        }
        self.chunk.read(buffer)
    }
}

fn inauthentic() -> io::Error {
    let text = "it is truncated, damaged, forged or from another archive";
    io::Error::new(io::ErrorKind::InvalidData, text)
}
