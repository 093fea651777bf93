//! Byte stuffing, which keeps the magic bytes of a header out of the data that follows it.
//!
//! After damage, a reader searches for the next header, and so passes through the values of
//! clients. If a value could contain a header, its author could add frames to a salvaged state, for
//! example a list of users. So the writer inserts a zero wherever the data has the first three of
//! the four magic bytes, and the reader removes it.
//!
//! The log uses a secret salt instead. These files cannot: one lost salt would cost the whole file,
//! and members could no longer continue each other's transfers, which needs equal bytes.

use std::borrow::Cow;

use memchr::memmem;

/// The byte that follows each occurrence of the prefix in escaped data.
const ESCAPE: u8 = 0;

/// The bytes with which each header of one kind begins. They must be distinct, and not zero.
#[derive(Clone, Copy, Debug)]
pub struct Magic(pub [u8; 4]);

impl Magic {
    /// Returns a form of `plain` in which the magic bytes do not occur.
    ///
    /// Random data grows by one byte in 16 MiB, and no data grows by more than a third.
    #[must_use]
    pub fn escape(self, plain: Vec<u8>) -> Vec<u8> {
        let mut escaped = Vec::new();
        let mut copied = 0;
        for end in self.prefix_ends(&plain) {
            escaped.extend_from_slice(&plain[copied..end]);
            escaped.push(ESCAPE);
            copied = end;
        }

        if escaped.is_empty() {
            return plain;
        }
        escaped.extend_from_slice(&plain[copied..]);
        escaped
    }

    /// Reverses [`Self::escape`]. Returns `None` if that function never returns these bytes.
    #[must_use]
    pub fn unescape(self, escaped: &[u8]) -> Option<Cow<'_, [u8]>> {
        let mut plain = Vec::new();
        let mut copied = 0;
        for end in self.prefix_ends(escaped) {
            if escaped.get(end) != Some(&ESCAPE) {
                return None;
            }
            plain.extend_from_slice(&escaped[copied..end]);
            copied = end + 1;
        }

        if plain.is_empty() {
            return Some(Cow::Borrowed(escaped));
        }
        plain.extend_from_slice(&escaped[copied..]);
        Some(Cow::Owned(plain))
    }

    /// Returns the offset after each occurrence of the first three magic bytes.
    fn prefix_ends(&self, bytes: &[u8]) -> impl Iterator<Item = usize> {
        let prefix = &self.0[..3];
        memmem::find_iter(bytes, prefix).map(|start| start + prefix.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAGIC: Magic = Magic(*b"abcd");

    /// Returns all strings of up to seven bytes from the magic bytes and the escape.
    fn all_short_strings() -> Vec<Vec<u8>> {
        let mut strings = vec![Vec::new()];
        let mut next = 0;
        while strings[next].len() < 7 {
            for byte in b"abcd\0" {
                strings.push([&strings[next][..], &[*byte]].concat());
            }
            next += 1;
        }
        strings
    }

    #[test]
    fn escaped_data_lacks_the_magic_and_can_be_restored() {
        for plain in all_short_strings() {
            let escaped = MAGIC.escape(plain.clone());

            assert!(!escaped.windows(4).any(|bytes| bytes == MAGIC.0), "{plain:?}");
            assert_eq!(MAGIC.unescape(&escaped).unwrap(), plain);
        }
    }

    #[test]
    fn a_prefix_without_its_escape_is_rejected() {
        assert_eq!(MAGIC.unescape(b"abcd"), None);
        assert_eq!(MAGIC.unescape(b"abc"), None);
    }
}
