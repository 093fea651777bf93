//! The running hash of all applied changes.
//!
//! Members compare the running hash at the same log index to detect divergence. It is chained, so
//! it also covers the order of changes. It is not cryptographic.

use quorate_codec::fold;

/// The hash of all applied changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StateHash(u64);

impl StateHash {
    /// Returns the hash of an empty store.
    pub(crate) fn new() -> Self {
        Self(SEEDS[0])
    }

    /// Resumes from a saved [`value`](Self::value).
    pub(crate) fn from_value(value: u64) -> Self {
        Self(value)
    }

    pub(crate) fn value(self) -> u64 {
        self.0
    }

    /// Returns the hash folded to 32 bits.
    pub(crate) fn short(self) -> u32 {
        u32::try_from((self.0 >> 32) ^ (self.0 & LOW)).expect("32 bits are left")
    }

    /// Hashes a put.
    pub(crate) fn set(&mut self, position: (i64, i64), key: &[u8], value: &[u8], lease: i64) {
        self.number(KIND_SET, position.0);
        self.number(position.1.cast_unsigned(), lease);
        self.bytes(key);
        self.bytes(value);
    }

    /// Hashes the deletion of a key.
    pub(crate) fn remove(&mut self, position: (i64, i64), key: &[u8]) {
        self.number(KIND_REMOVE, position.0);
        self.number(position.1.cast_unsigned(), 0);
        self.bytes(key);
    }

    /// Hashes a compaction.
    pub(crate) fn compact(&mut self, revision: i64) {
        self.number(KIND_COMPACT, revision);
    }

    /// Hashes the grant of a lease.
    pub(crate) fn grant(&mut self, id: i64, ttl: i64) {
        self.number(KIND_GRANT, id);
        self.number(0, ttl);
    }

    /// Hashes the fact that a new lease ends with its last key.
    pub(crate) fn needs_keys(&mut self, id: i64) {
        self.number(KIND_NEEDS_KEYS, id);
    }

    /// Hashes the deadline of a new lease.
    pub(crate) fn deadline(&mut self, id: i64, deadline_ms: u64) {
        self.number(KIND_DEADLINE, id);
        self.number(0, deadline_ms.cast_signed());
    }

    /// Hashes the new remaining time of a lease.
    pub(crate) fn checkpoint(&mut self, id: i64, remaining: i64) {
        self.number(KIND_CHECKPOINT, id);
        self.number(0, remaining);
    }

    /// Hashes the end of a lease.
    pub(crate) fn revoke(&mut self, id: i64) {
        self.number(KIND_REVOKE, id);
    }

    /// Hashes a jump to `revision` that changes no key.
    pub(crate) fn advance(&mut self, revision: i64) {
        self.number(KIND_ADVANCE, revision);
    }

    /// Hashes the fields of a version that [`set`](Self::set) omits.
    pub(crate) fn generation(&mut self, create_revision: i64, version: i64) {
        self.number(create_revision.cast_unsigned(), version);
    }

    fn number(&mut self, first: u64, second: i64) {
        self.0 = fold(self.0 ^ first ^ SEEDS[1], second.cast_unsigned() ^ SEEDS[2]);
    }

    /// Hashes the bytes and their length, so that the boundary between adjacent fields affects the
    /// hash. Two independent accumulators let the processor run the multiplications in parallel.
    fn bytes(&mut self, bytes: &[u8]) {
        let (blocks, rest) = bytes.as_chunks::<32>();
        let mut left = self.0 ^ SEEDS[3];
        let mut right = self.0.rotate_left(32) ^ SEEDS[4];

        let mut block = |block: &[u8; 32]| {
            let (words, _) = block.as_chunks::<8>();
            let word = |at: usize| u64::from_le_bytes(words[at]);
            left = fold(left ^ word(0), word(1) ^ SEEDS[5]);
            right = fold(right ^ word(2), word(3) ^ SEEDS[6]);
        };

        blocks.iter().for_each(&mut block);
        let mut last = [0; 32];
        last[..rest.len()].copy_from_slice(rest);
        block(&last);

        let length = u64::try_from(bytes.len()).expect("a length fits");
        self.0 = fold(left ^ length, right ^ SEEDS[7]);
    }
}

const LOW: u64 = 0xffff_ffff;

