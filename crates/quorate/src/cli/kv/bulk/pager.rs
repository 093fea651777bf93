//! The key ranges with which a prefix is read page by page.
//!
//! etcd counts all keys of a range, even with a limit. If each range reached the last key, a pass
//! would need quadratic time. A range therefore ends with the common prefix of the previous page.
//!
//! **Invariant:** each range starts where the previous response has ended, so no key is skipped.

use bytes::Bytes;
use quorate_client::message::RangeResponse;
use quorate_client::{Error, ErrorKind, RangeOptions, prefix_end};

/// The intended size of a page. The API limits only the number of keys, so that number adapts.
const PAGE_BYTES: usize = 4 << 20;

/// The number of keys up to which a page grows.
const PAGE_KEYS_MAX: i64 = 1024;

/// The number of keys in the first page. It is low, because their size is not yet known.
const PAGE_KEYS_FIRST: i64 = 16;

/// The requests of one pass over a prefix.
pub(super) struct Pager {
    /// The range of the next page, if there is one.
    next: Option<Cursor>,
    /// The maximum number of keys in the next page.
    limit: i64,
}

/// The arguments of the read of one page.
pub(super) struct PageRequest {
    pub(super) start: Bytes,
    pub(super) options: RangeOptions,
}

impl Pager {
    pub(super) fn new(prefix: &[u8]) -> Self {
        Self { next: Some(Cursor::new(prefix)), limit: PAGE_KEYS_FIRST }
    }

    /// Returns the next request, unless the pass is complete.
    pub(super) fn request(&self) -> Option<PageRequest> {
        let cursor = self.next.as_ref()?;
        let options = RangeOptions::new().until(cursor.end()).limit(self.limit);
        Some(PageRequest { start: cursor.start.clone(), options })
    }

    /// Adapts the limit to the size of this page, and moves past its keys.
    pub(super) fn on_page(&mut self, page: &RangeResponse) {
        let bytes: usize = page.kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
        if bytes >= PAGE_BYTES {
            self.limit = (self.limit / 2).max(1);
        } else if page.more {
            self.limit = (self.limit * 2).min(PAGE_KEYS_MAX);
        }

        let last_key = if page.more { page.kvs.last().map(|kv| &kv.key[..]) } else { None };
        self.next = self.next.take().and_then(|cursor| cursor.advance(last_key));
    }

    /// Returns whether a member has rejected a page that can become smaller.
    pub(super) fn is_too_large(&self, error: &Error) -> bool {
        self.limit > 1
            && matches!(error.kind(), Some(ErrorKind::ReadTooLarge | ErrorKind::TooManyPairs))
    }

    /// Reduces the next page to one key. Later pages grow again.
    pub(super) fn shrink(&mut self) {
        self.limit = 1;
    }
}

/// Returns the smallest key that is greater than `key`.
fn key_after(key: &[u8]) -> Bytes {
    [key, b"\0"].concat().into()
}

/// The range of the next page.
struct Cursor {
    start: Bytes,
    /// The prefix with whose keys the range ends.
    prefix: Vec<u8>,
    /// The length of the prefix that the whole pass reads.
    prefix_bytes_min: usize,
    /// The number of bytes that `prefix` loses once it has no more keys.
    step: usize,
}

impl Cursor {
    fn new(prefix: &[u8]) -> Self {
        // A request must not have an empty key.
        let start = if prefix.is_empty() { key_after(b"") } else { prefix.to_vec().into() };
        Self { start, prefix: prefix.to_vec(), prefix_bytes_min: prefix.len(), step: 1 }
    }

    fn end(&self) -> Bytes {
        prefix_end(&self.prefix)
    }

    /// Returns the next range, unless the pass is complete. If this range has more keys,
    /// `last_key` is the last key of its page.
    fn advance(self, last_key: Option<&[u8]>) -> Option<Self> {
        match last_key {
            Some(last_key) => Some(self.narrow(last_key)),
            None => self.widen(),
        }
    }

    /// Returns the range from after `last_key` to the end of the page's common prefix.
    fn narrow(self, last_key: &[u8]) -> Self {
        let byte_pairs = last_key.iter().zip(&self.start);
        let common_bytes = byte_pairs.take_while(|(last, first)| last == first).count();
        let prefix = last_key[..common_bytes].to_vec();

        Self { start: key_after(last_key), prefix, step: 1, ..self }
    }

    /// Returns the range that follows this exhausted one, unless the pass is complete.
    fn widen(mut self) -> Option<Self> {
        let start = self.end();
        let pass_prefix = self.prefix.get(..self.prefix_bytes_min)?;
        if start == prefix_end(pass_prefix) {
            return None;
        }

        // The step doubles, so that a long prefix does not need one request for each byte.
        let prefix_bytes = self.prefix.len().saturating_sub(self.step).max(self.prefix_bytes_min);
        self.prefix.truncate(prefix_bytes);
        Some(Self { start, step: self.step * 2, ..self })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asserts that a pass reads exactly the prefix. Returns the number of keys in each range.
    fn read(keys: &[Vec<u8>], prefix: &[u8], limit: usize) -> Vec<usize> {
        let mut next = Some(Cursor::new(prefix));
        let mut found = Vec::new();
        let mut counts = Vec::new();
        while let Some(cursor) = next {
            let position = |bound: &[u8]| keys.partition_point(|key| &key[..] < bound);
            let end = if cursor.end() == "\0" { keys.len() } else { position(&cursor.end()) };
            let range = &keys[position(&cursor.start)..end];

            found.extend(range.iter().take(limit));
            counts.push(range.len());

            let last_key = if range.len() > limit { Some(&range[limit - 1][..]) } else { None };
            next = cursor.advance(last_key);
        }

        let expected: Vec<_> = keys.iter().filter(|key| key.starts_with(prefix)).collect();
        assert_eq!(found, expected);
        counts
    }

    #[test]
    fn every_key_is_read_once() {
        let mut all = vec![Vec::new()];
        for parent in 0..85 {
            all.extend([0, 1, 0xfe, 0xff].map(|byte| [&all[parent][..], &[byte]].concat()));
        }

        for stride in [1, 2, 3, 7, 50] {
            let mut keys: Vec<_> = all[1..].iter().step_by(stride).cloned().collect();
            keys.sort();

            for prefix in &all[..21] {
                for limit in 1..8 {
                    read(&keys, prefix, limit);
                }
            }
        }
    }

    #[test]
    fn a_page_does_not_count_all_remaining_keys() {
        let keys: Vec<_> = (0..100_000).map(|pod| format!("/pods/{pod:08}").into_bytes()).collect();
        let counts = read(&keys, b"", 64);

        // Open ranges would count each key 780 times.
        let counted = counts.iter().sum::<usize>() / keys.len();
        assert!(counted < 100 && counts.len() < 2 * keys.len() / 64, "{counted} {}", counts.len());
    }
}
