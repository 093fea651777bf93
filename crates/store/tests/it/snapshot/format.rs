//! Byte-exact tests of the snapshot format.

use quorate_store::RestoreError;

use super::{bytes, restored};
use crate::fixture::Fixture;

#[test]
fn every_byte_is_as_described() {
    let mut fixture = Fixture::with(&[("a", "1"), ("a", "2"), ("bb", "x"), ("a", "3")]);
    fixture.delete("bb", "");
    fixture.put("bb", "");
    fixture.compact(3).unwrap();

    let hash = fixture.store.state_hash().to_le_bytes();
    let head: &[&[u8]] = &[
        // The magic, the format version, the revision, the compacted revision and the state hash.
        b"quorst\r\n",
        &[5, 0, 0, 0],
        &[7, 0, 0, 0, 0, 0, 0, 0],
        &[3, 0, 0, 0, 0, 0, 0, 0],
        &hash,
        // The delta begins after revision 0, and lists no leases.
        &[0; 8],
        &[0],
    ];

    // A key has its number of versions, its length and its bytes. A version begins with the
    // distance from the previous revision, whose lowest bit marks a tombstone.
    let body: &[&[u8]] = &[
        // Key a was created at revision 2, and has versions at revisions 3 and 5.
        &[2, 1, b'a'],
        &[3 << 1, 0, 1, 1, 0, 1 << 1, b'2'],
        &[2 << 1, 0, 0, 1 << 1, b'3'],
        // Key bb was created at revision 4, deleted at 6 and recreated at 7.
        &[3, 2, b'b', b'b'],
        &[4 << 1, 0, 0, 0, 1 << 1, b'x'],
        &[2 << 1 | 1, 0],
        &[1 << 1, 0, 0, 0],
        // Two keys, five versions, two live keys.
        &[0, 2, 5, 2],
    ];

    assert_eq!(bytes(&fixture.store), [head.concat(), body.concat()].concat());
}

#[test]
fn another_format_is_reported_regardless_of_content() {
    let mut other = bytes(&Fixture::with(&[("a", "1")]).store);

    // The format version follows the magic. The current one is 5.
    for version in [1, 2, 3, 4, 6_u32] {
        other[8..12].copy_from_slice(&version.to_le_bytes());

        for length in [12, 20, other.len()] {
            let error = restored(&other[..length]).unwrap_err();
            assert!(matches!(error, RestoreError::Incompatible { found } if found == version));
            assert!(error.to_string().ends_with("use the version that wrote it"), "{error}");
        }
    }
}
