//! The running hash of the session table, and request fingerprints.
//!
//! Both detect accidental differences. Neither is cryptographic.

use quorate_codec::{SEEDS, fold, hash_bytes};
use quorate_raft::Index;

use super::envelope::RequestHeader;

/// The hash of a new table.
pub(super) const EMPTY: u64 = SEEDS[0];

/// The outcome of a session command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The command was applied, and its cached reply uses `bytes` of the table's size limit.
    Applied { bytes: u64 },
    /// The command was a duplicate and received the cached reply.
    Duplicate,
    /// The command was rejected.
    Rejected,
    /// The command changed nothing and may be retried.
    Pending,
}

/// Hashes the outcome of a command.
pub(super) fn step(hash: u64, at: Index, header: &RequestHeader, step: Step) -> u64 {
    let client = halves(header.client.value());
    let (kind, bytes) = match step {
        Step::Applied { bytes } => (1, bytes),
        Step::Duplicate => (2, 0),
        Step::Rejected => (3, 0),
        Step::Pending => (4, 0),
    };

    let hash = fold(hash ^ client[0] ^ SEEDS[1], client[1] ^ SEEDS[2]);
    let hash = fold(hash ^ at.value() ^ SEEDS[3], header.sequence ^ SEEDS[4]);
    fold(hash ^ kind ^ SEEDS[5], bytes ^ header.acknowledged.rotate_left(32) ^ SEEDS[6])
}

/// Hashes the eviction of the session that was last used at index `at`.
pub(super) fn evicted(hash: u64, at: Index) -> u64 {
    fold(hash ^ SEEDS[7], at.value() ^ SEEDS[1])
}

/// Combines the hash of the table with the digest of the inner state machine.
pub(super) fn combine(table: u64, machine: u64) -> u64 {
    fold(table ^ SEEDS[2], machine ^ SEEDS[3])
}

/// Hashes a client ID to 64 bits.
pub(super) fn spread(number: u128) -> u64 {
    let [low, high] = halves(number);
    fold(low ^ SEEDS[1], high ^ SEEDS[2])
}

/// Returns a hash that distinguishes different requests with the same sequence number.
pub(super) fn fingerprint(body: &[u8]) -> u64 {
    hash_bytes(SEEDS[0], body, [0, SEEDS[1], SEEDS[2]])
}

pub(super) fn number(length: usize) -> u64 {
    u64::try_from(length).expect("a length fits")
}

fn halves(number: u128) -> [u64; 2] {
    let bytes = number.to_le_bytes();
    let (words, _) = bytes.as_chunks::<8>();
    [u64::from_le_bytes(words[0]), u64::from_le_bytes(words[1])]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::sessions::ClientId;

    /// Snapshots store these hashes, and members of different releases compare them.
    #[test]
    fn the_hash_is_stable_across_releases() {
        let body: Vec<u8> = [6].into_iter().chain(2..=70).collect();
        let at = Index::new(9);
        let header = RequestHeader::of_key(ClientId::new(u128::MAX / 7));

        // Each function of this module contributes to the result.
        let mut hash = step(EMPTY, at, &header, Step::Applied { bytes: 5 });
        hash = evicted(hash, at);
        hash ^= spread(header.client.value());
        for length in 0..=body.len() {
            hash = combine(hash, fingerprint(&body[..length]));
        }

        assert_eq!(hash, 0x917a_ef04_75e9_a65d);
    }

    #[test]
    fn every_bit_and_the_length_affect_the_fingerprint() {
        let body = [0x5a; 40];
        let mut variants = Vec::new();
        for length in 0..body.len() {
            variants.push(body[..length].to_vec());
        }
        for bit in 0..body.len() * 8 {
            let mut flipped = body;
            flipped[bit / 8] ^= 1 << (bit % 8);
            variants.push(flipped.to_vec());
        }

        let distinct: BTreeSet<_> = variants.iter().map(|variant| fingerprint(variant)).collect();

        assert_eq!(distinct.len(), variants.len());
    }

    #[test]
    fn a_trailing_zero_affects_the_fingerprint() {
        assert_ne!(fingerprint(b"a"), fingerprint(b"a\0"));
    }
}
