//! The storage and the cryptography that a runner supplies.

use bytes::Bytes;

/// The maximum number of entries in one folder. A year of a busy cluster needs about 70,000.
pub const LISTING_MAX: usize = 200_000;

/// An error of the target, of the member or of an archive. Its text names the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Error {
    text: String,
    is_temporary: bool,
}

impl Error {
    /// Creates an error. The text must contain no secret.
    pub fn new(text: impl ToString) -> Self {
        Self { text: text.to_string(), is_temporary: false }
    }

    /// Creates the error of a target that is overloaded or slow. The object may be intact.
    pub fn temporary(text: impl ToString) -> Self {
        Self { text: text.to_string(), is_temporary: true }
    }

    /// Returns whether the same request is likely to succeed later.
    #[must_use]
    pub const fn is_temporary(&self) -> bool {
        self.is_temporary
    }
}

/// An object or a folder in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The last part of its path.
    pub name: String,
    /// The size of an object in bytes, or `None` for a folder. Outside of the folders within an
    /// archive, it is also `None` if the size is unreadable.
    pub bytes: Option<u64>,
}

/// A directory or a bucket. Paths are relative to its URL, and `/` separates their parts.
///
/// Nothing that it returns is trusted. A call that fails or is dropped may still take effect.
/// A failure is always an error, and never a missing object or a shorter listing.
pub trait Target {
    /// Returns the URL, for messages.
    fn url(&self) -> &str;

    /// Creates the folder of a new archive, if the target has folders.
    fn create(&self, archive: &str) -> impl Future<Output = Result<(), Error>>;

    /// Lists a folder in any order. The empty path is the URL itself.
    ///
    /// It fails above [`LISTING_MAX`] entries. A missing folder within an archive is empty. If the
    /// folder of an archive is missing, a target with folders fails, because it may be unmounted.
    fn list(&self, folder: &str) -> impl Future<Output = Result<Vec<Entry>, Error>>;

    /// Returns an object, or `None` if it is missing or larger than `bytes_max`.
    fn get(
        &self,
        path: &str,
        bytes_max: u64,
    ) -> impl Future<Output = Result<Option<Vec<u8>>, Error>>;

    /// Stores an object atomically and durably. It never creates the folder of an archive.
    fn put(&self, path: &str, content: Bytes) -> impl Future<Output = Result<(), Error>>;

    /// Deletes an object or an empty folder, if it exists.
    fn delete(&self, path: &str) -> impl Future<Output = Result<(), Error>>;
}

/// The key of an archive. It authenticates names, and encrypts and authenticates objects.
pub trait Key {
    /// Returns a name that does not reveal the key: 8 hexadecimal digits, or `plain` without a key.
    fn id(&self) -> &str;

    /// Returns a number that only a holder of the key can compute from `text`.
    fn tag(&self, text: &str) -> u64;

    /// Returns the number of bytes that [`Self::seal`] adds.
    fn overhead(&self) -> u64;

    /// Encrypts an object, and binds it to its path.
    ///
    /// # Errors
    /// Fails if the system has no random bytes.
    fn seal(&self, path: &str, content: Vec<u8>) -> Result<Bytes, Error>;

    /// Reverses [`Self::seal`]. Returns `None` if the object is damaged, or has another path.
    fn open(&self, path: &str, sealed: Vec<u8>) -> Option<Bytes>;
}
