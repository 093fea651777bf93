//! The encryption of an object, which also detects damage, truncation and a wrong name.
//!
//! An object is its content under AES-256-GCM, a random salt, and [`MAGIC`]. HKDF-SHA256 derives
//! the object's key from the archive's key, the salt and the object's path. That key seals only one
//! message, so its nonce is zero.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce};
use aws_lc_rs::{hkdf, hmac, rand};
use bytes::{Buf, Bytes};
use quorate_archive::{Error, Key as _};

const MAGIC: &[u8; 8] = b"quorarc1";
const SALT_BYTES: usize = 32;
const TAG_BYTES: usize = 16;

const KEY_BYTES_MIN: usize = 32;
const KEY_BYTES_MAX: u64 = 1 << 20;

/// The key of an archive. The default key is empty, so it detects damage but protects nothing.
#[derive(Clone)]
pub struct Key {
    secret: Arc<[u8]>,
    /// The key that authenticates names.
    tags: hmac::Key,
    /// A short name of the key that reveals nothing about the secret.
    id: String,
    /// The file of the secret, unless that is a pipe, which can be read only once.
    file: Option<PathBuf>,
}

impl Key {
    /// Reads a key from a file, or returns the default one. Surrounding white space is ignored.
    ///
    /// # Errors
    /// Fails if the file is unreadable, or has fewer than 32 bytes.
    pub fn load(file: Option<&Path>) -> Result<Self, Error> {
        let Some(file) = file else { return Ok(Self::default()) };
        let failed = |problem| Error::new(format!("{}: {problem}", file.display()));

        let bytes = read(file).map_err(|error| failed(format!("{error}; check the path")))?;
        let secret = bytes.trim_ascii();

        // One key of raw random bytes in 25 begins or ends with white space by chance.
        let is_text = str::from_utf8(&bytes).is_ok();
        let length = if is_text { secret.len() } else { bytes.len() };
        if length < KEY_BYTES_MIN {
            let advice = "a new key is the output of 'head -c 32 /dev/urandom | base64'";
            return Err(failed(format!("the key is too short; {advice}")));
        }

        let mut key = Self::of(secret);
        if file.is_file() {
            key.file = Some(file.to_owned());
        }
        Ok(key)
    }

    fn of(secret: &[u8]) -> Self {
        let tags = hmac::Key::new(hmac::HMAC_SHA256, secret);
        let mut key = Self { secret: secret.into(), tags, id: "plain".to_owned(), file: None };
        if key.is_secret() {
            key.id = format!("{:08x}", key.tag("the id of an archive") >> u32::BITS);
        }
        key
    }

    /// Returns true if the objects are encrypted.
    pub fn is_secret(&self) -> bool {
        !self.secret.is_empty()
    }

    /// Reads the file again. Returns true if it could no longer restore what this key seals.
    pub fn is_replaced(&self) -> bool {
        let Some(file) = &self.file else { return false };

        match read(file) {
            Ok(bytes) => *bytes.trim_ascii() != *self.secret,
            Err(_) => true,
        }
    }

    /// Derives the key of one object.
    fn cipher(&self, salt: &[u8], path: &str) -> Option<LessSafeKey> {
        let material = [MAGIC, &*self.secret].concat();
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(&material);

        // The path is a part of the key, so an object cannot be opened under another name.
        let info = [path.as_bytes()];
        let key = secret.expand(&info, &AES_256_GCM).ok()?;
        Some(LessSafeKey::new(key.into()))
    }
}

impl Default for Key {
    fn default() -> Self {
        Self::of(&[])
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.id)
    }
}

impl quorate_archive::Key for Key {
    fn id(&self) -> &str {
        &self.id
    }

    fn tag(&self, text: &str) -> u64 {
        hmac::sign(&self.tags, text.as_bytes()).as_ref().get_u64()
    }

    fn overhead(&self) -> u64 {
        (TAG_BYTES + SALT_BYTES + MAGIC.len()) as u64
    }

    fn seal(&self, path: &str, mut content: Vec<u8>) -> Result<Bytes, Error> {
        let failed = || Error::new("the cryptography library failed; restart this member");
        let mut salt = [0; SALT_BYTES];
        rand::fill(&mut salt).map_err(|_| failed())?;

        let cipher = self.cipher(&salt, path).ok_or_else(failed)?;
        content.reserve_exact(TAG_BYTES + SALT_BYTES + MAGIC.len());
        cipher
            .seal_in_place_append_tag(nonce(), Aad::empty(), &mut content)
            .map_err(|_| failed())?;

        content.extend(salt);
        content.extend(MAGIC);
        Ok(content.into())
    }

    fn open(&self, path: &str, mut sealed: Vec<u8>) -> Option<Bytes> {
        let (rest, magic) = sealed.split_last_chunk_mut()?;
        let (encrypted, salt) = rest.split_last_chunk_mut::<SALT_BYTES>()?;
        if magic != MAGIC {
            return None;
        }

        let cipher = self.cipher(salt, path)?;
        let content_bytes = cipher.open_in_place(nonce(), Aad::empty(), encrypted).ok()?.len();
        sealed.truncate(content_bytes);
        Some(sealed.into())
    }
}

/// Reads a key file. A device such as `/dev/urandom` has no end.
fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let count = File::open(path)?.take(KEY_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if KEY_BYTES_MAX < count as u64 {
        return Err(io::Error::other("it is too large for a key"));
    }
    Ok(bytes)
}

/// Returns the nonce of every object. It may repeat, because each object has its own key.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn an_object_opens_only_unchanged_with_its_key_and_its_path() {
        let key = Key::of(&[7; 32]);
        let sealed = key.seal("a/b", b"secret".into()).unwrap().to_vec();
        assert_eq!(sealed.len() as u64, 6 + key.overhead());
        assert_eq!(key.open("a/b", sealed.clone()).unwrap(), "secret");

        assert!(!sealed.starts_with(b"secret"));
        assert_ne!(key.seal("a/b", b"secret".into()).unwrap()[..6], sealed[..6]);

        assert_eq!(key.open("a/c", sealed.clone()), None);
        assert_eq!(Key::default().open("a/b", sealed.clone()), None);
        for position in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[position] ^= 1;
            assert_eq!(key.open("a/b", changed), None, "{position}");
            assert_eq!(key.open("a/b", sealed[position + 1..].to_vec()), None, "{position}");
        }
    }

    #[test]
    fn surrounding_white_space_counts_for_the_length_of_a_binary_key_only() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (byte, is_accepted) in [(0xff, true), (b'a', false)] {
            let mut content = [byte; KEY_BYTES_MIN];
            content[0] = b'\r';
            fs::write(&file, content).unwrap();
            assert_eq!(Key::load(Some(file.path())).is_ok(), is_accepted);
        }
    }

    #[test]
    fn a_key_notices_that_its_file_was_replaced_or_removed() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, [b'a'; 32]).unwrap();
        let key = Key::load(Some(file.path())).unwrap();

        fs::write(&file, format!("{}\n", "a".repeat(32))).unwrap();
        assert!(!key.is_replaced());
        fs::write(&file, [b'b'; 32]).unwrap();
        assert!(key.is_replaced());
        drop(file);
        assert!(key.is_replaced());
    }
}