const KIND_SET: u64 = 1;
const KIND_REMOVE: u64 = 2;
const KIND_COMPACT: u64 = 3;
const KIND_ADVANCE: u64 = 4;
const KIND_GRANT: u64 = 5;
const KIND_REVOKE: u64 = 6;
const KIND_NEEDS_KEYS: u64 = 7;
const KIND_CHECKPOINT: u64 = 8;
const KIND_DEADLINE: u64 = 9;

/// Hash seeds: the fractional bits of the square roots of the primes from 2 to 19, made odd.
const SEEDS: [u64; 8] = [
    0x6a09_e667_f3bc_c909,
    0xbb67_ae85_84ca_a73b,
    0x3c6e_f372_fe94_f82b,
    0xa54f_f53a_5f1d_36f1,
    0x510e_527f_ade6_82d1,
    0x9b05_688c_2b3e_6c1f,
    0x1f83_d9ab_fb41_bd6b,
    0x5be0_cd19_137e_2179,
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Returns the hash of an empty store after `change`.
    fn hash_after(change: impl FnOnce(&mut StateHash)) -> u64 {
        let mut hash = StateHash::new();
        change(&mut hash);
        hash.value()
    }

    /// Snapshots store these hashes, and members of different releases compare them.
    #[test]
    fn the_hash_is_stable_across_releases() {
        let bytes: Vec<u8> = (1..=70).collect();

        // The values end at each offset of the first two blocks of 32 bytes, and in the third one.
        let hash = hash_after(|hash| {
            (0..=70).for_each(|length| hash.set((2, 1), b"key", &bytes[..length], -7));
            hash.remove((3, 0), b"key");
            hash.generation(2, 5);
            hash.compact(3);
            hash.advance(9);
        });

        assert_eq!(hash, 0x2e9c_1b67_b7d3_7217);
    }

    #[test]
    fn every_field_affects_the_hash() {
        // Each change differs from another one in only its kind or one field.
        let hashes = [
            hash_after(|_| ()),
            hash_after(|hash| hash.set((2, 0), b"key", b"value", 0)),
            hash_after(|hash| hash.set((3, 0), b"key", b"value", 0)),
            hash_after(|hash| hash.set((2, 1), b"key", b"value", 0)),
            hash_after(|hash| hash.set((2, 0), b"kex", b"value", 0)),
            hash_after(|hash| hash.set((2, 0), b"key", b"valuf", 0)),
            hash_after(|hash| hash.set((2, 0), b"keyv", b"alue", 0)),
            hash_after(|hash| hash.set((2, 0), b"key", b"value\0", 0)),
            hash_after(|hash| hash.set((2, 0), b"key", b"value", 1)),
            hash_after(|hash| hash.set((2, 0), b"key", b"", 0)),
            hash_after(|hash| hash.remove((2, 0), b"key")),
            hash_after(|hash| hash.compact(2)),
            hash_after(|hash| hash.compact(3)),
            hash_after(|hash| hash.advance(2)),
            hash_after(|hash| hash.advance(3)),
            hash_after(|hash| hash.grant(2, 1)),
            hash_after(|hash| hash.grant(2, 2)),
            hash_after(|hash| hash.grant(3, 1)),
            hash_after(|hash| hash.revoke(2)),
            hash_after(|hash| hash.revoke(3)),
        ];

        let distinct = BTreeSet::from(hashes);

        assert_eq!(distinct.len(), hashes.len());
    }

    #[test]
    fn every_bit_of_a_long_value_affects_the_hash() {
        let original = [0xa5_u8; 100];
        let bits = original.len() * 8;

        let mut hashes = BTreeSet::new();
        for bit in 0..bits {
            let mut flipped = original;
            flipped[bit / 8] ^= 1 << (bit % 8);
            hashes.insert(hash_after(|hash| hash.set((2, 0), b"key", &flipped, 0)));
        }

        assert_eq!(hashes.len(), bits, "two values have the same hash");
    }

    #[test]
    fn the_order_of_changes_affects_the_hash() {
        let one = hash_after(|hash| {
            hash.compact(1);
            hash.compact(2);
        });
        let other = hash_after(|hash| {
            hash.compact(2);
            hash.compact(1);
        });

        assert_ne!(one, other);
    }

    #[test]
    fn the_short_hash_is_the_xor_of_both_halves() {
        let hash = StateHash::from_value(0x1234_5678_0f0f_ff00);

        assert_eq!(hash.short(), 0x1234_5678 ^ 0x0f0f_ff00);
    }
}
